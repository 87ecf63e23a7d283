//! One thread for each core, each with its own runtime. A connection stays on one thread, together with everything
//! that its requests open, because passing an event to another thread would double its cost.
//!
//! Consequences: a client with a single HTTP/2 connection uses one core. Nodes see one connection from each worker of
//! an edge that sends to them. Long work must not run here, because it blocks all streams of the thread. One task
//! accepts connections for all threads: with one listening socket for each thread (`SO_REUSEPORT`), connections would
//! be lost when a process is replaced.

use std::cell::Cell;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::thread;
use tokio::runtime::{Builder, Handle};
use tokio::sync::mpsc;
use tokio_util::sync::{CancellationToken, DropGuard};

/// The threads that connections are distributed to.
#[derive(Clone)]
pub struct Workers(Arc<[Worker]>);

struct Worker {
    runtime: Handle,
    connections: AtomicUsize,
}

/// Ends the threads when dropped, with everything that still runs on them.
pub struct Threads {
    stop: DropGuard,
    /// Closed when all threads have ended.
    running: mpsc::Receiver<()>,
}

/// Assigns a connection to a worker. The worker counts it until this is dropped.
pub struct Assignment {
    workers: Workers,
    index: usize,
}

thread_local! {
    static INDEX: Cell<usize> = const { Cell::new(0) };
}

/// The index of the current thread's worker, or 0 on other threads.
pub fn index() -> usize {
    INDEX.get()
}

impl Workers {
    /// Starts one worker for each core that this process may use, up to `max`. Each thread calls `prepare` first.
    pub fn start(name: &str, max: usize, prepare: fn()) -> io::Result<(Self, Threads)> {
        let count = thread::available_parallelism().map_or(1, usize::from).min(max);
        let (stop, (run, running)) = (CancellationToken::new(), mpsc::channel(1));
        let worker = |index| {
            let runtime = Builder::new_current_thread().enable_all().build()?;
            let worker = Worker { runtime: runtime.handle().clone(), connections: AtomicUsize::new(0) };
            let (stop, run) = (stop.clone(), run.clone());
            let thread = move || {
                INDEX.set(index);
                prepare();
                runtime.block_on(stop.cancelled());
                // Does not wait for a DNS lookup that is still running.
                runtime.shutdown_background();
                drop(run);
            };
            thread::Builder::new().name(format!("{name}-{index}")).spawn(thread)?;
            Ok(worker)
        };
        let workers = (0..count).map(worker).collect::<io::Result<Vec<_>>>();
        let threads = Threads { stop: stop.drop_guard(), running };
        Ok((Self(workers?.into()), threads))
    }

    pub fn count(&self) -> usize {
        self.0.len()
    }

    pub fn runtimes(&self) -> Vec<Handle> {
        self.0.iter().map(|worker| worker.runtime.clone()).collect()
    }

    /// Chooses the worker with the fewest connections.
    pub fn assign(&self) -> Assignment {
        let connections = |index: &usize| self.0[*index].connections.load(Relaxed);
        let index = (0..self.count()).min_by_key(connections).unwrap_or_default();
        self.0[index].connections.fetch_add(1, Relaxed);
        Assignment { workers: self.clone(), index }
    }

    /// Always the same worker for one name.
    pub fn for_name(&self, name: &impl Hash) -> &Handle {
        self.by_turn(Self::turn_of(name))
    }

    /// The turn that gives the worker of [`Self::for_name`].
    pub fn turn_of(name: &impl Hash) -> usize {
        usize::from(BuildHasherDefault::<DefaultHasher>::default().hash_one(name) as u16)
    }

    /// Returns one worker after the other, for rising values of `turn`.
    pub fn by_turn(&self, turn: usize) -> &Handle {
        &self.0[turn % self.count()].runtime
    }
}

impl Assignment {
    pub fn runtime(&self) -> &Handle {
        &self.workers.0[self.index].runtime
    }
}

impl Drop for Assignment {
    fn drop(&mut self) {
        self.workers.0[self.index].connections.fetch_sub(1, Relaxed);
    }
}

impl Threads {
    /// Ends the threads, and waits until they have ended.
    pub async fn end(mut self) {
        drop(self.stop);
        let received = self.running.recv().await;
        debug_assert!(received.is_none(), "nothing is ever sent");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn connections_are_distributed_evenly_and_end_with_the_threads() {
        let (workers, threads) = Workers::start("test", 4, || ()).unwrap();
        let mut assignments: Vec<_> = (0..3 * workers.count()).map(|_| workers.assign()).collect();
        let held = || workers.0.iter().map(|worker| worker.connections.load(Relaxed)).collect::<Vec<_>>();
        assert!(held().iter().all(|count| *count == 3), "{:?}", held());
        let left = assignments.pop().unwrap();
        let gone = left.index;
        drop(left);
        assert_eq!(workers.assign().index, gone);
        for (turn, assignment) in assignments.iter().take(workers.count()).enumerate() {
            let by_turn = workers.by_turn(turn).spawn(async { index() });
            assert_eq!(by_turn.await.unwrap(), turn);
            let assigned = assignment.runtime().spawn(async { index() });
            assert_eq!(assigned.await.unwrap(), assignment.index);
        }
        let endless = assignments[0].runtime().spawn(std::future::pending::<()>());
        threads.end().await;
        assert!(endless.await.unwrap_err().is_cancelled());
    }
}
