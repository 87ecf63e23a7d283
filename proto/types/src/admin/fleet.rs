//! What the planner tells operators: `rhumb node capacity`, `rhumb region headroom` and `rhumb deployment explain`.

use crate::intent::{EngineKind, Targets};
use crate::{
    HardwareName, ModelName, ModelVersion, Money, NodeKey, NodeName, RegionName, TenantName, VersionName,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The GPUs of all nodes with an agent.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Capacity {
    pub rows: Vec<CapacityRow>,
    /// GPUs with a fault, and nodes whose GPUs cannot be read.
    pub faults: Vec<GpuFault>,
    /// Nodes that do not report. What they have is unknown, and in no row.
    pub silent_nodes: Vec<NodeKey>,
}

/// One type of GPU in one region.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct CapacityRow {
    pub region: RegionName,
    /// Null for nodes without a GPU.
    pub gpu_type: Option<String>,
    pub nodes: u32,
    /// Engines that start, serve or drain on these nodes.
    pub replicas: u32,
    pub gpus: u32,
    /// By replicas, or by other processes.
    pub used: u32,
    pub free: u32,
    pub faulty: u32,
    /// Unused, on a node that is drained or whose GPUs cannot be read.
    pub unavailable: u32,
    /// Those of the used ones that replicas have shares of.
    #[serde(default)]
    pub shared: u32,
    /// The memory that further shares may have on those.
    #[serde(default)]
    pub unshared_mib: u64,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct GpuFault {
    pub node: NodeKey,
    /// Its index; null if the fault concerns all of the node's.
    pub gpu: Option<u32>,
    pub problem: String,
}

/// Whether the requests of one residency class would be served after the loss of one region.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Headroom {
    pub model: ModelName,
    /// The model's regions that these requests may use.
    pub regions: Vec<RegionName>,
    pub without: RegionName,
    /// In replicas, without batch requests, and with the other classes that need the same regions. Null if unknown.
    pub load: Option<f64>,
    /// The replicas that would still serve them.
    pub replicas: u32,
    /// Null if the load is unknown.
    pub is_enough: Option<bool>,
}

/// The planner's last decision about one model.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ModelPlan {
    pub model: ModelName,
    /// Only while the model runs more than one. Each then has a plan of its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<ModelVersion>,
    /// The name of its version, if that has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version_name: Option<VersionName>,
    /// Only for a deployment with prefill replicas, which have a plan of their own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<crate::intent::Role>,
    pub engine: EngineKind,
    pub wanted: u32,
    /// Why that number.
    pub reason: String,
    /// What keeps it below the need; null if nothing does.
    pub limit: Option<String>,
    /// Arrivals at all edges.
    pub requests_per_second: f64,
    /// Requests that wait at edges and engines.
    pub waiting: u32,
    /// How long a request holds a slot; null until it is measured.
    pub request_seconds: Option<f64>,
    /// The slots of one replica, on the hardware that has the fewest.
    pub slots: u32,
    /// The cost of all replicas, including those on standby; null without prices.
    pub cost_per_hour: Option<Money>,
    /// How its times grow with the load of a replica, on each kind of node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub speeds: Vec<crate::results::Speed>,
    /// One for each kind of hardware, if its deployment has targets.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub targets: Vec<TargetPlan>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reservations: Vec<ReservationPlan>,
    /// The hours in which its deployment has a higher `min`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub schedule: Vec<crate::intent::ScheduledMin>,
    /// One for each region and kind of hardware.
    pub regions: Vec<RegionPlan>,
    /// The running replicas that have got GPUs from this model, and those of this model that have got some from others.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub transfers: Vec<GpuTransfer>,
}

/// One tenant's reserved capacity, as it is now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReservationPlan {
    pub tenant: TenantName,
    pub requests: u32,
    pub in_use: u32,
    /// Replicas that serve have its slots, and its latest requests have found one.
    pub is_met: bool,
    /// Why it is not met, or would not be after the loss of a region.
    pub problem: Option<String>,
}

