//! What each replica of this node does now: written by its supervisor, read by the planner and by operators.

use crate::desired::{ReplicaSet, ReplicaSpec};
use crate::supervisor::life::Stage;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;
use types::ReplicaId;

#[derive(Debug, Clone, Default)]
pub struct NodeStatus {
    /// Replica `n` listens on the port `n` after that of the first.
    pub by_number: BTreeMap<u16, ReplicaStatus>,
    /// Replicas that the intent wants on this node.
    pub wanted: u32,
    /// Wanted replicas for which no engine port is free.
    pub waiting: Vec<ReplicaSet>,
}

#[derive(Debug, Clone)]
pub struct ReplicaStatus {
    pub address: SocketAddr,
    pub spec: ReplicaSpec,
    pub stage: Stage,
    pub is_failing: bool,
    /// Exits since it last served for long.
    pub failures: u32,
    /// How long its last start took.
    pub start: Option<Duration>,
    /// `None` before the first start.
    pub id: Option<ReplicaId>,
    /// `None` while no process runs.
    pub pid: Option<u32>,
    /// Counts all starts on this port since the agent started, so that no id is used twice.
    pub starts: u32,
}

/// How far a replica has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    /// It has not served or failed yet.
    Starting,
    Serving,
    /// It ended or was killed, and has not served since.
    Failing,
    /// It finishes its requests. Its port is free when it has ended.
    Draining,
}

impl NodeStatus {
    pub fn waiting_count(&self) -> u32 {
        self.waiting.iter().map(|set| u32::from(set.count)).sum()
    }

    pub fn is_serving(&self) -> bool {
        self.by_number.values().any(|replica| replica.stage == Stage::Serving)
    }
}

impl ReplicaStatus {
    pub fn new(address: SocketAddr, spec: ReplicaSpec, starts: u32) -> Self {
        Self {
            address,
            spec,
            stage: Stage::Gone,
            is_failing: false,
            failures: 0,
            start: None,
            id: None,
            pid: None,
            starts,
        }
    }

    pub fn progress(&self) -> Progress {
        match self.stage {
            Stage::Draining => Progress::Draining,
            Stage::Serving => Progress::Serving,
            Stage::Starting | Stage::Gone if self.is_failing => Progress::Failing,
            Stage::Starting | Stage::Gone => Progress::Starting,
        }
    }
}
