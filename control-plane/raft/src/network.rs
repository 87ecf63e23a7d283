//! The client side of openraft's network.
//!
//! Connections to the other members are kept open, because an election cannot wait for handshakes across the world.
//! Each member has three: one for votes and heartbeats, one for entries, one for snapshots. So a busy leader is never
//! replaced because its heartbeats queue behind its own data.

use crate::Options;
use crate::addresses::{self, AddressBook};
use crate::caller::{CallHeaders, FirstGroup, LocalVoter};
use crate::forward::now;
use crate::members::Members;
use crate::snapshot::SnapshotFile;
use crate::wire::{
    Entry, Meta, Peer, TypeConfig, Vote, entry_to_wire, log_id, log_id_to_wire, stored_membership_to_wire,
    vote, vote_to_wire,
};
use client::{Dialer, VoterAddress, WarmChannel};
use daemon::sabotage;
use futures_util::{Stream, StreamExt};
use openraft::OptionalSend;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::v2::RaftNetworkV2;
use openraft::network::{RPCOption, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::SnapshotOf;
use parking_lot::{Mutex, MutexGuard};
use proto::v1::append_reply::Outcome;
use proto::v1::raft_client::RaftClient;
use proto::{BadMessage, v1};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::future::Future;
use std::io::{self, Read};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::interceptor::InterceptedService;
use tonic::{Request, Status};

pub(crate) type Client = RaftClient<InterceptedService<WarmChannel, CallHeaders>>;

/// Open connections to all other members, and where they are. All groups share them. Cheap to clone.
#[derive(Clone)]
pub struct Channels(Arc<Shared>);

struct Shared {
    dialer: Dialer,
    addresses: Arc<AddressBook>,
    first_group: FirstGroup,
    open: Mutex<Open>,
}

#[derive(Default)]
struct Open {
    channels: BTreeMap<u64, MemberChannels>,
    /// The members of each group.
    members: BTreeMap<&'static str, BTreeSet<u64>>,
}

/// The connections to one member.
#[derive(Clone)]
struct MemberChannels {
    /// For votes and heartbeats.
    urgent: WarmChannel,
    /// For entries, and for writes and reads that are forwarded to the leader.
    entries: WarmChannel,
    snapshots: WarmChannel,
}

/// Calls the other members of one group.
#[derive(Clone)]
pub(crate) struct Network {
    local: Arc<LocalVoter>,
    channels: Channels,
}

/// The client for one member, as openraft uses it.
pub(crate) struct MemberClient {
    network: Network,
    to: u64,
    server_name: String,
    is_for_heartbeats: bool,
}

impl Channels {
    /// Starts to connect to the members that the configuration lists. The log may list others.
    pub fn open(options: &Options) -> Self {
        let configured = options.voters.iter().map(|voter| (voter.id, voter.address.clone())).collect();
        let addresses = AddressBook::open(&options.data, options.id, configured, now().0);
        let (dialer, addresses) = (options.dialer.clone(), Arc::new(addresses));
        let (first_group, open) = (Arc::default(), Mutex::default());
        let channels = Self(Arc::new(Shared { dialer, addresses, first_group, open }));
        for voter in options.voters.iter().filter(|voter| voter.id != options.id) {
            channels.to(voter.id, &voter.server_name);
        }
        channels
    }

    pub(crate) fn first_group(&self) -> FirstGroup {
        self.0.first_group.clone()
    }

    fn to(&self, id: u64, server_name: &str) -> MemberChannels {
        let hold = || {
            let (addresses, server_name) = (self.0.addresses.clone(), server_name.to_owned());
            self.0.dialer.warm_channel_to(move |failures| {
                let places = addresses.places(id);
                let address = places.get(failures % places.len().max(1))?.clone();
                Some(VoterAddress { address, server_name: server_name.clone() })
            })
        };
        let connect = || MemberChannels { urgent: hold(), entries: hold(), snapshots: hold() };
        self.opened().channels.entry(id).or_insert_with(connect).clone()
    }

    /// Closes the connections to those that are a member of no group any more.
    fn keep(&self, group: &'static str, members: &Members) {
        let kept = {
            let mut open = self.opened();
            open.members.insert(group, members.all.keys().copied().collect());
            let kept: BTreeSet<u64> = open.members.values().flatten().copied().collect();
            open.channels.retain(|id, _| kept.contains(id));
            kept
        };
        self.0.addresses.keep(&kept);
    }

    fn opened(&self) -> MutexGuard<'_, Open> {
        self.0.open.lock()
    }
}

