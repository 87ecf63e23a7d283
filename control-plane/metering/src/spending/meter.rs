//! Adds up what the planner finds to be spent in each round, until the ledger has it.
//!
//! Every voter plans, and so has the same sums. They are kept in slices of the wall clock, so a new leader goes on exactly
//! where the ledger has stopped.

use super::SpentUntil;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use types::spending::{Account, MS_A_DAY, MS_AN_HOUR, Spending, SpendingRates, Spent, SpentLine};
use types::{Monotonic, UnixMs};

#[derive(Debug, Default)]
pub struct SpendingMeter {
    /// The oldest first. The last one is still being added to.
    slices: VecDeque<Slice>,
    measured_at: Option<Monotonic>,
    /// When this voter began to count, and what was being spent then.
    first: Option<(UnixMs, SpendingRates)>,
}

#[derive(Debug)]
struct Slice {
    from_ms: u64,
    until_ms: u64,
    sums: BTreeMap<(u32, Account), Spent>,
}

impl SpendingMeter {
    /// Counts the time since the last call at these rates.
    pub fn add(&mut self, rates: &SpendingRates, counted: SpentUntil, now: Monotonic, wall: UnixMs) {
        let elapsed = self.measured_at.replace(now).map_or(Duration::ZERO, |before| now.since(before));
        let from_ms = wall.0 - wall.0 % SLICE_MS;
        self.first.get_or_insert_with(|| (wall, rates.clone()));
        // The clock may also have stepped back from the future.
        self.slices.retain(|slice| slice.from_ms >= counted.seen_at(wall).at.0 && slice.from_ms <= from_ms);
        if self.slices.back().is_none_or(|last| last.from_ms != from_ms) {
            self.slices.push_back(Slice { from_ms, until_ms: from_ms + SLICE_MS, sums: BTreeMap::new() });
        }
        if let Some(slice) = self.slices.back_mut() {
            let hours = elapsed.as_secs_f64() * 1_000.0 / MS_AN_HOUR as f64;
            slice.add(
                rates.iter().map(|(account, rate)| ((day_of(wall.0), account.clone()), rate.times(hours))),
            );
        }
        // Without a leader for long. The oldest stays, since the last write may still turn out to have been applied.
        if self.slices.len() > SLICES_MAX
            && let Some(next) = self.slices.remove(SLICES_MAX / 2 + 1)
        {
            self.slices[SLICES_MAX / 2].until_ms = next.until_ms;
            self.slices[SLICES_MAX / 2].add(next.sums);
        }
    }

    /// What the ledger lacks, if anything.
    pub fn due(&self, counted: SpentUntil, wall: UnixMs) -> Option<Spending> {
        let counted = counted.seen_at(wall);
        let mut due =
            self.slices.iter().rev().skip(1).rev().filter(|it| it.from_ms >= counted.at.0).peekable();
        let mut all = Slice { from_ms: due.peek()?.from_ms, until_ms: 0, sums: BTreeMap::new() };
        for slice in due {
            all.until_ms = slice.until_ms;
            all.add(slice.sums.clone());
        }
        // Replicas have run on while no voter did, and nobody can have changed their number.
        if let Some((began, rates)) =
            self.first.as_ref().filter(|(began, _)| counted.is_spending && *began > counted.at)
        {
            let from_ms = counted.at.0.max(began.0.saturating_sub(MS_A_DAY));
            let midnight = (began.0 - began.0 % MS_A_DAY).max(from_ms);
            for time in [from_ms..midnight, midnight..began.0].into_iter().filter(|time| !time.is_empty()) {
                let hours = (time.end - time.start) as f64 / MS_AN_HOUR as f64;
                all.add(rates.iter().map(|(account, rate)| {
                    ((day_of(time.start), account.clone()), rate.without_reports().times(hours))
                }));
            }
        }
        let lines = Vec::from_iter(all.sums.into_iter().map(|((day, account), spent)| SpentLine {
            day,
            account,
            spent,
        }));
        (counted.is_spending || !lines.is_empty()).then_some(Spending {
            from: UnixMs(all.from_ms),
            until: UnixMs(all.until_ms),
            lines,
        })
    }
}

impl Slice {
    fn add(&mut self, sums: impl IntoIterator<Item = ((u32, Account), Spent)>) {
        for (id, spent) in sums {
            self.sums.entry(id).or_default().add(spent);
        }
    }
}

fn day_of(unix_ms: u64) -> u32 {
    (unix_ms / MS_A_DAY) as u32
}

/// Edges report usage about as often. A day has a whole number of them.
pub const SLICE_MS: u64 = 10_000;
const SLICES_MAX: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Command, Ledger, Stamped};
    use types::spending::{Part, Supplier};

    /// One replica that costs a nano for each millisecond.
    fn rates() -> SpendingRates {
        let account = Account {
            model: "m".parse().unwrap(),
            region: Some("us".parse().unwrap()),
            supplier: Supplier::Replicas(None),
            tenant: None,
        };
        [(account, Spent { idle: Part { ms: MS_AN_HOUR, nanos: MS_AN_HOUR }, ..Spent::default() })].into()
    }

    /// Both voters plan in each second in which `leader` says that they run, and the leader writes twice.
    fn spent(seconds: u64, leader: impl Fn(u64) -> Option<Option<usize>>) -> Vec<Spent> {
        let (mut ledger, mut voters) = (Ledger::default(), <[SpendingMeter; 2]>::default());
        for second in 0..=seconds {
            let Some(leader) = leader(second) else {
                voters = Default::default();
                continue;
            };
            let (now, at) =
                (Monotonic::from_micros(second * 1_000_000), UnixMs(9 * MS_A_DAY - 500_000 + second * 1_000));
            let counted = ledger.head().spent_until;
            voters.iter_mut().for_each(|voter| voter.add(&rates(), counted, now, at));
            let Some(spending) = leader.and_then(|leader| voters[leader].due(counted, at)) else { continue };
            for _ in 0..2 {
                let _ = ledger.apply(second, &Stamped { at, command: Command::Spend(spending.clone()) });
            }
        }
        ledger.spent().lines(0..u32::MAX).map(|line| line.spent).collect()
    }

    #[test]
    fn each_moment_counts_once_over_changes_of_leader_and_outages() {
        let days = |spent: &[Spent]| Vec::from_iter(spent.iter().map(|it| it.total().nanos / 1_000));
        assert_eq!(days(&spent(1_000, |second| Some(Some(second as usize / 37 % 2)))), [499, 500]);
        let without_leader =
            spent(1_000, |second| Some((!(105..800).contains(&second)).then_some(usize::from(second > 400))));
        assert_eq!(days(&without_leader), [499, 500]);
        let without_voters = spent(1_000, |second| (!(405..603).contains(&second)).then_some(Some(0)));
        assert_eq!(days(&without_voters), [499, 499]);
        assert_eq!(Vec::from_iter(without_voters.iter().map(|it| it.unreported.ms)), [100_000, 103_000]);
    }
}
