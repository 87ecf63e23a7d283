//! Converts writes, the faults in the response to a write, and removals.

use crate::bad::{BadMessage, parse};
use crate::{json, v1};
use types::UnixMs;
use types::intent::{
    Change, ClientId, Expect, Fault, Operation, Reason, Removal, ResourceId, Revision, Write,
};

impl From<&Write> for v1::WriteRequest {
    fn from(write: &Write) -> Self {
        Self {
            client: write.client.0.to_vec().into(),
            sequence: write.sequence,
            changes: write.changes.iter().map(Into::into).collect(),
            expects_shrink: write.expects_shrink,
            act: write.act.as_ref().map(json::text).unwrap_or_default(),
            // Logs hold this message too, and have no use for it.
            newest_version: 0,
        }
    }
}

impl From<&Change> for v1::Change {
    fn from(change: &Change) -> Self {
        let what = match &change.operation {
            Operation::Put(resource) => v1::change::What::Put(resource.into()),
            Operation::Delete(id) => v1::change::What::Delete(id.to_string()),
        };
        let expect = match change.expect {
            Expect::Anything => None,
            Expect::Absent | Expect::AbsentOrRemoved => Some(v1::change::Expect::Absent(true)),
            Expect::Revision(revision) => Some(v1::change::Expect::Revision(revision.0)),
        };
        Self { what: Some(what), expect, restore: change.expect == Expect::AbsentOrRemoved }
    }
}

/// Collects all malformed fields, so that a client can fix them together.
impl TryFrom<v1::WriteRequest> for Write {
    type Error = Vec<Fault>;

    fn try_from(wire: v1::WriteRequest) -> Result<Self, Vec<Fault>> {
        let mut faults = Vec::new();
        let client = match <[u8; 16]>::try_from(wire.client.as_ref()) {
            Ok(client) => ClientId(client),
            Err(_) => {
                let text = format!("must have 16 bytes, not {}", wire.client.len());
                faults.push(fault("write", "client", Reason::Malformed { text }));
                ClientId([0; 16])
            }
        };
        let mut changes = Vec::new();
        for (at, change) in wire.changes.into_iter().enumerate() {
            match Change::try_from(change) {
                Ok(change) => changes.push(change),
                Err(bad) => faults.push(bad_change(at, bad)),
            }
        }
        let act = (!wire.act.is_empty()).then(|| json::parse("act", wire.act.as_bytes())).transpose();
        let act = act.unwrap_or_else(|bad| {
            faults.push(fault("write", "act", Reason::Malformed { text: bad.to_string() }));
            None
        });
        if !faults.is_empty() {
            return Err(faults);
        }
        Ok(Self { client, sequence: wire.sequence, changes, expects_shrink: wire.expects_shrink, act })
    }
}

impl TryFrom<v1::Change> for Change {
    type Error = BadMessage;

    fn try_from(wire: v1::Change) -> Result<Self, BadMessage> {
        let expect = match wire.expect {
            Some(v1::change::Expect::Absent(true)) if wire.restore => Expect::AbsentOrRemoved,
            None | Some(v1::change::Expect::Revision(_)) if wire.restore => {
                return Err(BadMessage::malformed("restore", "is only allowed with absent"));
            }
            None => Expect::Anything,
            Some(v1::change::Expect::Absent(true)) => Expect::Absent,
            Some(v1::change::Expect::Absent(false)) => {
                return Err(BadMessage::malformed("expect", "absent must be true or left out"));
            }
            Some(v1::change::Expect::Revision(revision)) => Expect::Revision(Revision(revision)),
        };
        let operation = match wire.what {
            Some(v1::change::What::Put(resource)) => Operation::Put(resource.try_into()?),
            Some(v1::change::What::Delete(id)) => Operation::Delete(parse::<ResourceId>("delete", &id)?),
            None => return Err(BadMessage::missing("put or delete")),
        };
        Ok(Self { expect, operation })
    }
}

impl From<&Fault> for v1::Fault {
    fn from(fault: &Fault) -> Self {
        Self {
            subject: fault.subject.clone(),
            field: fault.field.clone(),
            reason: serde_json::to_string(&fault.reason).expect("plain data serialises"),
        }
    }
}

impl From<v1::Fault> for Fault {
    /// An unknown reason, from a newer control plane, is kept as text.
    fn from(wire: v1::Fault) -> Self {
        let reason = serde_json::from_str(&wire.reason).unwrap_or(Reason::Malformed { text: wire.reason });
        Self { subject: wire.subject, field: wire.field, reason }
    }
}

impl From<&Removal> for v1::Removal {
    fn from(removal: &Removal) -> Self {
        Self {
            id: removal.id.to_string(),
            revision: removal.revision.0,
            removed_unix_ms: removal.removed_unix_ms.0,
            expires_unix_ms: removal.expires_unix_ms.map(|at| at.0),
            created_unix_ms: removal.created_unix_ms.map(|at| at.0),
        }
    }
}

impl TryFrom<v1::Removal> for Removal {
    type Error = BadMessage;

    fn try_from(wire: v1::Removal) -> Result<Self, BadMessage> {
        Ok(Self {
            id: parse("id", &wire.id)?,
            revision: Revision(wire.revision),
            removed_unix_ms: UnixMs(wire.removed_unix_ms),
            expires_unix_ms: wire.expires_unix_ms.map(UnixMs),
            created_unix_ms: wire.created_unix_ms.map(UnixMs),
        })
    }
}

fn bad_change(at: usize, bad: BadMessage) -> Fault {
    let reason = if bad.is_missing { Reason::Missing } else { Reason::Malformed { text: bad.reason } };
    fault(&format!("changes[{at}]"), &bad.field, reason)
}

fn fault(subject: &str, field: &str, reason: Reason) -> Fault {
    Fault { subject: subject.to_owned(), field: field.to_owned(), reason }
}
