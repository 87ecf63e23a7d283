//! What a run showed, for people.

use crate::faults::{Hit, Kind};
use crate::run::Plan;
use history::{Call, Contradiction, History, Outcome, Verdict};
use std::collections::BTreeMap;
use std::fmt;
use std::mem::discriminant;
use std::time::Duration;
use types::Monotonic;

#[derive(Debug, Clone, Default)]
pub struct Summary {
    pub seed: u64,
    pub voters: u64,
    pub faults: BTreeMap<Kind, Count>,
    pub writes: Writes,
    pub reads: usize,
    pub updates: usize,
    /// The longest time without an accepted write.
    pub longest_wait: Duration,
    /// Voters that ended by themselves, and were started again.
    pub restarts: usize,
    /// The best explanation for each kind of contradiction, and the best of all first.
    pub contradictions: Vec<String>,
    pub contradictions_total: usize,
}

/// How often a kind of fault was tried.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Count {
    pub begun: usize,
    pub bitten: usize,
    /// Those that have bitten while a write was in flight.
    pub with_writes: usize,
    /// Those that have hit the leader.
    pub led: usize,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Writes {
    pub acknowledged: usize,
    pub lost: usize,
    pub refused: usize,
    pub unanswered: usize,
    /// Those without an answer that took effect.
    pub applied_unanswered: usize,
}

impl Summary {
    pub(crate) fn new(plan: &Plan) -> Self {
        let faults = plan.faults.iter().map(|kind| (*kind, Count::default())).collect();
        Self { seed: plan.seed, voters: plan.voters, faults, ..Self::default() }
    }

    pub(crate) fn count(&mut self, kind: Kind, hit: &Hit, has_bitten: bool) {
        let count = self.faults.entry(kind).or_default();
        count.begun += 1;
        count.bitten += usize::from(has_bitten);
        count.with_writes += usize::from(has_bitten && hit.writes_in_flight > 0);
        count.led += usize::from(has_bitten && hit.led);
    }

    pub(crate) fn add(&mut self, history: &History, verdict: &Verdict) {
        for operation in &history.operations {
            match &operation.call {
                Call::Read { .. } => self.reads += 1,
                Call::Write { outcome: Outcome::Written(_), .. } => self.writes.acknowledged += 1,
                Call::Write { outcome: Outcome::Refused(_), .. } => self.writes.refused += 1,
                Call::Write { outcome: Outcome::Unknown, .. } => self.writes.unanswered += 1,
            }
        }
        self.writes.lost = verdict.lost.len();
        self.writes.applied_unanswered = verdict.applied_unanswered.len();
        self.updates = history.subscribers.iter().map(|subscriber| subscriber.updates.len()).sum();
        self.contradictions_total = verdict.contradictions.len();
        let mut shown: Vec<&Contradiction> = Vec::new();
        for next in &verdict.contradictions {
            let is_same = |known: &&Contradiction| discriminant(&known.broken) == discriminant(&next.broken);
            if shown.len() < CONTRADICTIONS_SHOWN && !shown.iter().any(is_same) {
                shown.push(next);
            }
        }
        self.contradictions = shown.into_iter().map(|contradiction| contradiction.explain(history)).collect();
    }

    /// Whether every promise was kept.
    pub fn is_good(&self) -> bool {
        self.contradictions_total == 0 && self.writes.lost == 0
    }
}

/// The longest time between two acknowledged writes, from the first to the last operation.
pub(crate) fn longest_wait(history: &History) -> Duration {
    let is_acknowledged = |call: &Call| matches!(call, Call::Write { outcome: Outcome::Written(_), .. });
    let writes = history.operations.iter().filter(|operation| is_acknowledged(&operation.call));
    let mut ends: Vec<Monotonic> = writes.map(|write| write.ended).collect();
    ends.sort_unstable();
    ends.windows(2).map(|pair| pair[1].since(pair[0])).max().unwrap_or_default()
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, voters, writes, reads, updates, .. } = self;
        writeln!(f, "seed {seed}, {voters} voters")?;
        let width = self.faults.keys().map(|kind| kind.as_str().len()).max().unwrap_or(0).max("fault".len());
        writeln!(f, "{:width$}  begun  bitten  with writes in flight  led", "fault")?;
        for (kind, Count { begun, bitten, with_writes, led }) in &self.faults {
            writeln!(f, "{kind:width$}  {begun:5}  {bitten:6}  {with_writes:21}  {led:3}")?;
        }
        let Writes { acknowledged, lost, refused, unanswered, applied_unanswered } = writes;
        writeln!(f, "writes: {acknowledged} acknowledged, {lost} of them lost; {refused} refused")?;
        writeln!(f, "        {unanswered} without an answer, {applied_unanswered} of them applied")?;
        writeln!(f, "reads: {reads}; updates to subscribers: {updates}")?;
        writeln!(f, "longest time without an accepted write: {:.1} s", self.longest_wait.as_secs_f64())?;
        if self.restarts > 0 {
            writeln!(f, "voters that ended by themselves and were started again: {}", self.restarts)?;
        }
        if self.is_good() {
            return write!(f, "every promise was kept");
        }
        write!(
            f,
            "PROMISES WERE BROKEN: {} contradictions; the first explains most",
            self.contradictions_total
        )?;
        self.contradictions.iter().try_for_each(|contradiction| write!(f, "\n\n{contradiction}"))
    }
}

const CONTRADICTIONS_SHOWN: usize = 3;
