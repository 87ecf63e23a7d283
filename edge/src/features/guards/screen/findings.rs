//! Tells what guards have found: to the client, the decision log, the metrics and the voters. Never with the text.

use super::ask::TEXT_BYTES_MAX;
use super::checker::GuardClient;
use crate::base::decision_log::Event;
use crate::base::refusal::{Block, Refusal};
use crate::features::guards::table::Failure;
use guard::dialect::Side;
use guard::patterns::Rule;
use guard::search::Finding;
use guard::source::Place;
use guard::verdict::PATTERN;
use telemetry::dependency::{Service, Tries};
use types::GuardName;
use types::intent::{GuardRule, TextRole};

/// What a rule or a model has found.
#[derive(Clone, Copy)]
pub(super) struct GuardFinding<'a> {
    pub(super) guard: &'a GuardName,
    pub(super) side: Side,
    pub(super) rule: &'a str,
    pub(super) category: &'a str,
    pub(super) role: Option<TextRole>,
    pub(super) place: Option<Place>,
}

impl<'a> GuardFinding<'a> {
    pub(super) fn from_search(Finding { rule, role, place }: &'a Finding, side: Side) -> Self {
        Self { side, role: *role, place: *place, ..Self::in_response(rule) }
    }

    pub(super) fn in_response(Rule { guard, name, .. }: &'a Rule) -> Self {
        Self {
            guard,
            side: Side::Output,
            rule: name,
            category: PATTERN,
            role: Some(TextRole::Assistant),
            place: None,
        }
    }
}

impl GuardClient {
    pub(super) fn block(&self, finding: GuardFinding<'_>) -> Refusal {
        let GuardFinding { guard, side, rule, category, place, .. } = finding;
        self.note(finding, "blocked");
        self.count_flag(finding, "blocked");
        let rule = Some(rule).filter(|rule| *rule != GuardRule::MODEL);
        self.report(guard, passing(side), Tries::BAD, rule.unwrap_or(category));
        Refusal::Blocked(Box::new(Block {
            category: category.to_owned(),
            rule: rule.map(str::to_owned),
            place,
        }))
    }

    pub(super) fn fail(&self, guard: &GuardName, side: Side, failure: &Failure) -> Refusal {
        let (outcome, refusal) = match failure {
            Failure::Busy => ("over-share", Refusal::GuardBusy),
            Failure::TooLong => ("over-share", Refusal::TooMuchText { max: TEXT_BYTES_MAX }),
            _ => ("failed", Refusal::GuardUnavailable),
        };
        let why = failure.to_string();
        if refusal == Refusal::GuardUnavailable {
            self.report(guard, Service::GuardGivesVerdicts, Tries::BAD, &why);
        }
        self.count(guard, side, outcome);
        self.decision.add(Event::Guarded {
            guard: guard.to_string(),
            of: side.as_str().into(),
            outcome: outcome.into(),
            why,
            rule: None,
            role: None,
            place: None,
        });
        refusal
    }

    pub(super) fn pass(&self, guard: &GuardName, side: Side) {
        self.count(guard, side, "passed");
        self.report(guard, passing(side), Tries::GOOD, "");
    }

    /// Notes one finding as `blocked`, `masked` or `flagged`. A check can have several.
    pub(super) fn note(&self, finding: GuardFinding<'_>, outcome: &'static str) {
        let GuardFinding { guard, side, rule, category, role, place } = finding;
        self.edge.metrics.guard_findings.count([guard.as_str(), rule, side.as_str(), outcome], &self.tenant);
        if outcome == "blocked" || self.decision.step_count() < STEPS_MAX {
            self.decision.add(Event::Guarded {
                guard: guard.to_string(),
                of: side.as_str().into(),
                outcome: outcome.into(),
                why: category.to_owned(),
                rule: Some(rule.into()),
                role,
                place: place.map(|place| place.to_string().into()),
            });
        }
    }

    /// Counts a check that has not passed, by its first finding.
    pub(super) fn count_flag(
        &self,
        GuardFinding { guard, side, category, .. }: GuardFinding<'_>,
        outcome: &str,
    ) {
        let known = self.guards.iter().find(|known| known.guard.name == *guard);
        let labels = [guard.as_str(), side.as_str(), known.map_or(PATTERN, |known| known.label(category))];
        self.edge.metrics.guard_flags.with_label_values(&labels).inc();
        self.count(guard, side, outcome);
    }

    pub(super) fn count(&self, guard: &GuardName, side: Side, outcome: &str) {
        self.edge.metrics.guard_checks.with_label_values(&[guard.as_str(), side.as_str(), outcome]).inc();
    }

    pub(super) fn report(&self, guard: &GuardName, service: Service, tries: Tries, why: &str) {
        let tenant = std::slice::from_ref(&self.tenant);
        self.edge.telemetry.lock().dependencies.add(service, guard.as_str(), tries, tenant, why);
    }
}

fn passing(side: Side) -> Service {
    match side {
        Side::Input => Service::GuardPassesPrompts,
        Side::Output => Service::GuardPassesResponses,
    }
}

/// The rest of a request's entry in the decision log stays for its attempts.
const STEPS_MAX: u32 = 40;
