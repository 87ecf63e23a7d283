//! Applies the faults of a drill to a world at their times, and observes what clients get.

use super::script::{Cast, script};
use crate::plan::{self, Life, Plan};
use crate::world::{self, Part, World};
use scenario::observation::{Applied, Billed, End, Outcome, Request, Tokens};
use scenario::report::Check;
use scenario::{Drill, Fault, Observation};
use std::collections::BTreeMap;
use std::time::Duration;

pub(super) struct Play<'p> {
    pub(super) world: World<'p>,
    drill: &'p Drill,
    cast: Cast,
    /// The time of the world at which that of the drill is zero.
    start: Duration,
    /// By time, then by the order in which they were scheduled.
    cues: BTreeMap<(Duration, usize), Cue>,
    scheduled: usize,
    applied: Vec<Applied>,
}

enum Cue {
    /// A step of the drill.
    Begin(usize),
    Apply(plan::Fault),
    End(Active),
}

struct Active {
    /// Its position in [`Play::applied`].
    at: usize,
    parts: Vec<Part>,
    ends: Vec<plan::Fault>,
    /// The counts at its begin.
    harm: u64,
    sent_to_drained: u64,
    due: Duration,
}

impl<'p> Play<'p> {
    pub(super) fn new(drill: &'p Drill, plan: &'p Plan, start: Duration) -> Self {
        let (world, cast) = (World::new(plan), Cast::new(plan));
        let mut play =
            Self { world, drill, cast, start, cues: BTreeMap::new(), scheduled: 0, applied: Vec::new() };
        for (number, step) in drill.steps.iter().enumerate() {
            step.begins().for_each(|at| play.cue(start + at, Cue::Begin(number)));
        }
        play
    }

    fn cue(&mut self, at: Duration, cue: Cue) {
        self.scheduled += 1;
        // A fault may begin at the moment at which another one of the same part ends.
        let order = if matches!(cue, Cue::Begin(_)) { usize::MAX / 2 } else { 0 } + self.scheduled;
        self.cues.insert((at, order), cue);
    }

    /// Follows the timeline up to a time of the world.
    pub(super) fn follow(&mut self, end: Duration) {
        while let Some(next) = self.cues.first_entry().filter(|next| next.key().0 <= end) {
            let ((at, _), cue) = next.remove_entry();
            self.world.run_until(at);
            match cue {
                Cue::Begin(step) => self.begin(step),
                Cue::Apply(fault) => self.world.apply(fault),
                Cue::End(active) => self.end(active),
            }
        }
    }

    fn begin(&mut self, step: usize) {
        let (step, plan, now) = (&self.drill.steps[step], self.world.plan, self.world.now);
        // While no voter leads, `leader` matches nothing.
        let victims = step.victims(&self.cast.inventory(plan, self.world.leader)).unwrap_or_default();
        let (parts, edges) = (self.cast.parts(self.drill, plan, step, &victims), self.cast.edges(&victims));
        let mut ends = Vec::new();
        for script in parts.iter().filter_map(|part| script(self.drill, step, *part, &edges, now)) {
            script.faults.into_iter().for_each(|(after, fault)| self.cue(now + after, Cue::Apply(fault)));
            ends.extend(script.end);
        }
        let (at, harm, due) = (self.applied.len(), self.harm(&parts), now + step.lasts.0);
        self.cue(
            due,
            Cue::End(Active { at, parts, ends, harm, sent_to_drained: self.world.sent_to_drained, due }),
        );
        let (fault, began) = (step.fault.clone(), now - self.start);
        self.applied.push(Applied { fault, victims, began, ended: began, outcome: Outcome::default() });
    }

    fn end(&mut self, active: Active) {
        let (now, applied) = (self.world.now, &self.applied[active.at]);
        let drains =
            |part: &Part| matches!(part, Part::Process(it) if self.world.life(*it) == Life::Draining);
        if applied.fault == (Fault::Terminate {})
            && active.parts.iter().any(drains)
            && now < active.due + DRAIN_MAX
        {
            return self.cue(now + POLL, Cue::End(active));
        }
        let outcome = match applied.fault {
            Fault::Drain {} => self.outcome_of_drain(&active),
            _ => Outcome {
                bite: bite(&applied.fault, self.harm(&active.parts) - active.harm),
                ..Outcome::default()
            },
        };
        active.ends.into_iter().for_each(|fault| self.world.apply(fault));
        let applied = &mut self.applied[active.at];
        (applied.ended, applied.outcome) = (now - self.start, outcome);
    }