impl Network {
    pub(crate) fn new(local: Arc<LocalVoter>, channels: &Channels) -> Self {
        Self { local, channels: channels.clone() }
    }

    pub(crate) fn addresses(&self) -> &Arc<AddressBook> {
        &self.channels.0.addresses
    }

    /// Takes over the newer ones of the addresses that another member told.
    pub(crate) fn learn_addresses(&self, told: &[v1::MemberAddress]) {
        let members = self.local.members();
        let told = told.iter().filter(|told| members.all.contains_key(&told.id));
        self.addresses().learn(told.filter_map(addresses::from_wire));
    }

    /// Connects to no others than these.
    pub(crate) fn keep(&self, members: &Members) {
        self.channels.keep(self.local.group, members);
    }

    /// The client that forwards writes and reads to a leader.
    pub(crate) fn leader(&self, id: u64) -> Option<Client> {
        let members = self.local.members();
        let member = members.all.get(&id)?;
        Some(self.client(self.channels.to(id, &member.server_name).entries, id))
    }

    /// Fails with `Unimplemented` if the voter runs the first release.
    pub(crate) async fn meet(
        &self,
        id: u64,
        server_name: &str,
        request: v1::MeetRequest,
        deadline: Duration,
    ) -> Result<v1::MeetReply, Status> {
        let mut client = self.client(self.channels.to(id, server_name).urgent, id);
        let met = within(deadline, request, |request| client.meet(request)).await;
        if met.as_ref().map_or_else(|status| status.code() == tonic::Code::Unimplemented, |_| true) {
            self.local.contacts.answered(id);
        }
        Ok(met?.into_inner())
    }

    fn client(&self, channel: WarmChannel, to: u64) -> Client {
        let headers = CallHeaders { local: self.local.clone(), to };
        RaftClient::with_interceptor(channel, headers)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }

    fn client_for(&self, to: u64, peer: &Peer, is_for_heartbeats: bool) -> MemberClient {
        let server_name = peer.server_name.clone();
        MemberClient { network: self.clone(), to, server_name, is_for_heartbeats }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = MemberClient;

    async fn new_client(&mut self, to: u64, peer: &Peer) -> MemberClient {
        self.client_for(to, peer, false)
    }

    async fn new_heartbeat_client(&mut self, to: u64, peer: &Peer) -> MemberClient {
        self.client_for(to, peer, true)
    }
}

impl MemberClient {
    fn urgent(&self) -> Client {
        self.network.client(self.channels().urgent, self.to)
    }

    fn entries(&self) -> Client {
        self.network.client(self.channels().entries, self.to)
    }

    fn snapshots(&self) -> Client {
        self.network.client(self.channels().snapshots, self.to)
    }

    fn channels(&self) -> MemberChannels {
        self.network.channels.to(self.to, &self.server_name)
    }

