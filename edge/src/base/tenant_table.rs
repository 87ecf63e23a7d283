//! The tenant table: API keys, their tenants and the tenants' policies. Every edge has all of them.
//!
//! Rows point into the snapshot that this edge holds anyway, so a key costs one pointer. A tenant's policy is looked up
//! for each request, so a policy of many tenants changes in one place.

pub(crate) mod buckets;
mod caller;
mod retention;
mod row;
pub(crate) mod subject;

use crate::base::origin::Origin;
use crate::features::guards::table::{CompiledGuard, GuardTable};
use ::quota::{LimitId, LimitSpec, Subject};
use ahash::{HashMap, HashSet, HashSetExt};
use buckets::TenantQuota;
use client::{Changed, Event, Snapshot};
use parking_lot::RwLock;
use row::{KeyRow, PolicyRow, TenantRow};
use std::collections::BTreeSet;
use std::mem;
use std::ops::Deref;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, OnceLock};
use subtle::ConstantTimeEq;
use types::intent::{Key, Kind, Limits, Policy, Resource, ResourceId, Revision, Stored, Tenant};
use types::{
    ApiKey, GuardName, KeyHash, KeyId, ModelName, Owner, Priority, RegionName, StoredId, TenantName, UnixMs,
};

#[derive(Debug, Default)]
pub(crate) struct TenantTable {
    /// `None` until the first snapshot. The lock is held only for a few lines at a time.
    rows: RwLock<Option<Rows>>,
}

/// Each request looks into several of these tables. Their hash is keyed like the standard one, and costs a fraction.
#[derive(Debug, Default)]
struct Rows {
    keys: HashSet<KeyRow>,
    /// Recently revoked keys of tenants that this edge has served, so that operators learn who still sends one.
    revoked: HashSet<KeyRow>,
    tenants: HashSet<TenantRow>,
    policies: HashSet<PolicyRow>,
    /// How many of them let tenants keep files.
    keeping_policies: usize,
    private_models: PrivateModels,
    /// `None` in a cluster without guards, for the same reason.
    guards: Option<Arc<GuardTable>>,
    /// Only tenants that have sent requests to this edge have an entry. With a million tenants, most never do.
    entries: HashMap<TenantName, Arc<TenantEntry>>,
}

/// `None` in most clusters, so that requests have no count of references to share.
type PrivateModels = Option<Arc<BTreeSet<ModelName>>>;

/// What a tenant uses of this edge now. It stays the same when the tenant's configuration changes.
#[derive(Debug, Default)]
pub(crate) struct TenantEntry {
    pub(crate) requests: AtomicUsize,
    pub(crate) tool_calls: AtomicUsize,
    /// Its turns at search replicas. Created by its first search.
    pub(crate) search_turns: OnceLock<Box<tokio::sync::Semaphore>>,
    /// The sum of its [`CountedBytes`](crate::base::memory::CountedBytes).
    pub(crate) memory_bytes: AtomicUsize,
    pub(crate) was_served: AtomicBool,
    /// Created by the first request with a limit.
    quota: OnceLock<Box<TenantQuota>>,
}

/// Some tenants, by name.
pub(crate) type TenantEntries = Vec<(TenantName, Arc<TenantEntry>)>;

/// The tenant and key of a request, with their configuration. Of later changes, only those of [`Residency`] affect the
/// request.
#[derive(Debug)]
pub(crate) struct Caller {
    pub(crate) tenant: TenantName,
    pub(crate) entry: Arc<TenantEntry>,
    /// Set if a token stands for the key.
    pub(crate) subject: Option<Arc<subject::Subject>>,
    pub(crate) origin: Origin,
    /// Of the secret that it has shown, if any.
    pub(crate) shown_hash: Option<KeyHash>,
    row: TenantRow,
    policy: Option<PolicyRow>,
    key: KeyRow,
    private_models: PrivateModels,
    guards: Option<Arc<GuardTable>>,
}

/// Where requests of a tenant may go at one moment. Each attempt of a request looks again. `None` if the tenant was
/// removed: then nothing says where its requests may go.
#[derive(Debug)]
pub(crate) struct Residency(Option<Option<PolicyRow>>);

/// The revisions of a tenant and of its policy. No earlier tenant of the same name had them.
pub(crate) type Stamp = [Revision; 2];

/// Why a key is refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum KeyRefused {
    Unknown,
    /// In these two cases the secret is right, so the tenant is known.
    Expired(TenantName),
    Revoked(TenantName),
    /// There is no tenant table yet.
    NoTable,
}