    fn harm(&self, parts: &[Part]) -> u64 {
        parts.iter().filter_map(|part| self.world.harm.get(part)).sum()
    }

    fn outcome_of_drain(&self, active: &Active) -> Outcome {
        let began = (self.start + self.applied[active.at].began).as_secs() as usize;
        let seconds = &self.world.tally.seconds[began.saturating_sub(2)..began];
        let sent = |part: &Part| match part {
            Part::Cloud(region) => seconds.iter().map(|second| second.sent[*region]).sum(),
            _ => 0,
        };
        let before: u32 = active.parts.iter().map(sent).sum();
        let since = self.world.sent_to_drained - active.sent_to_drained;
        Outcome {
            bite: (before > 0).then(|| format!("the region got {before} requests in the two seconds before")),
            violation: (since > 0)
                .then(|| format!("edges that knew of the drain sent {since} requests there")),
            not_reverted: None,
        }
    }

    /// Runs the whole drill. The load goes on until all is healthy, or the time for that is over.
    pub(super) fn observe(mut self) -> Observation {
        self.follow(Duration::MAX);
        let (world, drill, start) = (&mut self.world, self.drill, self.start);
        let (reverted, latest) = (world.now, world.now + drill.objectives.recovery.0);
        while !world.is_healthy() && world.now < latest {
            world.run_until(world.now + POLL);
        }
        let healthy_at = world.is_healthy().then(|| world.now - start);
        world.finish(world.now.max(reverted + drill.load.then.0));

        let names = || world.plan.regions.iter().map(|region| region.name.clone());
        let mut ledger = vec![Billed::default(); drill.tenants.len()];
        for (tenant, region) in &world.used {
            ledger[*tenant].regions.push(world.plan.regions[*region].name.clone());
        }
        let observed = || world.requests.iter().enumerate().filter(|(_, request)| request.arrived >= start);
        for (_, request) in observed().filter(|(_, request)| request.first_token.is_some()) {
            let billed = &mut ledger[request.tenant];
            billed.requests += 1;
            billed.prompt_tokens += request.prompt_tokens;
            billed.tokens += request.produced;
        }
        let seconds = world.tally.seconds.iter().skip(start.as_secs() as usize);
        let unasked = |it: &scenario::drill::Expectation| {
            Check::not_applicable(
                format!("`{}` shows {:?}", it.run, it.shows),
                "the simulator runs no commands",
            )
        };
        let history = drill.load.history.then(|| {
            Check::not_applicable("the history is linearizable", "the simulator has no replicated log")
        });
        Observation {
            requests: observed().map(|(number, request)| seen(world.plan, number, request, start)).collect(),
            batches: Vec::new(),
            faults: self.applied,
            comparison: Err("simulated engines send no text".to_owned()),
            ledger: Ok(ledger),
            lookups: Err("the simulator has no name servers".to_owned()),
            leaks: Err("the simulator has no logs".to_owned()),
            healthy_at,
            work: seconds
                .map(|second| names().zip(second.sent.iter().map(|it| u64::from(*it))).collect())
                .collect(),
            resumed: Some(world.tally.resumes),
            more_checks: drill.expectations.iter().map(unasked).chain(history).collect(),
            timed_checks: Vec::new(),
            cpu: Vec::new(),
            aborted: None,
        }
    }
}

fn bite(fault: &Fault, count: u64) -> Option<String> {
    (count > 0).then(|| match fault {
        Fault::Flood { .. } => format!("sent {count} requests"),
        Fault::NoCapacity {} => format!("{count} starts of replicas failed"),
        Fault::Engine { .. } | Fault::CpuLimit { .. } => format!("affected {count} attempts"),
        _ => format!("affected {count} requests, probes or other messages"),
    })
}

fn seen(plan: &Plan, number: usize, request: &world::Request, start: Duration) -> Request {
    Request {
        tenant: request.tenant,
        edge: request.entrance.map(|region| plan.regions[region].name.clone()),
        sent: request.arrived - start,
        first_token: request.first_token.map(|at| at - start),
        ended: request.last_event - start,
        pause: request.pause,
        pause_ended: request.pause_ended.saturating_sub(start),
        end: request.end.clone().unwrap_or_else(|| End::Lost("no response".to_owned())),
        differs: false,
        id: request.first_token.map(|_| number.to_string()),
        prompt_tokens: request.prompt_tokens,
        tokens: Tokens::exactly(request.produced),
    }
}

const POLL: Duration = Duration::from_millis(100);
/// The default of `drain_seconds`.
const DRAIN_MAX: Duration = Duration::from_secs(30);
