//! Learns from traffic how many requests a replica on one kind of hardware can run within its deployment's targets.
//!
//! Chance spreads the loads of replicas around their mean, so ordinary traffic shows at which load requests begin to miss.
//! [`bound`] finds that load for one target. The number stays until evidence moves it, so a quiet night forgets nothing.

mod bound;

use bound::{Bound, Evidence};
use std::time::Duration;
use types::admin::fleet::{LoadPoint, TargetPlan};
use types::attainment::{Attainment, ByLoad};
use types::intent::{TargetFit, Targets};
use types::results::WINDOW;
use types::{HardwareName, Monotonic};

/// What the planner knows of one kind of hardware.
#[derive(Debug)]
pub(crate) struct TargetEstimate {
    pub(crate) fit: TargetFit,
    /// Older results fade.
    kept: Attainment,
    /// What edges have reported in this round: the last minute or so.
    recent: Attainment,
    /// For the first token and for each token: whether more replicas would not help.
    is_missed: [bool; 2],
    /// The same: when requests at nearly idle replicas were last seen to miss.
    missed_alone_at: [Option<Monotonic>; 2],
    /// The share of the load within the targets that a replica gets. `None` until that load is known.
    caution: Option<f64>,
    changed_at: Option<Monotonic>,
    backlog_at: Option<Monotonic>,
    /// How long it has had requests.
    in_use_for: Duration,
}

/// What a round has seen of the replicas on one kind of hardware.
pub(crate) struct Observed {
    pub(crate) recent: Attainment,
    /// Many requests wait, as after a cold start. The fleet then grows anyway.
    pub(crate) has_backlog: bool,
    /// The requests that a replica would get without targets.
    pub(crate) slots: f64,
    /// Its slots if the targets took the same share of them as on a measured kind. With all of its slots, one replica would
    /// take the place of many.
    pub(crate) guess: Option<u32>,
}

impl TargetEstimate {
    /// Continues from what an earlier leader has stored.
    pub(crate) fn new(targets: Targets, fit: TargetFit) -> Self {
        Self {
            fit,
            kept: Attainment::new(targets),
            recent: Attainment::new(targets),
            is_missed: [false; 2],
            missed_alone_at: [None; 2],
            caution: None,
            changed_at: None,
            backlog_at: None,
            in_use_for: Duration::ZERO,
        }
    }

    pub(crate) fn targets(&self) -> Targets {
        self.kept.targets
    }

    pub(crate) fn learn(&mut self, observed: Observed, elapsed: Duration, now: Monotonic) {
        self.recent = observed.recent;
        if observed.has_backlog {
            self.backlog_at = Some(now);
        }
        // Loads then change too fast to tell under which one a request has run.
        if self.backlog_at.is_none_or(|at| now.since(at) > BACKLOG_REPORTED_FOR) {
            self.keep_recent(elapsed);
        }
        let bounds = [0, 1].map(|time| self.bound(time, now));
        self.is_missed = bounds.map(|bound| matches!(bound, Some(Bound::Missed { .. })));
        let mut bounds = Vec::from_iter(bounds.into_iter().flatten());
        self.apply_caution(&mut bounds, elapsed);
        if self.is_missed.contains(&true) || self.are_all_prompts_too_long() {
            self.fit.is_missed = true;
        } else if !bounds.contains(&Bound::Unknown) {
            self.fit.is_missed = false;
        }
        let guess = observed.guess.filter(|_| !self.fit.is_measured);
        let slots = bound::slots(&bounds, self.fit.slots.or(guess));
        let is_unlimited = slots.is_some_and(|slots| f64::from(slots) >= observed.slots);
        if self.recent.by_prompt.count() >= REQUESTS_MIN {
            self.in_use_for += elapsed;
        }
        self.fit.is_measured |= slots.is_some() && self.in_use_for >= MEASURED_IN;
        self.fit.is_measured |=
            is_unlimited || self.fit.is_missed || bounds.iter().any(|bound| matches!(bound, Bound::At(_)));
        let slots = if is_unlimited { None } else { slots };
        self.set_slots(slots, now);
        let load = USUAL_LOAD * slots.map_or(observed.slots, f64::from);
        self.fit.each_token_us = steadied(self.fit.each_token_us, self.token_micros_at(load));
    }