/// The size of the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Counts {
    pub(crate) keys: usize,
    pub(crate) tenants: usize,
}

impl TenantEntry {
    pub(crate) fn quota(&self) -> &TenantQuota {
        self.quota.get_or_init(Box::default)
    }
}

impl TenantTable {
    /// Finds the tenant of a key. The secret is hashed and compared even if the id is unknown, so that the time of the
    /// response does not reveal which ids exist.
    pub(crate) fn owner(&self, shown: &ApiKey, origin: Origin, now: UnixMs) -> Result<Caller, KeyRefused> {
        self.find(shown.id(), Some(shown.hash()), origin, now)
    }

    /// The same for a key that needs no secret, because a token stands for it.
    pub(crate) fn owner_by_id(&self, id: KeyId, origin: Origin, now: UnixMs) -> Result<Caller, KeyRefused> {
        self.find(id, None, origin, now)
    }

    /// Without `hash`, no secret is checked.
    pub(crate) fn find(
        &self,
        id: KeyId,
        hash: Option<KeyHash>,
        origin: Origin,
        now: UnixMs,
    ) -> Result<Caller, KeyRefused> {
        let (key, tenant, is_revoked, private_models, guards) = {
            let rows = self.rows.read();
            let rows = rows.as_ref().ok_or(KeyRefused::NoTable)?;
            let key = rows.keys.get(&id).cloned();
            let tenant = key.as_ref().and_then(|key| rows.tenant_of(key));
            let is_revoked = key.is_none();
            (
                key.or_else(|| rows.revoked.get(&id).cloned()),
                tenant,
                is_revoked,
                rows.private_models.clone(),
                rows.guards.clone(),
            )
        };
        let kept = key.as_ref().map_or(&[0; 32], |key| key.hash.as_bytes());
        let is_current = hash.is_none_or(|hash| is_same_hash(hash.as_bytes(), kept));
        let rotation = key.as_ref().and_then(|key| key.extras.rotation);
        let as_former = rotation
            .filter(|it| hash.is_some_and(|hash| is_same_hash(hash.as_bytes(), it.former_hash.as_bytes())));
        let key = key.filter(|_| is_current || as_former.is_some()).ok_or(KeyRefused::Unknown)?;
        if is_revoked || !is_current && as_former.is_some_and(|it| !it.overlaps(now)) {
            return Err(KeyRefused::Revoked(key.tenant.clone()));
        }
        if origin.is_new_use() && key.expires_unix_ms.has_passed(now) {
            return Err(KeyRefused::Expired(key.tenant.clone()));
        }
        let (row, policy, entry) = tenant.ok_or(KeyRefused::Unknown)?;
        let tenant = row.name.clone();
        let entry = entry.unwrap_or_else(|| self.add_entry(&tenant));
        Ok(Caller {
            tenant,
            entry,
            subject: None,
            origin,
            shown_hash: hash,
            row,
            policy,
            key,
            private_models,
            guards,
        })
    }

    /// For work that has no [`Caller`].
    pub(crate) fn entry(&self, tenant: &TenantName) -> Arc<TenantEntry> {
        let known = self.rows.read().as_ref().and_then(|rows| rows.entries.get(tenant).cloned());
        known.unwrap_or_else(|| self.add_entry(tenant))
    }

    /// A limit as it is configured now. `None` if it does not exist.
    pub(crate) fn limit_spec(&self, id: &LimitId, now: UnixMs) -> Option<LimitSpec> {
        let rows = self.rows.read();
        let rows = rows.as_ref()?;
        let limits: &Limits = match &id.subject {
            Subject::Tenant => &rows.tenants.get(&id.tenant)?.limits,
            Subject::Model(model) => rows.tenants.get(&id.tenant)?.model_limits.get(model)?,
            Subject::Key(key) => &rows.keys.get(key)?.limits,
        };
        LimitSpec::from_limits(limits, id.limit, now)
    }

    fn add_entry(&self, tenant: &TenantName) -> Arc<TenantEntry> {
        let mut rows = self.rows.write();
        // If the tenant was deleted just now, its last requests are still answered, but no entry is kept.
        let rows = rows.as_mut().filter(|rows| rows.tenants.contains(tenant));
        rows.map(|rows| rows.entries.entry(tenant.clone()).or_default().clone()).unwrap_or_default()
    }

