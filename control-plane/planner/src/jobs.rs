//! Gives jobs the GPUs that no replica uses, the oldest first, and begins and ends their attempts.
//!
//! No other step knows of jobs. So for replicas their GPUs are free, and no scaler grows for one. Agents kill a job when a
//! replica needs its GPUs, and start it again later; this only moves one that has to wait for long.

use crate::Round;
use crate::facts::Facts;
use crate::room::{IdleRoom, Rooms};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use types::intent::{Change, Expect, GpuJob, JobEnd, JobOutcome, Operation, Resource, Revision};
use types::jobs::{JobPhase, JobReport, JobStanding, JobState, JobTally};
use types::spending::{Account, MS_AN_HOUR, Part, Spent, Supplier};
use types::{Monotonic, NodeKey, NodeName, StoredId};

/// A job that has not ended, with what other resources say about it.
#[derive(Debug, Clone)]
pub struct Job {
    pub job: GpuJob,
    pub revision: Revision,
    /// The path of its base, if nodes do not fetch that.
    pub source: Option<String>,
    pub obstacle: Option<JobObstacle>,
}

/// Why a job must not run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JobObstacle {
    /// An operator may still undo it.
    Temporary(String),
    Final(String),
}

/// What is kept between rounds. Without it, a job only moves later, and its tally lacks one attempt.
#[derive(Debug, Default)]
pub(crate) struct Jobs(BTreeMap<StoredId, Watch>);

#[derive(Debug, Default)]
struct Watch {
    attempt: u32,
    /// The latest of its first node.
    tally: Option<JobTally>,
    silent_since: Option<Monotonic>,
    waiting_since: Option<Monotonic>,
    crashed_since: Option<Monotonic>,
    drained_since: Option<Monotonic>,
    /// The nodes on which its program has failed.
    avoided: BTreeSet<NodeName>,
}

/// What one node says about the current attempt.
struct Member<'a> {
    node: &'a NodeName,
    is_silent: bool,
    is_drained: bool,
    report: Option<&'a JobReport>,
}

enum Step {
    Stay,
    /// It begins an attempt elsewhere if there is room, and otherwise stays.
    Move,
    /// Its attempt is over, or it has none.
    Leave,
    End(JobOutcome, String),
}

impl Job {
    /// One without a base or a tenant.
    pub fn new(job: GpuJob, revision: Revision) -> Self {
        Self { job, revision, source: None, obstacle: None }
    }
}

impl Jobs {
    pub(crate) fn round<'a>(&mut self, facts: &Facts<'a>, rooms: &mut Rooms<'a>, round: &mut Round) {
        let mut before = std::mem::take(&mut self.0);
        let mut regions = BTreeMap::new();
        for wanted @ Job { job, obstacle, .. } in &facts.intent.jobs {
            let members = members(job, facts);
            let mut watch = before.remove(&job.id).unwrap_or_default().observing(job, &members, facts.now);
            let mut standing = standing(job, &members, watch.tally.unwrap_or(job.tally));
            let mut tally = standing.tally;
            let step = watch.step(wanted, &members, &mut tally, facts.now);
            let mut place = |barred| {
                let new = || IdleRoom::new(rooms, job.region(), &facts.intent.jobs);
                match obstacle {
                    Some(JobObstacle::Temporary(why)) => Err(why.clone()),
                    _ => {
                        regions.entry(job.region()).or_insert_with(new).place(wanted, barred, &watch.avoided)
                    }
                }
            };
            let begin =
                |nodes| GpuJob { attempt: job.attempt.saturating_add(1), nodes, tally, ..job.clone() };
            let changed = match step {
                Step::Stay => None,
                Step::Move => place(&job.nodes).ok().map(begin),
                // Its nodes must first report that they have let go of it.
                Step::Leave if !job.nodes.is_empty() => {
                    Some(GpuJob { nodes: Vec::new(), tally, ..job.clone() })
                }
                Step::Leave => place(&[]).map_err(|why| standing.detail = why).ok().map(begin),
                Step::End(outcome, detail) => {
                    Some(job.ended(tally, JobEnd { outcome, unix_ms: facts.wall, detail }))
                }
            };
            round.changes.extend(changed.map(|job| {
                let operation = Operation::Put(Resource::GpuJob(job.into()));
                vec![Change { expect: Expect::Revision(wanted.revision), operation }]
            }));
            if standing.state == JobState::Running {
                let (account, spent) = spending(job);
                round.spending.entry(account).or_default().add(spent);
            }
            round.jobs.push(standing);
            self.0.insert(job.id.clone(), watch);
        }
    }
}