    /// Adds the results of this round to the earlier ones.
    fn keep_recent(&mut self, elapsed: Duration) {
        // A request is reported for one and a half windows.
        let weight = elapsed.div_duration_f64(WINDOW) / 1.5;
        let mut recent = self.recent.clone();
        self.kept.by_prompt.merge(&std::mem::take(&mut recent.by_prompt), weight);
        self.learn_prompt_length();
        // Edges have not heard of the new length yet, and still count prompts that are too long.
        let is_too_long = |tokens: u32| {
            self.fit.prompt_tokens_max.is_some_and(|most| f64::from(tokens) > f64::from(most) * CLEARLY_MORE)
        };
        if is_too_long(self.kept.prompt_tokens_most) {
            self.kept.first_token = ByLoad::default();
            self.kept.prompt_tokens_most = 0;
        }
        if is_too_long(recent.prompt_tokens_most) {
            recent.first_token = ByLoad::default();
            recent.prompt_tokens_most = 0;
        }
        self.kept.merge(&recent, weight);
        // With little traffic, results fade only as fast as others come.
        if self.kept.by_prompt.count() * self.targets().allowed_share() > MISSES_KEPT {
            let all = self.kept.clone();
            self.kept.merge(&all, -elapsed.div_duration_f64(FADES_IN));
        }
    }

    /// The wait for a replica does not depend on a request's own length, so the slope is the time of a prompt's token.
    fn learn_prompt_length(&mut self) {
        let Some(target_ms) = self.targets().first_token_ms else { return };
        let Some(seconds) = self.kept.by_prompt.least_slope() else { return };
        let tokens = OWN_PROMPT_SHARE * f64::from(target_ms) / 1_000.0 / seconds;
        self.fit.prompt_tokens_max = steadied(self.fit.prompt_tokens_max, Some(tokens));
    }

    /// `time` is 0 for the first token, and 1 for each. `None` if there is no such target.
    fn bound(&mut self, time: usize, now: Monotonic) -> Option<Bound> {
        let targets = self.targets();
        let evidence = Evidence {
            results: [&self.kept.first_token, &self.kept.each_token][time],
            target_seconds: f64::from([targets.first_token_ms, targets.each_token_ms][time]?) / 1_000.0,
            allowed_share: targets.allowed_share(),
            is_first_token: time == 0,
        };
        let missed_at = &mut self.missed_alone_at[time];
        Some(match evidence.bound() {
            Bound::Missed { is_certain: true } => {
                *missed_at = Some(now);
                Bound::Missed { is_certain: true }
            }
            // Otherwise it would buy replicas to find the same again, as soon as those results have faded.
            Bound::Below(_) if missed_at.is_some_and(|at| now.since(at) < MISSED_ALONE_FOR) => {
                Bound::Missed { is_certain: false }
            }
            bound => bound,
        })
    }

    /// Lowers the tightest bound while too many minutes miss the targets.
    ///
    /// The margin of the demand is for random arrivals. Burstier ones push replicas beyond a bound more often, although the
    /// bound is right. Steps down and up balance when [`MINUTES_MISSED`] of the minutes miss.
    fn apply_caution(&mut self, bounds: &mut [Bound], elapsed: Duration) {
        let measured =
            bounds.iter_mut().filter_map(|it| if let Bound::At(load) = it { Some(load) } else { None });
        let Some(load) = measured.min_by(|one, other| one.total_cmp(other)) else { return };
        // The slots of an earlier leader include its caution.
        let inherited = self.fit.slots.filter(|_| self.changed_at.is_none());
        let caution = self.caution.or(inherited.map(|slots| (f64::from(slots) + 0.5) / *load)).unwrap_or(1.0);
        let allowed = self.targets().allowed_share();
        let is_missed = |(results, is_hopeless): (&ByLoad, bool)| {
            let total = results.total();
            let is_clear = total.missed() >= bound::MISSES_MIN && total.missed() > allowed * total.requests();
            // Otherwise the fleet is short of replicas, as after a surge.
            is_clear && !is_hopeless && results.times.mean_running() < caution * *load
        };
        let times = [&self.recent.first_token, &self.recent.each_token];
        let missed = f64::from(u8::from(times.into_iter().zip(self.is_missed).any(is_missed)));
        let step = CAUTION_PER_MINUTE * elapsed.as_secs_f64() / 60.0 * (MINUTES_MISSED - missed);
        let caution = (caution + step).clamp(CAUTION_MIN, 1.0);
        self.caution = Some(caution);
        *load = (*load * caution).round();
    }

    /// Each change is a write, so only a clear fall does not wait.
    fn set_slots(&mut self, slots: Option<u32>, now: Monotonic) {
        let is_urgent = slots.is_some_and(|new| {
            self.fit.slots.is_none_or(|old| f64::from(new) * CLEARLY_MORE < f64::from(old))
        });
        let is_due = self.changed_at.is_none_or(|at| now.since(at) >= CHANGES_EVERY);
        if slots != self.fit.slots && (is_urgent || is_due) {
            self.fit.slots = slots;
            self.changed_at = Some(now);
        }
    }

    /// How many times as long a request would take if its replica had `planned` requests instead of `now`.
    pub(crate) fn stretch(&self, now: f64, planned: f64) -> Option<f64> {
        let stretch = self.token_micros_at(planned)? / self.token_micros_at(now)?;
        (stretch > 0.0).then(|| stretch.clamp(1.0 / STRETCH_MAX, STRETCH_MAX))
    }

