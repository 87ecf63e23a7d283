//! Where models can be served, for which tenants, and who loses the last such place by a change. Pure.
//!
//! A place is a region in which a server has the model, or in which its deployment has replicas or can get some.
//! Whether the places that remain have enough room is another question, which [`crate::fleet::headroom`] answers.

mod dependents;
#[cfg(test)]
mod tests;

pub use dependents::Dependents;

use crate::effects::DataEffect;
use crate::names::{NAMED_MAX, listed};
use crate::{Resources, prefill};
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use types::intent::{Deployment, DrainScope, Kind, Node, Operation, Policy, Resource, ResourceId, Tenant};
use types::{ModelName, NodeKey, PolicyName, RegionName, TenantName};

/// What decides where requests can go. It borrows from resources that were read before.
#[derive(Debug, Clone, Default)]
pub struct Places<'a> {
    nodes: BTreeMap<&'a NodeKey, &'a Node>,
    deployments: BTreeMap<&'a ModelName, &'a Deployment>,
    drained: BTreeSet<&'a DrainScope>,
    down: BTreeSet<&'a NodeKey>,
    /// Servers that run SGLang, whose decode servers generate nothing without a prefill server.
    sglang: BTreeSet<&'a NodeKey>,
    policies: BTreeMap<&'a PolicyName, &'a Policy>,
    tenants: BTreeMap<&'a TenantName, &'a Tenant>,
    private: BTreeSet<&'a ModelName>,
    /// The resources of the graph, without nodes and deployments, for which there are places.
    linked: BTreeMap<ResourceId, &'a Resource>,
}

/// The models and tenants that have no place left, so that their requests fail.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Stranded {
    /// Models that are served nowhere, for any tenant.
    pub models: Vec<ModelName>,
    /// Tenants that may not use the places that are left for others. At most 100.
    pub tenants: Vec<StrandedTenant>,
    /// How many more such tenants there are.
    pub more_tenants: usize,
    /// Adapters whose files stay in a region that their tenant loses. At most 100.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub adapters: Vec<StrandedAdapter>,
    /// The tenants of each guard, issuer, tool, adapter, store, fallback or model that it takes away. At most 100.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dependents: Vec<Dependents>,
    /// What it does to files, batches and responses. At most 100.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub data: Vec<DataEffect>,
}

/// An adapter that was copied to the store of a region which its tenant may not use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct StrandedAdapter {
    /// What its tenant sends as `model`.
    pub name: ModelName,
    pub tenant: TenantName,
    /// Where its files are.
    pub region: RegionName,
}

/// A tenant whose residency, or a reservation for others, keeps it from the places that are left.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct StrandedTenant {
    pub name: TenantName,
    /// The models for which it has no place.
    pub models: Vec<ModelName>,
    /// The regions that may serve it; null if all may.
    pub regions: Option<Vec<RegionName>>,
}

/// The places of each model that has any.
#[derive(PartialEq)]
struct Offers<'a>(BTreeMap<&'a ModelName, BTreeSet<Offer<'a>>>);

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Offer<'a> {
    region: &'a RegionName,
    /// Empty: for all tenants.
    reserved_for: &'a [TenantName],
}

/// All about a tenant that decides which offers it can take. Most tenants share it with many others.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Reach<'a> {
    regions: Option<&'a [RegionName]>,
    /// Its name, if a reservation has that.
    holder: Option<&'a TenantName>,
}

/// A tenant's reach before and after a change.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Moved<'a> {
    from: Reach<'a>,
    to: Reach<'a>,
}

impl<'a> Places<'a> {
    /// These kinds say where models are served.
    pub const LAYOUT: [Kind; 3] = [Kind::Node, Kind::Deployment, Kind::Drain];
    /// Without these, only models are named.
    pub const CUSTOMERS: [Kind; 3] = [Kind::Policy, Kind::Tenant, Kind::Model];
    /// These say what else needs a model.
    pub const DEPENDENT: [Kind; 3] = [Kind::Region, Kind::Guard, Kind::Version];

