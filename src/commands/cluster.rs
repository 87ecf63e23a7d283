//! Reads and writes the resources of a cluster, with errors that say what to do.

use crate::commands::context::{self, ClusterOptions};
use crate::commands::hints::next_step;
use crate::commands::unconfirmed;
use crate::failure::Problems;
use crate::say::say;
use client::operator::members::{Change as MemberChange, IssueError, Issued, VotersReply};
use client::operator::metering::{Question, Usage};
use client::operator::{ConfirmRestoreReply, EdgeStatus, OperatorError, RaiseVersionReply};
use client::{Dialer, Operator, VoterList};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use types::TenantName;
use types::access::{Order, Record};
use types::intent::{Change, Kind, Removal, ResourceId, Revision, Stored};
use types::roll_up::Sums;

/// What `--json` prints of a removal.
#[derive(Debug, Serialize)]
pub struct Removed {
    pub id: ResourceId,
    /// Revision of the removal; null if there was nothing to remove.
    pub revision: Option<u64>,
}

/// Stored resources by id, ordered by kind.
pub type Resources = BTreeMap<ResourceId, Stored>;

/// A connection to the cluster of a context file, with the identity given there.
pub struct Cluster {
    runtime: Runtime,
    pub operator: Operator,
    pub dialer: Dialer,
    pub voters: VoterList,
}

impl Cluster {
    pub fn open(at: &ClusterOptions) -> anyhow::Result<Self> {
        Self::of_context(&at.context.file()?)
    }

