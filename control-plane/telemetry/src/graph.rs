//! What requests depend on. Reviews of changes, findings and the console all read this one graph.
//!
//! ```text
//! tenant ─┬─ key ───── issuer
//!         ├─ tool
//!         ├─ policy ─┬ store
//!         │          └ fallbacks ─┐
//!         ├─ adapter ─────────────┤
//!         └─ guard ───────────────┴─ model ─┬────────────┬─ node ── region
//! edges ─────┘                              ├─ agents ───┤
//!                                           └─ hardware ─┘
//! ```
//!
//! Which models a tenant asks for is not in the intent, so edges and the ledger tell that.

#![deny(clippy::wildcard_enum_match_arm)]

use crate::entity::Entity;
use crate::entity::EntityKind::{
    Agents, Edges, Fallbacks, Guard, Issuer, Key, Model, Node, Policy, Region, Search, Store, Tenant, Tool,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use types::intent::{self, Kind, Resource};
use types::{GuardName, ModelVersion};

#[derive(Debug, Clone, Default)]
pub struct Graph {
    needs: Neighbours,
    needed_by: Neighbours,
    drained: BTreeSet<Entity>,
}

type Neighbours = BTreeMap<Entity, BTreeMap<Entity, Need>>;

/// The first entity needs the second.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link(pub Entity, pub Need, pub Entity);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Need {
    /// Nothing works without it.
    Always,
    /// One of those with this need is enough.
    OneOf,
    /// Only some requests need it.
    #[serde(other)]
    Sometimes,
}

/// The name that stands for all stores or searches, or for the fallbacks of all models.
pub const ANY: &str = "*";

/// The kinds that a graph needs besides tenants, policies and keys, of which there may be millions.
pub const SHARED_KINDS: [Kind; 10] = [
    Kind::Region,
    Kind::Node,
    Kind::Drain,
    Kind::Model,
    Kind::Version,
    Kind::Deployment,
    Kind::Guard,
    Kind::Issuer,
    Kind::Tool,
    Kind::GpuJob,
];