    /// Resources of other kinds are ignored.
    pub fn new(resources: impl IntoIterator<Item = &'a Resource>) -> Self {
        let mut places = Self::default();
        resources.into_iter().for_each(|resource| places.put(resource));
        places
    }

    pub fn from_known(known: &'a Resources) -> Self {
        Self::new(known.values().map(|stored| &stored.resource))
    }

    /// Takes into account that these servers run SGLang.
    #[must_use]
    pub(crate) fn with_sglang(mut self, servers: impl IntoIterator<Item = &'a NodeKey>) -> Self {
        self.sglang.extend(servers);
        self
    }

    #[must_use]
    pub fn with_down(mut self, nodes: impl IntoIterator<Item = &'a NodeKey>) -> Self {
        self.down.extend(nodes);
        self
    }

    /// Who has a place now, and none after this drain.
    pub fn stranded_by_drain(&self, scope: &DrainScope) -> Stranded {
        let is_open = |it: &DrainScope| it != scope && !self.drained.contains(it);
        compare((self, &self.offers()), (self, &self.offers_within(is_open, &self.down)))
    }

    /// Who has a place now, and none after all of these operations.
    pub fn stranded_by(&self, operations: impl IntoIterator<Item = &'a Operation>) -> Stranded {
        let after = self.after(operations);
        compare((self, &self.offers()), (&after, &after.offers()))
    }

    /// Who has no place now, because of drains and nodes that are down. Also tenants in whose regions nothing runs
    /// at all. A model that nothing is meant to serve is not among them.
    pub fn stranded_now(&self) -> Stranded {
        let (meant, offers) = (self.offers_within(|_| true, &BTreeSet::new()), self.offers());
        let holders = BTreeSet::from_iter(meant.holders());
        let reaches = self.tenants.values().map(|tenant| {
            let reach = self.reach(tenant, &holders);
            (*tenant, Moved { from: reach, to: reach })
        });
        Stranded::new(&meant, &offers, &self.private, reaches, |moved| {
            match meant.within(moved.from).next() {
                Some(_) => meant.lost(&offers, moved),
                None => offers.0.keys().copied().collect(),
            }
        })
    }

    /// Whether these operations change any place or any residency. If not, tenants need not be read.
    pub(crate) fn is_moved_by(&self, operations: impl IntoIterator<Item = &'a Operation>) -> bool {
        let after = self.after(operations);
        self.offers() != after.offers()
            || self.has_other_residency(&after)
            || after.tenants.values().any(|tenant| self.has_other_models(tenant))
    }

    /// The models that are still served after these operations, and lose their last prefill server.
    pub(crate) fn slowed_by(&self, operations: impl IntoIterator<Item = &'a Operation>) -> Vec<ModelName> {
        let after = self.after(operations);
        let served = after.offers();
        let lost = &self.with_prefill() - &after.with_prefill();
        lost.into_iter().filter(|model| served.0.contains_key(model)).cloned().collect()
    }

