//! Notices API keys that may have leaked: those whose use is suddenly five times their own peak of the past week.
//!
//! What the subject of a token does counts against that subject, and not against the key that all its colleagues have.
//!
//! Use is measured over all edges, in this minute and the last. It becomes part of the peak after one to two hours. So
//! a burst cannot excuse itself, and a tenant that has grown is not suspected again the next day. What begins with an
//! operator's change has one of the [`excuses`] for that time.

pub mod excuses;

use crate::activity::{Activity, Measure};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::mem::take;
use types::{KeyId, Principal, SubjectId, TenantName, UnixMs};

/// Compares the use of each key with its past, or that of each subject. A voter saves it, since it takes a week to learn.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct AbuseDetector {
    /// Nothing is known of the time before.
    since: UnixMs,
    /// The result of the last round.
    now: UnixMs,
    /// In this minute, and together with the last.
    #[serde(skip)]
    recent: BTreeMap<Principal, [Activity; 2]>,
    /// By hours since 1970; older ones count as the first of their day. Only for keys that have come near a floor.
    peaks: BTreeMap<Principal, BTreeMap<u64, Amounts>>,
    /// The highest among the keys of each tenant. A new key may take the place of any of them.
    #[serde(default)]
    peaks_of_tenants: BTreeMap<TenantName, BTreeMap<u64, Amounts>>,
    suspicions: BTreeMap<Principal, Suspicion>,
}

/// Why a key is listed as suspicious.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Suspicion {
    pub key: KeyId,
    /// Set if it is about one subject of the key's tokens. Only that subject is suspended then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<SubjectId>,
    pub tenant: TenantName,
    pub measure: Measure,
    /// The most within two minutes.
    pub amount: u64,
    /// The same in the week before.
    pub peak: u64,
    pub since_unix_ms: UnixMs,
    /// When it was last that high. The key is listed for a day after that.
    pub last_unix_ms: UnixMs,
    /// False if the voter has watched the key for less than a week, and for less than its life. It is not suspended then.
    pub is_peak_known: bool,
    /// Whether the key has been suspended since. If an operator has ended that, it is not suspended again.
    pub was_suspended: bool,
}

/// What the intent says about a key: its tenant, its age, and whether it or its subject is suspended.
pub struct KeyFacts {
    pub tenant: TenantName,
    pub created: UnixMs,
    pub is_suspended: bool,
    /// By [`Measure`]: whether a recent change explains a rise.
    pub is_excused: [bool; 3],
}

/// By [`Measure`].
type Amounts = [u64; 3];

impl AbuseDetector {
    /// Comes before the activity of each round. `known` returns `None` for a key that does not exist.
    pub fn round(&mut self, now: UnixMs, known: impl Fn(Principal) -> Option<KeyFacts>) {
        let before = std::mem::replace(&mut self.now, now);
        // A voter that was away has missed peaks.
        if now.0.abs_diff(before.0) > DAY_MS {
            self.since = now;
        }
        for _ in 0..(now.0 / MINUTE_MS).abs_diff(before.0 / MINUTE_MS).min(2) {
            self.recent.retain(|_, [minute, both]| {
                *both = take(minute);
                *both != Activity::default()
            });
        }
        if now.0 / HOUR_MS != before.0 / HOUR_MS {
            self.peaks.retain(|key, peaks| {
                age(peaks, now.0 / HOUR_MS);
                !peaks.is_empty() && known(*key).is_some()
            });
            self.peaks_of_tenants.retain(|_, peaks| {
                age(peaks, now.0 / HOUR_MS);
                !peaks.is_empty()
            });
        }
        self.suspicions.retain(|key, suspicion| {
            let Some(known) = known(*key) else { return false };
            suspicion.was_suspended |= known.is_suspended;
            now.0.abs_diff(suspicion.last_unix_ms.0) < DAY_MS
        });
    }

