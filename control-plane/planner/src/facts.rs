//! What a round is decided from.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use types::fleet::{Demand, Inventory, ScalerReport};
use types::intent::{
    Deployment, DrainScope, Kind, NodeKind, Pool, PoolKey, ReplicaSpec, Resource, Revision, Scaling, Stored,
};
use types::{ModelName, ModelVersion, Monotonic, NodeKey, Place, RegionName, UnixMs, ZoneName};

/// The maps hold only reports of the last few seconds.
#[derive(Clone, Copy)]
pub struct Facts<'a> {
    pub intent: &'a Intent,
    pub nodes: &'a BTreeMap<NodeKey, Arc<Inventory>>,
    pub edges: &'a BTreeMap<NodeKey, Arc<Demand>>,
    /// Or why a scaler cannot be reached.
    pub scalers: &'a BTreeMap<PoolKey, Result<ScalerReport, String>>,
    pub now: Monotonic,
    /// Only for the end of a fixed number. Everything else is measured with `now`, so clocks may step.
    pub wall: UnixMs,
}

/// The resources that the planner reads, indexed.
#[derive(Debug, Default)]
pub struct Intent {
    pub(crate) revision: Revision,
    pub(crate) places: BTreeMap<RegionName, Place>,
    pub(crate) agents: BTreeMap<NodeKey, ZoneName>,
    pub(crate) models: BTreeMap<ModelName, Model>,
    /// The sets of regions that policies allow.
    pub(crate) residencies: BTreeSet<Vec<RegionName>>,
    drains: BTreeSet<DrainScope>,
}

/// All that runs one model.
#[derive(Debug, Default)]
pub(crate) struct Model {
    pub(crate) deployment: Option<(Deployment, Revision)>,
    /// What new replicas are started with. Each pool gives it an id.
    pub(crate) spec: Option<ReplicaSpec>,
    pub(crate) pools: BTreeMap<RegionName, (Pool, Revision)>,
    /// The nodes that operators have added for it.
    pub(crate) servers: Vec<Server>,
}

#[derive(Debug)]
pub(crate) struct Server {
    pub(crate) key: NodeKey,
    pub(crate) agent: Option<NodeKey>,
    pub(crate) slots: u32,
}

impl Intent {
    pub const KINDS: [Kind; 7] =
        [Kind::Region, Kind::Node, Kind::Policy, Kind::Version, Kind::Deployment, Kind::Drain, Kind::Pool];

    pub fn new<'a>(revision: Revision, resources: impl IntoIterator<Item = &'a Stored>) -> Self {
        let mut intent = Self { revision, ..Self::default() };
        let mut sources: BTreeMap<ModelVersion, &types::intent::Version> = BTreeMap::new();
        for Stored { resource, revision, .. } in resources {
            match resource {
                Resource::Region(region) => drop(intent.places.insert(region.name.clone(), region.place())),
                Resource::Node(node) => match &node.kind {
                    NodeKind::Agent(_) => drop(intent.agents.insert(node.key.clone(), node.zone.clone())),
                    NodeKind::OpenAi(server) => {
                        for model in &server.models {
                            let server =
                                Server { key: node.key.clone(), agent: node.host(), slots: server.slots };
                            intent.model(model).servers.push(server);
                        }
                    }
                },
                Resource::Policy(policy) => intent.residencies.extend(policy.regions.clone()),
                Resource::Version(version) => drop(sources.insert(version.version, version)),
                Resource::Deployment(deployment) => {
                    intent.model(&deployment.model).deployment = Some(((**deployment).clone(), *revision));
                }
                Resource::Drain(drain) => drop(intent.drains.insert(drain.scope.clone())),
                Resource::Pool(pool) => {
                    let PoolKey { region, model, .. } = &pool.key;
                    intent.model(model).pools.insert(region.clone(), ((**pool).clone(), *revision));
                }
                Resource::Zone(_) | Resource::Tenant(_) | Resource::Key(_) | Resource::Model(_) => {}
                Resource::Split(_) | Resource::Rollout(_) | Resource::Freeze(_) => {}
            }
        }
        for model in intent.models.values_mut() {
            let source = |deployment: &Deployment| sources.get(&deployment.served_version()).copied();
            model.spec = model.deployment().map(|it| ReplicaSpec::new(0, it, source(it)));
        }
        intent
    }

    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// With the revision of each.
    pub fn pools(&self) -> impl Iterator<Item = &(Pool, Revision)> {
        self.models.values().flat_map(|model| model.pools.values())
    }

    pub(crate) fn is_region_drained(&self, region: &RegionName) -> bool {
        !self.drains.is_empty() && self.drains.contains(&DrainScope::Region(region.clone()))
    }

    pub(crate) fn is_drained(&self, node: &NodeKey) -> bool {
        !self.drains.is_empty()
            && (self.drains.contains(&DrainScope::Node(node.clone())) || self.is_region_drained(&node.region))
    }

    fn model(&mut self, name: &ModelName) -> &mut Model {
        self.models.entry(name.clone()).or_default()
    }
}

impl Model {
    pub(crate) fn deployment(&self) -> Option<&Deployment> {
        self.deployment.as_ref().map(|(deployment, _)| deployment)
    }

    pub(crate) fn scaling(&self) -> Option<Scaling> {
        self.deployment()?.scaling
    }

    /// The most requests that a replica is configured to run.
    pub(crate) fn slots(&self) -> u32 {
        let of_servers = || self.servers.iter().map(|server| server.slots).max();
        self.deployment().map(|deployment| deployment.engine.slots).or_else(of_servers).unwrap_or(1)
    }

    /// After this time, a start is given up.
    pub(crate) fn start_timeout(&self) -> Duration {
        Duration::from_secs(
            self.deployment().map_or(0, |deployment| deployment.engine.start_seconds()).into(),
        )
    }

    pub(crate) fn is_current(&self, spec: &ReplicaSpec) -> bool {
        let ReplicaSpec { id: _, version, source, engine, needs } = spec;
        let is_same = |it: &ReplicaSpec| {
            (&it.version, &it.source, &it.engine, &it.needs) == (version, source, engine, needs)
        };
        self.spec.as_ref().is_some_and(is_same)
    }
}

/// The entries of a map that belong to one region.
pub(crate) fn in_region<T>(
    all: &BTreeMap<NodeKey, T>,
    region: RegionName,
) -> impl Iterator<Item = (&NodeKey, &T)> + Clone {
    let first = NodeKey { region: region.clone(), node: "a".parse().expect("no name sorts before it") };
    all.range(first..).take_while(move |(key, _)| key.region == region)
}