    fn failed(&self, status: &Status) -> RPCError<TypeConfig> {
        self.network.local.handle_refusal(self.to, status);
        failed(status)
    }
}

impl RaftNetworkV2<TypeConfig> for MemberClient {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        append: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        let deadline = if append.entries.is_empty() { option.hard_ttl() } else { APPEND_DEADLINE };
        let last = append.entries.last().map(|entry| entry.log_id).or(append.prev_log_id);
        let mut client = self.urgent();
        let call = within(deadline, append_to_wire(append), |request| client.append(request));
        let reply = tokio::select! {
            reply = call => reply.map_err(|status| self.failed(&status))?,
            // A silent voter counts as if it had the entries, as in semi-synchronous replication.
            () = tokio::time::sleep(APPEND_DEADLINE / 5), if sabotage::is_off("majority") => {
                return Ok(Ok(last));
            }
        };
        // Older voters name the last entry only in streams.
        let reply = v1::AppendReply { last: last.as_ref().map(log_id_to_wire), ..reply.into_inner() };
        appended(reply).map_err(bad_reply)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<Appended<'s>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        // A heartbeat is one request and one reply, both within its deadline.
        if self.is_for_heartbeats || sabotage::is_off("majority") {
            return openraft::network::stream_append_sequential(self, input, option);
        }
        Box::pin(async move {
            // After a failure, openraft pauses before it yields the first request. To connect earlier would skip that
            // pause.
            let Some(first) = input.next().await else { return Ok(futures_util::stream::empty().boxed()) };
            let appends = futures_util::stream::iter([first]).chain(input).map(append_to_wire);
            let opened = self.entries().append_stream(appends).await;
            let replies = opened.map_err(|status| self.failed(&status))?.into_inner();
            let this: &Self = self;
            let appended: Appended<'s> = Box::pin(replies.map(move |reply| match reply {
                Ok(reply) => appended(reply).map_err(bad_reply),
                Err(status) => Err(this.failed(&status)),
            }));
            Ok(appended)
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let request = vote_request_to_wire(&request);
        let mut client = self.urgent();
        let reply = within(option.hard_ttl(), request, |request| client.vote(request)).await;
        let reply = reply.map_err(|status| self.failed(&status))?;
        vote_response(&reply.into_inner()).map_err(bad_reply)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let request = vote_request_to_wire(&request);
        let mut client = self.urgent();
        let reply = within(option.hard_ttl(), request, |request| client.pre_vote(request)).await;
        let reply = reply.map_err(|status| self.failed(&status))?;
        vote_response(&reply.into_inner()).map_err(bad_reply)
    }

    async fn full_snapshot(
        &mut self,
        leader: Vote,
        snapshot: SnapshotOf<TypeConfig, SnapshotFile>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let mut client = self.snapshots();
        let parts = parts(&leader, &snapshot.meta, &snapshot.snapshot)
            .map_err(|error| StreamingError::Network(NetworkError::new(&error)))?;
        let sent = tokio::select! {
            closed = cancel => return Err(StreamingError::Closed(closed)),
            sent = tokio::time::timeout(SNAPSHOT_DEADLINE, client.install(parts)) => sent,
        };
        let sent =
            sent.unwrap_or_else(|_| Err(Status::deadline_exceeded("sending the snapshot took too long")));
        let reply = sent.map_err(|status| {
            self.network.local.handle_refusal(self.to, &status);
            StreamingError::Unreachable(Unreachable::new(&status))
        })?;
        let vote = vote(reply.into_inner().vote.as_ref())
            .map_err(|bad| StreamingError::Network(NetworkError::new(&bad)))?;
        Ok(SnapshotResponse::new(vote))
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let request = v1::TransferRequest {
            from: Some(vote_to_wire(request.from_leader())),
            to: *request.to_node_id(),
            last: request.last_log_id().map(log_id_to_wire),
        };
        let mut client = self.urgent();
        let reply = within(option.hard_ttl(), request, |request| client.transfer(request)).await;
        reply.map_err(|status| self.failed(&status))?;
        Ok(Ok(()))
    }
}

type Appended<'a> = BoxStream<'a, Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>>;

/// Streams the file in parts, which are read only as the receiver takes them.
fn parts(leader: &Vote, meta: &Meta, file: &SnapshotFile) -> io::Result<ReceiverStream<v1::SnapshotPart>> {
    let head = v1::InstallHead {
        vote: Some(vote_to_wire(leader)),
        last: meta.last_log_id.as_ref().map(log_id_to_wire),
        membership: Some(stored_membership_to_wire(&meta.last_membership)),
    };
    let mut file = File::open(file.path())?;
    let (parts, received) = mpsc::channel(PARTS_AHEAD);
    tokio::task::spawn_blocking(move || {
        let part = |part| v1::SnapshotPart { part: Some(part) };
        let mut next = part(v1::snapshot_part::Part::Head(head));
        // If the receiver stops or the file ends early, the stream ends. The receiver then finds the snapshot
        // incomplete.
        while parts.blocking_send(next).is_ok() {
            let mut bytes = Vec::with_capacity(PART_BYTES as usize);
            match file.by_ref().take(PART_BYTES).read_to_end(&mut bytes) {
                Ok(1..) => next = part(v1::snapshot_part::Part::Bytes(bytes.into())),
                Ok(0) | Err(_) => return,
            }
        }
    });
    Ok(ReceiverStream::new(received))
}

