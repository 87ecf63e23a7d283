//! Collects what an edge sees of the versions of rollouts, in batches for the voters.

use crate::pace::Pace;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use types::evidence::{Arm, Batch, Count, Fault, Measure, Row, Trial};
use types::intent::Rollout;
use types::{ModelName, NodeKey, RegionName, TenantName, UnixMs};

#[derive(Debug, Default)]
pub struct Tally {
    rollouts: BTreeMap<(ModelName, UnixMs), Open>,
    sent: VecDeque<Batch>,
    sequence: u64,
}

/// How a request came to its version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Draw {
    /// The nearest one that may serve it.
    pub region: RegionName,
    pub percent: u8,
    pub arm: Arm,
    pub conversation: u64,
}

/// What is known of the attempt that was drawn, when it has ended.
#[derive(Debug, Clone, Default)]
pub struct Attempt {
    /// `None` if it was given up for another reason than the version, for example because its client left.
    pub end: Option<End>,
    /// Without the round trip. If none came, the time that was waited for it.
    pub first_token: Duration,
    pub has_begun: bool,
    pub longest_gap: Option<Duration>,
    /// What the time to the first token depends on: the part of the prompt that is not cached, or the length of a
    /// response that came as a whole.
    pub tokens: u64,
    pub is_whole: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    Good,
    /// The engine has said so.
    Failed,
    /// It has died, hangs or cannot be reached.
    Lost,
    Rejected,
    Empty,
    Cut,
    NoRoom,
}

/// One rollout at this edge.
#[derive(Debug, Default)]
struct Open {
    /// By region and percentage.
    sheets: BTreeMap<(RegionName, u8), Sheet>,
    /// By region, measure, whether the response came as a whole, and the bits of its tokens.
    paces: BTreeMap<(RegionName, Measure, bool, u32), Pace>,
    /// The old version's times to the first token, whatever the request.
    waits: Pace,
    /// Errors of the old version since a tenant's last success.
    streaks: BTreeMap<TenantName, u8>,
}

#[derive(Debug, Default)]
struct Sheet {
    rows: Vec<Row>,
    positions: BTreeMap<(NodeKey, Arm), u32>,
    faults: Vec<Fault>,
}

impl Tally {
    pub fn attempt(
        &mut self,
        rollout: &Rollout,
        draw: &Draw,
        tenant: &TenantName,
        node: &NodeKey,
        attempt: &Attempt,
    ) {
        let open = self.open(rollout);
        if open.is_hopeless(tenant, draw.arm, attempt.end) {
            return;
        }
        let Open { sheets, paces, waits, .. } = open;
        if draw.arm == Arm::Old && attempt.has_begun {
            waits.add(attempt.first_token);
        }
        let sheet = sheets.entry((draw.region.clone(), draw.percent)).or_default();
        let Some(row) = sheet.row(node, draw.arm) else { return };
        if let Some(end) = attempt.end {
            let faults = [
                (Measure::Failed, matches!(end, End::Failed | End::Lost)),
                (Measure::Rejected, end == End::Rejected),
                (Measure::Empty, end == End::Empty),
                (Measure::Cut, end == End::Cut),
            ];
            for (measure, is_bad) in faults {
                sheet.count(row, measure, is_bad, Some(draw.conversation));
            }
            sheet.count(row, Measure::NoRoom, end == End::NoRoom, None);
            sheet.rows[row as usize].is_lost |= end == End::Lost;
        }
        // A wait that was given up shows only that the first token would have come later.
        let first = Some(attempt.first_token)
            .filter(|_| attempt.has_begun || attempt.end.is_none() && !attempt.is_whole);
        let size = attempt.tokens.max(TOKENS_MIN).ilog2();
        for (measure, time, size) in
            [(Measure::FirstToken, first, size), (Measure::Gap, attempt.longest_gap, 0)]
        {
            let Some(time) = time else { continue };
            let pace = paces.entry((draw.region.clone(), measure, attempt.is_whole, size)).or_default();
            let is_slow = pace.is_slow(time, rollout.settings.slowdown_percent);
            if let Some(is_slow) = is_slow.filter(|is_slow| *is_slow || attempt.has_begun) {
                sheet.count(row, measure, is_slow, None);
            }
            // Later the old version has too little to do to show what is usual.
            if draw.arm == Arm::Old && attempt.has_begun && (draw.percent <= 25 || !pace.is_full()) {
                pace.add(time);
            }
        }
    }

