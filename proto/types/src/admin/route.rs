//! `GET /route` of an edge.

use super::Word;
use crate::{ModelName, NodeKey, Priority, RegionName, TenantName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The request whose route is explained.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RouteQuery {
    /// The model to request.
    pub model: ModelName,
    /// The tenant whose policy sets the allowed regions and the priority. Default: no policy.
    pub tenant: Option<TenantName>,
    /// Default: the priority in the tenant's policy.
    pub priority: Option<Priority>,
    /// The length of the prompt. Default: 256.
    pub prompt_tokens: Option<u64>,
}

/// Where an edge would send a request now, and why.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Route {
    /// The region of the edge.
    pub from: RegionName,
    pub model: ModelName,
    /// The model version that would serve the request.
    pub version: String,
    pub tenant: Option<TenantName>,
    pub priority: Word,
    pub prompt_tokens: u64,
    /// Null if the request would be rejected.
    pub choice: Option<Choice>,
    /// Why the request would be rejected; null if a node would be chosen.
    pub refusal: Option<String>,
    /// Less than half of the capacity looks healthy, so health checks are ignored.
    pub panic: bool,
    pub regions: Vec<RouteRegion>,
    /// The nodes that could get the request; at most 500.
    pub candidates: Vec<Candidate>,
    /// The nodes that are excluded; at most 500.
    pub vetoes: Vec<Veto>,
    #[serde(default)]
    pub learned: Vec<Learned>,
    #[serde(default)]
    pub pinned: Vec<Pinned>,
}

/// The node that would get the request.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Choice {
    pub node: NodeKey,
    /// Why it was chosen, such as `balanced`.
    pub reason: Word,
    /// Nearer nodes are too busy.
    pub spilled: bool,
    pub predicted: Predicted,
}

/// A region, as the routing decision sees it.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct RouteRegion {
    pub region: RegionName,
    /// For people to read.
    pub state: Word,
    /// The predicted time to the first token if the region were idle.
    pub near_us: u64,
    /// What other requests add to that time.
    pub wait_us: u64,
    pub load_percent: u64,
    /// The share of its normal traffic that it gets while it recovers.
    pub weight_percent: u64,
    /// Its healthy nodes.
    pub nodes_good: u64,
    pub nodes: u64,
}

/// A node that could get the request.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Candidate {
    pub node: NodeKey,
    /// For people to read.
    pub state: Word,
    /// Requests of this edge that are running there.
    pub in_flight: u32,
    pub predicted: Predicted,
    /// The age from which its responses show that it no longer has a prompt cached.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub forgets_after_seconds: Option<u32>,
}

/// A node that cannot get the request.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Veto {
    pub node: NodeKey,
    /// Why it is excluded, such as `drained`.
    pub why: Word,
    /// What is wrong with a server without an agent, and what to do about it.
    pub problem: Option<String>,
}

/// Something that the edge writes differently for a server, because the server has rejected its probes.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Learned {
    pub node: NodeKey,
    /// The name of the quirk.
    pub name: String,
    /// What the edge does about it.
    pub effect: String,
    /// For how many tenants. Edges of earlier releases have null for all.
    pub tenants: Option<u32>,
    pub expires_in_seconds: u64,
}

/// A dialect or a quirk that an operator has set for a server.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Pinned {
    pub node: NodeKey,
    /// The name of the dialect or quirk.
    pub name: String,
    /// What the edge does about it.
    pub effect: String,
}

/// A predicted time to the first token, in its parts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Predicted {
    pub rtt_us: u64,
    pub queue_us: u64,
    pub slot_us: u64,
    pub prefill_us: u64,
    pub memory_us: u64,
    pub total_us: u64,
}
