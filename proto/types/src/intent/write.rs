//! Changes of resources, and why they are rejected.

use super::resource::{Resource, Stored};
use super::resource_id::ResourceId;
use super::revision::Revision;
use crate::access::Act;
use crate::text::debug_as_text;
use crate::time::UnixMs;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::Arc;

/// Changes that are applied together or not at all.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Write {
    pub client: ClientId,
    /// Grows with each write of a client. A repeated write changes nothing and gets the response of the first.
    pub sequence: u64,
    pub changes: Vec<Change>,
    /// Confirms that the write removes a large part of some kind of resource. The control plane and all subscribers
    /// reject such a write without it.
    pub expects_shrink: bool,
    /// `None` in writes of clients, in those that the leader makes by itself, and before version 5 of the cluster.
    pub act: Option<Act>,
}

/// Identifies the client whose writes are deduplicated. Each process that writes chooses one at random.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientId(pub [u8; 16]);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    pub expect: Expect,
    pub operation: Operation,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Operation {
    Put(Resource),
    /// Deleting a resource that does not exist is a fault.
    Delete(ResourceId),
}

/// How a write changed a resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    Put(Arc<Stored>),
    Delete(ResourceId),
}

/// The precondition of a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Expect {
    #[default]
    Anything,
    /// The resource must not exist. A key, tenant or other right must not have been removed before either, as far as
    /// the control plane remembers.
    Absent,
    /// The resource must not exist, and may have been removed before.
    AbsentOrRemoved,
    /// The resource must exist, and this write must have been the last to change it.
    Revision(Revision),
}

/// One problem of a write.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error, JsonSchema)]
#[error("{subject}{}{field}: {reason}", if field.is_empty() { "" } else { ": " })]
pub struct Fault {
    /// The id of the resource; `write` for a problem of the write as a whole.
    pub subject: String,
    /// The name of the field, with an index in lists. Empty for the resource as a whole.
    pub field: String,
    pub reason: Reason,
}

/// What is wrong with the field. Programs use the variant, people the text.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error, JsonSchema)]
#[serde(rename_all = "kebab-case", tag = "code")]
pub enum Reason {
    #[error("is missing")]
    Missing,
    #[error("{text}")]
    Malformed { text: String },
    #[error("{value} is not between {least} and {most}")]
    OutOfRange { value: i64, least: i64, most: i64 },
    #[error("already exists")]
    Exists,
    #[error("does not exist")]
    NotFound,
    /// Only a change that asks to restore it creates it again.
    #[error("was removed at revision {revision}")]
    Removed { revision: Revision, removed_unix_ms: UnixMs },
    #[error("{id} does not exist")]
    Unknown { id: String },
    #[error("is listed twice")]
    Duplicate,
    #[error("was changed in the meantime: its revision is {actual}, not {expected}")]
    Stale { expected: Revision, actual: Revision },
    #[error("is used by {by}{}", if *more > 0 { format!(" (and {more} more)") } else { String::new() })]
    InUse { by: String, more: u64 },
    #[error("already belongs to {to}")]
    Taken { to: String },
    #[error("cannot be changed after creation")]
    Immutable,
    #[error("would remove {lost} of {of} {kind} resources; confirm that this is intended")]
    Shrink { kind: String, lost: u64, of: u64 },
    #[error("too many; the maximum is {most}")]
    TooMany { most: u64 },
    #[error(
        "is 0; to refuse all requests, suspend the tenant or revoke the key; for no limit, leave the field out"
    )]
    Zero,
    /// Each of the two values is valid without the other.
    #[error("contradicts {other}: {why}")]
    Contradicts { other: String, why: String },
    /// A change of access is not possible.
    #[error("{text}")]
    Denied { text: String },
    #[error("is older than sequence {last}, which was already applied")]
    OldSequence { last: u64 },
}

impl fmt::Display for ClientId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

debug_as_text! { ClientId }

impl Operation {
    pub fn id(&self) -> ResourceId {
        match self {
            Self::Put(resource) => resource.id(),
            Self::Delete(id) => id.clone(),
        }
    }
}

impl Event {
    pub fn id(&self) -> ResourceId {
        match self {
            Self::Put(stored) => stored.resource.id(),
            Self::Delete(id) => id.clone(),
        }
    }
}

/// True if a change removes a suspiciously large part of a kind of resources, probably by mistake. The control plane and all
/// subscribers reject such a change unless an operator confirms it.
pub fn is_large_loss(lost: usize, of: usize) -> bool {
    of >= SHRINK_FROM && lost * 100 > of * SHRINK_PERCENT_MAX
}

/// The limit for one write. Keeps an entry of the log small enough to be replicated within a heartbeat. Old logs are
/// checked against it, so it must not change.
pub const CHANGES_MAX: usize = 1_000;
const SHRINK_FROM: usize = 10;
const SHRINK_PERCENT_MAX: usize = 30;