    /// Applies a snapshot. If it has problems, returns them all and leaves the table unchanged.
    pub(crate) fn take(&self, snapshot: &Snapshot, changed: Changed<'_>) -> Result<(), Vec<String>> {
        match changed {
            Changed::These(events) if self.is_loaded() => {
                let problems = problems_of_change(snapshot, events);
                if !problems.is_empty() {
                    return Err(problems);
                }
                let mut rows = self.rows.write();
                rows.get_or_insert_default().change(events);
            }
            Changed::These(_) | Changed::Whole => {
                // Allocated at full size, because growing tables would leave behind memory that allocators keep for
                // long.
                let mut whole = Rows {
                    keys: HashSet::with_capacity(snapshot.count(Kind::Key)),
                    tenants: HashSet::with_capacity(snapshot.count(Kind::Tenant)),
                    ..Rows::default()
                };
                snapshot.resources().for_each(|stored| whole.put(stored));
                let problems = problems(snapshot.resources(), |id| whole.has(id));
                if !problems.is_empty() {
                    return Err(problems);
                }
                let gone = self.served_but_not_in(&whole);
                let before = {
                    let mut rows = self.rows.write();
                    // Entries are kept, because their requests are still in progress.
                    whole.entries =
                        rows.as_mut().map(|rows| mem::take(&mut rows.entries)).unwrap_or_default();
                    whole.revoked =
                        rows.as_mut().map(|rows| mem::take(&mut rows.revoked)).unwrap_or_default();
                    gone.iter().for_each(|name| drop(whole.entries.remove(name)));
                    rows.replace(whole)
                };
                // Freed without the lock, because a large table takes longer than a request should wait.
                drop(before);
            }
        }
        Ok(())
    }

    fn served_but_not_in(&self, whole: &Rows) -> Vec<TenantName> {
        let rows = self.rows.read();
        let asked = rows.iter().flat_map(|rows| rows.entries.keys());
        asked.filter(|name| !whole.tenants.contains(*name)).cloned().collect()
    }

    /// Where the tenant's requests may go now.
    pub(crate) fn residency(&self, tenant: &TenantName) -> Residency {
        let rows = self.rows.read();
        Residency(rows.as_ref().and_then(|rows| rows.policy_of(rows.tenants.get(tenant)?)))
    }

    /// The regions that a tenant's requests may go to (`None` = all) and their priority. Returns `None` if there is
    /// no such tenant.
    pub(crate) fn policy_of(&self, name: &TenantName) -> Option<(Option<Vec<RegionName>>, Priority)> {
        let policy = self.residency(name).0?;
        Some(policy.map_or_else(Default::default, |policy| (Option::clone(&policy.regions), policy.priority)))
    }

    /// Like [`Caller::may_know`], for any key of the tenant.
    pub(crate) fn may_know(&self, tenant: &TenantName, model: &str, routed: &BTreeSet<ModelName>) -> bool {
        let rows = self.rows.read();
        let Some(rows) = rows.as_ref() else { return false };
        rows.tenants.get(tenant).is_some_and(|tenant| may_know(tenant, model, routed, &rows.private_models))
    }

    /// The policy that a tenant has now. `None` if it has none or was removed.
    pub(crate) fn policy_of_owner(&self, owner: &Owner) -> Option<impl Deref<Target = Policy> + use<>> {
        let rows = self.rows.read();
        let rows = rows.as_ref()?;
        rows.policy_of(rows.tenants.get(&owner.tenant).filter(|tenant| tenant.owner() == *owner)?)?
    }

    /// `None` unless the tenant exists and has a policy.
    pub(crate) fn stamp(&self, tenant: &TenantName) -> Option<Stamp> {
        let rows = self.rows.read();
        let tenant = rows.as_ref()?.tenants.get(tenant)?;
        Some(tenant.stamp(&rows.as_ref()?.policy_of(tenant)??))
    }

    pub(crate) fn guards(&self) -> Option<Arc<GuardTable>> {
        self.rows.read().as_ref()?.guards.clone()
    }

    pub(crate) fn tenant_of_key(&self, id: KeyId) -> Option<TenantName> {
        Some(self.rows.read().as_ref()?.keys.get(&id)?.tenant.clone())
    }

    pub(crate) fn has_key(&self, tenant: &TenantName, id: KeyId) -> bool {
        self.rows.read().as_ref().and_then(|rows| rows.keys.get(&id)).is_some_and(|key| key.tenant == *tenant)
    }

    /// Whether a job of this key may go on: the key is not revoked, and no operator has cancelled the job.
    pub(crate) fn keeps_job(&self, key: KeyId, job: &StoredId) -> bool {
        let rows = self.rows.read();
        let tenant = rows.as_ref().and_then(|rows| rows.tenants.get(&rows.keys.get(&key)?.tenant));
        tenant.is_some_and(|tenant| !tenant.cancelled_batches.contains(job))
    }

