//! `GET /replicas` of a region agent.

use super::Word;
use crate::intent::Role;
use crate::{ModelVersion, NodeName, RegionName};
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Replicas {
    pub region: RegionName,
    pub node: NodeName,
    /// The state of the whole node: `starting`, `serving` or `draining`.
    pub state: Word,
    pub queued: u32,
    pub running: u32,
    /// The revision of the intent in use; null before the first.
    pub revision: Option<u64>,
    /// Whether the agent is connected to the control plane.
    pub live: bool,
    /// Replicas that the intent wants on this node.
    pub wanted: u32,
    /// Wanted replicas that the planner has added.
    #[serde(default)]
    pub planned: u32,
    /// Wanted replicas for which no engine port is free.
    pub waiting: u32,
    /// Includes draining ones.
    pub replicas: Vec<Replica>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Replica {
    /// Null before the first start.
    pub replica: Option<String>,
    /// Null while no process runs.
    pub pid: Option<u32>,
    pub addr: SocketAddr,
    pub state: Word,
    pub model: String,
    pub version: ModelVersion,
    pub starts: u32,
    pub running: u32,
    pub slots: u32,
    /// Only if its deployment has prefill replicas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<Role>,
}

impl Replicas {
    pub fn is_serving(&self) -> bool {
        self.state == SERVING
    }

    /// The number of replicas that are ready.
    pub fn serving(&self) -> usize {
        self.replicas.iter().filter(|replica| replica.state == SERVING).count()
    }

    /// Replicas that must be ready. The planner's replicas come and go.
    pub fn required(&self) -> u32 {
        self.wanted.saturating_sub(self.planned)
    }

    /// No replicas are required here, and the agent knows it.
    pub fn is_idle(&self) -> bool {
        self.required() == 0 && self.revision.is_some()
    }
}

const SERVING: &str = "serving";