    /// How long a request may wait for its first token before that is beyond all that the old version has needed lately.
    pub fn hang_timeout(&mut self, rollout: &Rollout) -> Option<Duration> {
        self.open(rollout).waits.beyond_all(rollout.settings.slowdown_percent)
    }

    /// `missed` says for each prompt whether the old version has missed it, and whether the new one has. `seed` is random.
    pub fn golden(&mut self, rollout: &Rollout, region: &RegionName, missed: &[[bool; 2]], seed: u64) {
        // Both are asked, so a miss of only one is as likely to be either's.
        let sheet = self.open(rollout).sheets.entry((region.clone(), 50)).or_default();
        let node = NodeKey { region: region.clone(), node: "golden".parse().expect("it is a name") };
        for (missed, at) in missed.iter().zip(0..) {
            for arm in [Arm::Old, Arm::New] {
                let Some(row) = sheet.row(&node, arm) else { return };
                let event = (missed[0] != missed[1]).then_some(seed.wrapping_add(at));
                sheet.count(row, Measure::Golden, missed[arm as usize], event);
            }
        }
    }

    /// Closes the current batch, and returns the last few. Forgets the rollouts that are no longer active.
    pub fn report(&mut self, is_active: impl Fn(&ModelName, UnixMs) -> bool) -> Vec<Batch> {
        self.rollouts.retain(|(model, started), _| is_active(model, *started));
        let mut trials = Vec::new();
        for ((model, started_unix_ms), open) in &mut self.rollouts {
            for ((region, percent), Sheet { rows, faults, .. }) in std::mem::take(&mut open.sheets) {
                let (model, started_unix_ms) = (model.clone(), *started_unix_ms);
                trials.push(Trial { model, started_unix_ms, region, percent, rows, faults });
            }
        }
        self.sequence += 1;
        self.sent.retain(|batch| batch.sequence + REPEATS > self.sequence);
        self.sent.extend((!trials.is_empty()).then_some(Batch { sequence: self.sequence, trials }));
        self.sent.iter().cloned().collect()
    }

    fn open(&mut self, rollout: &Rollout) -> &mut Open {
        self.rollouts.entry((rollout.model.clone(), rollout.started_unix_ms)).or_default()
    }
}

impl Open {
    /// A tenant whose requests always fail says nothing about a version, and would hide the errors of others.
    fn is_hopeless(&mut self, tenant: &TenantName, arm: Arm, end: Option<End>) -> bool {
        let streak = self.streaks.get(tenant).copied().unwrap_or(0);
        match end {
            Some(End::Good) if streak > 0 => drop(self.streaks.remove(tenant)),
            Some(End::Failed | End::Rejected) if arm == Arm::Old && self.streaks.len() < TENANTS_MAX => {
                self.streaks.insert(tenant.clone(), streak.saturating_add(1));
            }
            _ => {}
        }
        streak >= STREAK_MAX
    }
}

impl Sheet {
    fn row(&mut self, node: &NodeKey, arm: Arm) -> Option<u32> {
        // Which attempts come first in a second does not depend on their version.
        if self.rows.len() >= ROWS_MAX || self.faults.len() >= FAULTS_MAX {
            return None;
        }
        Some(*self.positions.entry((node.clone(), arm)).or_insert_with(|| {
            let counts = vec![Count::default(); Measure::ALL.len()];
            self.rows.push(Row { node: node.clone(), arm, counts, is_lost: false });
            self.rows.len() as u32 - 1
        }))
    }

    fn count(&mut self, row: u32, measure: Measure, is_bad: bool, conversation: Option<u64>) {
        let Count(attempts, bad) = &mut self.rows[row as usize].counts[measure as usize];
        (*attempts, *bad) = (*attempts + 1, *bad + u32::from(is_bad));
        let fault = |conversation| Fault { row, measure: measure as u8, conversation };
        self.faults.extend(conversation.filter(|_| is_bad).map(fault));
    }
}

/// Voters read reports at their own pace, and may skip one.
const REPEATS: u64 = 3;
/// With these, a rollout adds at most 200 KB to a report for each region.
const ROWS_MAX: usize = 400;
const FAULTS_MAX: usize = 200;
const STREAK_MAX: u8 = 5;
const TENANTS_MAX: usize = 10_000;
/// Shorter prompts all take about the same time.
const TOKENS_MIN: u64 = 64;
