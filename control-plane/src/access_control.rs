//! What stands between a caller and a change, besides the table in [`crate::authorise`]: the level of an operator, the
//! approval of a second one, and the audit log.

use crate::authorise::authorise;
use crate::grpc_errors::unavailable;
use client::operator::Principal;
use http::HeaderValue;
use identity::refusal::Warnings;
use identity::{Name, Role};
use raft::Raft;
use state::State;
use std::sync::Arc;
use std::time::Instant;
use tokio::task::JoinHandle;
use tonic::{Code, Status};
use tracing::warn;
use types::access::{Act, Action, Bearer, Digest, Holder, Level};
use types::intent::{
    Change, ClientId, Expect, Key, Kind, Operation, Reason, Resource, ResourceId, RolloutState, Rotation,
    Tenant, Write,
};
use types::{ClusterVersion, UnixMs};

/// Checks the level of a caller, asks for approvals and writes the audit log. Cheap to clone.
#[derive(Clone)]
pub struct AccessControl {
    raft: Raft<State>,
    refusals: Arc<Warnings>,
}

impl AccessControl {
    pub(crate) fn new(raft: Raft<State>) -> Self {
        Self { raft, refusals: Arc::default() }
    }

    /// Checks whether the holder of a certificate may make a call. Returns its level.
    pub(crate) async fn admit(&self, caller: &Name, path: &str) -> Result<Option<Level>, Status> {
        let admit = || {
            let level = self.level(caller)?;
            authorise(caller.role, level, path).map(|()| level)
        };
        let mut admitted = admit();
        // Another voter may have just made or promoted this operator.
        if admitted.is_err() && caller.is_invited() && self.raft.catch_up().await.is_ok() {
            admitted = admit();
        }
        self.unless_denied(caller, admitted)
    }

    /// The same for a call that another voter makes for an API token or a person. Returns the name under which it acts too.
    pub(crate) async fn admit_principal(
        &self,
        cluster: &str,
        header: &HeaderValue,
        path: &str,
    ) -> Result<(Name, Option<Level>), Status> {
        let principal = Principal::from_header(header.to_str().unwrap_or_default());
        let principal = principal.map_err(|bad| Status::unauthenticated(bad.to_string()))?;
        let level = match &principal {
            Principal::Token(bearer) => self.level_of_token(bearer).await?,
            // Nothing in the console needs an admin, so no voter can claim to act for one.
            Principal::Person(_, level) => Level::Operator.min(*level),
        };
        let name = Name::invited(cluster, principal.name().clone());
        self.unless_denied(&name, authorise(Role::Operator, Some(level), path)).map(|()| (name, Some(level)))
    }

    async fn level_of_token(&self, bearer: &Bearer) -> Result<Level, Status> {
        let level =
            || self.raft.state().access().authenticate(bearer, raft::now()).map(|it| it.permissions.level);
        // The other voter may be ahead of this one.
        if level().is_err() {
            self.catch_up().await?;
        }
        level().map_err(|error| Status::unauthenticated(error.to_string()))
    }

    fn unless_denied<T>(&self, caller: &Name, admitted: Result<T, Status>) -> Result<T, Status> {
        admitted.inspect_err(|status| {
            if status.code() == Code::PermissionDenied {
                self.refused(caller, status.message());
            }
        })
    }

    /// Fails if a write adds or changes a resource whose kind needs a higher level than the operator has.
    pub(crate) fn check_level(
        &self,
        caller: &Name,
        level: Option<Level>,
        changes: &[Change],
    ) -> Result<(), Status> {
        let Some(level) = level else { return Ok(()) };
        // Only an admin can erase the files of a job, which nothing finds after its removal.
        let counts = |change: &&Change| {
            matches!(change.operation, Operation::Put(_) | Operation::Delete(ResourceId::GpuJob(_)))
        };
        let puts = changes.iter().filter(counts);
        let Some(id) = puts.map(|change| change.operation.id()).find(|id| id.kind().rules().put_by > level)
        else {
            return Ok(());
        };
        let needed = id.kind().rules().put_by;
        let why = format!("adding or changing {id} needs the level {needed}, and this caller has {level}");
        self.unless_denied(caller, Err(Status::permission_denied(why)))
    }

    /// Fails if a write keeps more chats than before or reads an export, and its caller is no admin. Returns its entries for the audit log.
    pub(crate) fn check_transcripts(
        &self,
        caller: &Name,
        level: Option<Level>,
        changes: &[Change],
    ) -> Result<Vec<String>, Status> {
        let raised = crate::transcripts::raised(&self.raft.state(), changes);
        match (raised.first(), level) {
            (Some(what), Some(level)) if level < Level::Admin => {
                let why = format!("only an admin may {what}; this caller has the level {level}");
                self.unless_denied(caller, Err(Status::permission_denied(why)))
            }
            _ => Ok(raised),
        }
    }