    fn with_prefill(&self) -> BTreeSet<&'a ModelName> {
        let is_open = |node: &&Node| {
            !self.down.contains(&node.key) && !node.drain_scopes().any(|it| self.drained.contains(&it))
        };
        let servers = self.nodes.values().copied().filter(is_open).filter_map(Node::server);
        let deployed = self.deployments.values().filter(|it| it.prefill.is_some()).map(|it| &it.model);
        servers.filter(|it| it.is_prefill()).flat_map(|it| it.models.iter()).chain(deployed).collect()
    }

    pub(crate) fn has_other_residency(&self, after: &Self) -> bool {
        let has_other_regions =
            |old: &&Policy| after.policies.get(&old.name).is_some_and(|new| new.regions != old.regions);
        let has_other_policy =
            |old: &&Tenant| after.tenants.get(&old.name).is_some_and(|new| new.policy != old.policy);
        self.policies.values().any(has_other_regions) || self.tenants.values().any(has_other_policy)
    }

    /// The regions that may serve a tenant. `None` if all may, or if there is no such tenant.
    pub(crate) fn regions_of(&self, tenant: &TenantName) -> Option<&'a [RegionName]> {
        self.reach(self.tenants.get(tenant)?, &BTreeSet::new()).regions
    }

    fn has_other_models(&self, tenant: &Tenant) -> bool {
        self.tenants.get(&tenant.name).is_some_and(|known| known.models != tenant.models)
    }

    pub(crate) fn after(&self, operations: impl IntoIterator<Item = &'a Operation>) -> Self {
        let mut after = self.clone();
        for operation in operations {
            match operation {
                Operation::Put(resource) => after.put(resource),
                Operation::Delete(id) => after.delete(id),
            }
        }
        after
    }

    fn put(&mut self, resource: &'a Resource) {
        if !Self::LAYOUT.contains(&resource.kind()) {
            self.linked.insert(resource.id(), resource);
        }
        match resource {
            Resource::Node(node) => drop(self.nodes.insert(&node.key, node)),
            Resource::Deployment(it) => drop(self.deployments.insert(&it.model, it)),
            Resource::Drain(drain) => drop(self.drained.insert(&drain.scope)),
            Resource::Policy(policy) => drop(self.policies.insert(&policy.name, policy)),
            Resource::Tenant(tenant) => drop(self.tenants.insert(&tenant.name, tenant)),
            Resource::Model(model) if model.private => drop(self.private.insert(&model.name)),
            _ => {}
        }
    }

    /// A region or a model can only go together with the nodes and deployments that name it.
    fn delete(&mut self, id: &ResourceId) {
        self.linked.remove(id);
        match id {
            ResourceId::Node(key) => drop(self.nodes.remove(key)),
            ResourceId::Deployment(model) => drop(self.deployments.remove(model)),
            ResourceId::Drain(scope) => drop(self.drained.remove(scope)),
            ResourceId::Policy(name) => drop(self.policies.remove(name)),
            ResourceId::Tenant(name) => drop(self.tenants.remove(name)),
            _ => {}
        }
    }

    fn offers(&self) -> Offers<'a> {
        self.offers_within(|scope| !self.drained.contains(scope), &self.down)
    }

    fn offers_within(&self, is_open: impl Fn(&DrainScope) -> bool, down: &BTreeSet<&NodeKey>) -> Offers<'a> {
        let is_up = |key: &NodeKey| self.nodes.contains_key(key) && !down.contains(key);
        let serves = |node: &&Node| {
            is_up(&node.key)
                && node.host().is_none_or(|host| is_up(&host))
                && node.drain_scopes().all(|it| is_open(&it))
        };
        let (mut offers, mut with_agent) = (BTreeMap::<_, BTreeSet<_>>::new(), BTreeSet::new());
        let mut offer = |model: &'a ModelName, region: &'a RegionName| {
            // A reservation holds for the whole region, so also for servers that were added there.
            let scaled = self.deployments.get(model).copied().filter(|it| it.scaling.is_some());
            let reserved_for = scaled.and_then(|it| it.placement(region)).map_or(&[][..], |it| &it.tenants);
            offers.entry(model).or_default().insert(Offer { region, reserved_for });
        };
        let serving = Vec::from_iter(self.nodes.values().copied().filter(serves));
        for &node in &serving {
            match node.server() {
                Some(server) if server.is_prefill() => {}
                Some(server) => {
                    // A server of another version gets only what a rollout or a split gives it.
                    let is_deployed = |model: &&ModelName| {
                        let deployed = self.deployments.get(model).and_then(|it| it.version);
                        server.version.zip(deployed).is_none_or(|(stated, deployed)| stated == deployed)
                    };
                    let can_generate = |model: &&ModelName| {
                        let deployment = self.deployments.get(model).copied();
                        !self.sglang.contains(&node.key)
                            || !prefill::lacks_prefill(node, model, &serving, deployment)
                    };
                    let models = server.models.iter().filter(is_deployed).filter(can_generate);
                    models.for_each(|model| offer(model, &node.key.region));
                }
                None => drop(with_agent.insert(&node.key.region)),
            }
        }
        for deployment in self.deployments.values().copied() {
            let can_run = |region: &&RegionName| {
                let has_scaler =
                    deployment.placements.iter().any(|it| it.region == **region && it.scaler.is_some());
                has_scaler && is_open(&DrainScope::Region((*region).clone())) || with_agent.contains(region)
            };
            deployment.regions().filter(can_run).for_each(|region| offer(&deployment.model, region));
        }
        Offers(offers)
    }

    fn reach(&self, tenant: &'a Tenant, holders: &BTreeSet<&TenantName>) -> Reach<'a> {
        let policy = tenant.policy.as_ref().and_then(|name| self.policies.get(name).copied());
        Reach {
            regions: policy.and_then(|policy| policy.regions.as_deref()),
            holder: holders.contains(&tenant.name).then_some(&tenant.name),
        }
    }
}