/// Makes a call that both voters end at its deadline. A frozen voter enforces none, and openraft waits for each call.
pub(crate) async fn within<Message, Reply, Call: Future<Output = Result<Reply, Status>>>(
    deadline: Duration,
    message: Message,
    call: impl FnOnce(Request<Message>) -> Call,
) -> Result<Reply, Status> {
    let mut request = Request::new(message);
    request.set_timeout(deadline);
    let reply = tokio::time::timeout(deadline, call(request)).await;
    reply.unwrap_or_else(|_| Err(Status::deadline_exceeded("no response in time")))
}

/// Makes openraft pause if the voter cannot be reached or refuses calls. After other errors it retries at once.
fn failed(status: &Status) -> RPCError<TypeConfig> {
    match status.code() {
        tonic::Code::Unavailable
        | tonic::Code::FailedPrecondition
        | tonic::Code::PermissionDenied
        | tonic::Code::Unauthenticated => RPCError::Unreachable(Unreachable::new(status)),
        _ => RPCError::Network(NetworkError::new(status)),
    }
}

fn bad_reply(bad: BadMessage) -> RPCError<TypeConfig> {
    RPCError::Network(NetworkError::new(&bad))
}

fn append_to_wire(append: AppendEntriesRequest<TypeConfig>) -> v1::AppendRequest {
    v1::AppendRequest {
        vote: Some(vote_to_wire(&append.vote)),
        previous: append.prev_log_id.as_ref().map(log_id_to_wire),
        committed: append.leader_commit.as_ref().map(log_id_to_wire),
        entries: append.entries.into_iter().map(|entry: Entry| entry_to_wire(entry)).collect(),
    }
}

fn appended(reply: v1::AppendReply) -> Result<AppendResult<TypeConfig>, BadMessage> {
    Ok(match reply.outcome.ok_or_else(|| BadMessage::missing("outcome"))? {
        Outcome::Success(_) => Ok(reply.last.as_ref().map(log_id)),
        Outcome::Partial(matching) => Ok(matching.id.as_ref().map(log_id)),
        Outcome::Conflict(id) => Err(AppendError::Conflict { log_id: log_id(&id), hint: None }),
        Outcome::HigherVote(higher) => Err(AppendError::HigherVote(vote(Some(&higher))?)),
    })
}

fn vote_request_to_wire(request: &VoteRequest<TypeConfig>) -> v1::VoteRequest {
    v1::VoteRequest {
        vote: Some(vote_to_wire(&request.vote)),
        last: request.last_log_id.as_ref().map(log_id_to_wire),
        transfer: request.leadership_transfer_from.is_some(),
        transfer_from: request.leadership_transfer_from.as_ref().map(vote_to_wire),
    }
}

fn vote_response(reply: &v1::VoteReply) -> Result<VoteResponse<TypeConfig>, BadMessage> {
    Ok(VoteResponse::new(vote(reply.vote.as_ref())?, reply.last.as_ref().map(log_id), reply.granted))
}

/// Far above one read of the log, which is 4 MiB plus one entry.
pub(crate) const MESSAGE_BYTES_MAX: usize = 64 << 20;
/// Enough for a follower that writes a large batch to a slow disk.
const APPEND_DEADLINE: Duration = Duration::from_secs(5);
const SNAPSHOT_DEADLINE: Duration = Duration::from_secs(600);
const PART_BYTES: u64 = 1 << 20;
const PARTS_AHEAD: usize = 4;