    /// `None` for a process.
    pub fn level(&self, caller: &Name) -> Result<Option<Level>, Status> {
        if !caller.is_invited() {
            return Ok((caller.role == Role::Operator).then_some(Level::Admin));
        }
        let state = self.raft.state();
        let operator = state.access().operator(&caller.name);
        let valid =
            operator.filter(|operator| operator.until_unix_ms.is_none_or(|until| raft::now() < until));
        let ended = || {
            Status::permission_denied(format!(
                "the access of operator {} has ended; an admin can renew it with `rhumb access operator invite`",
                caller.name
            ))
        };
        valid.map(|operator| Some(operator.level)).ok_or_else(ended)
    }

    /// Logs a refusal and records it, once a minute for each caller, so that none can flush the audit log.
    pub fn refused(&self, caller: &Name, why: &str) {
        if self.refusals.is_due(&caller.uri(), Instant::now()) {
            warn!(%caller, why, "call rejected");
            self.record_in_background(caller.clone(), format!("refused: {why}"));
        }
    }

    /// Who makes a write. `None` while older voters could not store that.
    pub(crate) fn act(&self, by: Holder, action: Option<Action>) -> Option<Act> {
        (self.raft.state().version() >= ClusterVersion::CONTROLS_ACCESS).then_some(Act { by, action })
    }

    /// Waits until this voter knows all changes of access, and fails if the cluster's version has none.
    pub(crate) async fn catch_up(&self) -> Result<(), Status> {
        self.raft.catch_up().await.map_err(|error| unavailable(&error))?;
        self.require(ClusterVersion::CONTROLS_ACCESS)
    }

    pub(crate) fn require(&self, version: ClusterVersion) -> Result<(), Status> {
        let required = self.raft.state().version().require(version);
        required.map_err(|needs| Status::failed_precondition(format!("this {needs}")))
    }

    /// Commits an action together with changes of resources. `session` lets a client repeat it.
    pub(crate) async fn commit(
        &self,
        by: Holder,
        action: Action,
        changes: Vec<Change>,
        session: Option<(ClientId, u64)>,
    ) -> Result<(), Status> {
        let (client, sequence) = session.map_or_else(new_session, Ok)?;
        self.catch_up().await?;
        self.require(
            changes.iter().map(|change| change.operation.since().version).fold(action.since(), Ord::max),
        )?;
        // A host that is removed takes its nodes with it, however large a part they are.
        let expects_shrink = changes.iter().any(|change| matches!(change.operation, Operation::Delete(_)));
        let write =
            Write { client, sequence, changes, expects_shrink, act: Some(Act { by, action: Some(action) }) };
        let reply = self.raft.write(write).await.map_err(|error| unavailable(&error))?;
        match reply.faults.first() {
            // The caller may go on with what it has written.
            None => self.catch_up().await,
            Some(fault) if matches!(fault.reason, Reason::Denied { .. }) => {
                Err(Status::failed_precondition(fault.reason.to_string()))
            }
            Some(fault) => Err(Status::failed_precondition(fault.to_string())),
        }
    }

    /// Adds to the audit log, if the cluster has one.
    pub(crate) async fn record(&self, caller: &Name, what: String) -> Result<(), Status> {
        if self.act(caller.holder(), None).is_none() {
            return Ok(());
        }
        self.commit(caller.holder(), Action::Note(what), Vec::new(), None).await
    }

    /// The same for something that has happened anyway.
    pub(crate) async fn record_done(&self, caller: &Name, what: String) {
        if let Err(status) = self.record(caller, what.clone()).await {
            warn!(%caller, what, why = status.message(), "cannot add to the audit log");
        }
    }

    /// The same in a task of its own, which goes on if the caller stops waiting.
    pub fn record_in_background(&self, caller: Name, what: String) -> JoinHandle<()> {
        let access_control = self.clone();
        tokio::spawn(async move { access_control.record_done(&caller, what).await })
    }

    /// Ends a session of the console at every voter. `session` is when it would expire.
    pub async fn sign_out(&self, person: &Name, session: UnixMs) -> Result<(), Status> {
        self.commit(person.holder(), Action::SignOut(session), Vec::new(), None).await
    }

    /// Succeeds if something that only admins may do needs no approval, or has it. `what` must say all about it.
    pub(crate) async fn approve_admin(&self, caller: &Name, what: &str) -> Result<(), Status> {
        if self.raft.state().access().approval_policy().is_none() {
            return Ok(());
        }
        self.approve(caller, Level::Admin, what, what.to_owned()).await
    }

