//! What a change or a restore does to the files, batches and responses of tenants. Pure.

#[cfg(test)]
mod tests;

use crate::resources::{Resources, all, find};
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use types::admin::stores::{EdgeJobs, FileOwner, RunningJobs};
use types::destination::is_same_store;
use types::intent::{
    Erasure, ErasureScope, FormerStore, Issuer, Operation, Policy, Region, Resource, ResourceId, RuleName,
    Tenant,
};
use types::{ClusterVersion, KeyId, RegionName};

/// One thing that a change does to stored data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct DataEffect {
    pub effect: Effect,
    /// The resource whose change does it.
    pub by: ResourceId,
    /// For people.
    pub text: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "DataEffectKind")]
pub enum Effect {
    /// Data is gone for good.
    Erases,
    /// Data cannot be reached until the change is undone.
    Hides,
    /// Jobs end with the results that they have.
    Cancels,
    /// Data stays in a store that gets no new files.
    Leaves,
}

/// A plan, with the resources that it names, their policies and all regions.
pub(crate) struct Reviewed<'a> {
    pub(crate) known: &'a Resources,
    pub(crate) operations: &'a [&'a Operation],
    pub(crate) version: ClusterVersion,
}

impl Reviewed<'_> {
    pub(crate) fn effects(&self, running: &[RunningJobs]) -> Vec<DataEffect> {
        let stored = self.operations.iter().filter_map(|operation| self.effect(operation));
        let cause = |jobs: &RunningJobs| self.cause_of_end(jobs.key, jobs.rule.as_ref());
        stored.chain(cancellations(running.iter(), cause)).collect()
    }

    fn effect(&self, operation: &Operation) -> Option<DataEffect> {
        let by = operation.id();
        let (effect, text) = match (self.known.get(&by).map(|it| &it.resource), operation) {
            (_, Operation::Put(Resource::Erasure(erasure))) => (Effect::Erases, erased(erasure)),
            (Some(Resource::Region(before)), _) => self.of_region(before)?,
            (Some(Resource::Policy(before)), Operation::Put(Resource::Policy(after))) => {
                let whose = format!("the tenants of policy {}", before.name);
                let own = before.name.as_str().parse().ok().map(ResourceId::Tenant);
                let own = own.and_then(|id| find::<Tenant>(self.known, &id));
                self.narrowed(before, Some(after), &whose, own)?
            }
            (Some(Resource::Tenant(before)), Operation::Put(Resource::Tenant(after)))
                if before.policy != after.policy =>
            {
                let id = after.policy.clone().map(ResourceId::Policy);
                let policy = id.and_then(|id| self.after::<Policy>(&id));
                self.narrowed(
                    self.policy_of(before)?,
                    policy,
                    &format!("tenant {}", before.name),
                    Some(before),
                )?
            }
            (Some(Resource::Tenant(before)), Operation::Delete(_)) => self.of_removal(before)?,
            (Some(Resource::FormerStore(former)), Operation::Delete(_)) => {
                let text = format!("what is still in {} is neither read nor erased", named(&former.url));
                (Effect::Hides, text)
            }
            (Some(Resource::Adoption(adoption)), Operation::Delete(_)) => {
                (Effect::Hides, format!("this hides what {} has stored", adoption.owner))
            }
            _ => return None,
        };
        Some(DataEffect { effect, by, text })
    }

    fn of_region(&self, before: &Region) -> Option<(Effect, String)> {
        let Region { name, store, .. } = before;
        let after = self.after::<Region>(&ResourceId::Region(name.clone()));
        if after.is_some_and(|after| is_same_store(store.as_deref(), after.store.as_deref())) {
            return None;
        }
        let store = named(store);
        Some(match after {
            _ if !self.has_orders() => (
                Effect::Hides,
                format!("the files and batches in {store} are neither read nor erased, {UNTIL_RAISED}"),
            ),
            Some(_) => (
                Effect::Leaves,
                format!(
                    "the files and batches of {name} stay in {store}; keep it until `rhumb store list` no longer shows it"
                ),
            ),
            None => (
                Effect::Hides,
                format!(
                    "this hides any files and batches of {name}, and erases them in {}",
                    span(Region::GRACE)
                ),
            ),
        })
    }

    fn of_removal(&self, tenant: &Tenant) -> Option<(Effect, String)> {
        let policy = self.policy_of(tenant)?;
        let what = kinds_of_data(
            policy.keep_files_seconds.is_some(),
            policy.keep_responses_seconds.is_some(),
            policy.transcripts.is_some(),
        )?;
        let name = &tenant.name;
        if self.is_ordered(tenant, ErasureScope::All) {
            None
        } else if self.has_orders() {
            let text = format!(
                "this hides the {what} of tenant {name} until they expire; `rhumb store list` shows them"
            );
            Some((Effect::Hides, text))
        } else {
            Some((Effect::Erases, format!("this erases the {what} of tenant {name} at once")))
        }
    }

    /// `tenant` is the one whose order may be in the same plan.
    fn narrowed(
        &self,
        before: &Policy,
        after: Option<&Policy>,
        whose: &str,
        tenant: Option<&Tenant>,
    ) -> Option<(Effect, String)> {
        let lost = |scope, keep: fn(&Policy, &RegionName) -> Option<Duration>| {
            // The order has its own effect.
            if self.has_orders() && tenant.is_some_and(|tenant| self.is_ordered(tenant, scope)) {
                return Vec::new();
            }
            let is_lost =
                |it: &&Region| after.and_then(|after| keep(after, &it.name)) < keep(before, &it.name);
            Vec::from_iter(all::<Region>(self.known).map(|(region, _)| region).filter(is_lost))
        };
        let files = lost(ErasureScope::Files, Policy::keeps_files_in);
        let responses = lost(ErasureScope::Responses, Policy::keeps_responses_in);
        let transcripts = lost(ErasureScope::Transcripts, Policy::keeps_transcripts_in);
        let what = kinds_of_data(!files.is_empty(), !responses.is_empty(), !transcripts.is_empty())?;
        let regions = files.iter().chain(&responses).chain(&transcripts);
        let regions = BTreeMap::from_iter(regions.map(|it| (&it.name, self.grace(it))));
        let keeps = match (files.is_empty(), transcripts.is_empty()) {
            (false, _) => Policy::keeps_files_in,
            (true, false) => Policy::keeps_transcripts_in,
            (true, true) => Policy::keeps_responses_in,
        };
        let is_shortened = |region: &&RegionName| after.is_some_and(|it| keeps(it, region).is_some());
        let which = if regions.keys().all(is_shortened) { "the older" } else { "the" };
        let data =
            format!("{which} {what} of {whose} in {}", crate::names::listed(&Vec::from_iter(regions.keys())));
        if !self.has_orders() {
            return Some((Effect::Erases, format!("this erases {data} at once, {UNTIL_RAISED}")));
        }
        let grace = regions.values().copied().min()?;
        if grace.is_zero() {
            return Some((Effect::Erases, format!("this erases {data}, at once where `--grace` is 0")));
        }
        let grace = span(grace);
        let mut text = format!("this hides {data}; they are erased in {grace}, unless it is undone before");
        if !regions.keys().all(is_shortened) {
            let name = tenant.map_or("TENANT", |tenant| tenant.name.as_str());
            text += &format!("; `rhumb store erase {name}` erases them at once");
        }
        Some((Effect::Hides, text))
    }

    /// The same write may change the grace period, and edges then use the new one.
    fn grace(&self, region: &Region) -> Duration {
        self.after(&ResourceId::Region(region.name.clone())).map_or(Region::GRACE, Region::grace)
    }

    /// The resource whose change takes this sender's right away.
    fn cause_of_end(&self, key: KeyId, rule: Option<&RuleName>) -> Option<ResourceId> {
        let id = ResourceId::Key(key);
        if self.operations.iter().any(|it| matches!(it, Operation::Delete(gone) if *gone == id)) {
            return Some(id);
        }
        let RuleName { issuer, claim, has } = rule?;
        let id = ResourceId::Issuer(issuer.clone());
        let has_rule =
            |it: &Issuer| it.rules.iter().any(|it| it.claim == *claim && it.has == *has && it.key == key);
        (find(self.known, &id).is_some_and(has_rule) && !self.after(&id).is_some_and(has_rule)).then_some(id)
    }

    fn is_ordered(&self, tenant: &Tenant, scope: ErasureScope) -> bool {
        self.operations.iter().any(|operation| {
            let Operation::Put(Resource::Erasure(erasure)) = operation else { return false };
            erasure.name.owner.tenant == tenant.name
                && [scope, ErasureScope::All].contains(&erasure.name.scope)
        })
    }

    fn has_orders(&self) -> bool {
        self.version >= ClusterVersion::ORDERS_ERASURES
    }

    fn policy_of(&self, tenant: &Tenant) -> Option<&Policy> {
        find(self.known, &ResourceId::Policy(tenant.policy.clone()?))
    }

    fn after<T: crate::resources::Fields>(&self, id: &ResourceId) -> Option<&T> {
        match self.operations.iter().find(|operation| operation.id() == *id) {
            Some(Operation::Put(resource)) => T::from_resource(resource),
            Some(Operation::Delete(_)) => None,
            None => find(self.known, id),
        }
    }
}

