//! What the planner decides from: the [`Inventory`] of each agent, the [`Demand`] at each edge, and the
//! [`ScalerReport`] of each pool with a scaler. None of it is stored.
//!
//! The first two travel as JSON. Unknown fields are skipped and missing ones take their default, so that releases can
//! differ.

use crate::briefing::Shared;
use crate::evidence::{Batch, Evaluated};
pub use crate::gpus::GpuReport;
use crate::jobs::JobReport;
use crate::results::ReplicaResults;
use crate::{BaseUrl, Engine, ModelName, ModelVersion, NodeKey, NodeName, Priority, ProgramName, RegionName};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::collections::{BTreeMap, BTreeSet};

/// What a node has, and what runs there.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Inventory {
    /// The stock engines in its `commands`.
    pub engines: BTreeSet<Engine>,
    /// The further entries, `KIND@RELEASE`.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub releases: BTreeSet<String>,
    pub labels: BTreeMap<String, String>,
    pub memory_gib: u32,
    /// The paths that deployments in its region need, and that exist.
    pub files: BTreeSet<String>,
    pub gpus: Vec<GpuReport>,
    /// Why the state of its GPUs is unknown. It gets no new replica that needs one, and loses none.
    pub gpu_problem: Option<String>,
    /// The agent is stopping.
    pub is_draining: bool,
    pub replicas: Vec<ReplicaReport>,
    /// The versions whose files it waits for, and those that it has prefetched.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub fetches: Vec<Fetch>,
    /// The entries of its `programs`, which jobs may run.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub programs: BTreeSet<ProgramName>,
    /// It hosts a server that an operator has added, which may take any GPU at any time. So it runs no jobs.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub hosts_servers: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub jobs: Vec<JobReport>,
}

/// How far a node is with the files of a version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Fetch {
    pub model: ModelName,
    pub version: ModelVersion,
    /// The version's name, or else the start of its digest.
    pub label: String,
    pub state: FetchState,
    pub done_bytes: u64,
    pub total_bytes: u64,
    /// Its progress in words, or why it fails.
    pub detail: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum FetchState {
    /// All files are there, and match their digests.
    Ready,
    /// The node keeps trying.
    Failed,
    #[serde(other)]
    Fetching,
}

crate::text_enum! { FetchState {
    Ready: "ready",
    Failed: "failed",
    Fetching: "fetching",
} }

/// A fetch as operators see it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeFetch {
    pub node: NodeKey,
    #[serde(flatten)]
    pub fetch: Fetch,
}

/// One engine on a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplicaReport {
    /// The name of a replica in a pool, or of a hosted server's node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<NodeName>,
    /// Only for those of `replicas_per_node`, which have no name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub model: Option<ModelName>,
    /// Likewise.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<ModelVersion>,
    pub phase: Phase,
    #[serde(flatten)]
    pub load: Occupancy,
    /// It is on standby, and an edge has woken it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_woken: bool,
    /// How long its last start took, unless it only woke from sleep.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start_ms: Option<u32>,
    /// How often it has lately ended by itself while it served.
    #[serde(skip_serializing_if = "is_zero")]
    pub crashes: u32,
    /// Why it does not serve.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub detail: String,
}

/// What an engine does now.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    Serving,
    Draining,
    Asleep,
    Stopped,
    /// It keeps failing to start, or a process of its group has exited.
    Failed,
    /// It waits for its files, and they are arriving. Or it waits for its turn to start on a shared GPU.
    Fetching,
    #[default]
    #[serde(other)]
    Starting,
}

crate::text_enum! { Phase {
    Serving: "serving",
    Draining: "draining",
    Asleep: "asleep",
    Stopped: "stopped",
    Failed: "failed",
    Fetching: "fetching",
    Starting: "starting",
} }

/// The requests at one engine.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Occupancy {
    pub running: u32,
    pub queued: u32,
}

/// The requests that arrive at one edge.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, remote = "Self")]
pub struct Demand {
    /// Changes when the counters start again.
    pub boot: u64,
    /// Time since then.
    pub uptime_ms: u64,
    pub flows: Vec<Flow>,
    /// Servers and replicas, and the agents that have requests of this edge. If it is partial, also those of other regions
    /// that it watches.
    pub servers: Vec<ServerView>,
    /// It leaves some nodes to other edges. It still watches all of its own region.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_partial: bool,
    /// The agents that do not respond to its probes. Older edges send none, and report only servers without an agent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unreachable: Option<BTreeSet<NodeKey>>,
    /// Only during rollouts.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub evidence: Vec<Batch>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub evaluations: Vec<Evaluated>,
    /// `None` from older edges, which watch every node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shared: Option<Shared>,
    /// More `servers` in short: one view, and the other nodes of its region to which it applies. Empty once it is read.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub alike: Vec<(ServerView, Vec<NodeName>)>,
    /// `None` from older edges, which watch and sweep every store.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stores: Option<crate::admin::stores::EdgeStores>,
    /// The part of each limit that it allows while no voter answers. 0 from older edges.
    pub share_millionths: u32,
    pub debts: Debts,
    /// Of the replicas that have had requests of this edge lately.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub results: BTreeMap<NodeKey, ReplicaResults>,
    /// The same for the built-in engine, by agent and version. Such replicas share one queue, and have no fixed names.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub built_in_results: Vec<(NodeKey, ModelVersion, ReplicaResults)>,
}

/// What an edge has spent of days and months while no voter answered, and has not paid yet.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Debts {
    /// From older edges.
    #[default]
    Unknown,
    /// Each limit with its window and the amount.
    Listed(Vec<(crate::LimitId, u32, u64)>),
    /// Its whole share stays reserved until it has paid most.
    TooMany,
}

