//! What the tenant table says about stored data.

use super::{Rows, TenantTable};
use client::{Changed, Event};
use types::admin::stores::FileOwner;
use types::intent::{Policy, Resource, ResourceId, Revision};
use types::{Owner, TenantName};

impl TenantTable {
    pub(crate) fn keeps_any_files(&self) -> bool {
        self.rows.read().as_ref().is_some_and(|rows| rows.keeping_policies > 0)
    }

    pub(crate) fn owner_named(&self, tenant: &TenantName) -> Option<Owner> {
        Some(self.rows.read().as_ref()?.tenants.get(tenant)?.owner())
    }

    /// The tenants that were changed last, which a backup is most likely to lack or to have in an older form.
    pub(crate) fn newest_with_files(&self) -> Vec<FileOwner> {
        let rows = self.rows.read();
        let Some(rows) = rows.as_ref().filter(|rows| rows.keeping_policies > 0) else { return Vec::new() };
        let mut keeping = Vec::from_iter(rows.tenants.iter().filter_map(|tenant| {
            let policy = rows.policy_of(tenant)??;
            Some((tenant, policy.keep_files_seconds?, policy))
        }));
        if keeping.len() > NEWEST_MAX {
            keeping.select_nth_unstable_by_key(NEWEST_MAX, |(tenant, _, policy)| {
                std::cmp::Reverse(tenant.last_revision(Some(policy)))
            });
            keeping.truncate(NEWEST_MAX);
        }
        let owners = keeping.into_iter().map(|(tenant, keep_seconds, policy)| FileOwner {
            owner: tenant.owner(),
            keep_seconds,
            regions: Option::clone(&policy.regions),
        });
        owners.collect()
    }

    /// The last change of a tenant or its policy. `None` if there is no such tenant.
    pub(crate) fn revision_of_owner(&self, owner: &Owner) -> Option<Revision> {
        let rows = self.rows.read();
        let rows = rows.as_ref()?;
        let tenant = rows.tenants.get(&owner.tenant).filter(|tenant| tenant.owner() == *owner)?;
        Some(tenant.last_revision(rows.policy_of(tenant).flatten().as_ref()))
    }

    /// Whether a tenant that exists will keep files for another time or in other regions, once this change is taken.
    pub(crate) fn is_retention_changed_by(&self, changed: Changed<'_>) -> bool {
        let rows = self.rows.read();
        let (Some(rows), Changed::These(events)) = (rows.as_ref(), changed) else { return true };
        events.iter().any(|event| match event {
            Event::Put(stored) => match &stored.resource {
                Resource::Policy(after) => {
                    rows.policies.get(&after.name).is_some_and(|it| kept(it) != kept(after))
                }
                Resource::Tenant(after) => {
                    rows.tenants.get(&after.name).is_some_and(|it| it.policy != after.policy)
                }
                _ => false,
            },
            Event::Delete(ResourceId::Tenant(name)) => {
                let policy = rows.tenants.get(name).and_then(|tenant| rows.policy_of(tenant)).flatten();
                policy.is_some_and(|policy| kept(&policy).is_some())
            }
            Event::Delete(_) => false,
        })
    }
}

impl Rows {
    pub(super) fn count_keeping(&mut self, before: Option<&Policy>, after: Option<&Policy>) {
        self.keeping_policies += usize::from(after.and_then(kept).is_some());
        self.keeping_policies -= usize::from(before.and_then(kept).is_some());
    }
}

const NEWEST_MAX: usize = 100;

/// The seconds for files and for transcripts, and the regions. `None` if it keeps neither.
fn kept(policy: &Policy) -> Option<impl PartialEq> {
    let seconds = [policy.keep_files_seconds, policy.transcripts.map(|it| it.keep_seconds)];
    (seconds != [None; 2]).then(|| (seconds, policy.regions.as_deref()))
}
