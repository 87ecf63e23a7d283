//! What a round is decided from.

use crate::prefill::{Decoders, Partner};
use crate::rollouts::Progress;
use crate::tracks::{Parts, Track};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use types::fleet::{Demand, Inventory, ScalerReport};
use types::intent::{
    Deployment, DrainScope, Kind, NodeKind, Pool, PoolKey, ReplicaSpec, Resource, Revision, Scaling, Stored,
};
use types::{ModelName, ModelVersion, Monotonic, NodeKey, Place, RegionName, UnixMs, VersionName, ZoneName};

/// The maps hold only reports of the last few seconds.
#[derive(Clone, Copy)]
pub struct Facts<'a> {
    pub intent: &'a Intent,
    pub nodes: &'a BTreeMap<NodeKey, Arc<Inventory>>,
    pub edges: &'a BTreeMap<NodeKey, Arc<Demand>>,
    /// Or why a scaler cannot be reached.
    pub scalers: &'a BTreeMap<PoolKey, Result<ScalerReport, String>>,
    pub now: Monotonic,
    /// Only for the end of a fixed number or a freeze. Everything else is measured with `now`, so clocks may step.
    pub wall: UnixMs,
}

/// The resources that the planner reads, indexed.
#[derive(Debug, Default)]
pub struct Intent {
    pub(crate) revision: Revision,
    pub(crate) places: BTreeMap<RegionName, Place>,
    pub(crate) agents: BTreeMap<NodeKey, ZoneName>,
    pub(crate) models: BTreeMap<Track, Model>,
    /// The sets of regions that policies allow.
    pub(crate) residencies: BTreeSet<Vec<RegionName>>,
    drains: BTreeSet<DrainScope>,
    frozen_until: Option<UnixMs>,
}

/// All that runs one version of a model.
#[derive(Debug)]
pub(crate) struct Model {
    pub(crate) version: ModelVersion,
    /// The model's name stands for this version.
    pub(crate) is_deployed: bool,
    /// The model runs no other version.
    pub(crate) is_alone: bool,
    pub(crate) is_prefill: bool,
    /// Only for prefill replicas.
    pub(crate) decoders: BTreeMap<RegionName, Decoders>,
    /// What decode replicas must leave of the budget, for a prefill replica that they depend on.
    pub(crate) reserve: u64,
    /// Only for decode replicas that serve nothing without a prefill replica in their zone.
    pub(crate) partners: BTreeMap<RegionName, Partner>,
    pub(crate) version_name: Option<VersionName>,
    /// The model's rollout, while that is active.
    pub(crate) rollout: Option<Progress>,
    /// The cost of its stored pools, in nanos per hour.
    pub(crate) cost: u64,
    pub(crate) deployment: Option<(Deployment, Revision)>,
    /// What new replicas are started with. Each pool gives it an id.
    pub(crate) spec: Option<ReplicaSpec>,
    pub(crate) pools: BTreeMap<RegionName, (Pool, Revision)>,
    /// The nodes that operators have added for it.
    pub(crate) servers: Vec<Server>,
}

#[derive(Debug, Clone)]
pub(crate) struct Server {
    pub(crate) key: NodeKey,
    pub(crate) agent: Option<NodeKey>,
    pub(crate) slots: u32,
}

impl Intent {
    pub const KINDS: [Kind; 10] = [
        Kind::Region,
        Kind::Node,
        Kind::Policy,
        Kind::Version,
        Kind::Deployment,
        Kind::Drain,
        Kind::Pool,
        Kind::Split,
        Kind::Rollout,
        Kind::Freeze,
    ];