    fn token_micros_at(&self, load: f64) -> Option<f64> {
        let times = &self.kept.each_token.times;
        let by_curve = times.curve().map(|curve| curve.micros_at(load.max(1.0)));
        by_curve.or_else(|| (times.count() >= REQUESTS_MIN).then(|| times.mean_seconds() * 1e6))
    }

    fn are_all_prompts_too_long(&self) -> bool {
        let long = self.kept.long_prompts;
        long.missed() >= REQUESTS_MIN && long.missed() > 0.9 * self.kept.by_prompt.count()
    }

    /// What operators see of it.
    pub(crate) fn plan(&self, hardware: Option<HardwareName>) -> TargetPlan {
        let targets = self.targets();
        let mut first_tokens = self.recent.first_token.total();
        first_tokens.merge(self.recent.long_prompts, 1.0);
        let each_token = self.recent.each_token.total();
        let curve = |results: &ByLoad, target: Option<u32>| {
            let points = results.tallies.iter().filter_map(|(load, tally)| {
                Some(LoadPoint { requests: *load, met_percent: target.and(met_percent(*tally))? })
            });
            points.collect()
        };
        TargetPlan {
            hardware,
            targets,
            slots: self.fit.slots,
            first_token_met_percent: targets.first_token_ms.and(met_percent(first_tokens)),
            each_token_met_percent: targets.each_token_ms.and(met_percent(each_token)),
            first_token_by_load: curve(&self.kept.first_token, targets.first_token_ms),
            each_token_by_load: curve(&self.kept.each_token, targets.each_token_ms),
            problems: self.problems(),
        }
    }

    /// The misses for which no replica is bought.
    fn problems(&self) -> Vec<String> {
        let targets = self.targets();
        let is_first_missed = self.is_missed[0] || self.are_all_prompts_too_long();
        let all = [
            ("the first token", targets.first_token_ms, is_first_missed),
            ("each token", targets.each_token_ms, self.is_missed[1]),
        ];
        let missed = all.into_iter().filter(|(.., is_missed)| *is_missed).filter_map(|(time, ms, _)| {
            Some(format!("even an idle replica misses the target of {} ms for {time}", ms?))
        });
        let mut problems = Vec::from_iter(missed);
        if !is_first_missed {
            problems.extend(self.explain_long_prompts());
        }
        problems
    }

    fn explain_long_prompts(&self) -> Option<String> {
        let missed = self.recent.long_prompts.missed();
        let share = missed / self.recent.by_prompt.count();
        let (_, tenant) = self.recent.longest_miss.as_ref()?;
        let tokens = self.fit.prompt_tokens_max?;
        let ms = self.targets().first_token_ms?;
        (missed >= bound::MISSES_MIN && share > self.targets().allowed_share()).then(|| {
            format!(
                "{:.0} % of the requests miss the target of {ms} ms for the first token with prompts of more than \
                 {tokens} tokens, the longest from the tenant {tenant}",
                100.0 * share
            )
        })
    }
}

fn met_percent(tally: types::attainment::Tally) -> Option<u8> {
    let share = 1.0 - tally.missed() / tally.requests();
    (tally.requests() >= REQUESTS_MIN).then_some((100.0 * share + 1e-6) as u8)
}

/// Keeps the stored number unless the measured one clearly differs.
fn steadied(stored: Option<u32>, measured: Option<f64>) -> Option<u32> {
    let differs = |new: &f64| stored.is_none_or(|old| (new / f64::from(old)).ln().abs() > STEADY_WITHIN);
    measured.filter(differs).map(|new| new.round().max(1.0) as u32).or(stored)
}

/// After a change of the mix of requests, the new results outweigh the old ones within this time.
const FADES_IN: Duration = Duration::from_secs(600);
/// Results are kept at least until this many misses would be allowed among them.
const MISSES_KEPT: f64 = 50.0;
/// A prompt is too long if it needs more of the target for itself, since any wait would make it miss.
const OWN_PROMPT_SHARE: f64 = 0.75;
/// The share of its slots that the planner's margin lets a replica use.
const USUAL_LOAD: f64 = 0.8;
/// One minute in twenty may miss.
const MINUTES_MISSED: f64 = 1.0 / 30.0;
const CAUTION_PER_MINUTE: f64 = 0.02;
const CAUTION_MIN: f64 = 0.8;
const STRETCH_MAX: f64 = 4.0;
const CLEARLY_MORE: f64 = 1.25;
const STEADY_WITHIN: f64 = 0.1;
const CHANGES_EVERY: Duration = Duration::from_secs(60);
/// A kind that has not reached its bound by then is judged by the slots that it has.
const MEASURED_IN: Duration = Duration::from_mins(30);
/// Its requests end, and edges report them for up to two windows.
const BACKLOG_REPORTED_FOR: Duration = Duration::from_secs(90);
const MISSED_ALONE_FOR: Duration = Duration::from_hours(6);
const REQUESTS_MIN: f64 = 20.0;
