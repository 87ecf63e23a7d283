//! Finds out by probes what a server rejects, and remembers that, so that later requests are right the first time.
//!
//! A client chooses most of its request, and with that what the server says. So a lesson needs two things: the server keeps
//! rejecting the edge's own request with these fields and values, and the change has helped a request of this tenant.

use super::change::{Change, Trial};
use super::probe::{self, Probe};
use super::{Dialect, Negotiation, quirks};
use openai::reply::ServerError;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use types::{ModelName, Monotonic, TenantName};

/// What the probes of one server have shown.
#[derive(Debug, Default)]
pub struct Lessons(Mutex<BTreeMap<ModelName, Vec<Finding>>>);

/// A lesson as operators see it.
#[derive(Debug, Clone)]
pub struct Lesson {
    pub model: ModelName,
    pub change: Change,
    pub tenants: usize,
    pub expires_in: Duration,
}

/// Sends probes for one model of a server.
pub struct Prober<'a, Send> {
    pub lessons: &'a Lessons,
    pub model: &'a ModelName,
    pub served_name: String,
    pub now: Monotonic,
    pub send: Send,
}

#[derive(Debug)]
pub enum Reply {
    /// Or it waits for a slot.
    Accepted,
    Rejected(Box<ServerError>),
    Failed,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// With the change that is remembered.
    Needed(Change),
    Needless,
    Unknown,
}

#[derive(Debug)]
struct Finding {
    trial: Trial,
    dialect: Dialect,
    verdict: Verdict,
    tenants: BTreeSet<TenantName>,
    found_at: Monotonic,
    /// When its probe is due again.
    until: Monotonic,
}

impl Lessons {
    /// What has helped the tenant's requests.
    pub fn for_tenant(&self, model: &ModelName, tenant: &TenantName) -> Vec<Trial> {
        let all = self.all();
        let own = all.get(model).into_iter().flatten().filter(|it| it.tenants.contains(tenant));
        own.map(|it| it.trial.clone()).collect()
    }

    pub fn list(&self, now: Monotonic) -> Vec<Lesson> {
        let lesson = |model: &ModelName, it: &Finding| {
            let (tenants, expires_in) = (it.tenants.len(), (it.found_at + REMEMBERED).since(now));
            let lesson = Lesson { model: model.clone(), change: it.trial.change, tenants, expires_in };
            (tenants > 0 && !expires_in.is_zero()).then_some(lesson)
        };
        self.all()
            .iter()
            .flat_map(|(model, all)| all.iter().filter_map(move |it| lesson(model, it)))
            .collect()
    }

    /// Records that the server has accepted a request.
    pub fn accepted(&self, model: &ModelName, tenant: &TenantName, negotiation: &Negotiation) {
        if negotiation.steps.is_empty() && !negotiation.has_started_over {
            return;
        }
        let mut all = self.all();
        let findings = all.entry(model.clone()).or_default();
        findings.retain(|it| !negotiation.has_disproved(&it.trial));
        let has_helped = |it: &&mut Finding| it.is_needed() && negotiation.steps.contains(&it.trial);
        for Finding { tenants, .. } in findings.iter_mut().filter(has_helped) {
            if tenants.len() == TENANTS_MAX {
                tenants.pop_first();
            }
            tenants.insert(tenant.clone());
        }
    }