    pub fn of_context(path: &Path) -> anyhow::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let cluster = runtime.block_on(context::connect(path))?;
        let (dialer, voters) = (cluster.operator().dialer().clone(), cluster.operator().voters().clone());
        let operator = Operator::new(dialer.clone(), voters.clone());
        Ok(Self { runtime, operator, dialer, voters })
    }

    /// `what`: kinds, or single resources as `<kind>/<name>`. All are read at the same revision.
    pub fn read(&self, what: &[&str]) -> anyhow::Result<Resources> {
        Ok(self.read_at(what)?.1)
    }

    /// Also returns the revision.
    pub fn read_at(&self, what: &[&str]) -> anyhow::Result<(Revision, Resources)> {
        self.run(read_at(&self.operator, what))
    }

    /// The removals of these resources, for those that were removed and do not exist now.
    pub fn removals(&self, ids: &[ResourceId]) -> anyhow::Result<Vec<Removal>> {
        self.ask(async || self.operator.removals(ids).await)
    }

    /// Makes all changes or none, and returns the new revision.
    pub fn write(&self, changes: Vec<Change>, expects_shrink: bool) -> anyhow::Result<Revision> {
        Ok(self
            .ask_or(async || self.operator.write(changes.clone(), expects_shrink).await, write_failed)?
            .revision)
    }

    /// Fails as the write would, and changes nothing.
    pub fn check(&self, changes: Vec<Change>, expects_shrink: bool) -> anyhow::Result<()> {
        self.ask(async || self.operator.check(changes.clone(), expects_shrink).await).map(drop)
    }

    /// Waits a moment until all connected edges use a change of these kinds. Returns the edges that do not.
    pub fn unconfirmed(&self, revision: Revision, kinds: &[Kind]) -> Vec<EdgeStatus> {
        let kinds = kinds.iter().copied().collect();
        self.run(self.operator.unconfirmed(revision, &kinds, unconfirmed::WAIT_MAX))
    }

    /// Makes the cluster use the newest version that all voters support.
    pub fn raise_version(&self) -> anyhow::Result<RaiseVersionReply> {
        self.ask(async || self.operator.raise_version().await)
    }

    /// The members of the control plane, as its leader knows them.
    pub fn members(&self) -> anyhow::Result<VotersReply> {
        self.ask_or(async || self.operator.members().await, of_members)
    }

    /// Changes the members of the control plane.
    pub fn change_members(&self, change: MemberChange) -> anyhow::Result<()> {
        self.ask_or(
            async || self.operator.change_members(change.clone()).await,
            |error| uncertain(error, of_members, "rhumb member list"),
        )
    }

    /// Makes the identity of a new member of the control plane.
    pub fn issue(&self, name: &identity::Name) -> anyhow::Result<Issued> {
        let asked = async { tokio::time::timeout(ANSWER_MAX, self.operator.issue(name)).await };
        self.run(asked).map_err(|_| silent())?.map_err(|error| match error {
            IssueError::Operator(error) => of_members(error),
            IssueError::Request(error) => error.into(),
        })
    }

    /// Lets edges and agents follow a restored cluster.
    pub fn confirm_restore(&self) -> anyhow::Result<ConfirmRestoreReply> {
        self.ask(async || self.operator.confirm_restore().await)
    }

    /// Reads the usage ledger.
    pub fn usage(&self, question: &Question) -> anyhow::Result<Usage> {
        self.ask(async || self.operator.usage(question).await)
    }

    /// All usage of a tenant that the ledger has. `None` if it does not answer soon, for commands that work without it.
    pub fn past_usage(&self, tenant: &TenantName) -> Option<Sums> {
        let question = Question::everything_of(tenant);
        let asked = async { tokio::time::timeout(LEDGER_MAX, self.operator.usage(&question)).await };
        Some(self.run(asked).ok()?.ok()?.totals)
    }

    /// Removes a tenant from the usage ledger; returns how many rows were removed.
    pub fn erase(&self, tenant: &TenantName) -> anyhow::Result<u64> {
        self.ask(async || self.operator.erase(tenant).await)
    }

    pub fn order(&self, order: &Order) -> anyhow::Result<()> {
        self.ask_or(
            async || self.operator.order(order).await,
            |error| uncertain(error, explained, "rhumb audit list"),
        )
    }

    /// Hosts, operators, tokens and requests for approval.
    pub fn access(&self) -> anyhow::Result<Vec<Record>> {
        self.ask(async || self.operator.access().await)
    }

    /// Makes a call. If it needs the approval of a second operator, waits for that.
    pub fn ask<T>(&self, call: impl AsyncFn() -> Result<T, OperatorError>) -> anyhow::Result<T> {
        self.ask_or(call, explained)
    }

    fn ask_or<T>(
        &self,
        call: impl AsyncFn() -> Result<T, OperatorError>,
        explain: fn(OperatorError) -> anyhow::Error,
    ) -> anyhow::Result<T> {
        let mut since: Option<Instant> = None;
        loop {
            let answer =
                self.run(async { tokio::time::timeout(ANSWER_MAX, call()).await }).map_err(|_| silent())?;
            match answer.as_ref().err().and_then(OperatorError::awaited_approval) {
                Some(id) if since.is_none() => {
                    say!("waiting for a second operator to run `rhumb approval give {id}`; Ctrl-C gives up");
                }
                Some(_) if since.is_some_and(|since| since.elapsed() < APPROVAL_MAX) => {}
                _ => return answer.map_err(explain),
            }
            since.get_or_insert_with(Instant::now);
            std::thread::sleep(APPROVAL_PAUSE);
        }
    }

    pub fn run<T>(&self, work: impl Future<Output = T>) -> T {
        self.runtime.block_on(work)
    }
}

pub async fn read(operator: &Operator, what: &[&str]) -> anyhow::Result<Resources> {
    Ok(read_at(operator, what).await?.1)
}

async fn read_at(operator: &Operator, what: &[&str]) -> anyhow::Result<(Revision, Resources)> {
    let read = tokio::time::timeout(ANSWER_MAX, operator.read(what)).await;
    let (position, resources) = read.map_err(|_| silent())?.map_err(explained)?;
    let known = resources.into_iter().map(|stored| (stored.resource.id(), stored)).collect();
    Ok((position.revision, known))
}