    pub fn new<'a>(revision: Revision, resources: impl IntoIterator<Item = &'a Stored>) -> Self {
        let mut intent = Self { revision, ..Self::default() };
        let (mut versions, mut parts) = (BTreeMap::new(), BTreeMap::<&ModelName, Parts<'_>>::new());
        for Stored { resource, revision, .. } in resources {
            match resource {
                Resource::Region(region) => drop(intent.places.insert(region.name.clone(), region.place())),
                Resource::Node(node) => match &node.kind {
                    NodeKind::Agent(_) => drop(intent.agents.insert(node.key.clone(), node.zone.clone())),
                    NodeKind::OpenAi(server) => {
                        for model in &server.models {
                            let own =
                                Server { key: node.key.clone(), agent: node.host(), slots: server.slots };
                            let parts = parts.entry(model).or_default();
                            let servers = if server.is_prefill() {
                                &mut parts.prefill.servers
                            } else {
                                &mut parts.servers
                            };
                            servers.push((own, server.version));
                        }
                    }
                },
                Resource::Policy(policy) => intent.residencies.extend(policy.regions.clone()),
                Resource::Version(version) => drop(versions.insert(version.version, &**version)),
                Resource::Deployment(it) => {
                    parts.entry(&it.model).or_default().deployment = Some((it, *revision));
                }
                Resource::Rollout(it) => parts.entry(&it.model).or_default().rollout = Some((it, *revision)),
                Resource::Split(it) => parts.entry(&it.model).or_default().split = Some(it),
                Resource::Pool(pool) => {
                    let parts = parts.entry(&pool.key.model).or_default();
                    let pools =
                        if pool.key.is_prefill() { &mut parts.prefill.pools } else { &mut parts.pools };
                    pools.entry(pool.key.track).or_default().push((pool, *revision));
                }
                Resource::Drain(drain) => drop(intent.drains.insert(drain.scope.clone())),
                Resource::Freeze(freeze) => intent.frozen_until = Some(freeze.until_unix_ms),
                Resource::Zone(_) | Resource::Tenant(_) | Resource::Key(_) | Resource::Model(_) => {}
                Resource::Domain(_)
                | Resource::Frontend(_)
                | Resource::DnsKey(_)
                | Resource::Certificate(_)
                | Resource::Acme(_)
                | Resource::Guard(_)
                | Resource::Issuer(_)
                | Resource::FormerStore(_)
                | Resource::Erasure(_)
                | Resource::Adoption(_) => {}
            }
        }
        intent.models = parts
            .into_iter()
            .flat_map(|(name, parts)| parts.divide(name, &versions, &intent.agents))
            .collect();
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
}

impl Facts<'_> {
    pub fn is_frozen(&self) -> bool {
        self.intent.frozen_until.is_some_and(|until| self.wall < until)
    }
}

impl Model {
    pub(crate) fn new(version: ModelVersion) -> Self {
        let (is_deployed, is_alone, version_name, rollout, cost, deployment, spec, pools, servers) =
            Default::default();
        let (is_prefill, decoders, reserve) = Default::default();
        Self {
            version,
            is_deployed,
            is_alone,
            is_prefill,
            decoders,
            partners: BTreeMap::new(),
            reserve,
            version_name,
            rollout,
            cost,
            deployment,
            spec,
            pools,
            servers,
        }
    }

    /// Whether a report is about this track. Only the deployed version may go unnamed.
    pub(crate) fn has(&self, version: Option<ModelVersion>) -> bool {
        match version {
            Some(version) if self.is_prefill => version == self.version.for_prefill() && !self.is_left_over(),
            Some(version) => version == self.version && (self.is_deployed || !self.is_left_over()),
            None => self.is_deployed,
        }
    }

    /// It only has to drain its pools.
    fn is_left_over(&self) -> bool {
        self.deployment.is_none() && self.servers.is_empty()
    }

    pub(crate) fn deployment(&self) -> Option<&Deployment> {
        self.deployment.as_ref().map(|(deployment, _)| deployment)
    }

    pub(crate) fn scaling(&self) -> Option<Scaling> {
        self.deployment()?.scaling
    }

    /// The most requests that a replica is configured to run.
    pub(crate) fn slots(&self) -> u32 {
        let server_slots = || self.servers.iter().map(|server| server.slots).max();
        self.deployment().map(|deployment| deployment.engine.slots).or_else(server_slots).unwrap_or(1)
    }

    /// After this time, a start is given up.
    pub(crate) fn start_timeout(&self) -> Duration {
        Duration::from_secs(
            self.deployment().map_or(0, |deployment| deployment.engine.start_seconds()).into(),
        )
    }

    pub(crate) fn is_current(&self, spec: &ReplicaSpec) -> bool {
        let ReplicaSpec { id: _, version, source, engine, needs, role } = spec;
        let is_same = |it: &ReplicaSpec| {
            (&it.version, &it.source, &it.engine, &it.needs, &it.role)
                == (version, source, engine, needs, role)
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