    pub fn add(&mut self, sender: Principal, more: &Activity, known: impl Fn(Principal) -> Option<KeyFacts>) {
        if self.recent.len() >= ACTIVE_MAX && !self.recent.contains_key(&sender) {
            return;
        }
        let recent = self.recent.entry(sender).or_default();
        recent.iter_mut().for_each(|activity| activity.add(more));
        let (amounts, now) = (Measure::ALL.map(|measure| recent[1].amount(measure)), self.now);
        // A lower peak changes no verdict.
        let matters = Measure::ALL.into_iter().any(|it| amounts[it as usize] > it.floor() / FACTOR);
        let Some(KeyFacts { tenant, created, is_suspended, is_excused }) =
            matters.then(|| known(sender)).flatten()
        else {
            return;
        };
        let (hour, mut peak) = (now.0 / HOUR_MS, Amounts::default());
        let (own, of_tenant) =
            (self.peaks.entry(sender).or_default(), self.peaks_of_tenants.entry(tenant.clone()).or_default());
        // Nothing tells the age of a subject, so each counts as new.
        let is_new = sender.subject.is_some() || now.0 < created.0.saturating_add(WEEK_MS);
        for (peaks, counts) in [(own, true), (of_tenant, is_new)] {
            raise(peaks.entry(hour).or_default(), amounts);
            peaks
                .range(..hour.saturating_sub(1))
                .filter(|_| counts)
                .for_each(|(_, amounts)| raise(&mut peak, *amounts));
        }

        let is_excessive = |it: &Measure| {
            !is_excused[*it as usize]
                && amounts[*it as usize] >= it.floor().max(peak[*it as usize].saturating_mul(FACTOR))
        };
        let has_watched = |ms: u64| self.since <= created || self.since.0.saturating_add(ms) <= now.0;
        let Some(measure) = Measure::ALL.into_iter().find(is_excessive).filter(|_| has_watched(2 * HOUR_MS))
        else {
            return;
        };
        let (amount, peak, is_peak_known) =
            (amounts[measure as usize], peak[measure as usize], has_watched(WEEK_MS));
        let has_room = self.suspicions.len() < SUSPICIONS_MAX;
        match self.suspicions.get_mut(&sender) {
            Some(listed) => {
                listed.last_unix_ms = now;
                listed.amount = listed.amount.max(amounts[listed.measure as usize]);
            }
            None if has_room => {
                let (since_unix_ms, last_unix_ms, was_suspended) = (now, now, is_suspended);
                let new = Suspicion {
                    key: sender.key,
                    subject: sender.subject,
                    tenant,
                    measure,
                    amount,
                    peak,
                    since_unix_ms,
                    last_unix_ms,
                    is_peak_known,
                    was_suspended,
                };
                self.suspicions.insert(sender, new);
            }
            None => {}
        }
    }

    /// The latest first.
    pub fn suspicions(&self) -> Vec<Suspicion> {
        let mut all = Vec::from_iter(self.suspicions.values().cloned());
        all.sort_by_key(|suspicion| Reverse(suspicion.last_unix_ms));
        all
    }
}

impl Suspicion {
    /// Whether the key is to be suspended, if its tenant's policy asks for that. Old news suspends nothing, so setting
    /// the policy does not hit the keys that were listed before.
    pub fn calls_for_suspension(&self, now: UnixMs) -> bool {
        self.is_peak_known && !self.was_suspended && now.0.abs_diff(self.last_unix_ms.0) < MINUTE_MS
    }

    /// Such as `50 networks in two minutes, against a peak of 2`.
    pub fn in_words(&self) -> String {
        let Self { measure, amount, peak, .. } = self;
        let unit = if *measure == Measure::Blocked { "blocked requests" } else { measure.as_str() };
        let least = measure.floor() / FACTOR;
        let peak = if *peak > least { peak.to_string() } else { format!("at most {least}") };
        let by = self.subject.map(|subject| format!(" by subject {subject}")).unwrap_or_default();
        format!("{amount} {unit} in two minutes{by}, against a peak of {peak}")
    }
}

fn age(peaks: &mut BTreeMap<u64, Amounts>, hour: u64) {
    for (at, amounts) in take(peaks) {
        // Whole days are kept, so a weekly job still meets its last run.
        if (hour / 24).abs_diff(at / 24) <= WEEK_MS / DAY_MS {
            raise(peaks.entry(if at + 1 < hour { at - at % 24 } else { at }).or_default(), amounts);
        }
    }
}

fn raise(peak: &mut Amounts, amounts: Amounts) {
    *peak = std::array::from_fn(|at| peak[at].max(amounts[at]));
}

const FACTOR: u64 = 5;
const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const DAY_MS: u64 = 24 * HOUR_MS;
const WEEK_MS: u64 = 7 * DAY_MS;
/// They take some 100 MB.
const ACTIVE_MAX: usize = 400_000;
/// Each status has them all.
const SUSPICIONS_MAX: usize = 2_000;

#[cfg(test)]
mod tests;
