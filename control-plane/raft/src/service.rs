//! The server side of openraft's network: one gRPC service, which passes each call to the group that it names.

use crate::caller;
use crate::checksum::Checksum;
use crate::forward::now;
use crate::network::MESSAGE_BYTES_MAX;
use crate::peer_exchange::learn_members;
use crate::replicated::Replicated;
use crate::snapshot::{self, SnapshotFile};
use crate::starts::Start;
use crate::wire::{
    TypeConfig, Vote, entry, log_id, log_id_to_wire, meta, stored_membership_to_wire, vote, vote_to_wire,
};
use crate::{Raft, Unavailable};
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderRequest, VoteRequest, VoteResponse,
};
use openraft::storage::Snapshot;
use proto::v1::append_reply::Outcome;
use proto::v1::propose_request::Ask;
use proto::v1::raft_server::RaftServer;
use proto::{BadMessage, v1};
use std::collections::BTreeMap;
use std::fmt;
use std::fs::File;
use std::io::Write;
use std::sync::Arc;
use tonic::{Request, Response, Status, Streaming};
use tracing::{error, info};
use types::ClusterVersion;

/// The calls of other voters, for all groups.
#[derive(Clone)]
pub struct Service(Arc<BTreeMap<&'static str, Box<GroupCalls>>>);

/// The calls of other voters to one group, for [`Service::server`].
pub struct Group(&'static str, Box<GroupCalls>);

type GroupCalls = dyn v1::raft_server::Raft<AppendStreamStream = Replies>;
type Replies = BoxStream<'static, Result<v1::AppendReply, Status>>;

/// Handles the calls to one group.
struct Handler<S: Replicated>(Raft<S>);

impl Service {
    pub fn server(groups: impl IntoIterator<Item = Group>) -> RaftServer<Self> {
        let groups = groups.into_iter().map(|Group(name, calls)| (name, calls)).collect();
        RaftServer::new(Self(Arc::new(groups)))
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }

    fn group<T>(&self, request: &Request<T>) -> Result<&GroupCalls, Status> {
        let name = caller::group(request.metadata())?;
        let group = self.0.get(name).map(AsRef::as_ref);
        group.ok_or_else(|| Status::failed_precondition("this voter has no group of that name"))
    }
}

#[tonic::async_trait]
impl v1::raft_server::Raft for Service {
    type AppendStreamStream = Replies;

    async fn meet(&self, request: Request<v1::MeetRequest>) -> Result<Response<v1::MeetReply>, Status> {
        self.group(&request)?.meet(request).await
    }

    async fn append_stream(
        &self,
        request: Request<Streaming<v1::AppendRequest>>,
    ) -> Result<Response<Replies>, Status> {
        self.group(&request)?.append_stream(request).await
    }

    async fn append(&self, request: Request<v1::AppendRequest>) -> Result<Response<v1::AppendReply>, Status> {
        self.group(&request)?.append(request).await
    }

    async fn vote(&self, request: Request<v1::VoteRequest>) -> Result<Response<v1::VoteReply>, Status> {
        self.group(&request)?.vote(request).await
    }

    async fn pre_vote(&self, request: Request<v1::VoteRequest>) -> Result<Response<v1::VoteReply>, Status> {
        self.group(&request)?.pre_vote(request).await
    }

    async fn install(
        &self,
        request: Request<Streaming<v1::SnapshotPart>>,
    ) -> Result<Response<v1::VoteReply>, Status> {
        self.group(&request)?.install(request).await
    }

    async fn transfer(
        &self,
        request: Request<v1::TransferRequest>,
    ) -> Result<Response<v1::TransferReply>, Status> {
        self.group(&request)?.transfer(request).await
    }

    async fn read_index(
        &self,
        request: Request<v1::ReadIndexRequest>,
    ) -> Result<Response<v1::ReadIndexReply>, Status> {
        self.group(&request)?.read_index(request).await
    }

    async fn propose(
        &self,
        request: Request<v1::ProposeRequest>,
    ) -> Result<Response<v1::ProposeReply>, Status> {
        self.group(&request)?.propose(request).await
    }
}

impl Group {
    pub(crate) fn new<S: Replicated>(raft: Raft<S>) -> Self {
        Self(S::GROUP, Box::new(Handler(raft)))
    }
}

impl<S: Replicated> Handler<S> {
    fn own_vote(&self) -> Vote {
        self.0.0.raft.server_metrics().borrow_watched().vote
    }

    /// Receives a snapshot file and verifies it.
    async fn receive(
        &self,
        parts: &mut Streaming<v1::SnapshotPart>,
    ) -> Result<(v1::SnapshotHead, SnapshotFile), Status> {
        let (file, unfinished) = self.0.0.machine.snapshots().begin().map_err(|error| failed(&error))?;
        let mut file = Some(file);
        let mut received = 0;
        while let Some(part) = parts.message().await? {
            let Some(v1::snapshot_part::Part::Bytes(bytes)) = part.part else {
                return Err(Status::invalid_argument("expected only bytes after the first part"));
            };
            received += bytes.len() as u64;
            if received > SNAPSHOT_BYTES_MAX {
                return Err(Status::resource_exhausted("the snapshot is too large"));
            }
            file = Some(append(file, move |file| file.write_all(&bytes)).await?);
        }
        append(file, |file| file.sync_all()).await?;
        let checked = tokio::task::spawn_blocking(move || {
            snapshot::check::<S>(unfinished.path()).map(|head| (head, unfinished))
        });
        checked.await.map_err(|error| failed(&error))?.map_err(|damage| {
            error!(group = S::GROUP, error = %damage, "discarded a snapshot that arrived damaged");
            Status::data_loss(format!("the snapshot arrived damaged: {damage}"))
        })
    }
}

/// Writes to a file on a thread that may block.
async fn append(
    file: Option<File>,
    write: impl FnOnce(&mut File) -> std::io::Result<()> + Send + 'static,
) -> Result<File, Status> {
    let mut file = file.ok_or_else(|| Status::internal("the file is in use"))?;
    let written = tokio::task::spawn_blocking(move || write(&mut file).map(|()| file));
    written.await.map_err(|error| failed(&error))?.map_err(|error| failed(&error))
}

#[tonic::async_trait]
impl<S: Replicated> v1::raft_server::Raft for Handler<S> {
    type AppendStreamStream = Replies;

    async fn meet(&self, request: Request<v1::MeetRequest>) -> Result<Response<v1::MeetReply>, Status> {
        let (local, network) = (&self.0.0.local, &self.0.0.network);
        self.0.members();
        // A member that this voter does not know yet shows the list that names it.
        if local.is_of_control_plane(&request) {
            learn_members(local, request.get_ref().members.as_ref());
        }
        let caller = local.identify(&request)?;
        let v1::MeetRequest { starts, checksum, addresses, members: _ } = request.into_inner();
        self.0.0.heard(caller, checksum.as_ref());
        network.learn_addresses(&addresses);
        let starts: Vec<Start> =
            starts.into_iter().map(TryInto::try_into).collect::<Result<_, _>>().map_err(bad)?;
        let known = local.clone();
        let met = tokio::task::spawn_blocking(move || known.starts.meet(caller, &starts)).await;
        let missing = met.map_err(|error| failed(&error))?.map_err(|error| failed(&error))?;
        let machine = &self.0.0.machine;
        Ok(Response::new(v1::MeetReply {
            missing: missing.map(Into::into),
            starts: local.starts.own().into_iter().map(Into::into).collect(),
            has_data: self.0.progress().logged > 0,
            checksum: Some(machine.checksum().into()),
            is_same: Checksum::from_wire(checksum.as_ref()).and_then(|theirs| machine.is_same(&theirs)),
            members: Some(stored_membership_to_wire(&machine.membership())),
            addresses: network.addresses().to_wire(),
        }))
    }

    async fn append_stream(
        &self,
        request: Request<Streaming<v1::AppendRequest>>,
    ) -> Result<Response<Replies>, Status> {
        let leader = self.0.0.local.admit(&request)?;
        // A message that cannot be read ends the stream and is never acknowledged. The leader then opens another
        // stream.
        let requests = tokio_stream::StreamExt::map_while(request.into_inner(), move |message| {
            let request = append_request(message.ok()?);
            let log =
                |bad: &BadMessage| error!(leader, error = %bad, "rejected log entries that cannot be read");
            request.inspect_err(log).ok()
        });
        let local = self.0.0.local.clone();
        let requests = requests.inspect(move |_| local.leader_contact.renew());
        let replies = self.0.0.raft.stream_append(requests.boxed());
        Ok(Response::new(replies.map(|reply| reply.map(appended).map_err(|error| failed(&error))).boxed()))
    }

    async fn append(&self, request: Request<v1::AppendRequest>) -> Result<Response<v1::AppendReply>, Status> {
        self.0.0.local.admit(&request)?;
        let append = append_request(request.into_inner()).map_err(bad)?;
        let response = self.0.0.raft.append_entries(append).await.map_err(|error| failed(&error))?;
        // Heartbeats arrive here, also while the stream is busy.
        if !matches!(response, Err(AppendError::HigherVote(_))) {
            self.0.0.local.leader_contact.renew();
        }
        Ok(Response::new(appended(response)))
    }

    async fn vote(&self, request: Request<v1::VoteRequest>) -> Result<Response<v1::VoteReply>, Status> {
        self.0.0.local.admit(&request)?;
        let request = vote_request(&request.into_inner(), self.own_vote()).map_err(bad)?;
        let response = self.0.0.raft.vote(request).await.map_err(|error| failed(&error))?;
        Ok(Response::new(vote_reply(&response)))
    }

    async fn pre_vote(&self, request: Request<v1::VoteRequest>) -> Result<Response<v1::VoteReply>, Status> {
        self.0.0.local.admit(&request)?;
        let request = vote_request(&request.into_inner(), self.own_vote()).map_err(bad)?;
        let response = self.0.0.raft.pre_vote(request).await.map_err(|error| failed(&error))?;
        Ok(Response::new(vote_reply(&response)))
    }

    async fn install(
        &self,
        request: Request<Streaming<v1::SnapshotPart>>,
    ) -> Result<Response<v1::VoteReply>, Status> {
        let leader = self.0.0.local.admit(&request)?;
        let mut parts = request.into_inner();
        let first = parts.message().await?.and_then(|part| part.part);
        let Some(v1::snapshot_part::Part::Head(announced)) = first else {
            return Err(Status::invalid_argument("expected a header as the first part"));
        };
        let vote = vote(announced.vote.as_ref()).map_err(bad)?;
        let (head, snapshot) = self.receive(&mut parts).await?;
        if head.last != announced.last || head.membership != announced.membership {
            return Err(Status::invalid_argument("the snapshot differs from its header"));
        }
        let meta = meta(head.last.as_ref(), head.membership.as_ref()).map_err(bad)?;
        let last = head.last.map(|last| last.index);
        let response = self.0.0.raft.install_full_snapshot(vote, Snapshot { meta, snapshot }).await;
        let response = response.map_err(|error| failed(&error))?;
        info!(group = S::GROUP, leader, ?last, "received a snapshot");
        let reply = v1::VoteReply { vote: Some(vote_to_wire(&response.vote)), granted: true, last: None };
        Ok(Response::new(reply))
    }

    async fn transfer(
        &self,
        request: Request<v1::TransferRequest>,
    ) -> Result<Response<v1::TransferReply>, Status> {
        self.0.0.local.admit(&request)?;
        let request = request.into_inner();
        let from = vote(request.from.as_ref()).map_err(bad)?;
        let transfer = TransferLeaderRequest::new(from, request.to, request.last.as_ref().map(log_id));
        let handled = self.0.0.raft.handle_transfer_leader(transfer).await;
        handled.map_err(|error| failed(&error))?.map_err(|error| Status::aborted(error.to_string()))?;
        Ok(Response::new(v1::TransferReply {}))
    }

    async fn read_index(
        &self,
        request: Request<v1::ReadIndexRequest>,
    ) -> Result<Response<v1::ReadIndexReply>, Status> {
        self.0.0.local.admit(&request)?;
        let read = self.0.read_index().await.map_err(unavailable)?;
        Ok(Response::new(v1::ReadIndexReply { applied: Some(log_id_to_wire(&read)) }))
    }

    async fn propose(
        &self,
        request: Request<v1::ProposeRequest>,
    ) -> Result<Response<v1::ProposeReply>, Status> {
        self.0.0.local.admit(&request)?;
        let ask = request.into_inner().ask.ok_or_else(|| bad(BadMessage::missing("ask")))?;
        if let Ask::RaiseVersion(to) = ask {
            let to = ClusterVersion::new(to);
            let to =
                to.ok_or_else(|| Status::invalid_argument("this release does not support that version"))?;
            return self.0.commit(S::raise_version(now(), to)).await.map(Response::new).map_err(unavailable);
        }
        if let Ask::ConfirmRestore(_) = ask {
            let confirm = S::confirm_restore(now());
            let confirm = confirm.ok_or_else(|| Status::invalid_argument("this group has no subscribers"))?;
            return self.0.commit(confirm).await.map(Response::new).map_err(unavailable);
        }
        // The calling voter has already validated the write, so the two must be different releases.
        let write = S::write_from_wire(ask).map_err(|_| {
            Status::invalid_argument("cannot read the write; the caller runs another release")
        })?;
        self.0.propose(&write).await.map(Response::new).map_err(unavailable)
    }
}

fn append_request(wire: v1::AppendRequest) -> Result<AppendEntriesRequest<TypeConfig>, BadMessage> {
    let entries = wire.entries.into_iter().enumerate();
    Ok(AppendEntriesRequest {
        vote: vote(wire.vote.as_ref())?,
        prev_log_id: wire.previous.as_ref().map(log_id),
        leader_commit: wire.committed.as_ref().map(log_id),
        entries: entries
            .map(|(at, wire)| entry(wire).map_err(|bad| bad.within(&format!("entries[{at}]"))))
            .collect::<Result<_, _>>()?,
    })
}

fn appended(result: AppendResult<TypeConfig>) -> v1::AppendReply {
    let (outcome, last) = match result {
        Ok(last) => (Outcome::Success(true), last.as_ref().map(log_id_to_wire)),
        Err(AppendError::Conflict { log_id: id, hint: _ }) => (Outcome::Conflict(log_id_to_wire(&id)), None),
        Err(AppendError::HigherVote(vote)) => (Outcome::HigherVote(vote_to_wire(&vote)), None),
    };
    v1::AppendReply { outcome: Some(outcome), last }
}

fn vote_request(wire: &v1::VoteRequest, own: Vote) -> Result<VoteRequest<TypeConfig>, BadMessage> {
    let mut request = VoteRequest::new(vote(wire.vote.as_ref())?, wire.last.as_ref().map(log_id));
    request.leadership_transfer_from = match &wire.transfer_from {
        Some(leader) => Some(vote(Some(leader))?),
        // An older voter does not say who has handed over to it, so that is taken to be the leader of this one.
        None => wire.transfer.then_some(own),
    };
    Ok(request)
}

fn vote_reply(response: &VoteResponse<TypeConfig>) -> v1::VoteReply {
    v1::VoteReply {
        vote: Some(vote_to_wire(&response.vote)),
        granted: response.vote_granted,
        last: response.last_log_id.as_ref().map(log_id_to_wire),
    }
}

/// The caller looks for the new leader and tries again.
pub(crate) fn not_leader() -> Status {
    Status::aborted("this voter is not the leader")
}

fn unavailable(error: Unavailable) -> Status {
    match error {
        Unavailable::NoLeader => not_leader(),
        Unavailable::Busy => Status::resource_exhausted(error.to_string()),
        Unavailable::Timeout => Status::deadline_exceeded(error.to_string()),
        Unavailable::Leader(status) => status,
        Unavailable::Stopped => Status::unavailable(error.to_string()),
    }
}

fn bad(bad: BadMessage) -> Status {
    Status::invalid_argument(bad.to_string())
}

fn failed(error: &impl fmt::Display) -> Status {
    Status::internal(error.to_string())
}

/// Far above the largest state that is allowed.
const SNAPSHOT_BYTES_MAX: u64 = 64 << 30;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_handover_counts_for_the_leader_that_it_names_or_else_for_the_own_one() {
        let own = Vote::new_committed(7, 1);
        let former = Vote::new_committed(6, 2);
        let leader_of = |transfer, from: Option<&Vote>| {
            let vote = Some(vote_to_wire(&Vote::new(8, 3)));
            let wire = v1::VoteRequest { vote, last: None, transfer, transfer_from: from.map(vote_to_wire) };
            vote_request(&wire, own).unwrap().leadership_transfer_from
        };
        assert_eq!(leader_of(true, Some(&former)), Some(former));
        assert_eq!(leader_of(true, None), Some(own));
        assert_eq!(leader_of(false, None), None);
    }
}
