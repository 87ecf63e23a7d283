//! Remembers when each finding began and ended.

use crate::Finding;
use crate::abuse::Suspicion;
use crate::budget::Warnings;
use crate::finding::FindingId;
use crate::graph::Link;
use crate::health::Healths;
use crate::watch::Trouble;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::time::Duration;
use types::UnixMs;
use types::access::AuditEntry;

/// In the order in which they were first seen.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Journal(Vec<Episode>);

/// A finding, with its latest text.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Episode {
    #[serde(flatten)]
    pub finding: Finding,
    /// When it was last seen.
    pub until_unix_ms: UnixMs,
    pub has_ended: bool,
}

/// What a voter contributes to the findings of this moment.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Current {
    pub troubles: Vec<Trouble>,
    pub suspicions: Vec<Suspicion>,
    /// `None` from an older voter.
    pub dependencies: Option<Healths>,
    pub budgets: Warnings,
    /// Those of the last minutes, or since a failing dependency has last worked. The newest come first.
    pub changes: Vec<AuditEntry>,
    /// What the tenants in trouble need, since a status reads no tenants.
    pub links: Vec<Link>,
    /// As of its last look, for their dates.
    pub findings: Vec<Finding>,
}

impl Journal {
    /// `findings` are all that there are now. Returns whether an episode has begun or ended.
    pub fn observe(&mut self, mut findings: Vec<Finding>, now: UnixMs) -> bool {
        let ended_before = Vec::from_iter(self.0.iter().map(|episode| episode.has_ended));
        self.0.iter_mut().for_each(|episode| episode.has_ended = true);
        // If they are too many, causes and what clients get come before the nodes of a lost region.
        findings.sort_by_key(|finding| {
            (!finding.is_fault, finding.caused_by.is_some() && finding.cause.is_empty())
        });
        for finding in findings.into_iter().take(OPEN_MAX) {
            let since = finding.since_unix_ms.unwrap_or(now).min(now);
            let latest = self.0.iter().rposition(|it| it.finding.is_same(&finding));
            let continued = latest.filter(|at| {
                let (Episode { finding: before, until_unix_ms, .. }, was_open) =
                    (&self.0[*at], ended_before.get(*at) != Some(&true));
                // A certificate that was about to expire for weeks has only been a fault since it has.
                let is_same_stage =
                    before.is_fault == finding.is_fault || finding.is_fault && since < *until_unix_ms;
                let is_same_run = if before.cause == finding.cause {
                    was_open || since < *until_unix_ms + FLAPS_WITHIN
                } else {
                    since < *until_unix_ms
                };
                is_same_stage && is_same_run || !self.0[*at].has_ended
            });
            match continued.map(|at| &mut self.0[at]) {
                Some(Episode { has_ended: false, .. }) => {}
                Some(episode) => {
                    let since = episode.since().min(since);
                    *episode =
                        Episode { finding: finding.since(Some(since)), until_unix_ms: now, has_ended: false };
                }
                None => self.0.push(Episode {
                    finding: finding.since(Some(since)),
                    until_unix_ms: now,
                    has_ended: false,
                }),
            }
        }
        let has_changed = !self.0.iter().map(|episode| episode.has_ended).eq(ended_before);
        // By count and not by age, so that a clock that steps forward erases nothing. Warnings go first.
        while self.0.len() > EPISODES_MAX {
            let warnings = self.0.iter().filter(|it| !it.finding.is_fault).count();
            let is_fault = warnings <= EPISODES_MAX / 2;
            self.0.remove(
                self.0.iter().position(|it| it.has_ended && it.finding.is_fault == is_fault).unwrap_or(0),
            );
        }
        has_changed
    }

    pub fn open(&self) -> impl Iterator<Item = &Finding> {
        self.0.iter().filter(|episode| !episode.has_ended).map(|episode| &episode.finding)
    }

    /// The episodes that overlap a period.
    pub fn between(&self, from: UnixMs, until: UnixMs) -> Vec<Episode> {
        let overlaps = |it: &&Episode| it.since() <= until && (from <= it.until_unix_ms || !it.has_ended);
        self.0.iter().filter(overlaps).cloned().collect()
    }
}

impl Episode {
    pub fn since(&self) -> UnixMs {
        self.finding.since_unix_ms.unwrap_or(self.until_unix_ms)
    }

