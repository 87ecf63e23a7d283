//! The figures of a run.

use crate::load::Arrival;
use crate::regions::REGIONS;
use std::ops::Range;

#[derive(Debug, Default, PartialEq)]
pub struct Tally {
    pub minutes: Vec<Minute>,
    /// When each start was ordered that no drain has undone, by region.
    starts: [Vec<u32>; REGIONS.len()],
}

/// Requests count in the minute of their arrival. Work is the time for which they hold a slot.
#[derive(Debug, Clone, Copy, Default, PartialEq, serde::Serialize)]
pub struct Minute {
    pub work_ms: u64,
    /// The work of requests that waited for more than a second, or were rejected.
    pub late_ms: u64,
    pub rejected_ms: u64,
    /// The work of requests that another region served.
    pub remote_ms: u64,
    /// From the order to start until the replica has drained.
    pub replica_seconds: u64,
    pub starts: u64,
    /// Starts after which their region drained a replica within 15 minutes. A drain undoes the latest start.
    pub undone: u64,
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

    pub(crate) fn minute(&mut self, ms: u32) -> &mut Minute {
        let at = ms as usize / 60_000;
        self.minutes.resize(self.minutes.len().max(at + 1), Minute::default());
        &mut self.minutes[at]
    }

    /// `region` is where it was served; `None` if it was rejected.
    pub(crate) fn request(&mut self, request: &Arrival, region: Option<usize>, waited_ms: u32) {
        let minute = self.minute(request.at_ms);
        let work_if = |counts: bool| if counts { u64::from(request.work_ms) } else { 0 };
        minute.work_ms += work_if(true);
        minute.late_ms += work_if(region.is_none() || waited_ms > LATE_MS);
        minute.rejected_ms += work_if(region.is_none());
        minute.remote_ms += work_if(region.is_some_and(|region| region != usize::from(request.region)));
    }

    pub(crate) fn turned(&mut self, region: usize, is_start: bool, now_ms: u32) {
        if is_start {
            self.starts[region].push(now_ms);
            self.minute(now_ms).starts += 1;
        } else if let Some(start) = self.starts[region].pop().filter(|start| now_ms - start < UNDONE_MS) {
            self.minute(start).undone += 1;
        }
    }
}

const LATE_MS: u32 = 1_000;
const UNDONE_MS: u32 = 900_000;