/// What happens when edges leave the state that they have for the `restored` one.
pub(crate) fn of_restore(
    restored: &Resources,
    version: ClusterVersion,
    edges: &[EdgeJobs],
) -> Vec<DataEffect> {
    let mut effects = Vec::new();
    for held @ FileOwner { owner, .. } in BTreeSet::from_iter(edges.iter().flat_map(|edge| &edge.owners)) {
        let by = ResourceId::Tenant(owner.tenant.clone());
        if restored.get(&by).is_none_or(|stored| stored.created_unix_ms != owner.created) {
            let data = format!("the files and batches of tenant {}, which the backup lacks", owner.tenant);
            effects.push(if version < ClusterVersion::ORDERS_ERASURES {
                let text =
                    format!("this may erase {data}, {UNTIL_RAISED}; first run `rhumb cluster raise-version`");
                DataEffect { effect: Effect::Erases, by, text }
            } else {
                let text = format!("this hides {data}; create it again, and run `rhumb store adopt {owner}`");
                DataEffect { effect: Effect::Hides, by, text }
            });
        } else if keeps_less(restored, held) {
            let name = &owner.tenant;
            let (effect, fate) = if version < ClusterVersion::ORDERS_ERASURES {
                (Effect::Erases, "erase them at once")
            } else {
                (Effect::Hides, "hide them, and erase them after the grace period")
            };
            let text = format!(
                "the backup does not allow all files of tenant {name}, and new edges {fate}; set its `--keep-files` and `--regions` again"
            );
            effects.push(DataEffect { effect, by, text });
        }
    }
    let former = edges
        .iter()
        .flat_map(|edge| &edge.former_stores)
        .filter_map(|it| Some((&it.region, it.url.as_ref()?)));
    for (name, url) in BTreeSet::from_iter(edges.iter().flat_map(|edge| &edge.stores).chain(former)) {
        let by = ResourceId::Region(name.clone());
        let is_current = find::<Region>(restored, &by)
            .is_some_and(|region| is_same_store(region.store.as_deref(), Some(url)));
        let is_former = all::<FormerStore>(restored)
            .any(|(it, _)| it.region == *name && is_same_store(it.url.as_deref(), Some(url)));
        if !is_current && !is_former {
            let text = format!(
                "this hides the files and batches in {url}, which the backup lacks; run `rhumb region set {name} --store '{url}'`"
            );
            effects.push(DataEffect { effect: Effect::Hides, by, text });
        }
    }
    let lacked = |jobs: &RunningJobs| {
        let has_tenant = restored.contains_key(&ResourceId::Tenant(jobs.owner.tenant.clone()));
        Some(ResourceId::Key(jobs.key)).filter(|id| has_tenant && !restored.contains_key(id))
    };
    effects.extend(cancellations(edges.iter().flat_map(|edge| &edge.running), lacked));
    effects
}

