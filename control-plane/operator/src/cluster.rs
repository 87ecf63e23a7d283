//! Calls to the control plane, each with a timeout.

use crate::error::{Changed, Error, Result};
use crate::places::Stranded;
use crate::plan::{Applied, Plan, Unconfirmed};
use crate::resources::Resources;
use client::operator::processes::Process;
use client::operator::status::AskedVoter;
use client::{Operator, OperatorError};
use identity::Role;
use proto::v1::StatusReply;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use types::access::{Order, Record};
use types::intent::{Change, IntentFollower, Kind, Removal, ResourceId, Revision};

/// A cluster, as one identity sees it. It connects on each call, so creating one costs nothing.
#[derive(Clone)]
pub struct Cluster(Arc<Operator>);

impl Cluster {
    pub fn new(operator: Operator) -> Self {
        Self(Arc::new(operator))
    }

    pub fn operator(&self) -> &Operator {
        &self.0
    }

    pub(crate) async fn edges(&self) -> Vec<Process> {
        let mut processes = self.operator().processes().await;
        processes.retain(|it| it.role == Role::Edge);
        processes
    }

    /// All resources of these kinds, at one revision.
    pub async fn read(&self, kinds: &[Kind]) -> Result<Resources> {
        self.read_ids_and_kinds(&[], kinds).await
    }

    /// The resources with these ids, at one revision. Those that do not exist are left out.
    pub async fn read_ids(&self, ids: &[&ResourceId]) -> Result<Resources> {
        self.read_ids_and_kinds(ids, &[]).await
    }

    /// Single resources and whole kinds, at one revision.
    pub async fn read_ids_and_kinds(&self, ids: &[&ResourceId], kinds: &[Kind]) -> Result<Resources> {
        Ok(self.read_at(ids, kinds).await?.1)
    }

    /// Also returns the revision.
    pub async fn read_at(&self, ids: &[&ResourceId], kinds: &[Kind]) -> Result<(Revision, Resources)> {
        // A million tenants take longer than other calls may. The read fails if they stop coming.
        let (position, resources) = self.0.read(ids, kinds).await?;
        Ok((position.revision, resources.into_iter().map(|stored| (stored.resource.id(), stored)).collect()))
    }

    /// Reads from the voter that is furthest, so it works without a leader. Then the result may be old.
    pub async fn read_without_leader(&self, kinds: &[Kind]) -> Result<Resources> {
        let asked = self.0.ask_voters().await;
        let voter = furthest(&asked).ok_or_else(|| Error::unavailable("no voter responds".to_owned()))?;
        let resources = voter.resources(kinds).await.map_err(OperatorError::NoVoter)?;
        Ok(resources.into_iter().map(|stored| (stored.resource.id(), stored)).collect())
    }

    /// The removals of these resources, for those that were removed and do not exist now.
    pub async fn removals(&self, ids: &[ResourceId]) -> Result<Vec<Removal>> {
        call(self.0.removals(ids)).await
    }

    /// The revision up to which everything comes from before the latest restore. `None` if there has been none.
    pub async fn restored_revision(&self) -> Result<Option<Revision>> {
        call(self.0.restored_revision()).await
    }

    /// Makes all changes or none, and returns the new revision.
    pub async fn write(&self, changes: Vec<Change>, expects_shrink: bool) -> Result<Revision> {
        Ok(change(Changed::Resources, self.0.write(changes, expects_shrink)).await?.revision)
    }

    /// Fails as writing the plan would, and changes nothing.
    pub async fn check(&self, plan: &Plan) -> Result<()> {
        if !plan.is_empty() {
            call(self.0.check(plan.changes(), plan.expects_shrink)).await?;
        }
        Ok(())
    }

    /// Writes a plan without waiting for edges. `None` if it is empty.
    pub async fn commit(&self, plan: &Plan) -> Result<Option<Revision>> {
        if plan.is_empty() {
            return Ok(None);
        }
        self.write(plan.changes(), plan.expects_shrink).await.map(Some)
    }

    /// The last step of [`crate::review::apply`], for a plan that is written already.
    pub async fn confirmed(&self, plan: &Plan, revision: Option<Revision>) -> Applied {
        let mut kinds = BTreeSet::from_iter(plan.differences.iter().map(|difference| difference.id.kind()));
        kinds.retain(|kind| {
            kind.is_followed_by(IntentFollower::EdgeRouting)
                || kind.is_followed_by(IntentFollower::EdgeTenants)
        });
        let needs = plan.needs_of_edges();
        let edges = match revision.filter(|_| !kinds.is_empty()) {
            Some(revision) => self.0.unconfirmed(revision, &kinds, needs, CONFIRM_TIMEOUT).await,
            None => Vec::new(),
        };
        let unconfirmed_edges = edges.iter().map(|edge| Unconfirmed::new(edge, needs)).collect();
        Applied {
            changes: plan.differences.clone(),
            revision,
            unconfirmed_edges,
            stranded: Stranded::default(),
        }
    }

    /// Hosts, operators, tokens and requests for approval.
    pub async fn access(&self) -> Result<Vec<Record>> {
        call(self.0.access()).await
    }

    /// Changes who may do what.
    pub async fn order(&self, order: &Order) -> Result<()> {
        change(Changed::Access, self.0.order(order)).await
    }
}

/// Gives a call of [`Operator`] its timeout.
pub async fn call<T, E: Into<Error>>(call: impl Future<Output = Result<T, E>>) -> Result<T> {
    let silent = |_| Error::unavailable(format!("no response from the control plane within {TIMEOUT:?}"));
    tokio::time::timeout(TIMEOUT, call).await.map_err(silent)?.map_err(Into::into)
}

/// The same for a call that may take effect without a response.
pub(crate) async fn change<T>(
    changed: Changed,
    change: impl Future<Output = Result<T, OperatorError>>,
) -> Result<T> {
    call(change).await.map_err(|error| match error {
        Error::Unavailable { cause, .. } => Error::Unavailable { cause, uncertain: Some(changed) },
        other => other,
    })
}

/// The responding voter whose state is the most recent.
pub(crate) fn furthest(asked: &[AskedVoter]) -> Option<&AskedVoter> {
    let responding = asked.iter().filter_map(|voter| Some((voter.reply.as_ref().ok()?, voter)));
    responding.max_by_key(|(reply, _)| recency(reply)).map(|(_, voter)| voter)
}

/// Orders replies by how current they are. A voter that has no state yet comes first. Of those with one revision the
/// leader comes last, because a voter that is cut off takes all other regions for dead.
pub(crate) fn recency(reply: &StatusReply) -> impl Ord + use<> {
    (reply.incarnation != 0, reply.revision, reply.leader != 0, reply.term, reply.leader == reply.id)
}

/// Electing a leader takes two or three seconds; a write waits for that and tries again.
const TIMEOUT: Duration = Duration::from_secs(20);
/// Edges confirm a change within the round trip to their voter.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);