pub async fn write(
    operator: &Operator,
    changes: Vec<Change>,
    expects_shrink: bool,
) -> anyhow::Result<Revision> {
    let written = tokio::time::timeout(ANSWER_MAX, operator.write(changes, expects_shrink)).await;
    Ok(written.map_err(|_| silent())?.map_err(write_failed)?.revision)
}

fn silent() -> anyhow::Error {
    Problems {
        problems: vec![format!(
            "no answer from the control plane within {} s; a change may or may not have been made",
            ANSWER_MAX.as_secs()
        )],
        next: vec![LOOK.to_owned()],
    }
    .into()
}

fn of_members(error: OperatorError) -> anyhow::Error {
    if !error.is_unknown_call() {
        return explained(error);
    }
    Problems {
        problems: vec!["the voters run a release in which members cannot change".to_owned()],
        next: vec!["update all voters, then run `rhumb cluster raise-version`".to_owned()],
    }
    .into()
}

fn write_failed(error: OperatorError) -> anyhow::Error {
    uncertain(error, explained, "rhumb get")
}

/// A voter can die after it made the change and before it answers. `look` is the command that shows what happened.
fn uncertain(error: OperatorError, explain: fn(OperatorError) -> anyhow::Error, look: &str) -> anyhow::Error {
    let is_silence = matches!(error, OperatorError::NoVoter(_));
    let mut error = explain(error);
    if is_silence && let Some(Problems { next, .. }) = error.downcast_mut() {
        next.push(format!("the change may have been made; check with `{look}` before you try again"));
    }
    error
}

pub fn explained(error: OperatorError) -> anyhow::Error {
    match error {
        OperatorError::Refused(faults) => Problems {
            problems: faults.iter().map(ToString::to_string).collect(),
            next: faults.iter().map(next_step).collect::<BTreeSet<_>>().into_iter().collect(),
        }
        .into(),
        OperatorError::NoVoter(ref status) => {
            let problem = format!("{error}: {}", status.message());
            Problems { problems: vec![problem], next: vec![LOOK.to_owned()] }.into()
        }
        // The message says all that the code says.
        OperatorError::Denied(ref status) => anyhow::anyhow!("{error}: {}", status.message()),
        other @ OperatorError::BadAnswer(_) => other.into(),
    }
}

/// A resource that the command needs does not exist.
pub fn not_there(id: &ResourceId) -> anyhow::Error {
    Problems {
        problems: vec![format!("{id}: not found")],
        next: vec![format!("`rhumb get {}` lists what exists", id.kind())],
    }
    .into()
}

const LOOK: &str = "`rhumb status`, with the same `--context` or `--data`, shows which voters answer; requests are \
                    served without them";
/// Electing a leader takes two or three seconds; a write waits for that and tries again.
const ANSWER_MAX: Duration = Duration::from_secs(20);
/// A little less than a request lasts.
const APPROVAL_MAX: Duration = Duration::from_secs(55 * 60);
const APPROVAL_PAUSE: Duration = Duration::from_secs(1);
const LEDGER_MAX: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use super::*;
    use types::intent::{Fault, Reason};

    #[test]
    fn every_fault_is_named_and_each_next_step_once() {
        let fault = |field: &str, reason| Fault {
            subject: "tenant/acme".to_owned(),
            field: field.to_owned(),
            reason,
        };
        let error = explained(OperatorError::Refused(vec![
            fault("limits.requests_per_minute", Reason::OutOfRange { value: 0, least: 1, most: 9 }),
            fault("limits.tokens_per_minute", Reason::OutOfRange { value: 0, least: 1, most: 9 }),
            fault("policy", Reason::Unknown { id: "policy/gold".to_owned() }),
        ]));
        let Problems { problems, next } = error.downcast_ref().unwrap();
        assert_eq!(problems[0], "tenant/acme: limits.requests_per_minute: 0 is not between 1 and 9");
        assert_eq!((problems.len(), next.len()), (3, 2));
        assert!(next.iter().any(|step| step.contains("rhumb get policy")));
    }
}
