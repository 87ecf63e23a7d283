//! What changes of tenants and keys mean for access: a key gets an origin, and API tokens end with their tenants.
//!
//! Like those in [`decide`](super::decide), these rules also judge old logs. They are part of the write itself, so they
//! hold for every client.

use super::decide::Decided;
use super::{Access, Edit};
use crate::state::State;
use std::collections::BTreeSet;
use types::access::{ApiToken, Holder, KeyOrigin, Order, Record};
use types::intent::{Key, Operation, Resource, ResourceId, Write};
use types::{ClusterVersion, KeyId, TenantName};

impl Access {
    /// `None` for a key from before cluster version 13.
    pub fn key_origin(&self, key: KeyId) -> Option<&KeyOrigin> {
        self.key_origins.get(&key)
    }

    pub fn key_origins(&self) -> impl Iterator<Item = &KeyOrigin> {
        self.key_origins.values()
    }

    /// Adds the consequences of a write that `state` is about to apply.
    pub(crate) fn follow(&self, state: &State, write: &Write, decided: &mut Decided) {
        if state.version() < ClusterVersion::GOVERNS_TENANTS {
            return;
        }
        let mut removed = BTreeSet::new();
        for change in &write.changes {
            match &change.operation {
                Operation::Put(Resource::Key(key)) => {
                    let origin = write.act.as_ref().and_then(|act| self.new_origin(state, key, &act.by));
                    decided.edits.extend(origin.map(Record::KeyOrigin).map(Edit::Put));
                }
                Operation::Delete(ResourceId::Key(key)) => {
                    decided
                        .edits
                        .extend(self.key_origin(*key).cloned().map(Record::KeyOrigin).map(Edit::Delete));
                }
                Operation::Delete(ResourceId::Tenant(name)) => drop(removed.insert(name.clone())),
                Operation::Put(_) | Operation::Delete(_) => {}
            }
        }
        if !removed.is_empty() {
            self.end_tokens(&removed, decided);
        }
    }

    /// `None` if it stays as it is.
    fn new_origin(&self, state: &State, key: &Key, by: &Holder) -> Option<KeyOrigin> {
        let is_by_tenant = matches!(by, Holder::Operator(name) if self.api_token(name).is_some_and(|it| it.permissions.tenants.is_some()));
        let Some(Resource::Key(before)) = state.get(&ResourceId::Key(key.id)).map(|it| &it.resource) else {
            return Some(KeyOrigin { key: key.id, created_by: by.clone(), is_self_managed: is_by_tenant });
        };
        let is_only_renamed = *before == Key { name: before.name.clone(), ..key.clone() };
        let taken_over =
            self.key_origin(key.id).filter(|it| it.is_self_managed && !is_by_tenant && !is_only_renamed)?;
        Some(KeyOrigin { is_self_managed: false, ..taken_over.clone() })
    }

    /// A token for several tenants stays valid for the others.
    fn end_tokens(&self, removed: &BTreeSet<TenantName>, decided: &mut Decided) {
        for record in self.records() {
            let Record::ApiToken(token) = record else { continue };
            let Some(tenants) = token.permissions.tenants.as_ref().filter(|it| !it.is_disjoint(removed))
            else {
                continue;
            };
            if tenants.is_subset(removed) {
                decided.what.push(Order::RevokeApiToken(token.name.clone()).to_string());
                decided.edits.push(Edit::Delete(record.clone()));
            } else {
                let mut left = ApiToken::clone(token);
                left.permissions.tenants = Some(tenants - removed);
                decided.edits.push(Edit::Put(Record::ApiToken(left)));
            }
        }
    }
}
