//! Decides what a rollout does next.
//!
//! ```text
//! each step of each region:  replicas serve ─▶ golden prompts pass ─▶ traffic ─▶ evidence and time ─▶ next
//! after the last:            replicas for all traffic ─▶ promoted
//! at any time:               proven worse, or does not start ─▶ rolled back
//! ```

use crate::judge::Judge;
use crate::{Facts, Subject};
use std::time::Duration;
use types::admin::rollouts::{Standing, Supply};
use types::evidence::Measure;
use types::intent::{Change, Deployment, Expect, Finding, Operation, Resource, Rollout, RolloutState};
use types::{ModelVersion, RegionName};

#[derive(Debug)]
enum Next {
    Wait(String),
    Open,
    Pass(String),
    SkipRegion,
    Promote,
    RollBack(String),
}

struct Turn<'a> {
    rollout: &'a Rollout,
    /// The label of the new version.
    label: String,
    judge: &'a mut Judge,
    facts: &'a Facts<'a>,
}

pub(crate) fn take(subject: &Subject, judge: &mut Judge, facts: &Facts<'_>) -> (Vec<Change>, Standing) {
    let Subject { rollout, version, .. } = subject;
    let shown = judge.worse.as_ref().map(|(_, region)| region).or(rollout.step().map(|(region, _)| region));
    let evidence = shown.or(rollout.regions.last()).map(|it| judge.findings(rollout, it)).unwrap_or_default();
    let (changes, waits_for) = match (Turn { rollout, label: version.label(), judge, facts }).next(&evidence)
    {
        Next::Wait(what) => (Vec::new(), what),
        next => (carry_out(subject, next, &evidence, facts), "the leader to store its next step".to_owned()),
    };
    (changes, Standing { model: rollout.model.clone(), waits_for, evidence })
}

impl Turn<'_> {
    fn next(&mut self, evidence: &[Finding]) -> Next {
        let (rollout, now) = (self.rollout, self.facts.now);
        if let Some((measure, region)) = &self.judge.worse {
            let counts = evidence.iter().find(|it| it.measure == measure.as_str()).map(|it| {
                format!(
                    ": {} of {} attempts, against {} of {}",
                    it.new_bad, it.new_attempts, it.old_bad, it.old_attempts
                )
            });
            return Next::RollBack(format!(
                "{} in {region}{}",
                complaint(*measure),
                counts.unwrap_or_default()
            ));
        }
        let halt = match rollout.state {
            RolloutState::Paused => Some(format!("`rhumb rollout resume {}`", rollout.model)),
            _ => self.facts.is_frozen.then(|| "the freeze to end".to_owned()),
        };
        let lost = Vec::from_iter(rollout.regions.iter().filter_map(|region| self.loss(region)));
        if let Some(what) = halt.or(lost.into_iter().next()) {
            self.judge.starting_since = now;
            return Next::Wait(what);
        }
        match rollout.step() {
            Some((region, percent)) => self.step(region, percent),
            None => self.end(),
        }
    }

    fn step(&mut self, region: &RegionName, percent: u8) -> Next {
        let rollout = self.rollout;
        let (place, last_step) =
            (rollout.stage as usize / rollout.settings.steps.len(), rollout.settings.steps.last());
        let has_passed_elsewhere =
            rollout.regions[..place].iter().any(|it| rollout.percents.get(it) == last_step);
        let is_used_later = rollout.regions[place + 1..].iter().any(|later| !self.is_idle(later));
        if self.is_idle(region) && (has_passed_elsewhere || is_used_later) {
            return Next::SkipRegion;
        }
        let is_open = rollout.percent(region) >= percent;
        let wanted = (self.serving(rollout.from, region) * u32::from(percent)).div_ceil(100);
        if let Some(next) = self.lack(region, if is_open { 1 } else { wanted.max(1) }) {
            return next;
        }
        let Some(seen) = self.judge.region(region).filter(|it| it.has_passed(Measure::Golden, rollout))
        else {
            let is_futile = self.judge.region(region).is_some_and(|it| it.misses_all_golden(rollout));
            let hint =
                if is_futile { ": it misses all; if `expect` is wrong, abort and start again" } else { "" };
            return Next::Wait(format!("{} to pass the golden prompts in {region}{hint}", self.label));
        };
        if !is_open {
            return Next::Open;
        }
        let step = Duration::from_secs(rollout.settings.step_seconds.into());
        let left = step.saturating_sub(self.facts.now.since(seen.since));
        let open = Vec::from_iter(Measure::ALL.into_iter().filter(|it| !seen.has_passed(*it, rollout)));
        match seen.attempts() {
            [0, 0] if left.is_zero() && has_passed_elsewhere => Next::Pass("it has no traffic".to_owned()),
            [0, 0] => Next::Wait(format!("evidence: not enough yet, because {region} has had no traffic")),
            [_, new] if !open.is_empty() => {
                let worse = open.into_iter().find(|it| seen.looks_worse(*it));
                let worse = worse.map(|it| format!("; {}, but the proof takes minutes", complaint(it)));
                let worse = worse.unwrap_or_default();
                Next::Wait(format!("evidence: not enough yet after {new} attempts in {region}{worse}"))
            }
            _ if !left.is_zero() => Next::Wait(format!("the step to last another {} s", left.as_secs() + 1)),
            [old, new] => Next::Pass(format!("{new} attempts, against {old}")),
        }
    }

    /// The old replicas go right after the promotion, so the new ones must be as many in every region.
    fn end(&mut self) -> Next {
        let (rollout, facts) = (self.rollout, self.facts);
        let old =
            facts.supply.iter().filter(|it| it.version == rollout.from && it.serving > 0 && !it.is_idle);
        let mut wanted = Vec::from_iter(old.map(|supply| (&supply.region, supply.serving)));
        let serves = facts.supply.iter().any(|it| it.version == rollout.to && it.serving > 0);
        // A voter that has just started knows of no replica at all.
        if wanted.is_empty() && !serves && !rollout.regions.iter().all(|region| self.is_idle(region)) {
            wanted.extend(rollout.regions.first().map(|region| (region, 1)));
        }
        wanted.into_iter().find_map(|(region, wanted)| self.lack(region, wanted)).unwrap_or(Next::Promote)
    }

    /// What follows if the new version has fewer replicas there.
    fn lack(&mut self, region: &RegionName, wanted: u32) -> Option<Next> {
        let (new, now, label) = (self.supply(self.rollout.to, region).cloned(), self.facts.now, &self.label);
        let serving = new.as_ref().map_or(0, |new| new.serving);
        if serving > 0 || new.as_ref().is_some_and(|new| new.is_fetching) {
            self.judge.starting_since = now;
        }
        let why = match &new {
            Some(new) => new.problem.as_ref().map(|problem| format!(": {problem}")).unwrap_or_default(),
            None => ": no server there states that version".to_owned(),
        };
        let timeout_seconds = self.rollout.settings.start_seconds;
        if serving >= wanted {
            None
        } else if serving == 0 && new.is_some_and(|new| new.failures >= FAILURES_MAX) {
            Some(Next::RollBack(format!("it does not start in {region}{why}")))
        } else if now.since(self.judge.starting_since) > Duration::from_secs(timeout_seconds.into()) {
            Some(Next::RollBack(format!("it does not serve in {region} after {timeout_seconds} s{why}")))
        } else {
            Some(Next::Wait(format!(
                "replicas of {label} in {region}, where {serving} of {wanted} serve{why}"
            )))
        }
    }

    fn supply(&self, version: ModelVersion, region: &RegionName) -> Option<&Supply> {
        let all = self.facts.supply.iter().filter(|it| it.version == version && it.region == *region);
        all.max_by_key(|supply| supply.serving)
    }

    fn serving(&self, version: ModelVersion, region: &RegionName) -> u32 {
        self.supply(version, region).map_or(0, |supply| supply.serving)
    }

    fn is_idle(&self, region: &RegionName) -> bool {
        self.supply(self.rollout.from, region).is_none_or(|old| old.is_idle)
    }

    /// The others carry its traffic then, which is no time for a change.
    fn loss(&mut self, region: &RegionName) -> Option<String> {
        let (is_idle, reports) =
            (self.is_idle(region), self.facts.edges.keys().any(|it| it.region == *region));
        let serving = self.serving(self.rollout.from, region) + self.serving(self.rollout.to, region);
        let seen = self.judge.region_mut(region)?;
        seen.has_edges = !is_idle && (seen.has_edges || reports);
        let why = match serving {
            0 if !is_idle => "no version serves there",
            _ if seen.has_edges && !reports => "its edges do not report",
            _ => return None,
        };
        Some(format!("{region} to come back or to be drained: {why}"))
    }
}

