//! The result of a drill, as `--json` prints it. The other formats are made from this.

use crate::checks::{self, Class, percentile};
use crate::drill::{Drill, Incident, Promise};
use crate::fault::Fault;
use crate::observation::{Observation, Outcome};
use crate::starvation::{self, CpuSample};
use crate::time::millis;
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;
use types::RegionName;

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Report {
    pub name: String,
    pub title: String,
    pub promise: Promise,
    pub hypothesis: String,
    pub incident: Option<Incident>,
    pub stage: Stage,
    /// When it began, as `2026-11-20 15:04 UTC`. Null in a simulation, whose report depends only on its seed.
    pub date: Option<String>,
    pub seed: u64,
    pub verdict: Verdict,
    /// Null if it passed.
    pub reason: Option<String>,
    /// Null unless the host was short of CPU time. A drill can pass all the same.
    pub starvation: Option<String>,
    pub checks: Vec<Check>,
    pub faults: Vec<FaultReport>,
    pub requests: Counts,
    /// How often edges have resumed a stream meanwhile, in a cluster also those of other clients. Null if unknown.
    pub resumed: Option<u64>,
    /// The causes of all requests that were neither served nor limited.
    pub causes: BTreeMap<String, u64>,
    pub seconds: Vec<Second>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Stage {
    Sandbox,
    Simulation,
    Cluster,
}

/// From the least to the most alarming. Several drills together have the highest of theirs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verdict {
    Passed,
    /// A fault cannot be made here.
    Skipped,
    /// A fault had no effect, or the host was starved, so the drill shows nothing.
    Invalid,
    Aborted,
    Failed,
    NotReverted,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Check {
    pub name: String,
    pub result: CheckResult,
    /// What was seen, or why the check does not apply.
    pub detail: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum CheckResult {
    Passed,
    Failed,
    /// It does not hold, which the starved host can explain.
    Invalid,
    NotApplicable,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct FaultReport {
    /// Its kind and settings.
    pub fault: String,
    pub victims: Vec<String>,
    pub began_ms: u64,
    pub ended_ms: u64,
    #[serde(flatten)]
    pub outcome: Outcome,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct Counts {
    pub served: u64,
    /// Rejected by their tenant's limit.
    pub limited: u64,
    /// Failed with an error during a fault, as their tenant's may.
    pub tolerated: u64,
    /// Their edge died, or was not running.
    pub edge_lost: u64,
    pub failed: u64,
}

/// The requests that were sent in one second.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Second {
    #[serde(flatten)]
    pub requests: Counts,
    pub first_token_ms_median: Option<u64>,
    pub first_token_ms_max: Option<u64>,
    /// The longest pause of any stream in this second, whenever its request was sent.
    pub pause_ms_max: Option<u64>,
    /// Requests that the nodes of each region got in this second.
    pub work: BTreeMap<RegionName, u64>,
}

/// Which run of which drill.
#[derive(Debug, Clone, Copy)]
pub struct Run<'a> {
    pub name: &'a str,
    pub drill: &'a Drill,
    pub stage: Stage,
    pub seed: u64,
}

types::text_enum! { Verdict {
    Passed: "passed",
    Skipped: "skipped",
    Invalid: "invalid",
    Aborted: "aborted",
    Failed: "failed",
    NotReverted: "not reverted",
} }

types::text_enum! { Stage {
    Sandbox: "sandbox",
    Simulation: "simulation",
    Cluster: "cluster",
} }

impl Verdict {
    /// 2 is wrong usage, as for every command.
    pub fn exit_code(self) -> u8 {
        match self {
            Self::Passed => 0,
            Self::Failed => 1,
            Self::Aborted => 3,
            Self::Invalid => 4,
            Self::Skipped => 5,
            Self::NotReverted => 6,
        }
    }
}

impl From<bool> for CheckResult {
    fn from(holds: bool) -> Self {
        if holds { Self::Passed } else { Self::Failed }
    }
}

impl Check {
    pub fn new(name: impl Into<String>, result: impl Into<CheckResult>, detail: String) -> Self {
        Self { name: name.into(), result: result.into(), detail }
    }

    pub fn not_applicable(name: impl Into<String>, why: impl Into<String>) -> Self {
        Self { name: name.into(), result: CheckResult::NotApplicable, detail: why.into() }
    }
}

impl Counts {
    pub fn add(&mut self, class: Class) {
        *match class {
            Class::Served => &mut self.served,
            Class::Limited => &mut self.limited,
            Class::Tolerated => &mut self.tolerated,
            Class::EdgeLost => &mut self.edge_lost,
            Class::Failed => &mut self.failed,
        } += 1;
    }
}

impl Run<'_> {
    /// The report of a drill that never got to its faults.
    pub fn unrun(self, verdict: Verdict, reason: String) -> Report {
        let Drill { title, promise, hypothesis, incident, .. } = self.drill.clone();
        Report {
            name: self.name.to_owned(),
            title,
            promise,
            hypothesis,
            incident,
            stage: self.stage,
            date: None,
            seed: self.seed,
            verdict,
            reason: Some(reason),
            starvation: None,
            checks: Vec::new(),
            faults: Vec::new(),
            requests: Counts::default(),
            resumed: None,
            causes: BTreeMap::new(),
            seconds: Vec::new(),
        }
    }

    /// The report of a drill whose stage did not open. `cpu` is what its new sandbox got meanwhile.
    pub fn unstarted(self, why: String, cpu: &[CpuSample]) -> Report {
        let Some(starvation) = starvation::find(cpu) else { return self.unrun(Verdict::Aborted, why) };
        let report = self.unrun(Verdict::Invalid, format!("{starvation}; {why}"));
        Report { starvation: Some(starvation), ..report }
    }

    pub fn judge(self, seen: &Observation) -> Report {
        let checks = checks::all(self.drill, seen);
        let (verdict, reason) = verdict(self.drill, seen, &checks);
        let starvation = starvation::find(&seen.cpu);
        let mut report = Report {
            reason,
            starvation,
            checks,
            resumed: seen.resumed,
            ..self.unrun(verdict, String::new())
        };
        let second_of = |time: Duration| usize::try_from(time.as_secs()).unwrap_or(usize::MAX);
        let count = seen.requests.iter().map(|it| second_of(it.sent) + 1).max().unwrap_or(0);
        let mut waits = vec![Vec::new(); count];
        report.seconds = vec![Second::default(); count];
        for request in &seen.requests {
            let (class, at) = (checks::class(self.drill, &seen.faults, request), second_of(request.sent));
            report.requests.add(class);
            report.seconds[at].requests.add(class);
            if let Some(cause) = request.end.cause().or((class == Class::Failed).then_some(checks::UNLIMITED))
            {
                *report.causes.entry(cause.to_owned()).or_default() += 1;
            }
            if let Some(first) = request.first_token {
                waits[at].push(first.saturating_sub(request.sent));
                // The last event before a fault may be in the second before it, which then had no pause to speak of.
                let last = second_of(request.pause_ended.max(first)).min(count - 1);
                let from = second_of(request.pause_ended.saturating_sub(request.pause).max(first))
                    .saturating_add(1)
                    .min(last);
                for Second { pause_ms_max, .. } in &mut report.seconds[from..=last] {
                    *pause_ms_max = (*pause_ms_max).max(Some(millis(request.pause)));
                }
            }
        }
        for (at, (second, mut waits)) in report.seconds.iter_mut().zip(waits).enumerate() {
            second.first_token_ms_median = percentile(&mut waits, 50).map(millis);
            second.first_token_ms_max = percentile(&mut waits, 100).map(millis);
            second.work = seen.work.get(at).cloned().unwrap_or_default();
        }
        report.faults.extend(seen.faults.iter().map(|it| FaultReport {
            fault: it.fault.describe(),
            victims: it.victims.iter().map(ToString::to_string).collect(),
            began_ms: millis(it.began),
            ended_ms: millis(it.ended),
            outcome: it.outcome.clone(),
        }));
        report
    }
}

fn verdict(drill: &Drill, seen: &Observation, checks: &[Check]) -> (Verdict, Option<String>) {
    if let Some(left) = seen.faults.iter().find_map(|it| it.outcome.not_reverted.clone()) {
        return (Verdict::NotReverted, Some(left));
    }
    // What Rhumb did wrong stands, also if the next fault cannot be made because of it.
    let violation = seen.faults.iter().find_map(|it| it.outcome.violation.clone());
    if let Some(why) = seen.aborted.as_ref().filter(|_| violation.is_none()) {
        return (Verdict::Aborted, Some(why.clone()));
    }
    if let Some(check) = checks.iter().find(|it| it.result == CheckResult::Failed) {
        return (Verdict::Failed, Some(format!("{}: {}", check.name, check.detail)));
    }
    // Only drains and mistakes have a check for their violations.
    if let Some(violation) = violation {
        return (Verdict::Failed, Some(violation));
    }
    if checks.iter().any(|it| it.result == CheckResult::Invalid) {
        return (Verdict::Invalid, starvation::find(&seen.cpu));
    }
    if seen.faults.len() < drill.steps.len() {
        return (
            Verdict::Invalid,
            Some(format!("only {} of {} faults began", seen.faults.len(), drill.steps.len())),
        );
    }
    if seen.batches.iter().any(|batch| seen.faults.iter().all(|it| batch.ended < it.began)) {
        return (Verdict::Invalid, Some("a batch ended before the first fault".to_owned()));
    }
    // If a fault is repeated, one occurrence must bite.
    let has_bitten =
        |fault: &Fault| seen.faults.iter().any(|it| it.fault == *fault && it.outcome.bite.is_some());
    let is_repeated = |fault: &Fault| drill.steps.iter().any(|it| it.fault == *fault && it.repeat.is_some());
    let mut idle = seen.faults.iter().filter(|it| it.outcome.bite.is_none());
    match idle.find(|it| !(is_repeated(&it.fault) && has_bitten(&it.fault))) {
        Some(it) => (Verdict::Invalid, Some(format!("{} had no effect", it.fault.describe()))),
        None => (Verdict::Passed, None),
    }
}
