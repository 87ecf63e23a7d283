//! Collects what an edge sees of the versions of rollouts, in batches for the voters.

use crate::pace::{Paces, Time, Usual, Work};
use crate::retreat::Retreat;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use types::briefing::Speeds;
use types::evidence::{Arm, Batch, Count, Fault, Measure, Row, Trial};
use types::intent::Rollout;
use types::results::Speed;
use types::{ModelName, Monotonic, NodeKey, RegionName, TenantName, UnixMs};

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
    /// It was drawn while the edge kept all others away from the new version.
    pub is_trial: bool,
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
    /// Stands for the kind of hardware of its replica. Times are compared only on the same.
    pub hardware: Option<u32>,
    /// The most requests that its replica was seen to have meanwhile, from all edges.
    pub running: u64,
    /// The time that a stream has waited for its events after the first.
    pub gaps: Duration,
    /// Set if the response was generated to its end.
    pub output: Option<Output>,
}

#[derive(Debug, Clone, Copy)]
pub struct Output {
    pub tokens: u64,
    /// It has ended at the client's limit.
    pub is_at_limit: bool,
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
    /// By a guard, because of the response.
    Blocked,
}

/// One rollout at this edge.
#[derive(Debug, Default)]
struct Open {
    /// By region and percentage.
    sheets: BTreeMap<(RegionName, u8), Sheet>,
    regions: BTreeMap<RegionName, (BTreeMap<Option<u32>, Paces>, Retreat)>,
    /// The old version's times to the first token, whatever the request.
    waits: Usual<Duration>,
    lengths: Usual<u64>,
    /// What the planner has measured of the old version.
    speeds: Vec<Speed>,
    vectors: Vectors,
    /// The bad attempts of each conversation that has had any.
    faults: BTreeMap<u64, u8>,
    /// Errors of the old version since a tenant's last success.
    streaks: BTreeMap<TenantName, u8>,
}

/// Whether the embeddings of both versions may be mixed.
#[derive(Debug, Default, PartialEq, Eq)]
enum Vectors {
    #[default]
    Unused,
    /// A client has asked for some.
    Unknown,
    Agree,
    Differ(RegionName),
}

#[derive(Debug, Default)]
struct Sheet {
    rows: Vec<Row>,
    positions: BTreeMap<(NodeKey, Arm), u32>,
    faults: Vec<Fault>,
    has_retreated: bool,
}

impl Tally {
    /// Returns what becomes of a request that the rollout has `planned`; `None` if it gets the old version, and is no
    /// evidence.
    pub fn draw(&mut self, rollout: &Rollout, planned: Draw, now: Monotonic, random: u64) -> Option<Draw> {
        match self.open(rollout).regions.get_mut(&planned.region) {
            Some((_, retreat)) => retreat.draw(planned, now, random),
            None => Some(planned),
        }
    }

    pub fn attempt(
        &mut self,
        rollout: &Rollout,
        draw: &Draw,
        tenant: &TenantName,
        node: &NodeKey,
        attempt: &Attempt,
        now: Monotonic,
    ) {
        let open = self.open(rollout);
        if open.is_hopeless(tenant, draw.arm, attempt.end) {
            return;
        }
        let Open { sheets, regions, waits, lengths, speeds, faults, .. } = open;
        let known_faults = faults.get(&draw.conversation).copied().unwrap_or(0);
        // A prompt that is repeated stays on one version, and would count against that alone.
        let is_repeat = known_faults >= CONVERSATION_FAULTS_MAX && attempt.end != Some(End::Lost);
        let (paces, retreat) = regions.entry(draw.region.clone()).or_default();
        retreat.record(draw, attempt.end.filter(|end| !is_repeat || *end == End::Good), now);
        if draw.arm == Arm::Old && attempt.has_begun {
            waits.add(attempt.first_token);
        }
        let sheet = sheets.entry((draw.region.clone(), draw.percent)).or_default();
        let Some(row) = sheet.row(node, draw.arm) else { return };
        if let Some(end) = attempt.end {
            let output = attempt.output.filter(|_| end == End::Good);
            let findings = [
                (Measure::Failed, Some(matches!(end, End::Failed | End::Lost))),
                (Measure::Rejected, Some(end == End::Rejected)),
                (Measure::Empty, Some(end == End::Empty)),
                (Measure::Cut, Some(end == End::Cut)),
                (Measure::Blocked, Some(end == End::Blocked)),
                (Measure::Limit, output.map(|output| output.is_at_limit)),
                (Measure::Length, output.and_then(|output| lengths.is_odd(output.tokens))),
            ];
            for (measure, is_bad) in findings {
                if let Some(is_bad) = is_bad.filter(|is_bad| !(*is_bad && is_repeat)) {
                    sheet.count(row, measure, is_bad, Some(draw.conversation));
                }
            }
            sheet.count(row, Measure::NoRoom, end == End::NoRoom, None);
            sheet.rows[row as usize].is_lost |= end == End::Lost;
            if findings.iter().any(|(_, is_bad)| *is_bad == Some(true)) {
                if faults.len() >= CONVERSATIONS_MAX {
                    faults.clear();
                }
                faults.insert(draw.conversation, known_faults.saturating_add(1));
            }
            output.filter(|_| draw.arm == Arm::Old).into_iter().for_each(|output| lengths.add(output.tokens));
        }
        // A wait that was given up shows only that the first token would have come later.
        let is_timed = attempt.has_begun || attempt.end.is_none() && !attempt.is_whole;
        let first = is_timed.then_some(attempt.first_token);
        let streamed = attempt.output.filter(|output| !attempt.is_whole && output.tokens >= TIMED_TOKENS_MIN);
        let times = [
            (Measure::FirstToken, if attempt.is_whole { Time::Whole } else { Time::FirstToken }, first),
            (Measure::Gap, Time::Gap, attempt.longest_gap),
            (
                Measure::TokenTime,
                Time::EachToken,
                streamed.map(|it| attempt.gaps.div_f64(it.tokens as f64 - 1.0)),
            ),
        ];
        let paces = paces.entry(attempt.hardware).or_default();
        let work = Work { tokens: attempt.tokens, running: attempt.running.max(1) };
        for (measure, kind, time) in times {
            let Some(time) = time else { continue };
            let is_slow = paces.is_slow(kind, work, time, rollout.settings.slowdown_percent, speeds);
            if let Some(is_slow) = is_slow.filter(|is_slow| *is_slow || attempt.has_begun) {
                sheet.count(row, measure, is_slow, None);
            }
            if draw.arm == Arm::Old && attempt.has_begun {
                paces.add(kind, work, time, draw.percent > 25 || draw.is_trial);
            }
        }
    }

