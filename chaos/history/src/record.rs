//! A recorded history: what clients asked, what they got, and when.

use std::collections::BTreeMap;
use std::sync::Arc;
use types::Monotonic;
use types::intent::{Expect, Fault, Position, Revision};

/// The id of a resource, such as `tenant/acme`.
pub type Key = Arc<str>;

/// The content of a resource. Each write puts other values than all writes before.
pub type Value = u64;

/// Everything that the clients of one cluster did and saw, on one clock.
#[derive(Debug, Clone, Default)]
pub struct History {
    pub operations: Vec<Operation>,
    pub subscribers: Vec<Subscriber>,
    /// The state of each voter at the end, when nothing was written any more.
    pub voters: Vec<VoterState>,
}

/// One call of a client.
#[derive(Debug, Clone)]
pub struct Operation {
    /// A client has at most one operation at a time.
    pub client: u32,
    pub began: Monotonic,
    /// When the response arrived, or the client gave up.
    pub ended: Monotonic,
    pub call: Call,
}

#[derive(Debug, Clone)]
pub enum Call {
    Write {
        changes: Vec<Change>,
        outcome: Outcome,
    },
    /// Reads without a response say nothing and are not recorded.
    Read {
        selection: Selection,
        position: Position,
        resources: Vec<Observed>,
    },
}

/// One change of a write. All changes of a write are applied, or none.
#[derive(Debug, Clone)]
pub struct Change {
    pub key: Key,
    /// `None` deletes the resource.
    pub put: Option<Value>,
    pub expect: Expect,
}

#[derive(Debug, Clone)]
pub enum Outcome {
    Written(Position),
    /// Nothing was changed.
    Refused(Vec<Fault>),
    /// No response: the write was applied as a whole, or not at all.
    Unknown,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Selection {
    Everything,
    These(Vec<Key>),
}

/// A resource as a client saw it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Observed {
    pub key: Key,
    pub value: Value,
    /// The write that last changed the resource.
    pub revision: Revision,
}

/// The updates that one subscriber used, in order. They may come from different voters.
#[derive(Debug, Clone, Default)]
pub struct Subscriber {
    pub updates: Vec<Update>,
}

#[derive(Debug, Clone)]
pub struct Update {
    pub at: Monotonic,
    pub position: Position,
    pub content: Content,
}

#[derive(Debug, Clone)]
pub enum Content {
    /// Replaces everything that the subscriber had.
    Snapshot(Vec<Observed>),
    /// All changes since the update before. If a resource has changed several times, only the last change is included.
    Changes { put: Vec<Observed>, deleted: Vec<Key> },
}

/// What one voter answers at the end.
#[derive(Debug, Clone)]
pub struct VoterState {
    pub voter: u64,
    /// The operation that read everything from this voter.
    pub read: usize,
    /// All fields of every resource as text, to compare voters with each other.
    pub resources: BTreeMap<Key, String>,
}

impl Operation {
    /// The position of a read or of an acknowledged write.
    pub(crate) fn position(&self) -> Option<Position> {
        match &self.call {
            Call::Write { outcome: Outcome::Written(position), .. } | Call::Read { position, .. } => {
                Some(*position)
            }
            Call::Write { .. } => None,
        }
    }
}

impl Update {
    pub(crate) fn observed(&self) -> &[Observed] {
        match &self.content {
            Content::Snapshot(resources) => resources,
            Content::Changes { put, .. } => put,
        }
    }
}