/// A tenant that is added or removed loses nothing.
fn compare<'a>(
    (before, had): (&Places<'a>, &Offers<'a>),
    (after, has): (&Places<'a>, &Offers<'a>),
) -> Stranded {
    let holders = BTreeSet::from_iter(had.holders().chain(has.holders()));
    let reaches = after.tenants.values().filter_map(|tenant| {
        let earlier = before.reach(before.tenants.get(&tenant.name)?, &holders);
        Some((*tenant, Moved { from: earlier, to: after.reach(tenant, &holders) }))
    });
    let mut stranded = Stranded::new(had, has, &after.private, reaches, |moved| had.lost(has, moved));
    stranded.dependents = dependents::hurt((before, had), (after, has));
    // A shorter list of models is meant to take some away, but hardly all that the tenant can reach.
    for tenant in after.tenants.values().filter(|tenant| before.has_other_models(tenant)) {
        let (reach, listed) = (after.reach(tenant, &holders), tenant.models.as_deref().unwrap_or_default());
        let models = Vec::from_iter(listed.iter().filter(|model| has.0.contains_key(model)).cloned());
        let is_named = stranded.tenants.iter().any(|it| it.name == tenant.name);
        let has_room = stranded.tenants.len() < LISTED_MAX;
        if !models.is_empty() && !is_named && has_room && !has.within(reach).any(|it| listed.contains(it)) {
            let regions = reach.regions.map(<[_]>::to_vec);
            stranded.tenants.push(StrandedTenant { name: tenant.name.clone(), models, regions });
        }
    }
    stranded
}

/// A tenant's own token may get a review, so that must not name the private models of others.
fn may_use(tenant: &Tenant, model: &ModelName, private: &BTreeSet<&ModelName>) -> bool {
    let is_known = !private.contains(model) || tenant.private_models.contains(model);
    is_known && tenant.models.as_ref().is_none_or(|models| models.contains(model))
}

impl Offer<'_> {
    fn fits(&self, reach: Reach<'_>) -> bool {
        reach.regions.is_none_or(|regions| regions.contains(self.region))
            && (self.reserved_for.is_empty() || reach.holder.is_some_and(|it| self.reserved_for.contains(it)))
    }
}