impl Watch {
    fn observing(self, job: &GpuJob, members: &[Member<'_>], now: Monotonic) -> Self {
        let is_same = self.attempt == job.attempt && !members.is_empty();
        let known = if is_same {
            self
        } else {
            Self { attempt: job.attempt, avoided: self.avoided, ..Self::default() }
        };
        let since = |before: Option<_>, is_so: fn(&Member<'_>) -> bool| {
            members.iter().any(is_so).then(|| before.unwrap_or(now))
        };
        Self {
            tally: members.first().and_then(|first| first.report).map(|report| report.tally).or(known.tally),
            silent_since: since(known.silent_since, |it| it.is_silent),
            waiting_since: since(known.waiting_since, |it| it.report.is_none() || it.is(JobPhase::Waiting)),
            crashed_since: since(known.crashed_since, |it| it.is(JobPhase::Crashed)),
            drained_since: since(known.drained_since, |it| it.is_drained),
            ..known
        }
    }

    /// Changes the tally to what it is after that step.
    fn step(
        &mut self,
        Job { job, obstacle, .. }: &Job,
        members: &[Member<'_>],
        tally: &mut JobTally,
        now: Monotonic,
    ) -> Step {
        let find = |phase| members.iter().find(|member| member.is(phase));
        let has_lasted = |since: Option<Monotonic>, time| since.is_some_and(|since| now.since(since) >= time);
        let is_group = job.needs.nodes > 1;
        let is_lost = has_lasted(self.silent_since, SILENT_MAX);
        let has_waited = has_lasted(self.waiting_since, WAIT_MAX);
        if let Some(succeeded) = find(JobPhase::Succeeded) {
            tally.lose_work();
            return Step::End(JobOutcome::Succeeded, succeeded.detail());
        }
        let failure = match obstacle {
            Some(JobObstacle::Final(why)) => Some(why.clone()),
            _ => find(JobPhase::Failed).map(Member::detail),
        };
        if let Some(why) = failure {
            tally.lose_work();
            return Step::End(JobOutcome::Failed, why);
        }
        if members.is_empty() {
            return Step::Leave;
        }
        // The next attempt starts from the store, so it waits for what is on the way there.
        let is_storing = |first: &JobReport| match first.phase {
            JobPhase::Saving | JobPhase::Finishing if self.drained_since.is_none() => true,
            JobPhase::Saving | JobPhase::Finishing => first.problem.is_empty(),
            JobPhase::Running | JobPhase::Waiting => {
                first.is_uploading && first.problem.is_empty() && self.drained_since.is_some()
            }
            _ => false,
        };
        let may_stay = obstacle.is_none() && !has_lasted(self.drained_since, DRAIN_MAX);
        if may_stay && members[0].report.is_some_and(is_storing) {
            return Step::Stay;
        }
        let must_leave = obstacle.is_some()
            || members.iter().any(|it| it.is_drained)
            || (is_group && (is_lost || has_waited));
        if must_leave || find(JobPhase::Preempted).is_some() {
            give_way(tally);
            return Step::Leave;
        }
        // The others of a group crash when one is lost or preempted, and may be the first to say so.
        let are_all_heard = members.iter().all(|it| it.report.is_some_and(|report| report.phase.is_final()));
        let is_explained =
            self.silent_since.is_none() && (are_all_heard || has_lasted(self.crashed_since, HEARD_IN));
        if let Some(crashed) = find(JobPhase::Crashed).filter(|_| is_explained) {
            self.avoided.insert(crashed.node.clone());
            tally.note_failure();
            if tally.failures < JobTally::FAILURES_MAX {
                return Step::Leave;
            }
            let why = format!(
                "it has failed {} times without a new checkpoint; {}",
                tally.failures,
                crashed.detail()
            );
            return Step::End(JobOutcome::Failed, why);
        }
        if is_lost || has_waited {
            tally.lose_work();
            return Step::Move;
        }
        Step::Stay
    }
}

/// A job that was not computing loses nothing.
fn give_way(tally: &mut JobTally) {
    if tally.unsaved_gpu_ms > 0 {
        tally.note_preemption();
    }
}

impl Member<'_> {
    fn is(&self, phase: JobPhase) -> bool {
        self.report.is_some_and(|report| report.phase == phase)
    }

    fn detail(&self) -> String {
        match self.report {
            _ if self.is_silent => format!("{} does not report", self.node),
            None => format!("{} has not begun it yet", self.node),
            Some(report) if report.detail.is_empty() => String::new(),
            Some(report) => {
                format!("{}: {}", self.node, String::from_iter(report.detail.chars().take(DETAIL_MAX)))
            }
        }
    }
}

fn members<'a>(job: &'a GpuJob, facts: &Facts<'a>) -> Vec<Member<'a>> {
    let member = |node: &'a NodeName| {
        let key = NodeKey { region: job.region().clone(), node: node.clone() };
        let inventory = facts.nodes.get(&key);
        let mut reports = inventory.into_iter().flat_map(|inventory| &inventory.jobs);
        Member {
            node,
            is_silent: inventory.is_none(),
            is_drained: facts.intent.is_drained(&key) || !facts.intent.agents.contains_key(&key),
            report: reports.find(|report| report.id == job.id && report.attempt == job.attempt),
        }
    };
    job.nodes.iter().map(member).collect()
}

