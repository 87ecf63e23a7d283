//! Hosts, operators, approvals, the audit log and the certificate authority, for operators.

use super::{Operator, OperatorError, all};
use crate::addresses::VoterAddress;
pub use proto::v1::RotationStep;
use proto::v1::access_client::AccessClient;
use proto::{json, v1};
use std::time::Duration;
use tokio::time::timeout;
use tonic::{Code, Status};
use types::ClusterVersion;
use types::access::{AuditEntry, Order, Record};

impl OperatorError {
    /// The id of the request that a second operator must approve before the call succeeds.
    pub fn awaited_approval(&self) -> Option<&str> {
        let Self::Denied(status) = self else { return None };
        status.metadata().get(proto::APPROVAL)?.to_str().ok()
    }
}

impl Operator {
    pub async fn order(&self, order: &Order) -> Result<(), OperatorError> {
        let mut last = self.sequence.lock().await;
        *last += 1;
        let request = v1::OrderRequest {
            client: self.client.0.to_vec().into(),
            sequence: *last,
            order: json::text(order),
        };
        // An older voter takes a newer order for malformed. Another voter may know it.
        let is_newer = order.since() > ClusterVersion::CONTROLS_ACCESS;
        let unknown = move |status: Status| match status.code() {
            Code::InvalidArgument if is_newer => Status::unimplemented(status.message()),
            _ => status,
        };
        self.ask(CHANGED_WITHIN, |channel| {
            let request = request.clone();
            async move { AccessClient::new(channel).order(request).await.map(drop).map_err(unknown) }
        })
        .await
    }

    pub async fn approve(&self, id: &str) -> Result<(), OperatorError> {
        self.ask(CHANGED_WITHIN, |channel| async move {
            AccessClient::new(channel).approve(v1::ApproveRequest { id: id.to_owned() }).await.map(drop)
        })
        .await
    }

    /// With the identity of a role: removes its host.
    pub async fn leave(&self) -> Result<(), OperatorError> {
        self.ask(CHANGED_WITHIN, |channel| async {
            AccessClient::new(channel).leave(v1::LeaveRequest {}).await.map(drop)
        })
        .await
    }

    /// All but the audit log.
    pub async fn access(&self) -> Result<Vec<Record>, OperatorError> {
        let list = |channel| async {
            let request = v1::RecordsRequest { newest_version: ClusterVersion::NEWEST.number() };
            all(AccessClient::new(channel).list(request).await?.into_inner()).await
        };
        records(self.ask(READ_WITHIN, list).await?)
    }

    /// The newest `last` entries after this number, oldest first; all if `last` is 0.
    pub async fn audit(&self, after: u64, last: u64) -> Result<Vec<AuditEntry>, OperatorError> {
        let read = |channel| async move {
            all(AccessClient::new(channel).audit(v1::AuditRequest { after, last }).await?.into_inner()).await
        };
        let entry = |record| match record {
            Record::Audit(entry) => Some(AuditEntry::clone(&entry)),
            _ => None,
        };
        Ok(records(self.ask(CHANGED_WITHIN, read).await?)?.into_iter().filter_map(entry).collect())
    }

    /// A link that signs this operator in to the console of a voter.
    pub async fn console_link(&self) -> Result<String, OperatorError> {
        let link = |channel| async { AccessClient::new(channel).link(v1::LinkRequest {}).await };
        Ok(self.ask(READ_WITHIN, link).await?.into_inner().url)
    }

    /// Gives a new authority, in PEM, to one voter.
    pub async fn keep_authority(
        &self,
        voter: &VoterAddress,
        certificate: &str,
        key: &str,
    ) -> Result<(), OperatorError> {
        let (certificate, key) = (certificate.to_owned(), key.to_owned());
        let request = v1::RotateRequest { step: RotationStep::Keep.into(), certificate, key };
        let mut client = AccessClient::new(self.channel(voter));
        let asked = timeout(CHANGED_WITHIN, client.rotate(request)).await;
        asked.map_err(|_| OperatorError::NoVoter(super::too_late()))?.map(drop).map_err(OperatorError::Denied)
    }

    pub async fn rotate(&self, step: RotationStep, certificate: &str) -> Result<(), OperatorError> {
        self.ask(CHANGED_WITHIN, |channel| async move {
            let request = v1::RotateRequest {
                step: step.into(),
                certificate: certificate.to_owned(),
                key: String::new(),
            };
            AccessClient::new(channel).rotate(request).await.map(drop)
        })
        .await
    }
}

fn records(parts: Vec<v1::Records>) -> Result<Vec<Record>, OperatorError> {
    let texts = parts.iter().flat_map(|part| &part.records);
    Ok(texts.map(|text| json::parse("records", text.as_bytes())).collect::<Result<_, _>>()?)
}

/// Removing a host may change the voters first.
const CHANGED_WITHIN: Duration = Duration::from_secs(7);
const READ_WITHIN: Duration = Duration::from_secs(3);
