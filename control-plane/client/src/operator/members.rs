//! The members of the control plane, for operators.

use super::{Operator, OperatorError, too_late};
use crate::addresses::VoterAddress;
use crate::voter_list::{address, ask, voters_of};
use futures_util::future::select_ok;
use identity::{Identity, Name, Renewal, RenewalError};
use proto::v1;
pub use proto::v1::change_members_request::Change;
use proto::v1::cluster_client::ClusterClient;
pub use proto::v1::{AddMember, ClusterMember, VotersReply};
use std::time::Duration;
use time::OffsetDateTime;
use tokio::time::timeout;
use tonic::Response;

/// A new identity, and the certificate of the authority that it trusts, in PEM.
pub struct Issued {
    pub identity: Identity,
    pub authority: String,
}

#[derive(Debug, thiserror::Error)]
pub enum IssueError {
    #[error(transparent)]
    Request(#[from] RenewalError),
    #[error(transparent)]
    Operator(#[from] OperatorError),
}

impl Operator {
    /// All members, as the leader knows them if it answers, else another voter. The next requests go to these voters.
    pub async fn members(&self) -> Result<VotersReply, OperatorError> {
        let reply = self
            .ask(ANSWERED_WITHIN, |channel| async move {
                ClusterClient::new(channel).voters(v1::VotersRequest {}).await.map(Response::into_inner)
            })
            .await?;
        self.voters.learn(&voters_of(&reply));
        let leader = reply.members.iter().find(|member| member.id == reply.leader && member.id != reply.id);
        let Some(leader) = leader.and_then(address) else { return Ok(reply) };
        let mut client = ClusterClient::new(self.channel(&leader));
        let asked = timeout(ANSWERED_WITHIN, client.voters(v1::VotersRequest {})).await;
        // The leader knows best who answers and how much the others lack.
        Ok(asked.unwrap_or_else(|_| Err(too_late())).map_or(reply, Response::into_inner))
    }

    /// Learns who the voters are now from the one that answers first. If none tells, the known ones stay.
    /// Returns the members without a vote.
    pub(super) async fn learn_voters(&self) -> Vec<VoterAddress> {
        let known = self.voters.now();
        if known.is_empty() {
            return Vec::new();
        }
        let asked = known.iter().map(|voter| Box::pin(ask(&self.dialer, voter)));
        let Ok((reply, _)) = select_ok(asked).await else { return Vec::new() };
        self.voters.learn(&voters_of(&reply));
        reply.members.iter().filter(|member| !member.votes).filter_map(address).collect()
    }

    /// Changes the members. It does no harm to repeat a change.
    pub async fn change_members(&self, change: Change) -> Result<(), OperatorError> {
        let request = v1::ChangeMembersRequest { change: Some(change), is_forwarded: false };
        self.ask(CHANGED_WITHIN, |channel| {
            let request = request.clone();
            async move { ClusterClient::new(channel).change_members(request).await.map(drop) }
        })
        .await
    }

    /// Makes an identity for a new member. Its private key never leaves this process, except to the disk.
    pub async fn issue(&self, name: &Name) -> Result<Issued, IssueError> {
        let renewal = Renewal::begin()?;
        let request = v1::IssueRequest {
            region: name.region.to_string(),
            name: name.name.to_string(),
            request: renewal.request().to_owned(),
        };
        let reply = self
            .ask(ANSWERED_WITHIN, |channel| {
                let request = request.clone();
                async move { ClusterClient::new(channel).issue(request).await.map(Response::into_inner) }
            })
            .await?;
        let own = self.dialer.identity().current();
        let identity =
            renewal.finish_for(name, own.trusted(), &reply.certificate, OffsetDateTime::now_utc())?;
        Ok(Issued { identity, authority: reply.authority })
    }
}

const ANSWERED_WITHIN: Duration = Duration::from_secs(2);
/// The leader tries to reach a new host, or hands over first.
const CHANGED_WITHIN: Duration = Duration::from_secs(7);