    pub(crate) fn is_loaded(&self) -> bool {
        self.rows.read().is_some()
    }

    /// What is counted for all tenants together.
    pub(crate) fn memory_bytes(&self) -> usize {
        let rows = self.rows.read();
        rows.iter().flat_map(|rows| rows.entries.values()).map(|entry| entry.memory_bytes.load(Relaxed)).sum()
    }

    pub(crate) fn counts(&self) -> Counts {
        let rows = self.rows.read();
        let count = |rows: &Rows| Counts { keys: rows.keys.len(), tenants: rows.tenants.len() };
        rows.as_ref().map_or(Counts::default(), count)
    }
}

impl Rows {
    #[deny(clippy::wildcard_enum_match_arm)]
    fn change(&mut self, events: &[Event]) {
        for event in events {
            match event {
                Event::Put(stored) => self.put(stored),
                Event::Delete(ResourceId::Key(id)) => self.revoke(id),
                Event::Delete(ResourceId::Tenant(name)) => {
                    self.tenants.remove(name);
                    if self.entries.remove(name).is_some() {
                        self.revoked.retain(|key| key.tenant != *name);
                    }
                }
                Event::Delete(ResourceId::Policy(name)) => {
                    let before = self.policies.take(name);
                    self.count_keeping(before.as_deref(), None);
                }
                Event::Delete(ResourceId::Model(name)) => self.set_private(name, false),
                Event::Delete(ResourceId::Guard(name)) => drop(self.guards().by_name.remove(name)),
                Event::Delete(ResourceId::Region(name)) => self.set_guards(name, &[]),
                Event::Delete(
                    ResourceId::Zone(..)
                    | ResourceId::Node(_)
                    | ResourceId::Version(_)
                    | ResourceId::Deployment(_)
                    | ResourceId::Drain(_)
                    | ResourceId::Pool(_)
                    | ResourceId::Split(_)
                    | ResourceId::Rollout(_)
                    | ResourceId::Freeze
                    | ResourceId::Domain(_)
                    | ResourceId::Frontend(_)
                    | ResourceId::DnsKey(..)
                    | ResourceId::Certificate(_)
                    | ResourceId::Acme(_)
                    | ResourceId::Issuer(_)
                    | ResourceId::Tool(_)
                    | ResourceId::FormerStore(..)
                    | ResourceId::Erasure(_)
                    | ResourceId::GpuJob(_)
                    | ResourceId::Adoption(_),
                ) => {}
            }
        }
    }

    fn revoke(&mut self, id: &KeyId) {
        let was_served =
            |key: &KeyRow| self.entries.get(&key.tenant).is_some_and(|it| it.was_served.load(Relaxed));
        if let Some(key) = self.keys.take(id).filter(was_served) {
            if self.revoked.len() >= REVOKED_MAX {
                self.revoked.clear();
            }
            self.revoked.insert(key);
        }
    }

    #[deny(clippy::wildcard_enum_match_arm)]
    fn put(&mut self, stored: &Arc<Stored>) {
        match &stored.resource {
            Resource::Key(_) => drop(KeyRow::from_stored(stored).map(|row| self.keys.replace(row))),
            Resource::Tenant(_) => drop(TenantRow::from_stored(stored).map(|row| self.tenants.replace(row))),
            Resource::Policy(policy) => {
                let before = PolicyRow::from_stored(stored).and_then(|row| self.policies.replace(row));
                self.count_keeping(before.as_deref(), Some(policy));
            }
            Resource::Model(model) => self.set_private(&model.name, model.private),
            Resource::Region(region) => self.set_guards(&region.name, &region.guards),
            Resource::Guard(guard) => {
                let known = CompiledGuard::new((**guard).clone(), stored.revision);
                self.guards().by_name.insert(guard.name.clone(), Arc::new(known));
            }
            // Issuers and tools have tables of their own, and this one does not follow the other kinds.
            Resource::Zone(_)
            | Resource::Node(_)
            | Resource::Version(_)
            | Resource::Deployment(_)
            | Resource::Drain(_)
            | Resource::Pool(_)
            | Resource::Split(_)
            | Resource::Rollout(_)
            | Resource::Freeze(_)
            | Resource::Domain(_)
            | Resource::Frontend(_)
            | Resource::DnsKey(_)
            | Resource::Certificate(_)
            | Resource::Acme(_)
            | Resource::Issuer(_)
            | Resource::Tool(_)
            | Resource::FormerStore(_)
            | Resource::Erasure(_)
            | Resource::GpuJob(_)
            | Resource::Adoption(_) => {}
        }
    }

