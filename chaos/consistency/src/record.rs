//! Collects what all clients do and see, on one clock.

use history::{Call, Key, Observed, Operation, Outcome, Subscriber, Update};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Instant;
use types::Monotonic;
use types::intent::Revision;

pub struct Record {
    began: Instant,
    seen: Mutex<ClientRecords>,
    in_flight: AtomicUsize,
    acknowledged: AtomicU64,
    next_value: AtomicU64,
}

/// All that clients and subscribers have done and seen so far.
#[derive(Default)]
struct ClientRecords {
    operations: Vec<Operation>,
    subscribers: Vec<Subscriber>,
    /// The newest revision of each resource that a client has seen, for writes that expect one.
    revisions: BTreeMap<Key, Revision>,
}

impl Record {
    pub(crate) fn new() -> Self {
        Self {
            began: Instant::now(),
            seen: Mutex::default(),
            in_flight: AtomicUsize::new(0),
            acknowledged: AtomicU64::new(0),
            next_value: AtomicU64::new(1),
        }
    }

    pub fn now(&self) -> Monotonic {
        Monotonic::default() + self.began.elapsed()
    }

    /// A number that no other write uses.
    pub fn value(&self) -> u64 {
        self.next_value.fetch_add(1, Ordering::Relaxed)
    }

    pub fn write_began(&self) {
        self.in_flight.fetch_add(1, Ordering::SeqCst);
    }

    pub fn write_ended(&self) {
        self.in_flight.fetch_sub(1, Ordering::SeqCst);
    }

    /// Writes without a response yet.
    pub fn in_flight(&self) -> usize {
        self.in_flight.load(Ordering::SeqCst)
    }

    /// How many writes were acknowledged so far.
    pub fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Ordering::SeqCst)
    }

    /// Returns the index of the operation.
    pub fn add(&self, operation: Operation) -> usize {
        let mut seen = self.seen.lock();
        match &operation.call {
            Call::Write { changes, outcome: Outcome::Written(position) } => {
                self.acknowledged.fetch_add(1, Ordering::SeqCst);
                let put = changes.iter().filter(|change| change.put.is_some());
                put.for_each(|change| seen.note(&change.key, position.revision));
            }
            Call::Read { resources, .. } => {
                resources.iter().for_each(|Observed { key, revision, .. }| seen.note(key, *revision));
            }
            Call::Write { .. } => {}
        }
        seen.operations.push(operation);
        seen.operations.len() - 1
    }

    /// The newest revision of a resource that any client has seen.
    pub fn revision(&self, key: &Key) -> Option<Revision> {
        self.seen.lock().revisions.get(key).copied()
    }

    /// Returns the index of a new subscriber.
    pub fn subscriber(&self) -> usize {
        let mut seen = self.seen.lock();
        seen.subscribers.push(Subscriber::default());
        seen.subscribers.len() - 1
    }

    pub fn update(&self, subscriber: usize, update: Update) {
        self.seen.lock().subscribers[subscriber].updates.push(update);
    }

    /// The revision that each subscriber has.
    pub fn subscribers(&self) -> Vec<Revision> {
        let seen = self.seen.lock();
        let last = |subscriber: &Subscriber| subscriber.updates.last().map(|update| update.position.revision);
        seen.subscribers.iter().map(|subscriber| last(subscriber).unwrap_or_default()).collect()
    }

    /// Everything so far.
    pub fn take(&self) -> (Vec<Operation>, Vec<Subscriber>) {
        let ClientRecords { operations, subscribers, .. } = std::mem::take(&mut *self.seen.lock());
        (operations, subscribers)
    }
}

impl ClientRecords {
    fn note(&mut self, key: &Key, revision: Revision) {
        let newest = self.revisions.entry(key.clone()).or_default();
        *newest = revision.max(*newest);
    }
}
