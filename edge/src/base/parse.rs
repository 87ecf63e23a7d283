//! Parses and searches large texts on other threads, so that the streams of this one do not wait. Tenants take turns
//! there: each has only a share of the places in the queue, so another one waits for a few texts at most.
//!
//! Such work makes copies of its text. They are counted for the tenant before it begins, and it waits until they fit.

use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::num::NonZero;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, LazyLock};
use tokio::sync::Semaphore;
use tokio_util::task::AbortOnDropHandle;
use types::TenantName;

/// Parses a complete body.
pub(crate) async fn read<T: Send + 'static>(
    tenant: &TenantName,
    body: &Bytes,
    read: impl FnOnce(&[u8]) -> T + Send + 'static,
) -> T {
    read_as_large_as(tenant, body.len(), body, read).await
}

/// The same for a body that has `bytes` with all that it refers to.
pub(crate) async fn read_as_large_as<T: Send + 'static>(
    tenant: &TenantName,
    bytes: usize,
    body: &Bytes,
    read: impl FnOnce(&[u8]) -> T + Send + 'static,
) -> T {
    if is_quick(bytes) {
        return read(body);
    }
    let body = body.clone();
    Box::pin(in_turn(tenant, bytes, move || read(&body))).await
}

/// The same for work that takes `cost` times as long as parsing.
pub(crate) async fn read_at_cost<T: Send + 'static>(
    tenant: &TenantName,
    cost: usize,
    body: &Bytes,
    read: impl FnOnce(&[u8]) -> T + Send + 'static,
) -> T {
    if is_quick(cost * body.len()) {
        return read(body);
    }
    let body = body.clone();
    Box::pin(in_turn(tenant, body.len(), move || read(&body))).await
}

/// The same for work that has no body, such as writing JSON.
pub(crate) async fn work<T: Send + 'static>(
    tenant: &TenantName,
    bytes: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    if is_quick(bytes) { work() } else { Box::pin(in_turn(tenant, bytes, work)).await }
}

/// Whether a worker may parse this many bytes itself.
pub(crate) fn is_quick(bytes: usize) -> bool {
    bytes <= READ_AT_ONCE_BYTES
}

/// Lets other requests run between two steps that each copy up to this many bytes.
pub(crate) async fn yield_unless_quick(bytes: usize) {
    if !is_quick(bytes) {
        tokio::task::yield_now().await;
    }
}

/// Runs work on a text of this many bytes on another thread, however short it is.
pub(crate) async fn in_turn<T: Send + 'static>(
    tenant: &TenantName,
    bytes: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    POOL.run(Lane { tenant: tenant.clone(), is_aside: false }, bytes, work).await
}

/// The same for a search that no first token waits for. It has a queue of its own, so that it
/// delays none.
pub(crate) async fn aside<T: Send + 'static>(
    tenant: &TenantName,
    bytes: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    POOL.run(Lane { tenant: tenant.clone(), is_aside: true }, bytes, work).await
}

/// The most bytes that were counted for the working copies of all tenants at once, since the last call.
pub(crate) fn take_peak_bytes() -> usize {
    POOL.peak_bytes.swap(POOL.copy_bytes.load(Relaxed), Relaxed)
}

/// Stands for the tenant of what the edge reads for itself.
pub(crate) static NO_TENANT: LazyLock<TenantName> =
    LazyLock::new(|| "rhumb-edge".parse().expect("it is a name"));

/// The cores belong to the process, so all of its work shares this.
static POOL: LazyLock<Arc<Pool>> =
    LazyLock::new(|| Pool::new(std::thread::available_parallelism().map_or(1, NonZero::get)));

struct Pool {
    /// A permit for each thread. They are given out in order of arrival.
    threads: Arc<Semaphore>,
    /// How many of them one tenant may have or wait for, and one more for what it does aside.
    share: usize,
    /// Only for lanes that have work.
    shares: Mutex<HashMap<Lane, Share>>,
    /// What is counted for the working copies of all work that runs.
    copy_bytes: AtomicUsize,
    peak_bytes: AtomicUsize,
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct Lane {
    tenant: TenantName,
    is_aside: bool,
}

#[derive(Clone)]
struct Share {
    threads: Arc<Semaphore>,
    /// A permit for each byte of working copies.
    room: Arc<Semaphore>,
    /// The pieces of work that run or wait.
    users: usize,
}

/// Keeps the share of a lane in the pool until it is dropped.
struct ShareUser {
    pool: Arc<Pool>,
    lane: Lane,
    /// Its part of the pool's count.
    copy_bytes: usize,
}

impl Pool {
    fn new(cores: usize) -> Arc<Self> {
        // One tenant never has all threads.
        let threads = Arc::new(Semaphore::new(cores.max(3)));
        Arc::new(Self {
            threads,
            share: (cores / 2).max(1),
            shares: Mutex::default(),
            copy_bytes: 0.into(),
            peak_bytes: 0.into(),
        })
    }