    fn guards(&mut self) -> &mut GuardTable {
        Arc::make_mut(self.guards.get_or_insert_default()).for_change()
    }

    fn set_guards(&mut self, region: &RegionName, guards: &[GuardName]) {
        if !guards.is_empty() {
            self.guards().of_regions.insert(region.clone(), guards.to_vec());
        } else if self.guards.is_some() {
            self.guards().of_regions.remove(region);
        }
    }

    fn set_private(&mut self, model: &ModelName, is_private: bool) {
        if is_private {
            Arc::make_mut(self.private_models.get_or_insert_default()).insert(model.clone());
        } else if let Some(private) = &mut self.private_models {
            Arc::make_mut(private).remove(model);
        }
    }

    fn has(&self, id: &ResourceId) -> bool {
        match id {
            ResourceId::Tenant(name) => self.tenants.contains(name),
            ResourceId::Policy(name) => self.policies.contains(name),
            _ => false,
        }
    }

    /// Returns `None` if the tenant or its policy is missing.
    fn tenant_of(&self, key: &Key) -> Option<(TenantRow, Option<PolicyRow>, Option<Arc<TenantEntry>>)> {
        let tenant = self.tenants.get(&key.tenant)?;
        Some((tenant.clone(), self.policy_of(tenant)?, self.entries.get(&key.tenant).cloned()))
    }

    /// The policy of a tenant, which may have none. Returns `None` if it has one that is missing: without the policy,
    /// requests could leave their regions.
    fn policy_of(&self, tenant: &TenantRow) -> Option<Option<PolicyRow>> {
        match &tenant.policy {
            Some(name) => Some(Some(self.policies.get(name)?.clone())),
            None => Some(None),
        }
    }
}

/// Compares in constant time. Each comparison has a barrier against the optimiser, so two halves cost less than 32 bytes.
fn is_same_hash(shown: &[u8; 32], kept: &[u8; 32]) -> bool {
    let (shown, kept) = (shown.as_chunks().0, kept.as_chunks().0);
    let is_same = |half: usize| u128::from_ne_bytes(shown[half]).ct_eq(&u128::from_ne_bytes(kept[half]));
    (is_same(0) & is_same(1)).into()
}

impl Residency {
    /// The allowed regions; `None` = all.
    pub(crate) fn regions(&self) -> Option<&[RegionName]> {
        match &self.0 {
            Some(policy) => policy.as_ref()?.regions.as_deref(),
            None => Some(&[]),
        }
    }
}

fn may_know(tenant: &Tenant, model: &str, routed: &BTreeSet<ModelName>, private: &PrivateModels) -> bool {
    let is_private = routed.contains(model) || private.as_ref().is_some_and(|it| it.contains(model));
    !is_private || is_among(&tenant.private_models, model)
}

fn is_among(models: &[ModelName], model: &str) -> bool {
    models.iter().any(|name| name.as_str() == model)
}

/// Finds references to missing resources after a change. Checks only what changed, unless a tenant or policy was
/// deleted.
fn problems_of_change(snapshot: &Snapshot, events: &[Event]) -> Vec<String> {
    let gone: HashSet<&ResourceId> = events
        .iter()
        .filter_map(|event| match event {
            Event::Delete(id @ (ResourceId::Tenant(_) | ResourceId::Policy(_))) => Some(id),
            Event::Delete(_) | Event::Put(_) => None,
        })
        .collect();
    let put = events.iter().filter_map(|event| match event {
        Event::Put(stored) => Some(stored),
        Event::Delete(_) => None,
    });
    let mut found = problems(put, |id| gone.contains(id) || snapshot.get(id).is_some());
    if !gone.is_empty() {
        found.extend(problems(snapshot.resources(), |id| !gone.contains(id)));
    }
    found
}

fn problems<'a>(
    resources: impl Iterator<Item = &'a Arc<Stored>>,
    is_there: impl Fn(&ResourceId) -> bool,
) -> Vec<String> {
    let problem = |stored: &Arc<Stored>| {
        let named = stored.resource.granted_by()?;
        (!is_there(&named)).then(|| format!("{} names {named}, which does not exist", stored.resource.id()))
    };
    resources.filter_map(problem).collect()
}

const REVOKED_MAX: usize = 10_000;

#[cfg(test)]
mod tests;