/// A job is as far as the last of its nodes.
fn standing(job: &GpuJob, members: &[Member<'_>], tally: JobTally) -> JobStanding {
    let progress = |member: &Member<'_>| match member.report.map(|report| report.phase) {
        None if member.is_silent => (0, JobState::Unknown),
        Some(JobPhase::Preparing | JobPhase::Saving) => (2, JobState::Preparing),
        Some(JobPhase::Running) => (3, JobState::Running),
        Some(JobPhase::Finishing | JobPhase::Succeeded) => (4, JobState::Finishing),
        None | Some(JobPhase::Waiting | JobPhase::Preempted | JobPhase::Crashed | JobPhase::Failed) => {
            (1, JobState::Waiting)
        }
    };
    let last = members.iter().min_by_key(|member| progress(member).0);
    JobStanding {
        name: job.name.clone(),
        id: job.id.clone(),
        state: last.map_or(JobState::Waiting, |member| progress(member).1),
        detail: last.map(Member::detail).unwrap_or_default(),
        problem: members
            .first()
            .and_then(|first| first.report)
            .map(|it| it.problem.clone())
            .unwrap_or_default(),
        tally,
    }
}

/// Costs show jobs as the model `job:PROGRAM` on the hardware `jobs`, so that every release can read the ledger.
fn spending(job: &GpuJob) -> (Account, Spent) {
    let account = Account {
        model: format!("job:{}", job.program)
            .parse()
            .expect("the names of models may be longer, and have colons"),
        region: Some(job.region().clone()),
        supplier: Supplier::Replicas(Some("jobs".parse().expect("that is a name"))),
        tenant: job.owner.as_ref().map(|owner| owner.tenant.clone()),
    };
    let serving = Part { ms: job.gpus() * MS_AN_HOUR, nanos: job.price.0.saturating_mul(job.gpus()) };
    (account, Spent { serving, unmetered_ms: serving.ms, ..Spent::default() })
}

/// Longer than an agent takes to restart.
const SILENT_MAX: Duration = Duration::from_secs(15);
const WAIT_MAX: Duration = Duration::from_mins(2);
const DRAIN_MAX: Duration = Duration::from_mins(10);
/// Until the reports of a lost node are too old.
const HEARD_IN: Duration = Duration::from_secs(8);
const DETAIL_MAX: usize = 500;
