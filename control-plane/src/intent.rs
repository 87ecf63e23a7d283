//! Reads and writes the intent for operators. Any voter answers.

use crate::access_control::AccessControl;
use crate::authorise::{caller, peer};
use crate::cluster::Cluster;
use crate::grpc_errors::{quoted, unavailable};
use crate::jobs::Jobs;
use crate::members::name;
use crate::metrics::{Metrics, WriteOutcome};
use crate::older_edges;
use crate::parts::Parts;
use futures_util::stream::{self, BoxStream, StreamExt};
use identity::Name;
use metering::Ledger;
use proto::v1;
use raft::{Member, MemberHealth, Raft};
use state::{State, admission};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;
use tonic::{Request, Response, Status};
use types::ClusterVersion;
use types::access::{Action, Level};
use types::intent::{Fault, Kind, Position, ResourceId, Stored, Write};

pub(crate) struct IntentService {
    pub(crate) raft: Raft<State>,
    pub(crate) metering: Raft<Ledger>,
    pub(crate) cluster: String,
    pub(crate) id: u64,
    pub(crate) access_control: AccessControl,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) jobs: Jobs,
    pub(crate) cluster_calls: Cluster,
}

impl IntentService {
    pub(crate) fn service(self) -> v1::intent_server::IntentServer<Self> {
        v1::intent_server::IntentServer::new(self).max_decoding_message_size(WRITE_BYTES_MAX)
    }

    /// The rules for new writes.
    async fn admit(&self, write: &Write, client: ClusterVersion) -> Vec<Fault> {
        let mut faults = admission::check(&self.raft.state(), write, client);
        if faults.is_empty() {
            faults.extend(older_edges::fault(&self.cluster_calls, &write.changes).await);
        }
        faults
    }

    async fn write_checked(
        &self,
        caller: &Name,
        level: Option<Level>,
        is_passed_on: bool,
        request: v1::WriteRequest,
    ) -> Result<(WriteOutcome, v1::WriteReply), Status> {
        let client = ClusterVersion::from_client(request.newest_version);
        match Write::try_from(request) {
            Ok(write) => {
                self.access_control.check_level(caller, level, &write.changes)?;
                let transcripts = self.access_control.check_transcripts(caller, level, &write.changes)?;
                // The idempotency key of an API token is the only thing that a client may set there.
                let once = write.act.and_then(|act| act.action);
                let once = once.filter(|action| is_passed_on && matches!(action, Action::Once(_)));
                let write = Write { act: self.access_control.act(caller.holder(), once), ..write };
                let faults = self.admit(&write, client).await;
                if !faults.is_empty() {
                    return Ok((WriteOutcome::Refused, reply(self.raft.state().position(), &faults)));
                }
                self.access_control.approve_write(caller, &write.changes).await?;
                let written = self.raft.write(write).await.map_err(|error| unavailable(&error))?;
                let is_done = written.faults.is_empty();
                if is_done && let Some(what) = transcripts.first() {
                    let more = if transcripts.len() > 1 { ", and of more in the same write" } else { "" };
                    self.access_control.record_done(caller, format!("{what}{more}")).await;
                }
                let outcome = if is_done { WriteOutcome::Done } else { WriteOutcome::Refused };
                Ok((outcome, reply(written.position, &written.faults)))
            }
            // A malformed write is refused here, without asking the leader.
            Err(faults) => Ok((WriteOutcome::Refused, reply(self.raft.state().position(), &faults))),
        }
    }
}

#[tonic::async_trait]
impl v1::intent_server::Intent for IntentService {
    type ReadStream = BoxStream<'static, Result<v1::ReadReply, Status>>;

    async fn write(&self, request: Request<v1::WriteRequest>) -> Result<Response<v1::WriteReply>, Status> {
        let began = Instant::now();
        let caller = caller(&request)?;
        let is_passed_on = caller != peer(&request)?.subject.name;
        let level = request.extensions().get().copied();
        match self.write_checked(&caller, level, is_passed_on, request.into_inner()).await {
            Ok((outcome, reply)) => {
                self.metrics.count_write(outcome, began.elapsed());
                Ok(Response::new(reply))
            }
            Err(status) => {
                let is_refused =
                    matches!(status.code(), tonic::Code::FailedPrecondition | tonic::Code::PermissionDenied);
                let outcome = if is_refused { WriteOutcome::Refused } else { WriteOutcome::Unavailable };
                self.metrics.count_write(outcome, began.elapsed());
                Err(status)
            }
        }
    }

    async fn check(&self, request: Request<v1::WriteRequest>) -> Result<Response<v1::WriteReply>, Status> {
        self.raft.catch_up().await.map_err(|error| unavailable(&error))?;
        let client = ClusterVersion::from_client(request.get_ref().newest_version);
        let faults = match Write::try_from(request.into_inner()) {
            Ok(write) => {
                let refused = self.admit(&write, client).await;
                [refused, self.raft.state().check(&write).err().unwrap_or_default()].concat()
            }
            Err(malformed) => malformed,
        };
        Ok(Response::new(reply(self.raft.state().position(), &faults)))
    }

    async fn read(&self, request: Request<v1::ReadRequest>) -> Result<Response<Self::ReadStream>, Status> {
        let selection = Selection::parse(request.get_ref())?;
        self.raft.catch_up().await.map_err(|error| unavailable(&error))?;
        let (position, resources, mut removed, restored_revision) = {
            let state = self.raft.state();
            let restored_revision = state.restored().map_or(0, |restore| restore.revision.0);
            (state.position(), selection.find(&state), selection.removed(&state), restored_revision)
        };
        let replies = Parts::new(resources).map(move |part| {
            Ok(v1::ReadReply {
                incarnation: position.incarnation.0,
                revision: position.revision.0,
                resources: part.resources,
                removed: std::mem::take(&mut removed),
                restored_revision,
            })
        });
        Ok(Response::new(stream::iter(replies).boxed()))
    }