    pub fn is_effect_of(&self, other: &Self) -> bool {
        let is_named =
            |cause: &FindingId| cause.kind == other.finding.kind && cause.subject == other.finding.subject;
        self.finding.caused_by.as_ref().is_some_and(is_named)
            && other.since() <= self.until_unix_ms
            && self.since() <= other.until_unix_ms
    }

    /// Joins what several voters have seen of the same. The newest come first.
    pub fn merge(mut all: Vec<Self>) -> Vec<Self> {
        all.sort_by_cached_key(|it| {
            (it.finding.kind.clone(), it.finding.subject.clone(), it.finding.is_fault, it.since())
        });
        all.dedup_by(|later, kept| {
            let pause = if later.finding.cause == kept.finding.cause { FLAPS_WITHIN } else { Duration::ZERO };
            let is_same = later.finding.is_same(&kept.finding)
                && later.finding.is_fault == kept.finding.is_fault
                && later.since() < kept.until_unix_ms + pause;
            if is_same && later.until_unix_ms > kept.until_unix_ms {
                later.finding.since_unix_ms = kept.finding.since_unix_ms;
                std::mem::swap(later, kept);
            }
            is_same
        });
        all.sort_by_key(|episode| Reverse(episode.since()));
        all
    }
}

/// The nodes of a lost region would push all else out.
const OPEN_MAX: usize = 200;
/// About 1 MB.
const EPISODES_MAX: usize = 2_000;
/// What comes back within this time has not ended.
const FLAPS_WITHIN: Duration = Duration::from_secs(30);

#[cfg(test)]
mod tests {
    use super::*;

    /// Capitals are faults. Returns each episode as its subject, its start, and its end if it has one.
    fn after(observations: &[(u64, &str)]) -> Vec<Episode> {
        let mut journal = Journal::default();
        for (second, letters) in observations {
            let finding = |letter: char| Finding {
                is_fault: letter.is_uppercase(),
                ..Finding::fault(format!("at {second}"), "").local("k", letter.to_lowercase())
            };
            journal.observe(letters.chars().map(finding).collect(), UnixMs(second * 1_000));
        }
        journal.0
    }

    fn shown(episodes: Vec<Episode>) -> String {
        let one = |it: Episode| {
            let until = if it.has_ended { (it.until_unix_ms.0 / 1_000).to_string() } else { String::new() };
            format!("{}:{}-{until}", it.finding.subject, it.since().0 / 1_000)
        };
        Vec::from_iter(episodes.into_iter().map(one)).join(" ")
    }

    #[test]
    fn a_finding_keeps_its_date_until_it_has_really_ended() {
        for (observations, expected, why) in [
            (&[(10, "A"), (13, "AAB"), (16, "B")][..], "a:10-13 b:13-", "its text changes"),
            (&[(10, "A"), (13, ""), (16, "A"), (19, ""), (90, "A")], "a:10-16 a:90-", "it flaps"),
            (&[(10, "A"), (900, "A")], "a:10-", "the voter was down"),
            (&[(10, "a"), (13, "A")], "a:10-10 a:13-", "a warning becomes a fault"),
            (&[(900, "A"), (10, "A")], "a:10-", "the clock steps back"),
        ] {
            assert_eq!(shown(after(observations)), expected, "{why}");
        }
    }

    #[test]
    fn another_cause_is_another_episode_unless_the_errors_never_stopped() {
        let mut journal = Journal::default();
        for (now, since, cause) in [(10, 5, "failed"), (13, 5, "full"), (22, 18, "suspended")] {
            let finding = Finding { cause: cause.into(), ..Finding::fault("", "").local("k", "a") };
            journal.observe(vec![finding.since(Some(UnixMs(since * 1_000)))], UnixMs(now * 1_000));
        }
        assert_eq!(shown(Episode::merge(journal.0)), "a:18- a:5-13");
    }

    #[test]
    fn what_two_voters_have_seen_is_listed_once() {
        let (one, other) = (after(&[(10, "A"), (20, "A")]), after(&[(11, "A"), (40, "AB"), (43, "B")]));
        assert_eq!(shown(Episode::merge([one, other].concat())), "b:40- a:10-40");
    }

    #[test]
    fn warnings_that_come_and_go_push_no_fault_out() {
        let flapping =
            (1..2 * EPISODES_MAX as u64 + 20).map(|at| (at * 60, if at % 2 == 0 { "b" } else { "" }));
        let kept = after(&Vec::from_iter([(0, "A")].into_iter().chain(flapping)));
        assert_eq!((kept.len(), kept[0].finding.subject.as_str()), (EPISODES_MAX, "a"));
    }
}
