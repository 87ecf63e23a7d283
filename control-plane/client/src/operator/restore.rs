//! Backups of the control plane, and the confirmation of a restore.

use super::{Operator, OperatorError, RAISE_MAX, too_late};
use proto::v1;
use proto::v1::cluster_client::ClusterClient;
use std::time::Duration;
use tokio::time::timeout;
use tonic::{Code, Response, Status, Streaming};

impl Operator {
    /// Begins a backup at the first voter that can make one. It contains the key of the certificate authority.
    pub async fn backup(&self) -> Result<Streaming<v1::BackupPart>, OperatorError> {
        let (mut silent, mut refused) = (None, None);
        // The authority may be at a voter that the context file does not list.
        self.learn_voters().await;
        for voter in self.voters.now().iter() {
            let mut client = ClusterClient::new(self.channel(voter));
            let begun = timeout(BEGIN_MAX, client.backup(v1::BackupRequest {})).await;
            match begun.unwrap_or_else(|_| Err(too_late())) {
                Ok(parts) => return Ok(parts.into_inner()),
                // Another voter may have the authority, or a newer release.
                Err(status) if matches!(status.code(), Code::FailedPrecondition | Code::Unimplemented) => {
                    refused = Some(status);
                }
                Err(status) if status.code() == Code::PermissionDenied => {
                    return Err(OperatorError::Denied(status));
                }
                // A refused certificate looks like silence.
                Err(status) => {
                    silent = Some(self.dialer.refusal(voter).map_or(status, Status::unauthenticated));
                }
            }
        }
        Err(match (silent, refused) {
            (None, Some(refused)) => OperatorError::Denied(refused),
            (silent, _) => OperatorError::NoVoter(
                silent.unwrap_or_else(|| Status::unavailable("no voters are configured")),
            ),
        })
    }

    /// Lets edges and agents follow a restored cluster.
    pub async fn confirm_restore(&self) -> Result<v1::ConfirmRestoreReply, OperatorError> {
        self.ask(RAISE_MAX, |channel| async move {
            let mut client = ClusterClient::new(channel);
            client.confirm_restore(v1::ConfirmRestoreRequest {}).await.map(Response::into_inner)
        })
        .await
    }
}

/// A voter first catches up with the leader.
const BEGIN_MAX: Duration = Duration::from_secs(10);
