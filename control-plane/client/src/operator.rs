//! Reads and writes of the intent, for operators; [`metering`] reads usage, [`status`] the state of the control plane,
//! [`members`] changes who belongs to it, and [`edges`] asks who uses a change. [`access`] is about hosts,
//! operators and certificates, and [`processes`] reaches what runs on hosts. [`uploads`] sends the files of models.

pub mod access;
mod delegate;
pub mod edges;
mod fleet;
mod hedge;
pub mod members;
pub mod metering;
pub mod processes;
mod restore;
pub mod status;
pub mod uploads;

use crate::addresses::VoterAddress;
use crate::dial::Dialer;
use crate::versions;
use crate::voter_list::VoterList;
pub(crate) use delegate::Channel;
pub use delegate::{Connections, Delegation, Principal};
use futures_util::future::join_all;
use prost::Message;
pub use proto::edges::EdgeStatus;
use proto::v1;
use proto::v1::cluster_client::ClusterClient;
use proto::v1::intent_client::IntentClient;
pub use proto::v1::{ConfirmRestoreReply, RaiseVersionReply};
use std::future::Future;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::timeout;
use tonic::{Status, Streaming};
use types::ClusterVersion;
use types::intent::{
    Change, ClientId, Fault, Incarnation, Kind, Position, Removal, ResourceId, Revision, Stored, Write,
};

/// Sends requests to any voter that answers.
pub struct Operator {
    dialer: Dialer,
    voters: VoterList,
    client: ClientId,
    /// The sequence number of the last write. Locked during a write, because the control plane refuses a number below
    /// the last one it saw.
    sequence: Mutex<u64>,
    delegation: Option<Delegation>,
}