    async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        lane: Lane,
        text_bytes: usize,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let (mut user, share) = self.join(lane);
        // A text that is longer than any body runs alone.
        let copy_bytes = text_bytes.saturating_mul(COPIES).min(COPY_BYTES_MAX);
        // It waits in a task of its own. A caller that is not polled for a while would keep permits that it does not use.
        let queued = AbortOnDropHandle::new(tokio::spawn(async move {
            let of_lane = share.threads.acquire_owned().await;
            let room = share.room.acquire_many_owned(copy_bytes as u32).await;
            let thread = user.pool.threads.clone().acquire_owned().await;
            user.count(copy_bytes);
            // The work keeps all of these, because it goes on if its client leaves. The permits go last, so that the
            // next work finds nothing of this one.
            let running = tokio::task::spawn_blocking(move || {
                let _held = (user, thread, room, of_lane);
                work()
            });
            running.await
        }));
        match queued.await.flatten() {
            Ok(done) => done,
            Err(failed) => match failed.try_into_panic() {
                Ok(panic) => std::panic::resume_unwind(panic),
                // The runtime is shutting down, and the request ends with it.
                Err(_) => std::future::pending().await,
            },
        }
    }

    fn join(self: &Arc<Self>, lane: Lane) -> (ShareUser, Share) {
        let threads = if lane.is_aside { 1 } else { self.share };
        let new = || Share {
            threads: Arc::new(Semaphore::new(threads)),
            room: Arc::new(Semaphore::new(COPY_BYTES_MAX)),
            users: 0,
        };
        let mut shares = self.shares.lock();
        let share = shares.entry(lane.clone()).or_insert_with(new);
        share.users += 1;
        (ShareUser { pool: self.clone(), lane, copy_bytes: 0 }, share.clone())
    }
}

impl ShareUser {
    fn count(&mut self, copy_bytes: usize) {
        self.copy_bytes = copy_bytes;
        let of_others = self.pool.copy_bytes.fetch_add(copy_bytes, Relaxed);
        self.pool.peak_bytes.fetch_max(of_others + copy_bytes, Relaxed);
    }
}

impl Drop for ShareUser {
    fn drop(&mut self) {
        self.pool.copy_bytes.fetch_sub(self.copy_bytes, Relaxed);
        if let Entry::Occupied(mut share) = self.pool.shares.lock().entry(self.lane.clone()) {
            share.get_mut().users -= 1;
            if share.get().users == 0 {
                share.remove();
            }
        }
    }
}

/// Scanning this takes a fraction of a millisecond, and translating it about one.
const READ_AT_ONCE_BYTES: usize = 256 << 10;
/// How many times its size a text takes while it is parsed, searched or translated. The table of ways in checks it.
const COPIES: usize = 5;
/// The working copies of one tenant: those of the largest body.
const COPY_BYTES_MAX: usize = COPIES * (32 << 20);

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::sync::mpsc;
    use tokio::sync::oneshot;

    fn lane(tenant: &str, is_aside: bool) -> Lane {
        Lane { tenant: tenant.parse().unwrap(), is_aside }
    }

    /// Begins work that lasts until the result is dropped, and whose client has left.
    async fn occupy(pool: &Arc<Pool>, lane: Lane, bytes: usize) -> mpsc::Sender<()> {
        let (release, released) = mpsc::channel();
        let (begin, begun) = oneshot::channel();
        let work = move || begin.send(()).map(|()| released.recv());
        tokio::select! {
            _ = pool.run(lane, bytes, work) => unreachable!("it has not been released"),
            _ = begun => release,
        }
    }

    #[tokio::test]
    async fn a_tenant_that_fills_its_queues_or_leaves_holds_only_its_share() {
        let pool = Pool::new(2);
        let releases =
            [occupy(&pool, lane("busy", true), 0).await, occupy(&pool, lane("busy", false), 0).await];
        let mut waiting =
            Vec::from_iter((0..10).map(|at| Box::pin(pool.run(lane("busy", at < 5), 0, || ()))));
        assert!(waiting.iter_mut().all(|work| work.now_or_never().is_none()));
        assert_eq!(pool.run(lane("quiet", false), 0, || 7).await, 7);
        assert!(waiting.iter_mut().all(|work| work.now_or_never().is_none()));

        drop(releases);
        futures_util::future::join_all(waiting).await;
        assert!(pool.shares.lock().is_empty());
    }

    #[tokio::test]
    async fn work_waits_until_its_copies_fit_however_many_cores_there_are() {
        let pool = Pool::new(64);
        let text = 20 << 20;
        let release = occupy(&pool, lane("busy", false), text).await;
        let mut second = Box::pin(pool.run(lane("busy", false), text, || ()));
        assert!(second.as_mut().now_or_never().is_none());
        pool.run(lane("quiet", false), 1, || ()).await;
        drop(release);
        second.await;
        assert_eq!(pool.peak_bytes.load(Relaxed), COPIES * (text + 1));
        pool.run(lane("busy", false), usize::MAX, || ()).await;
        assert_eq!(pool.copy_bytes.load(Relaxed), 0);
    }

    /// A WebSocket does not poll its turns while it parses a message.
    #[tokio::test]
    async fn work_whose_caller_is_not_polled_holds_up_no_other() {
        let pool = Pool::new(2);
        let release = occupy(&pool, lane("acme", false), 0).await;
        let mut neglected = Box::pin(pool.run(lane("acme", false), 0, || ()));
        assert!(neglected.as_mut().now_or_never().is_none());
        drop(release);
        assert_eq!(pool.run(lane("acme", false), 0, || 7).await, 7);
    }
}