    /// The same for changes of resources.
    pub(crate) async fn approve_write(&self, caller: &Name, changes: &[Change]) -> Result<(), Status> {
        let is_guarded = {
            let state = self.raft.state();
            let others = changes.iter().filter(|change| !only_suspends(&state, change));
            others
                .flat_map(|change| guarded_as(&state, change))
                .any(|kind| state.access().needs_approval(kind))
        };
        if !is_guarded {
            return Ok(());
        }
        let exact: Vec<u8> = changes
            .iter()
            .flat_map(|change| {
                prost::Message::encode_length_delimited_to_vec(&proto::v1::Change::from(change))
            })
            .collect();
        let shown = changes.iter().map(|change| shown(&change.operation)).collect::<Vec<_>>().join("\n");
        self.approve(caller, Level::Operator, &Digest::from_content(&exact).to_string(), shown).await
    }

    async fn approve(&self, caller: &Name, level: Level, exact: &str, what: String) -> Result<(), Status> {
        if caller.role != Role::Operator {
            return Ok(());
        }
        // Nobody should approve what they could not read to its end.
        if what.len() > SHOWN_BYTES_MAX {
            return Err(Status::failed_precondition(
                "this change is too large for a second operator to review; split it",
            ));
        }
        let digest = Digest::from_content(format!("{}\n{exact}", caller.holder()).as_bytes());
        self.catch_up().await?;
        let known = self
            .raft
            .state()
            .access()
            .approval_request(&digest, raft::now())
            .map(|it| it.approved_by.is_some());
        match known {
            Some(true) => return Ok(()),
            Some(false) => {}
            None => {
                self.commit(
                    caller.holder(),
                    Action::RequestApproval { digest, what, level },
                    Vec::new(),
                    None,
                )
                .await?;
            }
        }
        let id = digest.short();
        let mut status = Status::failed_precondition(format!(
            "a second operator must run `rhumb access approval give {id}`"
        ));
        status.metadata_mut().insert(proto::APPROVAL, id.parse().expect("digits are valid metadata"));
        Err(status)
    }
}

/// The kinds for which an approval policy holds up this change.
#[deny(clippy::wildcard_enum_match_arm)]
fn guarded_as(state: &State, change: &Change) -> Vec<Kind> {
    let resource = match &change.operation {
        Operation::Delete(id) => return id.kind().rules().removal_approved_as.to_vec(),
        Operation::Put(resource) => resource,
    };
    // A way back must not wait for a second operator.
    let is_cancellation = matches!(resource, Resource::GpuJob(job) if job.end.is_some());
    if is_cancellation
        || matches!(resource, Resource::Rollout(rollout) if rollout.state == RolloutState::Aborted)
    {
        return Vec::new();
    }
    let mut kinds = resource.kind().rules().approved_as.to_vec();
    // An operator who could stop naming a guard would not need to change it.
    let named = state.get(&resource.id()).map(|before| before.resource.guards());
    if named.unwrap_or_default() != resource.guards() {
        kinds.extend(Kind::Guard.rules().approved_as);
    }
    kinds
}

/// A suspension is as urgent as a revocation, and so is the end of a former secret.
/// The expected revision proves that nothing else changes with it.
fn only_suspends(state: &State, Change { expect, operation }: &Change) -> bool {
    let (Operation::Put(new), Some(stored)) = (operation, state.get(&operation.id())) else { return false };
    let is_suspended = match (&stored.resource, new) {
        (Resource::Tenant(old), Resource::Tenant(new)) => {
            let suspended_subjects = new.suspended_subjects.clone();
            let adds_subjects = suspended_subjects.len() > old.suspended_subjects.len()
                && suspended_subjects.starts_with(&old.suspended_subjects);
            *new == Tenant { suspended: true, ..old.clone() }
                || adds_subjects && *new == Tenant { suspended_subjects, ..old.clone() }
        }
        (Resource::Key(old), Resource::Key(new)) => {
            let ended = old.extras.rotation.map(|it| Rotation { overlap_until_unix_ms: None, ..it });
            *new == Key { suspended: true, ..old.clone() }
                || ended.is_some() && *new == old.with_rotation(ended)
        }
        _ => false,
    };
    is_suspended && *expect == Expect::Revision(stored.revision)
}

fn new_session() -> Result<(ClientId, u64), Status> {
    let mut client = [0; 16];
    getrandom::fill(&mut client).map_err(|_| Status::internal("cannot read random numbers"))?;
    Ok((ClientId(client), 1))
}

/// A change for the operator who reviews it, without the key of a server.
fn shown(operation: &Operation) -> String {
    match operation {
        Operation::Delete(id) => format!("delete {id}"),
        Operation::Put(Resource::Node(node)) => {
            let hidden = node.with_key(types::ServerKey::Hidden).unwrap_or_else(|| (**node).clone());
            format!("put {}", proto::json::text(&Resource::Node(Box::new(hidden))))
        }
        Operation::Put(resource) => format!("put {}", proto::json::text(resource)),
    }
}

const SHOWN_BYTES_MAX: usize = 256 << 10;
