//! The table of access: invitations, hosts, operators, approvals and trust, with the audit log. [`decide`] has the rules
//! by which it changes.

mod api_tokens;
pub mod decide;
mod lockout;
mod tenants;

pub use api_tokens::NotAuthenticated;
pub use decide::Denied;
pub use lockout::Lockout;

use crate::State;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use types::access::{
    Act, ApprovalRequest, AuditEntry, Digest, Holder, Host, Invitation, KeyOrigin, Operator, Record, Role,
    SignOuts, Touched, Trust,
};
use types::intent::{Change, Kind, Operation, Write};
use types::{ClusterVersion, KeyId, NodeKey, NodeName, UnixMs};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Access {
    /// By [`Record::key`], without the audit log, the receipts and the origins of keys.
    records: BTreeMap<String, Record>,
    audit: BTreeMap<u64, Arc<AuditEntry>>,
    receipts: api_tokens::Receipts,
    key_origins: BTreeMap<KeyId, KeyOrigin>,
}

/// A change of one row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Edit {
    Put(Record),
    Delete(Record),
}

impl Access {
    /// Applies what a write was decided to do. If it has an act, adds that to the audit log together with its changes.
    pub(crate) fn apply(
        &mut self,
        decided: decide::Decided,
        write: &Write,
        changes: Vec<Touched>,
        at: UnixMs,
    ) -> Vec<Edit> {
        let decide::Decided { mut edits, what } = decided;
        if let Some(Act { by, .. }) = &write.act {
            let what = what.into_iter().chain(summary(&write.changes)).collect::<Vec<_>>().join("; ");
            let last = self.audit.values().next_back().map(AsRef::as_ref);
            let entry = AuditEntry { changes, ..AuditEntry::after(last, at, by.clone(), what) };
            edits.push(Edit::Put(Record::Audit(Arc::new(entry))));
            let oldest = self.audit.values().next().filter(|_| self.audit.len() >= AUDIT_MAX);
            edits.extend(oldest.map(|oldest| Edit::Delete(Record::Audit(oldest.clone()))));
        }
        for edit in &edits {
            match edit {
                Edit::Put(record) => self.insert(record.clone()),
                Edit::Delete(Record::Audit(entry)) => drop(self.audit.remove(&entry.number)),
                Edit::Delete(Record::Receipt(receipt)) => self.receipts.remove(receipt),
                Edit::Delete(Record::KeyOrigin(origin)) => drop(self.key_origins.remove(&origin.key)),
                Edit::Delete(record) => drop(self.records.remove(&record.key())),
            }
        }
        edits
    }

    pub(crate) fn insert(&mut self, record: Record) {
        match record {
            Record::Audit(entry) => drop(self.audit.insert(entry.number, entry)),
            Record::Receipt(receipt) => self.receipts.insert(receipt),
            Record::KeyOrigin(origin) => drop(self.key_origins.insert(origin.key, origin)),
            record => drop(self.records.insert(record.key(), record)),
        }
    }

    /// All but the audit log, the receipts and the origins of keys.
    pub fn records(&self) -> impl Iterator<Item = &Record> {
        self.records.values()
    }

    /// Entries of the audit log with a higher number, oldest first.
    pub fn audit_after(&self, number: u64) -> impl DoubleEndedIterator<Item = &Arc<AuditEntry>> {
        self.audit.range(number.saturating_add(1)..).map(|(_, entry)| entry)
    }

    pub fn invitation(&self, digest: &Digest) -> Option<&Invitation> {
        let Record::Invitation(found) = self.records.get(&format!("invitation/{digest}"))? else {
            return None;
        };
        Some(found)
    }

    pub fn host(&self, name: &NodeKey) -> Option<&Host> {
        let Record::Host(found) = self.records.get(&format!("host/{name}"))? else { return None };
        Some(found)
    }

    /// Whether there was a host of this name. Its removal always revokes its voter.
    pub fn is_removed(&self, name: &NodeKey) -> bool {
        let voter = Holder::Process(Role::ControlPlane, name.clone());
        self.host(name).is_none() && self.trust().is_some_and(|trust| trust.revoked.contains_key(&voter))
    }

    pub fn hosts(&self) -> impl Iterator<Item = &Host> {
        let from_first = self.records.range("host/".to_owned()..).map(|(_, record)| record);
        from_first.map_while(|record| if let Record::Host(host) = record { Some(host) } else { None })
    }

    pub fn operator(&self, name: &NodeName) -> Option<&Operator> {
        let Record::Operator(found) = self.records.get(&format!("operator/{name}"))? else { return None };
        Some(found)
    }

    pub fn sign_outs(&self, name: &NodeName) -> Option<&SignOuts> {
        let Record::SignOuts(found) = self.records.get(&format!("sign-outs/{name}"))? else { return None };
        Some(found)
    }

    pub fn is_readmitted(&self, host: &NodeKey, now: UnixMs) -> bool {
        let found = self.records.get(&format!("readmission/{host}"));
        matches!(found, Some(Record::Readmission { until_unix_ms, .. }) if now < *until_unix_ms)
    }

    /// `None` if nothing needs approval.
    pub fn approval_policy(&self) -> Option<&BTreeSet<Kind>> {
        let Record::ApprovalPolicy(kinds) = self.records.get("approval-policy")? else { return None };
        Some(kinds)
    }

    pub fn needs_approval(&self, kind: Kind) -> bool {
        self.approval_policy().is_some_and(|kinds| kinds.contains(&kind))
    }

    pub fn approval_request(&self, digest: &Digest, now: UnixMs) -> Option<&ApprovalRequest> {
        let Record::ApprovalRequest(found) = self.records.get(&format!("approval-request/{digest}"))? else {
            return None;
        };
        (now < found.expires_unix_ms).then_some(found)
    }

    /// `None` until a certificate is revoked or the authority changes.
    pub fn trust(&self) -> Option<&Arc<Trust>> {
        let Record::Trust(trust) = self.records.get("trust")? else { return None };
        Some(trust)
    }
}

/// What a write that `state` is about to apply does to its first resources, for the audit log.
pub(crate) fn touched_by(write: &Write, state: &State) -> Vec<Touched> {
    if write.act.is_none() || state.version() < ClusterVersion::DESCRIBES_CHANGES {
        return Vec::new();
    }
    let touched = |change: &Change| {
        let before = state.get(&change.operation.id()).map(|stored| &stored.resource);
        match &change.operation {
            Operation::Put(resource) => Touched::new(before, Some(&*state.with_stored_key(resource)?)),
            Operation::Delete(_) => Touched::new(before, None),
        }
    };
    write.changes.iter().take(CHANGES_DESCRIBED).filter_map(touched).collect()
}

/// The ids of the first changes. Values are left out, since they may be secret.
fn summary(changes: &[Change]) -> Option<String> {
    let named = changes.iter().take(CHANGES_NAMED).map(|change| match &change.operation {
        Operation::Put(resource) => format!("put {}", resource.id()),
        Operation::Delete(id) => format!("delete {id}"),
    });
    let more = changes.len().checked_sub(CHANGES_NAMED).filter(|more| *more > 0);
    let words: Vec<String> = named.chain(more.map(|more| format!("and {more} more"))).collect();
    (!words.is_empty()).then(|| words.join(", "))
}

/// Some 15 MB of usual entries in the memory of each voter.
pub const AUDIT_MAX: usize = 50_000;
const CHANGES_NAMED: usize = 20;
/// Each takes some 200 bytes. Longer writes come from files, which say the rest.
const CHANGES_DESCRIBED: usize = 10;