impl<'a> Offers<'a> {
    fn holders(&self) -> impl Iterator<Item = &'a TenantName> {
        self.0.values().flatten().flat_map(|offer| offer.reserved_for)
    }

    /// The models that have a place within this reach.
    fn within(&self, reach: Reach<'_>) -> impl Iterator<Item = &'a ModelName> {
        let fits = move |offer: &Offer<'_>| offer.fits(reach);
        self.0.iter().filter(move |(_, offers)| offers.iter().any(fits)).map(|(model, _)| *model)
    }

    /// The models that a tenant loses. Empty if it is no worse off than all others, since the models are named anyway.
    fn lost(&self, after: &Self, Moved { from, to }: Moved<'_>) -> Vec<&'a ModelName> {
        let kept = BTreeSet::from_iter(after.within(to));
        let lost = Vec::from_iter(self.within(from).filter(|model| !kept.contains(model)));
        let is_worse_off =
            lost.iter().any(|model| after.0.contains_key(model)) || kept.is_empty() && to.regions.is_some();
        if is_worse_off { lost } else { Vec::new() }
    }
}

impl Stranded {
    /// `lost` is called once for each distinct `Moved`, because a million tenants have only a few.
    fn new<'a>(
        before: &Offers<'a>,
        after: &Offers<'a>,
        private: &BTreeSet<&ModelName>,
        tenants: impl Iterator<Item = (&'a Tenant, Moved<'a>)>,
        lost: impl Fn(Moved<'a>) -> Vec<&'a ModelName>,
    ) -> Self {
        let models = before.0.keys().copied().filter(|model| !after.0.contains_key(model)).cloned().collect();
        let (mut stranded, mut judged) = (Self { models, ..Self::default() }, BTreeMap::new());
        for (tenant, moved) in tenants {
            let may_use = |model: &&ModelName| may_use(tenant, model, private);
            let mut models =
                judged.entry(moved).or_insert_with(|| lost(moved)).iter().copied().filter(may_use).peekable();
            if tenant.suspended || models.peek().is_none() {
                continue;
            }
            if stranded.tenants.len() == LISTED_MAX {
                stranded.more_tenants += 1;
                continue;
            }
            stranded.tenants.push(StrandedTenant {
                name: tenant.name.clone(),
                models: models.cloned().collect(),
                regions: moved.to.regions.map(<[_]>::to_vec),
            });
        }
        stranded
    }

    pub fn is_empty(&self) -> bool {
        self.models.is_empty()
            && self.tenants.is_empty()
            && self.adapters.is_empty()
            && self.dependents.is_empty()
            && self.data.is_empty()
    }

    /// What a change would do, in a few sentences without a full stop.
    pub fn warnings(&self) -> Vec<String> {
        let models = (!self.models.is_empty())
            .then(|| format!("nothing else serves {}, so those requests will fail", listed(&self.models)));
        let tenants = self.tenants.iter().take(NAMED_MAX).map(|StrandedTenant { name, models, regions }| {
            let why = match regions {
                Some(regions) => format!("may only use {}", listed(regions)),
                None => "may not use what is reserved for others".to_owned(),
            };
            format!("tenant {name} {why}, so its requests for {} will fail", listed(models))
        });
        let more = self.tenants.len().saturating_sub(NAMED_MAX) + self.more_tenants;
        let more = (more > 0).then(|| format!("the same holds for {more} more tenants"));
        let adapters = self.adapters.iter().take(NAMED_MAX).map(StrandedAdapter::warning);
        let more_adapters = (self.adapters.len() > NAMED_MAX).then(|| {
            "the same holds for more adapters, which `rhumb model adapter list` will name".to_owned()
        });
        let data = self.data.iter().take(NAMED_MAX).map(|effect| effect.text.clone());
        let more_data =
            (self.data.len() > NAMED_MAX).then(|| "the same holds for more stored data".to_owned());
        let places = models.into_iter().chain(tenants).chain(more).chain(adapters).chain(more_adapters);
        let dependents = self.dependents.iter().take(NAMED_MAX).map(|it| it.text.clone());
        let more_dependents =
            (self.dependents.len() > NAMED_MAX).then(|| "the same holds for more dependencies".to_owned());
        places.chain(dependents).chain(more_dependents).chain(data).chain(more_data).collect()
    }
}

impl StrandedAdapter {
    pub fn warning(&self) -> String {
        let Self { name, tenant, region } = self;
        format!(
            "the files of {name} stay in {region}, which tenant {tenant} may not use, until `rhumb model adapter move` runs; `rhumb tenant set` and `rhumb apply` do that themselves"
        )
    }
}

/// Keeps a response small although a million tenants may share one residency.
pub const LISTED_MAX: usize = 100;