#[derive(Debug, thiserror::Error)]
pub enum OperatorError {
    /// Nothing was written.
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
    Refused(Vec<Fault>),
    #[error("{}", if hedge::is_from_voter(.0) { UNABLE } else { SILENT })]
    NoVoter(#[source] tonic::Status),
    /// Another voter would answer the same.
    #[error("the control plane rejected the request")]
    Denied(#[source] tonic::Status),
    #[error("the control plane sent an invalid reply")]
    BadResponse(#[from] proto::BadMessage),
}

impl OperatorError {
    /// Whether all voters run a release that does not know the call.
    pub fn is_unimplemented(&self) -> bool {
        matches!(self, Self::Denied(status) if status.code() == tonic::Code::Unimplemented)
    }
}

impl Operator {
    pub fn new(dialer: Dialer, voters: impl Into<VoterList>) -> Self {
        let mut client = [0; 16];
        getrandom::fill(&mut client).expect("the operating system provides random numbers");
        Self {
            dialer,
            voters: voters.into(),
            client: ClientId(client),
            sequence: Mutex::new(0),
            delegation: None,
        }
    }

    pub fn dialer(&self) -> &Dialer {
        &self.dialer
    }

    pub fn voters(&self) -> &VoterList {
        &self.voters
    }

    /// Writes all changes or none, and returns the position afterwards. Retries at other voters without writing twice.
    ///
    /// After [`OperatorError::NoVoter`] it is unknown whether the write happened.
    pub async fn write(&self, changes: Vec<Change>, expects_shrink: bool) -> Result<Position, OperatorError> {
        let mut last = self.sequence.lock().await;
        *last += 1;
        let act = self.delegation.as_ref().and_then(Delegation::act);
        let write = Write { client: self.client, sequence: *last, changes, expects_shrink, act };
        self.submit(&write, false).await
    }

    /// Fails as the write would fail now, and writes nothing.
    pub async fn check(&self, changes: Vec<Change>, expects_shrink: bool) -> Result<Position, OperatorError> {
        self.submit(&Write { client: self.client, sequence: 1, changes, expects_shrink, act: None }, true)
            .await
    }

    async fn submit(&self, write: &Write, is_check: bool) -> Result<Position, OperatorError> {
        let request = v1::WriteRequest { newest_version: ClusterVersion::NEWEST.number(), ..write.into() };
        let submit = |channel| {
            let (mut client, request) = (client(channel), request.clone());
            async move {
                match versions::rejection(&mut client, &write.changes).await? {
                    Some(rejection) => Ok(rejection),
                    None if is_check => client.check(request).await.map(tonic::Response::into_inner),
                    None => client.write(request).await.map(tonic::Response::into_inner),
                }
            }
        };
        accepted(self.ask(HEDGE_AFTER, submit).await?)
    }

    /// Reads single resources and whole kinds from one consistent state.
    pub async fn read(
        &self,
        ids: &[&ResourceId],
        kinds: &[Kind],
    ) -> Result<(Position, Vec<Stored>), OperatorError> {
        let ids = ids.iter().map(ToString::to_string);
        let kinds = kinds.iter().map(ToString::to_string);
        let replies = self.replies(ids.chain(kinds).collect()).await?;
        let first = replies.first().ok_or_else(|| proto::BadMessage::missing("the first reply"))?;
        let position = position(first.incarnation, first.revision);
        let stored = replies.into_iter().flat_map(|reply| reply.resources).map(Stored::try_from);
        Ok((position, stored.collect::<Result<_, _>>()?))
    }

    /// The removals of these resources, for those that were removed and do not exist now.
    pub async fn removals(&self, ids: &[ResourceId]) -> Result<Vec<Removal>, OperatorError> {
        let mut removals = Vec::new();
        for ids in ids.chunks(READ_IDS_MAX) {
            let replies = self.replies(ids.iter().map(ToString::to_string).collect()).await?;
            let removed = replies.into_iter().flat_map(|reply| reply.removed).map(Removal::try_from);
            removals.extend(removed.collect::<Result<Vec<_>, _>>()?);
        }
        Ok(removals)
    }

    /// The revision up to which everything comes from before the latest restore. `None` if there has been none.
    pub async fn restored_revision(&self) -> Result<Option<Revision>, OperatorError> {
        // Every reply has it, and this kind has at most one resource.
        let replies = self.replies(vec![Kind::Freeze.to_string()]).await?;
        let revision = replies.first().map(|reply| reply.restored_revision);
        Ok(revision.filter(|revision| *revision > 0).map(Revision))
    }

    async fn replies(&self, what: Vec<String>) -> Result<Vec<v1::ReadReply>, OperatorError> {
        let what = &what;
        let begin = |channel| async move {
            let (mut stream, mut replies) = (versions::read(client(channel), what).await?, Vec::new());
            while replies.len() < HEDGED_REPLIES_MAX
                && let Some(reply) = stream.message().await?
            {
                replies.push(reply);
            }
            Ok((replies, stream))
        };
        let (mut replies, rest) = self.ask(HEDGE_AFTER, begin).await?;
        replies.extend(all(rest).await.map_err(OperatorError::NoVoter)?);
        Ok(replies)
    }

    /// Makes the cluster use the newest version that all voters support.
    pub async fn raise_version(&self) -> Result<RaiseVersionReply, OperatorError> {
        self.ask(RAISE_MAX, |channel| async move {
            let mut client = ClusterClient::new(channel);
            client.raise_version(v1::RaiseVersionRequest {}).await.map(tonic::Response::into_inner)
        })
        .await
    }

    /// The status of each voter, in the configured order.
    pub async fn status(&self) -> Vec<Result<v1::StatusReply, tonic::Status>> {
        let voters = self.voters.now();
        join_all(voters.iter().map(|voter| self.status_of(voter, self.channel(voter)))).await
    }

    async fn status_of(&self, voter: &VoterAddress, channel: Channel) -> Result<v1::StatusReply, Status> {
        let mut client = IntentClient::new(channel);
        let asked = timeout(STATUS_MAX, client.status(v1::StatusRequest {})).await;
        let reply = asked.unwrap_or_else(|_| Err(too_late())).map(tonic::Response::into_inner);
        // A refused certificate looks like silence.
        reply.map_err(|status| self.dialer.refusal(voter).map_or(status, Status::unauthenticated))
    }

    /// Asks the voters in turn until one answers or the time is up. Each has `hedge_after` before the next is asked too.
    async fn ask<T, F>(
        &self,
        hedge_after: Duration,
        mut call: impl FnMut(Channel) -> F,
    ) -> Result<T, OperatorError>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let voters = self.voters.now();
        // Connections are kept for retries.
        let channels: Vec<_> = voters.iter().map(|voter| self.channel(voter)).collect();
        let (call, refusal) = (|at: usize| call(channels[at].clone()), |at| self.dialer.refusal(&voters[at]));
        hedge::first_response(voters.len(), hedge_after, call, refusal).await
    }
}

fn accepted(reply: v1::WriteReply) -> Result<Position, OperatorError> {
    if !reply.faults.is_empty() {
        return Err(OperatorError::Refused(reply.faults.into_iter().map(Fault::from).collect()));
    }
    Ok(position(reply.incarnation, reply.revision))
}

fn client(channel: Channel) -> IntentClient<Channel> {
    IntentClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

/// All replies of a stream, as long as they keep coming and fit into memory.
async fn all<M: Message>(mut stream: Streaming<M>) -> Result<Vec<M>, Status> {
    let (mut replies, mut bytes) = (Vec::new(), 0);
    while let Some(reply) = timeout(hedge::ASK_MAX, stream.message()).await.map_err(|_| too_late())?? {
        bytes += reply.encoded_len() + MESSAGE_COST;
        if bytes > READ_BYTES_MAX {
            return Err(Status::out_of_range(format!("the response is longer than {READ_BYTES_MAX} bytes")));
        }
        replies.push(reply);
    }
    Ok(replies)
}

fn position(incarnation: u64, revision: u64) -> Position {
    Position { incarnation: Incarnation(incarnation), revision: Revision(revision) }
}

fn too_late() -> Status {
    Status::deadline_exceeded("the voter did not respond in time")
}

const SILENT: &str = "no voter of the control plane responded";
const UNABLE: &str = "the control plane cannot do this now";
/// How long a voter is the only one that is asked.
const HEDGE_AFTER: Duration = Duration::from_secs(2);
/// A voter asks all others first, and waits for those that do not answer.
const RAISE_MAX: Duration = Duration::from_secs(6);
/// Includes a new connection, which takes three round trips.
const STATUS_MAX: Duration = Duration::from_secs(2);
const MESSAGE_BYTES_MAX: usize = 16 << 20;
/// A voter refuses to read more by name at once.
const READ_IDS_MAX: usize = 1_000;
/// A voter that has sent this many parts of a read gets the time for the rest, and no other is asked for it.
const HEDGED_REPLIES_MAX: usize = 32;
/// A million tenants, each with a policy and a few keys.
const READ_BYTES_MAX: usize = 1 << 30;
const MESSAGE_COST: usize = 1 << 10;
