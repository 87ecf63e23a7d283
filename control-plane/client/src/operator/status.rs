//! What a control plane knows about itself and about its nodes. Each voter answers from what it has, so this works
//! without a leader too.

use super::{Channel, MESSAGE_BYTES_MAX, Operator, too_late};
use crate::addresses::VoterAddress;
use futures_util::future::join_all;
use identity::{Name, Role};
use proto::signal::NodeReport;
use proto::v1;
use proto::v1::servers_client::ServersClient;
use proto::v1::signal_client::SignalClient;
use proto::v1::subscriber_message::Message;
use proto::v1::update::Content;
use proto::v1::watch_client::WatchClient;
use serde::de::DeserializeOwned;
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::Status;
use types::ServerStatus;
use types::intent::{Kind, Stored};

/// A voter that was asked for its status.
pub struct AskedVoter {
    pub voter: VoterAddress,
    pub reply: Result<v1::StatusReply, Status>,
    channel: Channel,
}

impl Operator {
    /// Asks all voters: those that this operator knows, and others that these name.
    pub async fn ask_voters(&self) -> Vec<AskedVoter> {
        let known = self.voters.now();
        let mut asked = join_all(known.iter().cloned().map(|voter| self.ask_voter(voter))).await;
        let others = others(&asked).into_iter().map(|voter| self.ask_voter(voter));
        asked.extend(join_all(others).await);
        one_response_each(asked)
    }

    async fn ask_voter(&self, voter: VoterAddress) -> AskedVoter {
        let channel = self.channel(&voter);
        let reply = self.status_of(&voter, channel.clone()).await;
        AskedVoter { voter, reply, channel }
    }
}

impl AskedVoter {
    /// The resources of these kinds, as this voter knows them. Without a leader, they may be old.
    pub async fn resources(&self, kinds: &[Kind]) -> Result<Vec<Stored>, Status> {
        let cluster = self.reply.as_ref().map(|reply| reply.cluster.clone()).unwrap_or_default();
        let (kinds, newer_kinds) = crate::versions::split(kinds);
        let subscribe = v1::Subscribe { cluster, kinds, newer_kinds, ..v1::Subscribe::default() };
        let message = v1::SubscriberMessage { message: Some(Message::Subscribe(subscribe)) };
        let mut client = WatchClient::new(self.channel.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let subscribed = timeout(RESPONSE_TIMEOUT, client.subscribe(tokio_stream::iter([message]))).await;
        let (mut updates, mut resources) = (subscribed.map_err(|_| too_late())??.into_inner(), Vec::new());
        // A million tenants take longer than one response may, so each part has its own time.
        let mut deadline = Instant::now() + RESPONSE_TIMEOUT;
        while let Some(update) = timeout_at(deadline, updates.message()).await.map_err(|_| too_late())?? {
            let Some(Content::Snapshot(part)) = update.content else { continue };
            let stored = part.resources.into_iter().map(Stored::try_from).collect::<Result<Vec<_>, _>>();
            resources.extend(stored.map_err(|bad| Status::internal(bad.to_string()))?);
            if part.total.is_some() {
                return Ok(resources);
            }
            deadline = Instant::now() + RESPONSE_TIMEOUT;
        }
        Err(Status::unavailable("the voter closed the stream"))
    }

    /// One part of what this voter has heard, such as `fetches`, `capacity` or `findings`.
    pub async fn show<T: DeserializeOwned>(&self, what: &str) -> Result<T, Status> {
        super::fleet::show(self.channel.clone(), what, "").await
    }

    /// The latest load reports of all nodes, as this voter has heard them.
    pub async fn reports(&self) -> Result<Vec<NodeReport>, Status> {
        let mut client = SignalClient::new(self.channel.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let snapshot = async {
            let mut snapshots = client.pictures(v1::PicturesRequest::default()).await?.into_inner();
            snapshots.message().await
        };
        let snapshot = timeout(RESPONSE_TIMEOUT, snapshot).await.unwrap_or_else(|_| Err(too_late()))?;
        let reports = snapshot.unwrap_or_default().reports.into_iter();
        // One invalid report must not hide all others.
        Ok(reports.filter_map(|report| NodeReport::try_from(report).ok()).collect())
    }
}

/// What edges report about servers without an agent, from all voters that answer.
pub async fn servers(voters: &[AskedVoter]) -> Vec<ServerStatus> {
    let list = async |voter: &AskedVoter| {
        let mut client = ServersClient::new(voter.channel.clone())
            .max_decoding_message_size(proto::servers::MESSAGE_BYTES_MAX);
        let listed = timeout(RESPONSE_TIMEOUT, client.list(v1::ListServersRequest {})).await.ok()?.ok()?;
        Some(Vec::from(listed.into_inner()))
    };
    let lists = join_all(voters.iter().filter(|voter| voter.reply.is_ok()).map(list)).await;
    ServerStatus::merge(lists.iter().flatten().flatten())
}

/// A voter that has moved answers at one of the addresses where it was asked.
fn one_response_each(asked: Vec<AskedVoter>) -> Vec<AskedVoter> {
    let mut voters: Vec<AskedVoter> = Vec::new();
    for asked in asked {
        match voters.iter_mut().find(|known| known.voter.server_name == asked.voter.server_name) {
            None => voters.push(asked),
            Some(known) if known.reply.is_err() && asked.reply.is_ok() => *known = asked,
            Some(_) => {}
        }
    }
    voters
}

/// The voters that others named and that were not asked yet, or did not answer where they were asked.
fn others(asked: &[AskedVoter]) -> Vec<VoterAddress> {
    let mut others: Vec<VoterAddress> = Vec::new();
    for reply in asked.iter().filter_map(|asked| asked.reply.as_ref().ok()) {
        let named = reply.members.iter().filter(|member| member.voter);
        for voter in named.filter_map(|member| address(&reply.cluster, member)) {
            let is_same = |asked: &AskedVoter| {
                let has_answered = asked.reply.is_ok() || asked.voter.address == voter.address;
                asked.voter.server_name == voter.server_name && has_answered
            };
            if !asked.iter().any(is_same) && !others.contains(&voter) {
                others.push(voter);
            }
        }
    }
    others
}

fn address(cluster: &str, member: &v1::MemberStatus) -> Option<VoterAddress> {
    let name = Name {
        cluster: cluster.to_owned(),
        region: member.region.parse().ok()?,
        role: Role::ControlPlane,
        name: member.name.parse().ok()?,
    };
    Some(VoterAddress { address: member.address.parse().ok()?, server_name: name.host_name() })
}

/// Load reports are sent each second; a snapshot of thousands of nodes crosses the world in less.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
