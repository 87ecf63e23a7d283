//! The figures of a run.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;
use types::RegionName;
use types::intent::Targets;

#[derive(Debug, Default, PartialEq)]
pub struct Tally {
    pub minutes: Vec<Minute>,
    /// When each start was ordered that no drain has undone, by region.
    starts: BTreeMap<RegionName, Vec<u32>>,
}

/// Requests count in the minute of their arrival. Work is the time that they would take on an idle replica.
#[derive(Debug, Clone, Copy, Default, PartialEq, serde::Serialize)]
pub struct Minute {
    pub requests: u64,
    /// Those that have missed each target, or were rejected.
    pub first_token_missed: u64,
    pub each_token_missed: u64,
    pub work_ms: u64,
    /// The work of requests that waited for more than a second, or were rejected.
    pub late_ms: u64,
    pub rejected_ms: u64,
    /// The work of requests that another region served.
    pub remote_ms: u64,
    /// From the order to start until the replica has drained.
    pub replica_seconds: u64,
    pub cost_nanos: u64,
    /// The part of `replica_seconds` that has no price.
    pub unpriced_seconds: u64,
    /// Those that the planner has last counted on for a replica.
    pub slots: u32,
    pub starts: u64,
    /// Starts after which their region drained a replica within 15 minutes. A drain undoes the latest start.
    pub undone: u64,
}

/// How a request was served.
#[derive(Debug, Clone, Copy)]
pub(super) struct Served {
    pub(super) is_remote: bool,
    /// From its arrival until it had a slot, and until its first token.
    pub(super) waited_ms: u32,
    pub(super) first_token_ms: u32,
    pub(super) each_token: Option<Duration>,
}

#[derive(Debug, Clone, Copy, serde::Serialize)]
pub struct Figures {
    pub gpu_hours: f64,
    /// The share of the slots that were paid for.
    pub busy_percent: f64,
    pub late_percent: f64,
    pub rejected_percent: f64,
    pub remote_percent: f64,
    pub starts: u64,
    pub undone: u64,
}

impl Tally {
    pub fn figures(&self, minutes: Range<usize>, slots: u32) -> Figures {
        let sum = |of: fn(&Minute) -> u64| self.minutes[minutes.clone()].iter().map(of).sum::<u64>();
        let percent = |of| 100.0 * sum(of) as f64 / sum(|it| it.work_ms).max(1) as f64;
        let paid_seconds = sum(|it| it.replica_seconds) as f64;
        Figures {
            gpu_hours: paid_seconds / 3600.0,
            busy_percent: sum(|it| it.work_ms - it.rejected_ms) as f64
                / 10.0
                / paid_seconds
                / f64::from(slots),
            late_percent: percent(|it| it.late_ms),
            rejected_percent: percent(|it| it.rejected_ms),
            remote_percent: percent(|it| it.remote_ms),
            starts: sum(|it| it.starts),
            undone: sum(|it| it.undone),
        }
    }

    pub(super) fn minute(&mut self, ms: u32) -> &mut Minute {
        let at = ms as usize / 60_000;
        self.minutes.resize(self.minutes.len().max(at + 1), Minute::default());
        &mut self.minutes[at]
    }

    pub(super) fn turned(&mut self, region: RegionName, is_start: bool, now_ms: u32) {
        let starts = self.starts.entry(region).or_default();
        if is_start {
            starts.push(now_ms);
            self.minute(now_ms).starts += 1;
        } else if let Some(start) = starts.pop().filter(|start| now_ms - start < UNDONE_MS) {
            self.minute(start).undone += 1;
        }
    }
}

impl Minute {
    pub fn meets(&self, targets: Targets) -> bool {
        self.first_token_missed.max(self.each_token_missed) as f64
            <= targets.allowed_share() * self.requests as f64
    }

    /// `served` is `None` for a request that was rejected.
    pub(super) fn count(&mut self, work_ms: u32, served: Option<Served>, targets: Option<Targets>) {
        let work_if = |counts: bool| if counts { u64::from(work_ms) } else { 0 };
        self.requests += 1;
        self.work_ms += work_if(true);
        self.late_ms += work_if(served.is_none_or(|it| it.waited_ms > LATE_MS));
        self.rejected_ms += work_if(served.is_none());
        self.remote_ms += work_if(served.is_some_and(|it| it.is_remote));
        if let Some(ms) = targets.and_then(|it| it.first_token_ms) {
            self.first_token_missed += u64::from(served.is_none_or(|it| it.first_token_ms > ms));
        }
        if let Some(ms) = targets.and_then(|it| it.each_token_ms) {
            let most = Some(Duration::from_millis(ms.into()));
            self.each_token_missed += u64::from(served.is_none_or(|it| it.each_token > most));
        }
    }
}

const LATE_MS: u32 = 1_000;
const UNDONE_MS: u32 = 900_000;