/// What a resource adds to the graph. A new kind with links belongs into [`SHARED_KINDS`].
pub fn links(resource: &Resource) -> Vec<Link> {
    use Need::{Always, OneOf, Sometimes};
    match resource {
        Resource::Tenant(tenant) => {
            let own = Tenant.named(&tenant.name);
            let policy = tenant.policy.iter().map(|it| Link(own.clone(), Always, Policy.named(it)));
            let tools = tenant.tools.iter().map(|it| Link(own.clone(), Sometimes, Tool.named(it)));
            policy.chain(tools).chain(to_guards(&own, &tenant.guards)).collect()
        }
        // Its server is outside of the cluster.
        Resource::Tool(_) => Vec::new(),
        Resource::Key(key) => vec![Link(Tenant.named(&key.tenant), Sometimes, Key.named(key.id))],
        Resource::Issuer(issuer) => issuer
            .rules
            .iter()
            .map(|rule| Link(Key.named(rule.key), Sometimes, Issuer.named(&issuer.name)))
            .collect(),
        Resource::Policy(policy) => {
            let mut needed = Vec::from_iter(policy.aliases.values().map(|it| Model.named(it)));
            needed.extend(
                policy.search.embedder.iter().chain(&policy.search.reranker).map(|it| Model.named(it)),
            );
            needed.extend(policy.fallbacks.then(|| Fallbacks.named(ANY)));
            let keeps_files = policy.keep_files_seconds.is_some();
            for (kind, is_needed) in [
                (Store, keeps_files || policy.transcripts.is_some()),
                (Search, keeps_files && policy.search.embedder.is_some()),
            ] {
                match &*policy.regions {
                    _ if !is_needed => {}
                    Some(regions) => needed.extend(regions.iter().map(|it| kind.named(it))),
                    None => needed.push(kind.named(ANY)),
                }
            }
            needed.into_iter().map(|it| Link(Policy.named(&policy.name), Sometimes, it)).collect()
        }
        Resource::Region(region) => {
            let parts =
                [Store, Search].map(|kind| Link(kind.named(ANY), Sometimes, kind.named(&region.name)));
            to_guards(&Edges.named(&region.name), &region.guards).chain(parts).collect()
        }
        Resource::Guard(guard) => {
            guard.model.iter().map(|it| Link(Guard.named(&guard.name), Always, Model.named(it))).collect()
        }
        Resource::Model(model) => {
            let own = || Fallbacks.named(&model.name);
            let to_other = |other| {
                [Link(Fallbacks.named(ANY), Sometimes, own()), Link(own(), OneOf, Model.named(other))]
            };
            model.fallbacks.iter().chain(&model.long_context).flat_map(to_other).collect()
        }
        Resource::Version(version) => {
            let Some(adapter) = &version.adapter else { return Vec::new() };
            vec![
                Link(Tenant.named(&adapter.tenant), Sometimes, Model.named(&version.model)),
                Link(Model.named(&version.model), Always, Model.named(&adapter.base)),
            ]
        }
        Resource::Deployment(deployment) => {
            let to_agents = |region| {
                [
                    Link(Model.named(&deployment.model), OneOf, Agents.named(region)),
                    Link(Agents.named(region), Always, Region.named(region)),
                ]
            };
            let to_hardware = |it: &intent::Placement| {
                let own = Entity::from_hardware(&it.region, &deployment.model, it.hardware.as_ref());
                [
                    Link(Model.named(&deployment.model), Sometimes, own.clone()),
                    Link(own, Always, Region.named(&it.region)),
                ]
            };
            let on_kinds = deployment.placements.iter().filter(|_| !deployment.hardware.is_empty());
            let to_search = |region| {
                let needed = [Model.named(&deployment.model), Agents.named(region), Store.named(region)];
                needed.map(|it| Link(Search.named(region), Always, it))
            };
            let searched = deployment.regions().filter(|_| deployment.version == Some(ModelVersion::SEARCH));
            let links = deployment.regions().flat_map(to_agents).chain(on_kinds.flat_map(to_hardware));
            links.chain(searched.flat_map(to_search)).collect()
        }
        Resource::GpuJob(job) if job.end.is_none() => {
            let needed = [Store.named(job.region()), Agents.named(job.region())];
            needed.map(|it| Link(crate::EntityKind::Job.named(&job.name), Always, it)).into()
        }
        Resource::GpuJob(_) => Vec::new(),
        Resource::Node(node) => of_node(node),
        // These choose among the nodes of a model.
        Resource::Drain(_)
        | Resource::Zone(_)
        | Resource::Pool(_)
        | Resource::Split(_)
        | Resource::Rollout(_)
        | Resource::Freeze(_) => Vec::new(),
        // These belong to the store of their region.
        Resource::FormerStore(_) | Resource::Erasure(_) | Resource::Adoption(_) => Vec::new(),
        // All requests need these before they reach an edge. Voters and name servers check them.
        Resource::Domain(_)
        | Resource::Frontend(_)
        | Resource::DnsKey(_)
        | Resource::Certificate(_)
        | Resource::Acme(_) => Vec::new(),
    }
}

fn to_guards(from: &Entity, guards: &[GuardName]) -> impl Iterator<Item = Link> {
    guards.iter().map(|guard| Link(from.clone(), Need::Always, Guard.named(guard)))
}

fn of_node(node: &intent::Node) -> Vec<Link> {
    let own = || Node.named(&node.key);
    let mut links = vec![Link(own(), Need::Always, Region.named(&node.key.region))];
    links.extend(node.host().map(|host| Link(own(), Need::Always, Node.named(host))));
    match node.server() {
        Some(server) => {
            let need = if server.is_prefill() { Need::Sometimes } else { Need::OneOf };
            links.extend(server.models.iter().map(|model| Link(Model.named(model), need, own())));
        }
        None => links.push(Link(Agents.named(&node.key.region), Need::OneOf, own())),
    }
    links
}

