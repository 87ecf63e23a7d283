//! The routing table: the snapshot of regions, nodes and models that an edge bases its decisions on.
//!
//! It is always replaced as a whole, so that one decision sees one consistent state.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use types::base_url::is_host_name;
use types::intent::{self, Agent, NodeKind, OpenAiServer, ReplicaState, Rollout, Split, TargetFit, Targets};
use types::{
    ModelName, ModelVersion, NodeKey, NodeName, Place, Price, RegionName, TenantName, UnixMs, VersionName,
    ZoneName,
};

#[derive(Debug, Clone, Default, PartialEq)]
pub struct RoutingTable {
    pub regions: BTreeMap<RegionName, Region>,
    pub nodes: BTreeMap<NodeKey, Node>,
    /// Models that run in at least one region.
    pub models: BTreeMap<ModelName, Model>,
    /// The other models.
    pub unplaced: BTreeSet<ModelName>,
    /// The models that exist only for some tenants.
    pub private: BTreeSet<ModelName>,
    /// The model that each alias stands for.
    pub aliases: BTreeMap<ModelName, ModelName>,
    /// The default and the largest `max_tokens`, for the models that have either.
    pub max_tokens: BTreeMap<ModelName, (Option<u32>, Option<u32>)>,
    /// What goes before a query and before a document, for the embedders that have either.
    pub prefixes: BTreeMap<ModelName, [String; 2]>,
    /// The regions where operators want each version to run.
    pub placed: BTreeSet<(ModelVersion, RegionName)>,
    /// Prices of the versions that have one.
    pub prices: BTreeMap<ModelVersion, Price>,
    /// What the lines of batches pay, for the models where that is less.
    pub batch_percents: BTreeMap<ModelName, u32>,
    pub names: BTreeMap<ModelVersion, VersionName>,
    /// The model of each version that a server states.
    pub stated: BTreeMap<ModelVersion, ModelName>,
    /// A hash of the servers that operators have added for each version without a deployment. Such a version is only a
    /// name, so other servers may have other weights.
    pub server_hashes: BTreeMap<ModelVersion, u64>,
    /// Models with further versions or fallbacks.
    pub traffic: BTreeMap<ModelName, Traffic>,
    /// Versions that a rollout has deployed. Their predecessors get no more requests.
    pub promoted: BTreeSet<ModelVersion>,
    /// Models whose replicas the planner adds and removes.
    pub scaled: BTreeMap<ModelName, ScaledModel>,
    /// The entries of `placed` where the planner wants no replica now. That is no outage.
    pub idle: BTreeSet<(ModelVersion, RegionName)>,
    /// The models that every agent of a region runs.
    pub per_node: BTreeMap<RegionName, Vec<ModelName>>,
    /// The models whose servers have roles, and from how many uncached tokens on a prompt goes to a prefill server.
    pub prefill: BTreeMap<ModelName, u64>,
    /// The prefill servers of all models, sorted.
    pub prefill_servers: Vec<NodeKey>,
    /// For each replica, some that it may replace: those of its pool with older settings, and those on other hardware.
    pub predecessors: BTreeMap<NodeKey, Vec<NodeKey>>,
    pub adapters: BTreeMap<ModelName, Arc<Adapter>>,
}