/// How the replicas on one kind of hardware do against their latency targets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TargetPlan {
    /// Absent for the deployment's own settings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hardware: Option<HardwareName>,
    pub targets: Targets,
    /// The requests that a replica runs within the targets; null until some load was seen to miss them.
    pub slots: Option<u32>,
    /// In the last minute; null without that target, or with too few requests.
    pub first_token_met_percent: Option<u8>,
    pub each_token_met_percent: Option<u8>,
    /// What the slots were learned from. Prompts that are too long for the target are left out.
    pub first_token_by_load: Vec<LoadPoint>,
    pub each_token_by_load: Vec<LoadPoint>,
    /// The misses that more replicas would not prevent.
    pub problems: Vec<String>,
}

/// How often a target is met at one load.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LoadPoint {
    /// Those that a replica runs at the same time.
    pub requests: u32,
    pub met_percent: u8,
}

/// One model has given way to another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GpuTransfer {
    pub from: ModelName,
    pub to: ModelName,
    /// The node of the replica that has got the GPUs.
    pub node: NodeKey,
    pub replica: NodeName,
    /// The former replica still finishes its requests.
    pub is_draining: bool,
}

/// The planner's last decision about one model in one region, on one kind of hardware.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RegionPlan {
    pub region: RegionName,
    /// Absent for the deployment's own settings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hardware: Option<HardwareName>,
    /// The slots of one replica. Only if the deployment has kinds of hardware.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slots: Option<u32>,
    pub wanted: u32,
    /// Why that number.
    pub reason: String,
    pub serving: u32,
    pub starting: u32,
    pub draining: u32,
    pub standby: u32,
    /// Replicas from `replicas_per_node`, and nodes that operators have added, if they serve.
    pub unmanaged: u32,
    /// How long a start takes; null until one was seen.
    pub start_seconds: Option<f64>,
    /// What needs an operator's attention.
    pub problems: Vec<String>,
    pub replicas: Vec<ReplicaPlan>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ReplicaPlan {
    pub name: NodeName,
    /// `serving`, `starting`, `stalled`, `failed`, `failing`, `faulty-gpu`, `displaced`, `unknown`, `lost`, `standby`,
    /// `asleep` or `draining`.
    pub state: String,
    /// Its nodes, or its pod.
    pub on: Vec<String>,
    pub running: u32,
    pub queued: u32,
    /// Why it does not serve; may be empty.
    pub detail: String,
    /// It is to be replaced: it was started with earlier settings, or `detail` says why.
    pub is_outdated: bool,
}

impl ModelPlan {
    pub fn is_prefill(&self) -> bool {
        self.role == Some(crate::intent::Role::Prefill)
    }

    /// What to call its version, unless that has no name and is the only one.
    pub fn label(&self) -> Option<String> {
        self.version_name.as_ref().map(ToString::to_string).or(self.version.map(|version| version.short()))
    }
}

/// Such as `on spot, a replica runs 24 within them; met by 97 % of first tokens`.
impl fmt::Display for TargetPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(hardware) = &self.hardware {
            write!(f, "on {hardware}, ")?;
        }
        match self.slots {
            Some(slots) => write!(f, "a replica runs {slots} within them")?,
            None => write!(f, "they do not limit a replica so far")?,
        }
        for (time, percent) in
            [("first token", self.first_token_met_percent), ("each token", self.each_token_met_percent)]
        {
            if let Some(percent) = percent {
                write!(f, "; {time} met by {percent} %")?;
            }
        }
        Ok(())
    }
}

impl fmt::Display for GpuTransfer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { from, to, node, is_draining, .. } = self;
        if *is_draining {
            write!(f, "{from} gives way to {to} on {node}, when its requests there have ended")
        } else {
            write!(f, "{from} gave way to {to} on {node}")
        }
    }
}

impl RegionPlan {
    /// Such as `us-east`, or `us-east on spot`.
    pub fn place(&self) -> String {
        match &self.hardware {
            Some(hardware) => format!("{} on {hardware}", self.region),
            None => self.region.to_string(),
        }
    }
}

impl Headroom {
    /// Capacity over load: below 1, requests would wait or be rejected. `None` if the load is unknown.
    pub fn ratio(&self) -> Option<f64> {
        self.load.map(|load| f64::from(self.replicas) / load.max(LOAD_MIN))
    }
}

/// So that a ratio stays finite.
const LOAD_MIN: f64 = 0.01;
