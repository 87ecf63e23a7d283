//! When an item is erased. That takes its expiry, an operator's order, or the end of a grace period.
//!
//! | The intent says | The item is |
//! |---|---|
//! | that an erasure covers it | erased now |
//! | nothing of its owner | hidden, and erased when it expires |
//! | that its owner keeps less than when it was stored | hidden from its new end on, and erased after the [`Grace`] period |

use crate::names::{Kind, Marker};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use types::UnixMs;
use types::intent::Revision;

/// What the intent says about one owner in one store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Standing {
    /// `None` if it has no such tenant.
    pub rule: Option<Rule>,
    pub erased_before: ErasedBefore,
}

/// For each scope, the revision before which an erasure covers what was stored.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ErasedBefore {
    pub files: Option<Revision>,
    pub transcripts: Option<Revision>,
    pub jobs: Option<Revision>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rule {
    /// `None` if the tenant may have no files in this store.
    pub keep: Option<Duration>,
    /// The same for transcripts and their exports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_transcripts: Option<Duration>,
    /// The store is outside of the tenant's regions, so it may have no jobs on idle GPUs there.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_outside: bool,
    /// The last change of the tenant or its policy.
    pub revision: Revision,
}

/// The stored form of a grace period. Any change of the tenant begins a new one, since the edge that sweeps may have
/// missed that the first was undone in between.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grace {
    rule: Rule,
    ends: UnixMs,
    /// An earlier rule whose period has ended. No later period keeps an item for longer than that allows.
    settled: Option<Rule>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fate {
    pub erased_at: UnixMs,
    /// From when its owner cannot reach it, if that is before its expiry.
    pub hidden_from: Option<UnixMs>,
}

/// The time by an edge's clock and by a voter's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Clocks {
    /// Nothing is over until this says so.
    pub earlier: UnixMs,
    /// Lifetimes count from this.
    pub later: UnixMs,
}

impl Clocks {
    pub fn new(one: UnixMs, other: UnixMs) -> Self {
        Self { earlier: one.min(other), later: one.max(other) }
    }
}

impl Grace {
    /// The period that holds under this rule: the `stored` one, or one that begins now.
    pub fn under(rule: Rule, stored: Option<Self>, period: Duration, now: Clocks) -> Self {
        if let Some(stored) = stored.filter(|stored| stored.rule == rule) {
            return stored;
        }
        let narrowed = stored.filter(|stored| rule.is_within(&stored.rule));
        let settled = narrowed.and_then(|it| if it.ends <= now.earlier { Some(it.rule) } else { it.settled });
        let ends = if period.is_zero() { UnixMs(0) } else { now.later + period };
        Self { rule, ends, settled }
    }
}

impl Rule {
    /// How long it keeps items of this kind.
    pub fn keeps(&self, kind: Kind) -> Option<Duration> {
        match kind {
            Kind::File | Kind::Job | Kind::Response | Kind::VectorStore | Kind::Indexing => self.keep,
            Kind::Transcripts | Kind::Export => self.keep_transcripts,
            Kind::GpuJob => (!self.is_outside).then_some(Duration::MAX),
        }
    }

    fn end(&self, marker: &Marker) -> UnixMs {
        self.keeps(marker.item.kind).map_or(UnixMs(0), |keep| marker.end(keep))
    }

    fn is_within(&self, other: &Self) -> bool {
        Kind::ALL.into_iter().all(|kind| self.keeps(kind) <= other.keeps(kind))
    }
}

impl Standing {
    pub fn is_erased(&self, marker: &Marker) -> bool {
        let order = match marker.item.kind {
            Kind::File | Kind::Job | Kind::Response | Kind::VectorStore | Kind::Indexing => {
                self.erased_before.files
            }
            Kind::Transcripts | Kind::Export => self.erased_before.transcripts,
            Kind::GpuJob => self.erased_before.jobs,
        };
        order.is_some_and(|order| marker.revision < order)
    }

    /// Whether its owner may use the item now.
    pub fn allows(&self, marker: &Marker, now: UnixMs) -> bool {
        !self.is_erased(marker) && self.rule.is_some_and(|rule| now < rule.end(marker).min(marker.until))
    }

    /// The fate of an item by all of its markers. A use of a vector store replaces those before it.
    pub fn fate_of_item(&self, markers: &[Marker], grace: Option<&Grace>, known: Revision) -> Option<Fate> {
        let last_use = markers.iter().map(|marker| marker.used).max()?;
        let counting = markers.iter().filter(|marker| marker.used == last_use);
        counting.map(|marker| self.fate(marker, grace, known)).min_by_key(|fate| fate.erased_at)
    }