/// A model of one tenant that runs on the replicas of another model.
#[derive(Debug, PartialEq, Eq)]
pub struct Adapter {
    pub name: ModelName,
    pub version: ModelVersion,
    pub base: ModelName,
    pub tenant: TenantName,
    pub created: UnixMs,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ScaledModel {
    /// How long a request may wait for a replica.
    pub hold: Duration,
    pub pools: BTreeMap<RegionName, ScaledPool>,
    /// The pools of the versions that run beside the deployed one.
    pub others: BTreeMap<ModelVersion, BTreeMap<RegionName, ScaledPool>>,
    /// The regions that only these tenants may use.
    pub reserved: BTreeMap<RegionName, Vec<TenantName>>,
    /// The concurrent requests that tenants have reserved.
    pub reservations: BTreeMap<TenantName, u32>,
    /// Its replicas, if there are any such.
    pub nodes_with_reservations: Vec<NodeKey>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ScaledPool {
    /// The planner can add no replica.
    pub is_blocked: bool,
    pub start: Option<Duration>,
    /// Without those that drain.
    pub replicas: Vec<ScaledReplica>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScaledReplica {
    pub name: NodeName,
    pub state: ReplicaState,
    /// The node that gets its requests.
    pub node: NodeKey,
    /// The agents that run its processes.
    pub agents: Vec<NodeKey>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Region {
    pub place: Place,
    /// New requests go to other regions. This is a flag, so that a drain removes nothing from the table.
    pub drained: bool,
}

/// How to reach one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    pub zone: ZoneName,
    pub kind: NodeKind,
    /// For a server that an agent hosts.
    pub via: Option<Arc<Via>>,
    /// New requests go to other nodes.
    pub drained: bool,
    /// A replica of the planner. It gets no request, and counts as no failure, until it has served.
    pub is_planned: bool,
    pub learned: Option<LearnedSlots>,
    /// Only for the replicas of a deployment with kinds of hardware.
    pub hardware: Option<crate::HardwareId>,
    /// For the versions whose deployments promise something. An agent with the built-in engine may have several.
    pub promises: Option<Arc<BTreeMap<ModelVersion, ReplicaPromise>>>,
}

/// What the replicas of one version on one node have to keep.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ReplicaPromise {
    pub targets: Option<Targets>,
    pub fit: TargetFit,
    /// `None` unless its model has reservations.
    pub reserved_slots: Option<u32>,
}

/// How many requests a replica runs at once, if the planner has seen that they are fewer than its `slots`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LearnedSlots {
    pub slots: u32,
    /// One replica of each pool gets more than its share, until it lets requests wait. Otherwise a number that is too
    /// low would keep each replica below it, so that none could ever show more.
    pub is_pilot: bool,
}

/// The way to a server through its agent.
#[derive(Debug, PartialEq, Eq)]
pub struct Via {
    pub agent: Agent,
    /// The name by which the agent knows the server.
    pub server: NodeName,
    /// The agent's address for the other hosts of its region.
    pub private_ip: IpAddr,
}

impl Adapter {
    /// For this time after it was added, an edge tries it by itself.
    pub const NEW_FOR: Duration = Duration::from_secs(600);

    pub fn age(&self, now: UnixMs) -> Duration {
        Duration::from_millis(now.0.saturating_sub(self.created.0))
    }

    /// For [`Prefix::adapter`](crate::Prefix).
    pub fn key(&self) -> u64 {
        crate::hash::bytes(&[self.version.digest()])
    }
}

impl ScaledModel {
    pub fn pools_of(&self, version: ModelVersion) -> &BTreeMap<RegionName, ScaledPool> {
        self.others.get(&version).unwrap_or(&self.pools)
    }
}

impl Node {
    pub fn new(zone: ZoneName, kind: NodeKind) -> Self {
        Self {
            zone,
            kind,
            via: None,
            drained: false,
            is_planned: false,
            learned: None,
            hardware: None,
            promises: None,
        }
    }

    pub fn promise(&self, version: ModelVersion) -> Option<&ReplicaPromise> {
        self.promises.as_ref()?.get(&version)
    }

    /// The agent that hosts the node with this key.
    pub fn host(&self, key: &NodeKey) -> Option<NodeKey> {
        let NodeKind::OpenAi(server) = &self.kind else { return None };
        self.via
            .as_ref()
            .and(server.hosted())
            .map(|it| NodeKey { region: key.region.clone(), node: it.agent.clone() })
    }
}

/// The version that a model name refers to now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Model {
    pub version: ModelVersion,
    /// The version before that, as far as this process knows.
    pub former: Option<ModelVersion>,
    /// A split keeps that one running, so it does not become the smaller of the two.
    pub is_former_kept: bool,
    /// When the model was first registered.
    pub created: UnixMs,
    pub waits: Waits,
}

/// The timeouts of a model.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Waits {
    /// Until the first token, for all attempts together.
    pub first_token: Duration,
    /// Between two tokens, while the response makes no progress.
    pub stall: Duration,
}

impl Default for Waits {
    fn default() -> Self {
        let seconds = |seconds: u32| Duration::from_secs(seconds.into());
        Self {
            first_token: seconds(intent::Model::FIRST_TOKEN_SECONDS),
            stall: seconds(intent::Model::STALL_SECONDS),
        }
    }
}

impl From<&intent::Model> for Waits {
    fn from(model: &intent::Model) -> Self {
        let duration = |seconds: Option<u32>| seconds.map(|seconds| Duration::from_secs(seconds.into()));
        let Self { first_token, stall } = Self::default();
        Self {
            first_token: duration(model.first_token_seconds).unwrap_or(first_token),
            stall: duration(model.stall_seconds).unwrap_or(stall),
        }
    }
}

/// An inconsistent routing table.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadTable {
    #[error("node {node} is in region {}, which is not in the routing table", node.region)]
    UnknownRegion { node: NodeKey },
    #[error("node {node} has a server name that is not a valid host name")]
    BadServerName { node: NodeKey },
    #[error("region {region} has invalid coordinates")]
    NotOnEarth { region: RegionName },
    #[error("region {region}, which this edge is in, is not in the routing table")]
    NotHere { region: RegionName },
}

