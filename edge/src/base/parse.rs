//! Parses and searches large texts on other threads, so that the streams of this one do not wait. Tenants take turns
//! there: each has only a share of the places in the queue, so another one waits for a few texts at most.

use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::num::NonZero;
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

/// The same for a body that takes as long as `bytes` do: because of all that it refers to, or of what is done with it.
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
    Box::pin(in_turn(tenant, move || read(&body))).await
}

/// The same for work that has no body, such as writing JSON.
pub(crate) async fn work<T: Send + 'static>(
    tenant: &TenantName,
    bytes: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    if is_quick(bytes) { work() } else { Box::pin(in_turn(tenant, work)).await }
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

/// Runs work of any size on another thread.
pub(crate) async fn in_turn<T: Send + 'static>(
    tenant: &TenantName,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    POOL.run(Lane { tenant: tenant.clone(), is_aside: false }, work).await
}

/// The same for work that no first token waits for. It has a queue of its own, so that it delays none.
pub(crate) async fn aside<T: Send + 'static>(
    tenant: &TenantName,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    POOL.run(Lane { tenant: tenant.clone(), is_aside: true }, work).await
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
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct Lane {
    tenant: TenantName,
    is_aside: bool,
}

struct Share {
    permits: Arc<Semaphore>,
    /// The pieces of work that run or wait.
    users: usize,
}

/// Keeps the share of a lane in the pool until it is dropped.
struct ShareUser {
    pool: Arc<Pool>,
    lane: Lane,
    permits: Arc<Semaphore>,
}

impl Pool {
    fn new(cores: usize) -> Arc<Self> {
        // One tenant never has all threads.
        let threads = Arc::new(Semaphore::new(cores.max(3)));
        Arc::new(Self { threads, share: (cores / 2).max(1), shares: Mutex::default() })
    }

    async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        lane: Lane,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let user = self.join(lane);
        // It waits in a task of its own. A caller that is not polled for a while would keep permits that it does not use.
        let queued = AbortOnDropHandle::new(tokio::spawn(async move {
            let of_lane = user.permits.clone().acquire_owned().await;
            let thread = user.pool.threads.clone().acquire_owned().await;
            // The work keeps all of these, because it goes on if its client leaves.
            let running = tokio::task::spawn_blocking(move || {
                let _held = (thread, of_lane, user);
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

    fn join(self: &Arc<Self>, lane: Lane) -> ShareUser {
        let permits = if lane.is_aside { 1 } else { self.share };
        let new = || Share { permits: Arc::new(Semaphore::new(permits)), users: 0 };
        let mut shares = self.shares.lock();
        let share = shares.entry(lane.clone()).or_insert_with(new);
        share.users += 1;
        ShareUser { pool: self.clone(), lane, permits: share.permits.clone() }
    }
}

impl Drop for ShareUser {
    fn drop(&mut self) {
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
    async fn occupy(pool: &Arc<Pool>, lane: Lane) -> mpsc::Sender<()> {
        let (release, released) = mpsc::channel();
        let (begin, begun) = oneshot::channel();
        let work = move || begin.send(()).map(|()| released.recv());
        tokio::select! {
            _ = pool.run(lane, work) => unreachable!("it has not been released"),
            _ = begun => release,
        }
    }

    #[tokio::test]
    async fn a_tenant_that_fills_its_queues_or_leaves_holds_only_its_share() {
        let pool = Pool::new(2);
        let releases = [occupy(&pool, lane("busy", true)).await, occupy(&pool, lane("busy", false)).await];
        let mut waiting = Vec::from_iter((0..10).map(|at| Box::pin(pool.run(lane("busy", at < 5), || ()))));
        assert!(waiting.iter_mut().all(|work| work.now_or_never().is_none()));
        assert_eq!(pool.run(lane("quiet", false), || 7).await, 7);
        assert!(waiting.iter_mut().all(|work| work.now_or_never().is_none()));

        drop(releases);
        futures_util::future::join_all(waiting).await;
        assert!(pool.shares.lock().is_empty());
    }

    /// A WebSocket does not poll its turns while it parses a message.
    #[tokio::test]
    async fn work_whose_caller_is_not_polled_holds_up_no_other() {
        let pool = Pool::new(2);
        let release = occupy(&pool, lane("acme", false)).await;
        let mut neglected = Box::pin(pool.run(lane("acme", false), || ()));
        assert!(neglected.as_mut().now_or_never().is_none());
        drop(release);
        assert_eq!(pool.run(lane("acme", false), || 7).await, 7);
    }
}
