//! Remembers the nodes that have connections, so that closing idle ones takes no pass over all nodes.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

pub(super) struct Dialled<T: ?Sized> {
    /// By their addresses in memory.
    nodes: Mutex<HashMap<usize, Weak<T>>>,
    swept_at: Mutex<Instant>,
}

impl<T: ?Sized> Default for Dialled<T> {
    fn default() -> Self {
        Self { nodes: Mutex::default(), swept_at: Mutex::new(Instant::now()) }
    }
}

impl<T: ?Sized> Dialled<T> {
    pub(super) fn add(&self, node: &Arc<T>) {
        self.nodes.lock().insert(Arc::as_ptr(node).addr(), Arc::downgrade(node));
    }

    /// `close_idle` returns whether the node has connections left.
    pub(super) fn sweep(&self, close_idle: impl Fn(&Arc<T>) -> bool) {
        let mut swept_at = self.swept_at.lock();
        if swept_at.elapsed() >= SWEEP_EVERY {
            *swept_at = Instant::now();
            self.nodes.lock().retain(|_, node| node.upgrade().as_ref().is_some_and(&close_idle));
        }
    }
}

const SWEEP_EVERY: Duration = Duration::from_secs(15);
