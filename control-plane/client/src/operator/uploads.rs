//! Sends the files of a version to voters.

use super::hedge::is_worth_another;
use super::{Channel, Operator, OperatorError, too_late};
use crate::addresses::VoterAddress;
use proto::v1::UploadRequest;
use proto::v1::uploads_client::UploadsClient;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tonic::Status;

/// The connection to one voter.
pub struct Upload<'a> {
    pub voter: VoterAddress,
    operator: &'a Operator,
    client: UploadsClient<Channel>,
}

impl Operator {
    /// For all voters, nearest first. One that may be at two addresses comes with both.
    pub async fn uploads(&self) -> Vec<Upload<'_>> {
        self.learn_voters().await;
        let upload = |voter: &VoterAddress| Upload {
            voter: voter.clone(),
            operator: self,
            client: UploadsClient::new(self.channel(voter)),
        };
        self.voters.now().iter().map(upload).collect()
    }
}

impl Upload<'_> {
    /// Returns how much of the file the voter has. It does no harm to repeat a request.
    pub async fn append(&mut self, request: UploadRequest) -> Result<u64, OperatorError> {
        // After the last byte, the voter reads the whole file.
        let checking = request.file.as_ref().map_or(0, |file| file.bytes / CHECKED_BYTES_PER_SECOND);
        let mut attempts = 1;
        loop {
            let sent =
                timeout(APPEND_MAX + Duration::from_secs(checking), self.client.append(request.clone()));
            let status = match sent.await.unwrap_or_else(|_| Err(too_late())) {
                Ok(reply) => return Ok(reply.into_inner().bytes),
                Err(status) if is_worth_another(status.code()) => status,
                Err(status) => return Err(OperatorError::Denied(status)),
            };
            if attempts == ATTEMPTS_MAX {
                let refusal = self.operator.dialer.refusal(&self.voter);
                return Err(OperatorError::NoVoter(refusal.map_or(status, Status::unauthenticated)));
            }
            attempts += 1;
            sleep(PAUSE).await;
        }
    }
}

/// Some megabytes over a slow line.
const APPEND_MAX: Duration = Duration::from_secs(120);
/// On a slow disk.
const CHECKED_BYTES_PER_SECOND: u64 = 50 << 20;
const ATTEMPTS_MAX: u32 = 4;
const PAUSE: Duration = Duration::from_millis(500);