/// Whether a tenant keeps files for less time or in fewer regions than an edge knows.
fn keeps_less(restored: &Resources, FileOwner { owner, keep_seconds, regions }: &FileOwner) -> bool {
    let tenant = restored.get(&ResourceId::Tenant(owner.tenant.clone()));
    let policy = tenant.and_then(|tenant| find::<Policy>(restored, &tenant.resource.granted_by()?));
    let keep = Duration::from_secs((*keep_seconds).into());
    all::<Region>(restored).any(|(Region { name, .. }, _)| {
        let was_allowed = regions.as_ref().is_none_or(|regions| regions.contains(name));
        was_allowed && policy.and_then(|policy| policy.keeps_files_in(name)) < Some(keep)
    })
}

fn cancellations<'a>(
    running: impl Iterator<Item = &'a RunningJobs>,
    cause: impl Fn(&RunningJobs) -> Option<ResourceId>,
) -> Vec<DataEffect> {
    let mut counts = BTreeMap::<_, u64>::new();
    for jobs in running {
        if let Some(by) = cause(jobs) {
            *counts.entry((by, &jobs.owner.tenant)).or_default() += jobs.jobs;
        }
    }
    let effect = |((by, tenant), count): ((ResourceId, _), u64)| {
        let jobs =
            if count == 1 { "batch or background response" } else { "batches or background responses" };
        let text = format!("this cancels {count} {jobs} that tenant {tenant} has created through {by}");
        DataEffect { effect: Effect::Cancels, by, text }
    };
    counts.into_iter().map(effect).collect()
}