impl Graph {
    /// Leaves out the keys and policies that need nothing themselves, since there may be a million.
    pub fn from_resources<'a>(resources: impl Iterator<Item = &'a Resource> + Clone) -> Self {
        let is_customer = |it: &&Resource| matches!(it, Resource::Tenant(_) | Resource::Key(_));
        let mut graph = Self::default();
        for resource in resources.clone().filter(|it| !is_customer(it)) {
            graph.extend(links(resource));
            if let Resource::Drain(drain) = resource {
                graph.drained.insert(Entity::from_drain(&drain.scope));
            }
        }
        for link in resources.filter(is_customer).flat_map(links) {
            if link.2.is(Guard) || link.2.is(Tool) || graph.needs.contains_key(&link.2) {
                graph.extend([link]);
            }
        }
        graph
    }

    /// What it needs directly.
    pub fn needs(&self, entity: &Entity) -> impl Iterator<Item = &Entity> + use<'_> {
        self.needs.get(entity).into_iter().flat_map(BTreeMap::keys)
    }

    /// What it needs directly, in this way.
    pub fn needs_as(&self, entity: &Entity, wanted: Need) -> impl Iterator<Item = &Entity> + use<'_> {
        let all = self.needs.get(entity).into_iter().flatten();
        all.filter(move |(_, need)| **need == wanted).map(|(other, _)| other)
    }

    /// What needs it directly.
    pub fn needed_by(&self, entity: &Entity) -> impl Iterator<Item = &Entity> + use<'_> {
        self.needed_by.get(entity).into_iter().flat_map(BTreeMap::keys)
    }

    /// Each entity with one that it needs directly.
    pub fn pairs(&self) -> impl Iterator<Item = (&Entity, &Entity)> {
        self.needs.iter().flat_map(|(from, needed)| needed.keys().map(move |to| (from, to)))
    }

    pub fn has_pair(&self, from: &Entity, to: &Entity) -> bool {
        self.needs.get(from).is_some_and(|needed| needed.contains_key(to))
    }

    /// The entity, and all that it needs through any number of links.
    pub fn with_dependencies<'a>(&'a self, entity: &'a Entity) -> BTreeSet<&'a Entity> {
        reachable(&self.needs, entity)
    }

    /// The tenants that need it, and the edges at which all tenants do.
    pub fn clients<'a>(&'a self, entity: &'a Entity) -> impl Iterator<Item = &'a Entity> {
        reachable(&self.needed_by, entity).into_iter().filter(|it| it.is(Tenant) || it.is(Edges))
    }

    /// The deepest of the `outages` that keeps an entity from working. One dead node among several is none.
    pub fn root_cause<T: Copy>(&self, entity: &Entity, outages: &BTreeMap<Entity, T>) -> Option<T> {
        self.cause_within(entity, outages, DEPTH_MAX)
    }

    fn cause_within<T: Copy>(&self, entity: &Entity, outages: &BTreeMap<Entity, T>, depth: u8) -> Option<T> {
        let cause = |other| self.cause_within(other, outages, depth.checked_sub(1)?);
        let needed = |need| self.needs_as(entity, need);
        let of_all_alternatives = || {
            let mut causes = needed(Need::OneOf).filter(|it| !self.is_drained(it)).map(cause);
            let first = causes.next()??;
            causes.all(|it| it.is_some()).then_some(first)
        };
        needed(Need::Always)
            .find_map(cause)
            .or_else(of_all_alternatives)
            .or_else(|| outages.get(entity).copied())
    }

    fn is_drained(&self, entity: &Entity) -> bool {
        self.drained.contains(entity) || entity.region().is_some_and(|it| self.drained.contains(&it))
    }
}

impl Extend<Link> for Graph {
    fn extend<I: IntoIterator<Item = Link>>(&mut self, links: I) {
        for Link(from, need, to) in links {
            self.needed_by.entry(to.clone()).or_default().insert(from.clone(), need);
            self.needs.entry(from).or_default().insert(to, need);
        }
    }
}

fn reachable<'a>(neighbours: &'a Neighbours, start: &'a Entity) -> BTreeSet<&'a Entity> {
    let mut found = BTreeSet::from([start]);
    let mut open = vec![start];
    while let Some(entity) = open.pop() {
        let next = neighbours.get(entity).into_iter().flat_map(BTreeMap::keys);
        open.extend(next.filter(|it| found.insert(it)));
    }
    found
}

/// Longer than any chain in the picture above. It ends a search through resources that name each other.
const DEPTH_MAX: u8 = 8;