fn carry_out(subject: &Subject, next: Next, evidence: &[Finding], facts: &Facts<'_>) -> Vec<Change> {
    let (mut rollout, label, mut changes) = (subject.rollout.clone(), subject.version.label(), Vec::new());
    let text = match (next, subject.rollout.step()) {
        (Next::Open, Some((region, percent))) => {
            rollout.percents.insert(region.clone(), percent);
            format!("{region}: {percent} % on {label}")
        }
        (Next::Pass(why), Some((region, percent))) => {
            rollout.stage += 1;
            format!("{region}: passed at {percent} %: {why}")
        }
        (Next::SkipRegion, Some((region, _))) => {
            rollout.stage = (rollout.stage + 1).next_multiple_of(rollout.settings.steps.len() as u32);
            format!("{region}: skipped, because the old version is not in use there")
        }
        (Next::RollBack(why), _) => {
            (rollout.state, rollout.evidence) = (RolloutState::RolledBack, evidence.to_vec());
            format!("rolled back: {}", why.chars().take(REASON_CHARS_MAX).collect::<String>())
        }
        (Next::Promote, _) => {
            (rollout.state, rollout.evidence) = (RolloutState::Promoted, evidence.to_vec());
            changes.push(promotion(subject));
            format!("promoted: {label} is the deployed version")
        }
        (Next::Wait(_), _) | (_, None) => return changes,
    };
    rollout.note(facts.wall, text);
    let operation = Operation::Put(Resource::Rollout(Box::new(rollout)));
    changes.push(Change { expect: Expect::Revision(subject.revision), operation });
    changes
}

/// A model that only the servers of operators run gets a deployment without placements, which names its version.
fn promotion(Subject { version, deployment, .. }: &Subject) -> Change {
    let (expect, deployment) = match deployment {
        Some((deployment, revision)) => (Expect::Revision(*revision), deployment.with_version(version)),
        None => (Expect::Absent, Deployment::new(version.model.clone(), version.version, Vec::new())),
    };
    Change { expect, operation: Operation::Put(Resource::Deployment(Box::new(deployment))) }
}

fn complaint(measure: Measure) -> &'static str {
    match measure {
        Measure::Failed => "more attempts fail",
        Measure::Rejected => "more requests are rejected",
        Measure::Empty => "more responses are empty",
        Measure::Cut => "more responses are cut short",
        Measure::FirstToken => "more first tokens are slow",
        Measure::Gap => "more responses stall",
        Measure::NoRoom => "more requests are turned away",
        Measure::Golden => "golden prompts are missed",
    }
}

/// The first may have been the fault of its node.
const FAILURES_MAX: u32 = 2;
/// It may quote an engine.
const REASON_CHARS_MAX: usize = 1_000;
