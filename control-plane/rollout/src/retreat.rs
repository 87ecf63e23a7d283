//! Takes conversations away from a new version that fails, and gives them back when it works again.
//!
//! Each edge decides this alone and needs no proof: the old version has kept its replicas, so a false alarm costs only
//! time. The rollback waits for the judge, for which the trials are evidence like any other attempt.
//!
//! ```text
//! Following --three bad attempts in a row--> Away --three good trials in a row--> Following
//! ```

use crate::tally::{Draw, End};
use std::time::Duration;
use types::Monotonic;
use types::evidence::Arm;

#[derive(Debug, Default)]
pub(crate) struct Retreat {
    /// Bad attempts in a row, of the old version and the new one.
    bad: [u32; 2],
    /// The old version's responses until its last empty one is forgotten.
    empty_is_usual_for: u32,
    away: Option<Away>,
}

#[derive(Debug)]
struct Away {
    /// No request goes to the new version before this.
    trial_at: Monotonic,
    good_trials: u32,
    drawn_at: Monotonic,
}

impl Retreat {
    /// Returns what becomes of a request that the rollout has `planned`; `None` if it gets the old version, and is no
    /// evidence.
    pub(crate) fn draw(&mut self, planned: Draw, now: Monotonic, random: u64) -> Option<Draw> {
        let Some(away) = &mut self.away else { return Some(planned) };
        away.drawn_at = now;
        // There is nowhere to go. Its next good response ends this, so that a tenant's errors do not.
        if self.bad[Arm::Old as usize] >= IN_A_ROW {
            return Some(Draw { is_trial: true, ..planned });
        }
        if now < away.trial_at {
            return None;
        }
        // Not by conversation: of a few long ones, none might ever be drawn.
        let percent = planned.percent.min(TRIAL_PERCENT);
        let arm = if random % 100 < percent.into() { Arm::New } else { Arm::Old };
        if arm == Arm::New {
            away.trial_at = now + TRIAL_MAX;
        }
        Some(Draw { percent, arm, is_trial: true, ..planned })
    }

    pub(crate) fn record(&mut self, draw: &Draw, end: Option<End>, now: Monotonic) {
        if draw.arm == Arm::Old {
            let left = self.empty_is_usual_for.saturating_sub(1);
            self.empty_is_usual_for = if end == Some(End::Empty) { EMPTY_REMEMBERED } else { left };
        }
        // A classifier responds with one token.
        let end =
            end.map(|end| if end == End::Empty && self.empty_is_usual_for > 0 { End::Good } else { end });
        // The old version takes over what the new one rejects or has no room for, so clients notice only these.
        let is_bad = matches!(end, Some(End::Failed | End::Lost | End::Empty));
        let (is_good, bad) = (end == Some(End::Good), &mut self.bad[draw.arm as usize]);
        *bad = if is_good { 0 } else { bad.saturating_add(is_bad.into()) };
        match &mut self.away {
            None if *bad >= IN_A_ROW && is_bad && draw.arm == Arm::New => {
                self.away = Some(Away { trial_at: now + PAUSE, good_trials: 0, drawn_at: now });
            }
            Some(away) if draw.is_trial && draw.arm == Arm::New => {
                away.good_trials = if is_bad { 0 } else { away.good_trials + u32::from(is_good) };
                away.trial_at = if is_bad { now + PAUSE } else { now };
                self.away.take_if(|away| away.good_trials >= IN_A_ROW);
            }
            _ => {}
        }
    }

    /// An edge that gets no more requests would never learn better, and must not hold the rollout up.
    pub(crate) fn is_told(&self, now: Monotonic) -> bool {
        self.away.as_ref().is_some_and(|away| now.since(away.drawn_at) < TOLD_FOR)
    }
}

const IN_A_ROW: u32 = 3;
const EMPTY_REMEMBERED: u32 = 100;
const TRIAL_PERCENT: u8 = 4;
const PAUSE: Duration = Duration::from_secs(10);
/// The next trial need not wait for one that takes longer.
const TRIAL_MAX: Duration = Duration::from_secs(60);
const TOLD_FOR: Duration = Duration::from_secs(300);
