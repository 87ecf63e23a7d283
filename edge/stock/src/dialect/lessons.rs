//! Finds out by probes what a server rejects, and remembers that, so that later requests are right the first time.
//!
//! A client chooses most of its request, and with that what the server says. So its rejection is only a reason to probe.
//! A lesson says: the server keeps rejecting the edge's own request with these fields and values, and this change helps.

use super::change::Change;
use super::probe::Probe;
use super::{Dialect, Negotiation, quirks};
use openai::reply::ServerError;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use types::{ModelName, Monotonic};

/// What the probes of one server have shown.
#[derive(Debug, Default)]
pub struct Lessons(Mutex<BTreeMap<ModelName, Vec<Finding>>>);

#[derive(Debug, Clone)]
pub struct Lesson {
    pub model: ModelName,
    pub change: Change,
    pub expires_in: Duration,
    pub(super) sample: Arc<str>,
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
    Accepted,
    Rejected(Box<ServerError>),
    /// It was late, or the server has failed.
    Unclear,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// With the change that is remembered.
    Needed(Change),
    Needless,
    Unknown,
}

#[derive(Debug, Clone)]
struct Finding {
    tested: Change,
    sample: Arc<str>,
    dialect: Dialect,
    verdict: Verdict,
    found_at: Monotonic,
    /// When its probe is due again.
    until: Monotonic,
}

impl Lessons {
    pub fn has_any(&self, model: &ModelName) -> bool {
        self.all().get(model).is_some_and(|all| all.iter().any(|it| matches!(it.verdict, Verdict::Needed(_))))
    }

    pub fn list(&self, now: Monotonic) -> Vec<Lesson> {
        self.all()
            .iter()
            .flat_map(|(model, all)| all.iter().filter_map(move |it| it.lesson(model, now)))
            .collect()
    }

    /// Records that the server has accepted a request.
    pub fn accepted(&self, model: &ModelName, negotiation: &Negotiation) {
        for change in negotiation.disproved() {
            self.all().entry(model.clone()).or_default().retain(|it| it.verdict != Verdict::Needed(change));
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
    /// The lessons that hold. One that is due ends, unless the server still rejects its probe.
    pub async fn checked(&self) -> Vec<Lesson> {
        let now = self.now;
        let claim = |all: &mut Vec<Finding>| {
            let due = all.iter_mut().find(|it| it.until <= now)?;
            due.until = now + now.since(due.found_at).clamp(CHECKED_AFTER, CHECKED_EVERY);
            Some(due.clone())
        };
        while let Some(due) = self.edit(claim) {
            if !matches!(self.ask(&due.sample, due.dialect).await, Reply::Rejected(_)) {
                self.edit(|all| all.retain(|it| !it.is_about(due.tested, &due.sample)));
            }
        }
        self.edit(|all| all.iter().filter_map(|it| it.lesson(self.model, now)).collect())
    }

    pub(super) async fn verdict(&self, tested: Change, sample: Option<&str>, dialect: Dialect) -> Verdict {
        let Some(sample) = sample.filter(|_| tested != Change::NoLimit || dialect.room.is_none()) else {
            return Verdict::Needless;
        };
        let known = self.edit(|all| {
            let is_full = all.iter().filter(|it| !it.tested.is_guessed()).count() >= FINDINGS_MAX;
            let known = all.iter().find(|it| it.is_about(tested, sample)).map(|it| it.verdict);
            known.or((is_full && !tested.is_guessed()).then_some(Verdict::Needless))
        });
        if let Some(known) = known {
            return known;
        }
        let verdict = self.examine(tested, sample, dialect).await;
        let until = self.now + if verdict == Verdict::Needless { CHECKED_EVERY } else { CHECKED_AFTER };
        self.edit(|all| {
            // A probe may have been rejected for what the edge has just learned.
            all.retain(|it| it.verdict != Verdict::Unknown || !matches!(verdict, Verdict::Needed(_)));
            all.push(Finding { tested, sample: sample.into(), dialect, verdict, found_at: self.now, until });
        });
        verdict
    }

    /// The server accepts at most two of these probes, and rejections cost nothing.
    async fn examine(&self, change: Change, sample: &str, dialect: Dialect) -> Verdict {
        let error = match self.ask(sample, dialect).await {
            Reply::Rejected(error) => error,
            Reply::Accepted => return Verdict::Needless,
            Reply::Unclear => return Verdict::Unknown,
        };
        let named = change.shown_by(&error, Probe::new(&self.served_name, sample, dialect).limit());
        let repeats = match (named, change) {
            // Without its limit, the probe might generate for long.
            (Some(_), Change::NoLimit) => 1,
            (None, _) if !change.is_guessed() => return Verdict::Unknown,
            _ => match (named, self.ask(sample, change.applied_to(dialect)).await) {
                (Some(_), Reply::Rejected(other)) if other.is_like(&error) => return Verdict::Unknown,
                (Some(_), _) => 1,
                (None, Reply::Accepted) if change.loses() || change == quirks::RENAMES_LIMIT => {
                    REPEATS_FOR_LOSS
                }
                (None, Reply::Accepted) => 2,
                (None, _) => return Verdict::Unknown,
            },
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

    /// Runs `edit` on the findings that have not expired.
    fn edit<T>(&self, edit: impl FnOnce(&mut Vec<Finding>) -> T) -> T {
        let mut all = self.lessons.all();
        let findings = all.entry(self.model.clone()).or_default();
        findings.retain(|it| self.now < it.until || it.lesson(self.model, self.now).is_some());
        edit(findings)
    }
}

impl Finding {
    fn is_about(&self, tested: Change, sample: &str) -> bool {
        self.tested == tested && *self.sample == *sample
    }

    fn lesson(&self, model: &ModelName, now: Monotonic) -> Option<Lesson> {
        let Verdict::Needed(change) = self.verdict else { return None };
        let expires_in = (self.found_at + REMEMBERED).since(now);
        (!expires_in.is_zero()).then(|| Lesson {
            model: model.clone(),
            change,
            expires_in,
            sample: self.sample.clone(),
        })
    }
}

/// A server that rejects a quarter of all requests at random passes for a strict one less than once in a million times.
const REPEATS_FOR_LOSS: u32 = 9;
/// A lesson is checked when it has doubled its age, but within these times.
const CHECKED_AFTER: Duration = Duration::from_secs(60);
const CHECKED_EVERY: Duration = Duration::from_secs(600);
const REMEMBERED: Duration = Duration::from_secs(24 * 3600);
/// For each model, since clients choose values such as the temperature. Beyond it, requests are sent twice.
const FINDINGS_MAX: usize = 32;