impl Demand {
    /// Moves all of `alike` into `servers`.
    pub fn unpack(&mut self) {
        let views = self.alike.iter().flat_map(|(view, others)| {
            let key = |node: &NodeName| NodeKey { region: view.node.region.clone(), node: node.clone() };
            let nodes = [view.node.clone()].into_iter().chain(others.iter().map(key));
            nodes.map(|node| ServerView { node, problem: None, ..*view })
        });
        self.servers.extend(views.take(ALIKE_MAX));
        self.alike.clear();
    }
}

impl Serialize for Demand {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Self::serialize(self, serializer)
    }
}

impl<'de> Deserialize<'de> for Demand {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut demand = Self::deserialize(deserializer)?;
        demand.unpack();
        Ok(demand)
    }
}

/// As many nodes as a cluster may have.
const ALIKE_MAX: usize = 50_000;

/// The requests for one model that may go to the same regions. Those over a tenant's limits do not count.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Flow {
    pub model: ModelName,
    /// `None` for the deployed one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<ModelVersion>,
    /// By residency and reservations, in order; `None` for all.
    pub regions: Option<Vec<RegionName>>,
    pub priority: Priority,
    /// Since the edge started, including those that it held or rejected for lack of capacity.
    pub arrived: u64,
    /// Requests that an engine has worked on, and that have ended.
    pub served: u64,
    /// Requests that have not ended, and those of them that wait at the edge.
    pub open: u32,
    pub held: u32,
    /// Time since a request was open.
    pub idle_ms: u64,
}

impl Flow {
    /// Whether a request was open so lately that golden prompts keep no idle model from scaling to zero.
    pub fn has_clients(&self) -> bool {
        self.idle_ms < 30_000
    }
}

/// A node, as one edge sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerView {
    pub node: NodeKey,
    pub is_serving: bool,
    /// It responds to probes, but generates nothing.
    #[serde(default)]
    pub hangs: bool,
    /// The edge sends it no new requests.
    pub is_drained: bool,
    /// The edge's own requests there.
    pub in_flight: u32,
    /// By the server's metrics.
    pub queued: Option<u32>,
    /// Why it does not serve, with what to do about it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// `None` for an agent, and from older edges.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verdict: Option<Verdict>,
    /// The edge does not watch it now, and found it well at its last visit.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_remembered: bool,
    /// It has yet to do what its predecessors have done for the clients of this edge, whatever others find.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_on_probation: bool,
    /// The requests of this edge that it has completed, for as long as the edge has known it.
    #[serde(default)]
    pub completed: u64,
}

/// What the requests of one edge have shown about a server. Where edges differ, the greatest counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// It has completed no request since it started.
    Unproven,
    /// It rejects the edge's key. That may be this edge's fault.
    Denied,
    /// It has completed a request, and nothing speaks against it.
    Proven,
    /// It fails the edge's own requests, or those of several tenants.
    Failing,
    /// It has completed a client's request in the last seconds.
    Serving,
}

/// An engine's end, as its agent tells an edge that has lost a request there.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exit {
    /// Tells it from the other exits on its node. `None` from older agents.
    pub number: Option<u64>,
    pub age_ms: u64,
    pub cause: ExitCause,
    /// The id of the last request that the engine got, from any edge.
    pub last_request: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ExitCause {
    Crashed,
    /// By its agent, an operator or the kernel.
    Killed,
    /// vLLM exits with 0 both after a fatal error and when it is asked to.
    #[serde(other)]
    Unknown,
}

/// The response of an agent to an edge that wakes a replica.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Waking {
    /// How long it has been starting.
    pub elapsed_ms: u64,
    /// Other replicas have them, and none of those is leaving.
    pub waits_for_gpus: bool,
    /// It was only asleep, so it needs far less than a start.
    pub is_quick: bool,
}

/// What a scaler has, as far as it tells. KEDA and webhooks tell no `units`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ScalerReport {
    /// The number of replicas that it is set to.
    pub replicas: Option<u32>,
    /// The fewest and the most that it accepts.
    pub min: u32,
    pub max: Option<u32>,
    /// Without those that are already terminating.
    pub units: Vec<Unit>,
    /// It can only remove its last unit.
    pub removes_last: bool,
    /// Why it cannot add replicas, such as a lack of instances or a quota.
    pub no_capacity: Option<String>,
    /// Why an attempt to add a replica has failed, while the next one may still succeed, such as in another zone.
    pub retrying: Option<String>,
    /// Who else sets its number. Rhumb does not while that lasts.
    pub other_writer: Option<String>,
}

/// A pod, the leader of a group of pods, or an instance.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Unit {
    pub id: String,
    /// The URL of a pod that has an address.
    pub url: Option<BaseUrl>,
    /// Why it does not start, such as `Insufficient nvidia.com/gpu` or `CrashLoopBackOff`.
    pub problem: Option<String>,
    /// No node has room for the pod. An autoscaler of nodes may still add one.
    pub is_unschedulable: bool,
}

impl Verdict {
    pub fn is_good(self) -> bool {
        matches!(self, Self::Proven | Self::Serving)
    }

    pub fn is_bad(self) -> bool {
        matches!(self, Self::Denied | Self::Failing)
    }
}

fn is_zero(count: &u32) -> bool {
    *count == 0
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_short_report_is_read_like_a_long_one() {
        let view = |node| json!({"node": node, "is_serving": true, "is_drained": false, "in_flight": 0, "verdict": "proven"});
        let read = |json| serde_json::from_value::<Demand>(json).unwrap();
        assert_eq!(
            read(json!({"servers": [view("us/s1")], "alike": [[view("eu/s1"), ["s2", "s3"]]]})),
            read(json!({"servers": (["us/s1", "eu/s1", "eu/s2", "eu/s3"].map(view))}))
        );
    }
}