    pub fn forget(&self) {
        self.all().clear();
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<ModelName, Vec<Finding>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<Sent: Future<Output = Reply>, Send: Fn(Probe) -> Sent> Prober<'_, Send> {
    /// What is known. A change that was needed is probed again when that is due.
    pub(super) async fn known(&self, trial: &Trial) -> Option<Verdict> {
        let (verdict, due) = self.edit(|all| {
            let known = all.iter_mut().find(|it| it.trial == *trial)?;
            let due = (known.until <= self.now).then_some(known.dialect);
            if due.is_some() {
                known.until = self.now + self.now.since(known.found_at).clamp(CHECKED_AFTER, CHECKED_EVERY);
            }
            Some((known.verdict, due))
        })?;
        if let Some((dialect, sample)) = due.zip(trial.sample.as_ref())
            && !matches!(self.ask(sample, dialect).await, Reply::Rejected(_))
        {
            self.edit(|all| all.retain(|it| it.trial != *trial));
            return None;
        }
        Some(verdict)
    }

    /// One probe with all that these would test. Most servers accept it, and need no others.
    pub(super) async fn rule_out(&self, trials: &[&Trial], dialect: Dialect) {
        let samples: Vec<_> = trials.iter().filter_map(|it| it.sample.as_deref()).collect();
        if samples.len() > 1 && matches!(self.ask(&probe::merged(&samples), dialect).await, Reply::Accepted) {
            trials.iter().for_each(|trial| self.record(trial, dialect, Verdict::Needless));
        }
    }

    pub(super) async fn verdict(&self, trial: &Trial, dialect: Dialect) -> Verdict {
        if let Some(known) = self.known(trial).await {
            return known;
        }
        let Some(sample) = trial.sample.as_deref().filter(|_| self.has_room(trial)) else {
            return Verdict::Needless;
        };
        // So that concurrent requests do not send the same probes.
        self.record(trial, dialect, Verdict::Unknown);
        let verdict = self.examine(trial.change, sample, dialect).await;
        self.record(trial, dialect, verdict);
        verdict
    }

    /// The server accepts at most two of these probes, and rejections cost nothing.
    async fn examine(&self, change: Change, sample: &str, dialect: Dialect) -> Verdict {
        let error = match self.ask(sample, dialect).await {
            Reply::Rejected(error) => error,
            Reply::Accepted => return Verdict::Needless,
            Reply::Failed => return Verdict::Unknown,
        };
        let named = change.shown_by(&error, Probe::new(&self.served_name, sample, dialect).limit());
        // The probe's own low limit may be the cause, as at a gateway that turns an effort into a budget of tokens.
        if change.loses()
            && error.words().contains("tokens")
            && let Some(roomy) = probe::with_room_to_think(sample)
            && matches!(self.ask(&roomy, dialect).await, Reply::Accepted)
        {
            return Verdict::Needless;
        }
        let helps = async || matches!(self.ask(sample, change.applied_to(dialect)).await, Reply::Accepted);
        let repeats = match named {
            Some(_) => 1,
            None if !change.is_guessed() || !helps().await => return Verdict::Unknown,
            None if change.loses() || change == quirks::RENAMES_LIMIT => REPEATS_FOR_LOSS,
            None => 2,
        };
        for _ in 0..repeats {
            if !matches!(self.ask(sample, dialect).await, Reply::Rejected(again) if again.is_like(&error)) {
                return Verdict::Needless;
            }
        }
        Verdict::Needed(named.unwrap_or(change))
    }

    fn ask(&self, sample: &str, dialect: Dialect) -> Sent {
        (self.send)(Probe::new(&self.served_name, sample, dialect))
    }

    fn has_room(&self, trial: &Trial) -> bool {
        let chosen =
            |all: &mut Vec<Finding>| all.iter().filter(|it| !it.trial.change.has_few_probes()).count();
        trial.change.has_few_probes() || self.edit(chosen) < FINDINGS_MAX
    }

    fn record(&self, trial: &Trial, dialect: Dialect, verdict: Verdict) {
        let (found_at, tenants, has_room) = (self.now, BTreeSet::new(), self.has_room(trial));
        let (until, is_needed) = match verdict {
            Verdict::Needed(_) => (found_at + CHECKED_AFTER, true),
            Verdict::Needless => (found_at + CHECKED_EVERY, false),
            Verdict::Unknown => (found_at + UNKNOWN_FOR, false),
        };
        self.edit(|all| {
            let is_known = all.iter().any(|it| it.trial == *trial);
            // A probe may have been rejected for what the edge has just learned.
            all.retain(|it| it.trial != *trial && !(is_needed && it.verdict == Verdict::Unknown));
            all.extend((is_known || has_room).then(|| Finding {
                trial: trial.clone(),
                dialect,
                verdict,
                tenants,
                found_at,
                until,
            }));
        });
    }

    /// Runs `edit` on the findings that have not expired.
    fn edit<T>(&self, edit: impl FnOnce(&mut Vec<Finding>) -> T) -> T {
        let mut all = self.lessons.all();
        let findings = all.entry(self.model.clone()).or_default();
        findings.retain(|it| self.now < if it.is_needed() { it.found_at + REMEMBERED } else { it.until });
        edit(findings)
    }
}

impl Finding {
    fn is_needed(&self) -> bool {
        matches!(self.verdict, Verdict::Needed(_))
    }
}

/// A server that rejects a quarter of all requests at random passes for a strict one less than once in a million times.
const REPEATS_FOR_LOSS: u32 = 9;
/// A lesson is checked when it has doubled its age, but within these times.
const CHECKED_AFTER: Duration = Duration::from_secs(60);
const CHECKED_EVERY: Duration = Duration::from_secs(600);
const REMEMBERED: Duration = Duration::from_secs(24 * 3600);
const UNKNOWN_FOR: Duration = Duration::from_secs(5);
/// For each model, since clients choose values such as the temperature. Beyond it, requests are sent twice.
const FINDINGS_MAX: usize = 32;
/// For each finding. A tenant that is forgotten only pays another rejection.
const TENANTS_MAX: usize = 1024;
