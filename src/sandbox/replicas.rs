//! The list of replicas that a region agent reports.

use crate::sandbox::layout::Host;
use http::StatusCode;
use outbound::probe::{self, ProbeError};
use serde::Deserialize;
use std::net::SocketAddr;

/// `GET /replicas` of an agent; only the fields that a sandbox needs.
#[derive(Debug, Deserialize)]
pub struct Replicas {
    /// For the whole node.
    pub state: ReplicaState,
    pub queued: u64,
    pub running: u64,
    /// The revision of the intent that it knows; missing before it has any.
    pub revision: Option<u64>,
    /// Replicas that should run there.
    pub wanted: usize,
    /// Replicas that run, including those that finish their last requests.
    pub replicas: Vec<Replica>,
}

#[derive(Debug, Deserialize)]
pub struct Replica {
    /// Missing while no process runs.
    pub pid: Option<u32>,
    pub addr: SocketAddr,
    pub state: ReplicaState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ReplicaState {
    Serving,
    #[serde(other)]
    Other,
}

impl Replicas {
    pub fn serving(&self) -> usize {
        self.replicas.iter().filter(|one| one.state == ReplicaState::Serving).count()
    }

    /// No replicas should run here, and the agent knows it.
    pub fn is_idle(&self) -> bool {
        self.wanted == 0 && self.revision.is_some()
    }

    /// The error says how many are missing.
    pub fn serves(&self, count: usize) -> Result<(), String> {
        match self.serving() {
            serving if serving >= count => Ok(()),
            serving => Err(format!("{serving} of {count} engines are ready")),
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum ReplicasError {
    #[error(transparent)]
    Probe(#[from] ProbeError),
    #[error("the region agent answered with status {0}")]
    Status(StatusCode),
    #[error("cannot parse the region agent's list of replicas")]
    Parse(#[source] serde_json::Error),
}

pub async fn of(host: &Host) -> Result<Replicas, ReplicasError> {
    let (status, body) = probe::get(host.agent_admin(), "/replicas").await?;
    if status != StatusCode::OK {
        return Err(ReplicasError::Status(status));
    }
    serde_json::from_slice(&body).map_err(ReplicasError::Parse)
}