/// All that may send a request for a model elsewhere than to its deployed version.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Only an active one.
    pub rollout: Option<Arc<Rollout>>,
    pub split: Option<Split>,
    pub fallbacks: Vec<ModelName>,
    pub long_context: Option<ModelName>,
}

impl Traffic {
    /// The versions that may get requests, apart from the deployed one.
    pub fn others(&self, deployed: ModelVersion) -> impl Iterator<Item = ModelVersion> + use<> {
        intent::Traffic { rollout: self.rollout.as_deref(), split: self.split.as_ref() }
            .others(deployed)
            .into_iter()
    }
}

impl RoutingTable {
    /// True if new requests go to other nodes because of a drain.
    pub fn is_drained(&self, key: &NodeKey) -> bool {
        self.nodes.get(key).is_some_and(|node| node.drained)
            || self.regions.get(&key.region).is_some_and(|region| region.drained)
    }

    /// Whether two nodes are in one zone.
    pub fn are_neighbours(&self, one: &NodeKey, other: &NodeKey) -> bool {
        let zone = |key| self.nodes.get(key).map(|node| &node.zone);
        // The layout of a KV cache depends on the kernels.
        let hardware = |key| self.nodes.get(key).and_then(|node| node.hardware);
        let is_alike = hardware(one).zip(hardware(other)).is_none_or(|(one, other)| one == other);
        one.region == other.region && zone(one) == zone(other) && is_alike
    }

    /// The regions where a tenant may use a model: those of its `residency` that are not reserved for others. `None`
    /// means all.
    pub fn regions_for<'a>(
        &self,
        model: &str,
        tenant: &TenantName,
        residency: Option<&'a [RegionName]>,
    ) -> Option<Cow<'a, [RegionName]>> {
        let Some(model) = self.scaled.get(model).filter(|model| !model.reserved.is_empty()) else {
            return residency.map(Cow::Borrowed);
        };
        let is_open = |region: &&RegionName| {
            residency.is_none_or(|allowed| allowed.contains(region))
                && model.reserved.get(*region).is_none_or(|tenants| tenants.contains(tenant))
        };
        Some(self.regions.keys().filter(is_open).cloned().collect())
    }

    /// Whether operators want the model to run in one of these regions; `None` means any.
    pub fn is_placed(&self, model: &Model, regions: Option<&[RegionName]>) -> bool {
        let is_there = |region: &RegionName| self.placed.contains(&(model.version, region.clone()));
        regions.is_none_or(|regions| regions.iter().any(is_there))
    }

    /// The versions that the table assigns to a server without an agent; `None` if the node reports them itself.
    pub(crate) fn served_by(&self, key: &NodeKey) -> Option<Vec<ModelVersion>> {
        let Some(NodeKind::OpenAi(server)) = self.nodes.get(key).map(|node| &node.kind) else { return None };
        Some(server.models.iter().flat_map(|name| self.versions_at(server, name)).collect())
    }

    /// The versions of a model that may get requests.
    pub(crate) fn versions_of(&self, name: &ModelName, model: &Model) -> BTreeSet<ModelVersion> {
        let others = self.traffic.get(name).into_iter().flat_map(|it| it.others(model.version));
        others.chain([model.version]).chain(model.former).collect()
    }

    /// The versions as which a server counts for one of its models.
    pub fn versions_at(
        &self,
        server: &OpenAiServer,
        name: &ModelName,
    ) -> impl Iterator<Item = ModelVersion> + use<> {
        let stated =
            server.version.filter(|it| server.models.len() == 1 || self.stated.get(it) == Some(name));
        let deployed = self.models.get(name).filter(|_| stated.is_none());
        let versions = [stated, deployed.map(|model| model.version), deployed.and_then(|model| model.former)];
        let is_prefill = server.is_prefill();
        versions.into_iter().flatten().map(move |it| if is_prefill { it.for_prefill() } else { it })
    }

    /// The name of a version, or else its digest.
    pub fn label(&self, version: ModelVersion) -> String {
        self.names.get(&version).map_or_else(|| version.to_string(), ToString::to_string)
    }

    /// All errors in the table for an edge in the region `here`.
    pub fn problems(&self, here: &RegionName) -> Vec<BadTable> {
        let mut problems = Vec::new();
        if !self.regions.contains_key(here) {
            problems.push(BadTable::NotHere { region: here.clone() });
        }
        for (name, region) in &self.regions {
            if !region.place.is_on_earth() {
                problems.push(BadTable::NotOnEarth { region: name.clone() });
            }
        }
        for (key, node) in &self.nodes {
            if !self.regions.contains_key(&key.region) {
                problems.push(BadTable::UnknownRegion { node: key.clone() });
            }
            if let NodeKind::Agent(agent) = &node.kind
                && !is_host_name(&agent.server_name)
            {
                problems.push(BadTable::BadServerName { node: key.clone() });
            }
        }
        problems
    }
}