fn erased(Erasure { name, except_regions, .. }: &Erasure) -> String {
    let what = match name.scope {
        ErasureScope::All => "files, batches and responses",
        ErasureScope::Transcripts => "transcripts, their exports and the jobs on those",
        ErasureScope::Person(_) => {
            &format!("transcripts of {}, the exports with one of them and the jobs on those", name.scope)
        }
        ErasureScope::Files => "files, batches and background responses",
        ErasureScope::Responses => "stored responses",
        ErasureScope::Jobs => "files of jobs",
    };
    let more = if name.scope == ErasureScope::All { ", with its transcripts and jobs" } else { "" };
    let place = match except_regions[..] {
        [] => "in all regions".to_owned(),
        _ => format!("outside of {}", crate::names::listed(except_regions)),
    };
    // Its name may belong to another tenant by now.
    let whose = match name.number {
        0 => format!("the former tenant {}", name.owner),
        _ => format!("tenant {}", name.owner.tenant),
    };
    format!("this erases any {what} that {whose} has {place}{more}, and cannot be undone")
}

fn kinds_of_data(has_files: bool, has_responses: bool, has_transcripts: bool) -> Option<&'static str> {
    Some(match (has_files, has_responses, has_transcripts) {
        (true, true, false) => "files, batches and responses",
        (true, true, true) => "files, batches, responses and transcripts",
        (true, false, false) => "files and batches",
        (true, false, true) => "files, batches and transcripts",
        (false, true, false) => "stored responses",
        (false, true, true) => "stored responses and transcripts",
        (false, false, true) => "transcripts",
        (false, false, false) => return None,
    })
}

fn named(url: &Option<String>) -> &str {
    url.as_deref().unwrap_or("the default directory")
}

fn span(time: Duration) -> String {
    match time.as_secs() {
        seconds @ 172_800.. => format!("{} days", seconds / 86_400),
        seconds @ 7_200.. => format!("{} hours", seconds / 3_600),
        seconds => format!("{seconds} s"),
    }
}

const UNTIL_RAISED: &str = "since the cluster version is below 24";