    async fn status(
        &self,
        _request: Request<v1::StatusRequest>,
    ) -> Result<Response<v1::StatusReply>, Status> {
        let standing = self.raft.standing().borrow().clone();
        let metering = self.metering.standing().borrow().clone();
        let position = self.raft.state().position();
        let members = self.raft.members();
        let of = |health: &[MemberHealth], id: u64| health.iter().find(|member| member.id == id).copied();
        let (health, metering_health) = (self.raft.health(), self.metering.health());
        let member = |(id, member): (&u64, &Member)| v1::MemberStatus {
            id: *id,
            region: member.region.to_string(),
            name: name(member).to_owned(),
            address: self.raft.address(*id).map(|address| address.to_string()).unwrap_or_default(),
            voter: members.is_voter(*id),
            silent_ms: of(&health, *id)
                .map(|health| u64::try_from(health.silent.as_millis()).unwrap_or(u64::MAX)),
            log_index: of(&health, *id).and_then(|health| health.logged),
            metering_log_index: of(&metering_health, *id).and_then(|health| health.logged),
        };
        Ok(Response::new(v1::StatusReply {
            cluster: self.cluster.clone(),
            incarnation: position.incarnation.0,
            revision: position.revision.0,
            id: self.id,
            leader: standing.leader.unwrap_or_default(),
            term: standing.term,
            members: members.all.iter().map(member).collect(),
            metering_leader: metering.leader.unwrap_or_default(),
            metering_term: metering.term,
            version: self.raft.state().version().number(),
            newest_version: ClusterVersion::NEWEST.number(),
            jobs: self.jobs.statuses(),
        }))
    }
}

/// The resources that a read requests; each is returned once, however often it is named.
#[derive(Debug, Default, PartialEq, Eq)]
struct Selection {
    kinds: BTreeSet<Kind>,
    ids: BTreeSet<ResourceId>,
}

impl Selection {
    fn parse(v1::ReadRequest { what, newer }: &v1::ReadRequest) -> Result<Self, Status> {
        if !(1..=WHAT_MAX).contains(&(what.len() + newer.len())) {
            return Err(Status::invalid_argument(format!("what: must have 1 to {WHAT_MAX} entries")));
        }
        let mut selection = Self::default();
        let known = newer.iter().filter(|text| Kind::at_start_of(text).is_some());
        for (at, text) in what.iter().chain(known).enumerate() {
            if let Some(kind) = Kind::ALL.into_iter().find(|kind| kind.as_str() == text) {
                selection.kinds.insert(kind);
                continue;
            }
            let id = text.parse().map_err(|_| {
                let text = quoted(text);
                Status::invalid_argument(format!("what[{at}]: {text} is neither <kind> nor <kind>/<name>"))
            })?;
            selection.ids.insert(id);
        }
        Ok(selection)
    }

    fn find(&self, state: &State) -> Vec<Arc<Stored>> {
        let selected = self.kinds.iter().flat_map(|kind| state.by_kind(*kind));
        let singles = self.ids.iter().filter(|id| !self.kinds.contains(&id.kind()));
        selected.chain(singles.filter_map(|id| state.get(id))).map(Stored::redacted).collect()
    }

    /// The removals of those that it names and that do not exist.
    fn removed(&self, state: &State) -> Vec<v1::Removal> {
        self.ids.iter().filter_map(|id| Some((&state.removal(id)?).into())).collect()
    }
}

fn reply(position: Position, faults: &[Fault]) -> v1::WriteReply {
    v1::WriteReply {
        incarnation: position.incarnation.0,
        revision: position.revision.0,
        faults: faults.iter().map(Into::into).collect(),
    }
}

/// A write reaches each subscriber in one update, which is a little larger. That must stay below the 4 MiB that gRPC
/// clients accept by default.
const WRITE_BYTES_MAX: usize = 3 * 1024 * 1024;
const WHAT_MAX: usize = 1_000;

#[cfg(test)]
mod tests {
    use super::*;
    use tonic::Code;

    #[test]
    fn a_read_selects_kinds_and_resources() {
        let texts = |texts: &[&str]| texts.iter().map(ToString::to_string).collect();
        let with_newer = |what: &[&str], newer: &[&str]| {
            Selection::parse(&v1::ReadRequest { what: texts(what), newer: texts(newer) })
        };
        let parse = |what: &[&str]| with_newer(what, &[]);
        let selection = parse(&["tenant", "model/m", "tenant", "model/m"]).unwrap();
        assert_eq!((selection.kinds.len(), selection.ids.len()), (1, 1));
        assert_eq!(with_newer(&["tenant"], &["boss", "model/m", "boss/acme"]).unwrap(), selection);
        assert_eq!(with_newer(&[], &["boss"]).unwrap(), Selection::default());
        let many = vec!["tenant"; WHAT_MAX + 1];
        for (what, word) in [
            (&[][..], "what"),
            (&many, "what"),
            (&["tenant", "boss"], "what[1]: \"boss\""),
            (&["boss/acme"], "boss/acme"),
            (&["tenant/a b"], "tenant/a b"),
            (&["node/n1"], "node/n1"),
            (&[""], "what[0]"),
        ] {
            let status = parse(what).unwrap_err();
            assert_eq!(status.code(), Code::InvalidArgument);
            assert!(status.message().contains(word), "{status}");
        }
    }
}