    /// A voter that has just started knows no speeds, so earlier ones stay.
    pub fn briefed(&mut self, speeds: &Speeds) {
        for ((model, _), open) in &mut self.rollouts {
            if let Some(speeds) = speeds.get(model).filter(|it| !it.is_empty()) {
                open.speeds.clone_from(speeds);
            }
        }
    }

    /// How long a request may wait for its first token before that is beyond all that the old version has needed lately.
    pub fn hang_timeout(&mut self, rollout: &Rollout) -> Option<Duration> {
        self.open(rollout).waits.beyond_all(rollout.settings.slowdown_percent)
    }

    /// `missed` says for each prompt whether the old version has missed it, and whether the new one has. `seed` is random.
    pub fn golden(&mut self, rollout: &Rollout, region: &RegionName, missed: &[[bool; 2]], seed: u64) {
        let open = self.open(rollout);
        for (missed, at) in missed.iter().zip(0..) {
            let event = (missed[0] != missed[1]).then_some(seed.wrapping_add(at));
            open.count_own(region, Measure::Golden, *missed, event);
        }
    }

    /// Whether a request for embeddings may get the new version. If that is not known, the edge is to find out.
    pub fn may_mix_vectors(&mut self, rollout: &Rollout) -> bool {
        if rollout.settings.mix_vectors || rollout.is_undo() {
            return true;
        }
        let vectors = &mut self.open(rollout).vectors;
        if *vectors == Vectors::Unused {
            *vectors = Vectors::Unknown;
        }
        *vectors == Vectors::Agree
    }

    pub fn wants_vectors(&mut self, rollout: &Rollout) -> bool {
        self.open(rollout).vectors == Vectors::Unknown
    }

    /// Records whether the vectors of the new version in `region` agree with those of the old one.
    pub fn vectors(&mut self, rollout: &Rollout, region: &RegionName, agree: bool) {
        self.open(rollout).vectors = if agree { Vectors::Agree } else { Vectors::Differ(region.clone()) };
    }

    /// Closes the current batch, and returns the last few. Forgets the rollouts that are no longer active.
    pub fn report(&mut self, is_active: impl Fn(&ModelName, UnixMs) -> bool, now: Monotonic) -> Vec<Batch> {
        self.rollouts.retain(|(model, started), _| is_active(model, *started));
        let mut trials = Vec::new();
        for ((model, started_unix_ms), open) in &mut self.rollouts {
            open.repeat_objections(now);
            for ((region, percent), Sheet { rows, faults, has_retreated, .. }) in
                std::mem::take(&mut open.sheets)
            {
                let (model, started_unix_ms) = (model.clone(), *started_unix_ms);
                trials.push(Trial { model, started_unix_ms, region, percent, rows, faults, has_retreated });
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
    /// Counts a request of the edge itself. Both versions get it, so a bad one is as likely to be either's.
    fn count_own(&mut self, region: &RegionName, measure: Measure, is_bad: [bool; 2], event: Option<u64>) {
        let sheet = self.sheets.entry((region.clone(), 50)).or_default();
        let node = NodeKey { region: region.clone(), node: "golden".parse().expect("it is a name") };
        for arm in [Arm::Old, Arm::New] {
            let Some(row) = sheet.row(&node, arm) else { return };
            sheet.count(row, measure, is_bad[arm as usize], event);
        }
    }

    /// What keeps traffic from the new version is in each report, since no attempts follow that would tell of it.
    fn repeat_objections(&mut self, now: Monotonic) {
        for (region, _) in self.regions.iter().filter(|(_, (_, retreat))| retreat.is_told(now)) {
            self.sheets.entry((region.clone(), 0)).or_default().has_retreated = true;
        }
        if let Vectors::Differ(region) = &self.vectors {
            self.count_own(&region.clone(), Measure::Vectors, [false, true], None);
        }
    }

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
/// With these, a rollout adds at most 250 KB to a report for each region.
const ROWS_MAX: usize = 400;
const FAULTS_MAX: usize = 200;
const CONVERSATION_FAULTS_MAX: u8 = 5;
const CONVERSATIONS_MAX: usize = 10_000;
const STREAK_MAX: u8 = 5;
const TENANTS_MAX: usize = 10_000;
/// In a shorter stream, one pause decides the mean.
pub const TIMED_TOKENS_MIN: u64 = 8;
