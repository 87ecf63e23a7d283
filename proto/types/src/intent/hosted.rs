//! Servers on the host of a region agent. They listen on loopback, and edges reach them through the agent.

use crate::engine::Engine;
use crate::name::NodeName;
use std::collections::BTreeMap;
use std::net::SocketAddr;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hosted {
    /// The agent's node, in the region of the server.
    pub agent: NodeName,
    pub supervision: Supervision,
}

/// What the agent does for a server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Supervision {
    /// It starts, watches, restarts and stops the engine.
    Launch(Launch),
    /// It watches an engine that something else starts.
    Attach(SocketAddr),
}

/// How to run an engine. The program is not named here: each host decides which ones it runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Launch {
    pub engine: Engine,
    /// The engine's own arguments, without host and port.
    pub args: Vec<String>,
    /// Added to the engine's environment.
    pub env: BTreeMap<String, String>,
    /// It is restarted if it takes longer to become ready.
    pub start_seconds: u32,
    /// It is restarted if it has requests and computes nothing for this long.
    pub hang_seconds: u32,
}

impl Launch {
    /// The first start may download a hundred gigabytes and compile kernels.
    pub const START_SECONDS: u32 = 1800;
    /// As long as edges wait for the longest prompt. They avoid a hung engine much sooner, so there is no hurry.
    pub const HANG_SECONDS: u32 = 120;
}
