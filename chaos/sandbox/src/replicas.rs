//! The list of replicas that a region agent reports.

use crate::layout::Host;
use http::StatusCode;
use outbound::probe::{self, ProbeError};
use types::admin::replicas::Replicas;

#[derive(Debug, thiserror::Error)]
pub enum ReplicasError {
    #[error(transparent)]
    Probe(#[from] ProbeError),
    #[error("the region agent responded with status {0}")]
    Status(StatusCode),
    #[error("cannot parse the region agent's list of replicas")]
    Parse(#[source] serde_json::Error),
}

pub async fn fetch(host: &Host) -> Result<Replicas, ReplicasError> {
    let (status, body) = probe::get(host.agent_admin(), "/replicas").await?;
    if status != StatusCode::OK {
        return Err(ReplicasError::Status(status));
    }
    serde_json::from_slice(&body).map_err(ReplicasError::Parse)
}

/// The error says how many replicas are missing.
pub fn serves(agent: &Replicas, count: usize) -> Result<(), String> {
    match agent.serving() {
        serving if serving >= count => Ok(()),
        serving => Err(format!("{serving} of {count} engines are ready")),
    }
}