    /// `grace` is the period [under](Grace::under) its rule. `known` is the revision of the intent: an edge that is behind
    /// the one which has stored the item would take a new tenant for a lost one.
    pub fn fate(&self, marker: &Marker, grace: Option<&Grace>, known: Revision) -> Fate {
        let kept = Fate { erased_at: marker.until, hidden_from: None };
        if self.is_erased(marker) {
            return Fate { erased_at: UnixMs(0), hidden_from: Some(UnixMs(0)) };
        }
        if marker.revision > known {
            return kept;
        }
        let Some(Grace { rule, ends, settled }) = grace else {
            return Fate { hidden_from: Some(UnixMs(0)), ..kept };
        };
        let end = rule.end(marker);
        if end >= marker.until {
            return kept;
        }
        let settled = settled.filter(|settled| marker.revision < settled.revision);
        let expiry = settled.map_or(marker.until, |settled| marker.until.min(settled.end(marker)));
        Fate { erased_at: expiry.min(end.max(*ends)), hidden_from: Some(end) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::names::Item;
    use proptest::prelude::*;
    use types::StoredId;

    const DAY: Duration = Duration::from_hours(24);

    fn at(day: u32) -> UnixMs {
        UnixMs(0) + day * DAY
    }

    fn rule(keep_days: Option<u32>, revision: u64) -> Rule {
        Rule { keep: keep_days.map(|days| days * DAY), revision: Revision(revision), ..Rule::default() }
    }

    fn files_before(files: Option<Revision>) -> ErasedBefore {
        ErasedBefore { files, ..ErasedBefore::default() }
    }

    fn file(day: u32, keep_days: u32, revision: u64) -> Marker {
        let id = StoredId::new("us".parse().unwrap(), at(day), [0; 10]);
        let item = Item { owner: "a.1".parse().unwrap(), subject: None, kind: Kind::File, id };
        Marker::new(item, at(day + keep_days), Revision(revision))
    }

    /// The day on which a file of day 0, which is kept for 30, is erased by daily sweeps. Each change has its day.
    fn erased_on(changes: &[(u32, Option<u32>)]) -> u32 {
        let mut grace = None;
        let is_erased = |day: &u32| {
            let latest = changes.iter().rfind(|(from, _)| from <= day);
            let rule = latest.map_or(rule(Some(30), 0), |(from, keep)| rule(*keep, u64::from(*from)));
            grace = Some(Grace::under(rule, grace, 3 * DAY, Clocks::new(at(*day), at(*day))));
            let standing = Standing { rule: Some(rule), erased_before: ErasedBefore::default() };
            standing.fate(&file(0, 30, 0), grace.as_ref(), Revision(99)).erased_at <= at(*day)
        };
        (1..).find(is_erased).unwrap()
    }

    #[test]
    fn a_change_erases_after_three_days_and_never_beyond_the_earlier_expiry() {
        assert_eq!(erased_on(&[]), 30);
        assert_eq!(erased_on(&[(5, None)]), 8);
        assert_eq!(erased_on(&[(29, None)]), 30);
        assert_eq!(erased_on(&[(5, None), (7, Some(30))]), 30, "undone in time");
        assert_eq!(erased_on(&[(5, None), (7, Some(30)), (20, None)]), 23, "a new period");
        assert_eq!(erased_on(&[(5, Some(2))]), 8);
        assert_eq!(erased_on(&[(1, Some(10))]), 10);
        assert_eq!(erased_on(&[(1, Some(10)), (9, None)]), 10, "ten days were settled");
        assert_eq!(erased_on(&[(1, Some(10)), (5, Some(30)), (9, None)]), 12);
    }

    #[test]
    fn an_unknown_owner_is_no_order_and_an_order_spares_what_came_after_it() {
        let erased_at = |erased_before: Option<u64>, stored_at| {
            let standing = Standing { rule: None, erased_before: files_before(erased_before.map(Revision)) };
            standing.fate(&file(0, 30, stored_at), None, Revision(99)).erased_at
        };
        assert_eq!(
            [erased_at(None, 4), erased_at(Some(5), 4), erased_at(Some(5), 5)],
            [at(30), at(0), at(30)]
        );
    }

    #[test]
    fn an_edge_that_is_behind_the_one_that_has_stored_an_item_waits_for_its_expiry() {
        let gone = rule(None, 0);
        let grace = Grace::under(gone, None, Duration::ZERO, Clocks::new(at(1), at(1)));
        let standing = Standing { rule: Some(gone), erased_before: ErasedBefore::default() };
        let erased_at = |known| standing.fate(&file(0, 30, 20), Some(&grace), Revision(known)).erased_at;
        assert_eq!([erased_at(19), erased_at(20)], [at(30), at(0)]);
    }

    #[test]
    fn a_vector_store_lasts_from_its_last_use() {
        let item = Item { kind: Kind::VectorStore, ..file(0, 30, 0).item };
        let used_on = |day, lifetime| {
            let marker =
                Marker { used: Some(at(day)), ..Marker::new(item.clone(), at(day + lifetime), Revision(1)) };
            Marker::parse(&marker.name()).unwrap()
        };
        let erased_at = |markers: &[Marker], keep_days, erased_before| {
            let rule = rule(Some(keep_days), 2);
            let grace = Grace::under(rule, None, Duration::ZERO, Clocks::new(at(21), at(21)));
            let standing = Standing { rule: Some(rule), erased_before: files_before(erased_before) };
            standing.fate_of_item(markers, Some(&grace), Revision(99)).unwrap().erased_at
        };
        let both = [used_on(0, 30), used_on(20, 30)];
        assert_eq!(erased_at(&both, 30, None), at(50));
        assert_eq!(erased_at(&both, 5, None), at(25), "its tenant keeps less");
        assert_eq!(
            erased_at(&[used_on(0, 30), used_on(1, 2)], 30, None),
            at(3),
            "its client has shortened it"
        );
        assert_eq!(erased_at(&both, 30, Some(Revision(2))), at(0));
    }

    #[test]
    fn files_and_transcripts_each_have_their_own_time_and_their_own_orders() {
        let file = file(0, 30, 1);
        let transcripts =
            Marker { item: Item { kind: Kind::Transcripts, ..file.item.clone() }, ..file.clone() };
        let erased_at = |rule: Rule, erased_before| {
            let grace = Grace::under(rule, None, Duration::ZERO, Clocks::new(at(1), at(1)));
            let standing = Standing { rule: Some(rule), erased_before };
            [&file, &transcripts].map(|marker| standing.fate(marker, Some(&grace), Revision(99)).erased_at)
        };
        let both = Rule { keep_transcripts: Some(7 * DAY), ..rule(Some(30), 2) };
        let no_order = ErasedBefore::default();
        assert_eq!(erased_at(both, no_order), [at(30), at(7)]);
        assert_eq!(erased_at(Rule { keep: None, ..both }, no_order), [at(0), at(7)]);
        assert_eq!(erased_at(both, files_before(Some(Revision(2)))), [at(0), at(7)]);
        assert_eq!(
            erased_at(both, ErasedBefore { transcripts: Some(Revision(2)), ..no_order }),
            [at(30), at(0)]
        );
    }

    proptest! {
        /// One of the two clocks may be anywhere, and sweeps may be missed.
        #[test]
        fn nothing_is_erased_that_an_undone_change_would_bring_back(
            days in prop::collection::vec((prop::option::of(prop::option::of(1..40u32)), 0..400u32, any::<bool>()), 1..29),
        ) {
            let (mut current, mut changed_on, mut grace) = (rule(Some(30), 0), 0, None);
            // The last day on which the file could be read, or would have been with the rule of then.
            let mut allowed_on = 0;
            for (day, (change, wrong_day, is_swept)) in (1u32..).zip(days) {
                if current.keep.is_some_and(|keep| keep > (day - 1) * DAY) {
                    allowed_on = day - 1;
                }
                if let Some(keep) = change {
                    (current, changed_on) = (rule(keep, day.into()), day);
                }
                if !is_swept {
                    continue;
                }
                let now = Clocks::new(at(day), at(wrong_day));
                grace = Some(Grace::under(current, grace, 3 * DAY, now));
                let standing = Standing { rule: Some(current), erased_before: ErasedBefore::default() };
                let fate = standing.fate(&file(0, 30, 0), grace.as_ref(), Revision(99));
                if fate.erased_at <= now.earlier {
                    let has_settled = grace.is_some_and(|grace| grace.settled.is_some());
                    prop_assert!(fate.hidden_from <= Some(at(day)) && allowed_on < day);
                    prop_assert!(changed_on + 3 <= day || has_settled, "day {day}, changed on {changed_on}");
                    break;
                }
            }
        }
    }
}
