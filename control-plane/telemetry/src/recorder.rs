//! Counts each slice of each edge once, in the interval in which it has ended.

use crate::frame::{Counts, Frame, Key};
use crate::report::{Report, Slice};
use crate::tally::BACKLOG_MAX;
use std::collections::BTreeMap;
use std::time::Duration;
use types::{Monotonic, NodeKey, UnixMs};

#[derive(Default)]
pub struct Recorder {
    /// The newest slice of each edge and boot, and when it was last heard.
    counted: BTreeMap<(NodeKey, u64), (u64, Monotonic)>,
    /// By their start.
    open: BTreeMap<UnixMs, Open>,
}

/// An interval for which slices can still arrive.
#[derive(Default, Clone)]
struct Open {
    frame: Frame,
    ms_by_edge: BTreeMap<NodeKey, u64>,
}

/// The length of an interval.
pub const STEP: Duration = Duration::from_secs(10);

impl Recorder {
    /// Returns the slices that are new.
    pub fn add<'a>(
        &mut self,
        edge: &NodeKey,
        report: &'a Report,
        now: Monotonic,
        wall: UnixMs,
    ) -> Vec<&'a Slice> {
        let (newest, heard) = self.counted.entry((edge.clone(), report.boot)).or_default();
        let new = Vec::from_iter(report.slices.iter().filter(|slice| slice.number > *newest));
        (*newest, *heard) = (new.iter().map(|slice| slice.number).fold(*newest, u64::max), now);
        // An edge that was frozen does not know when its requests ended.
        for slice in new.iter().filter(|slice| Duration::from_millis(slice.duration_ms) <= STEP) {
            let ended = UnixMs(wall.0.saturating_sub(slice.age_ms.min(BACKLOG_MAX.as_millis() as u64)));
            let Open { frame, ms_by_edge } = self.open.entry(start_of(ended)).or_default();
            *ms_by_edge.entry(edge.clone()).or_default() += slice.duration_ms;
            for row in &slice.models {
                for (region, counts) in &row.regions {
                    frame.add_row((row.model.clone(), region.clone()), counts);
                }
            }
        }
        new
    }

    /// Adds one sample of the queued requests and the replicas of each model and region.
    pub fn sample(&mut self, all: impl IntoIterator<Item = (Key, u64, u64)>, wall: UnixMs) {
        let frame = &mut self.open.entry(start_of(wall)).or_default().frame;
        frame.coverage.samples += 1;
        for (key, queued, replicas) in all {
            frame.add_row(key, &Counts { queued, replicas, ..Counts::default() });
        }
    }

    /// Returns the intervals that get no more slices: old ones, and those that a clock has stepped back from.
    pub fn close(&mut self, now: Monotonic, wall: UnixMs) -> Vec<(UnixMs, Frame)> {
        self.counted.retain(|_, (_, heard)| now.since(*heard) <= 2 * BACKLOG_MAX);
        let is_over = |start: &UnixMs, _: &mut Open| *start + STEP + BACKLOG_MAX < wall || wall < *start;
        self.open.extract_if(.., is_over).filter_map(|(start, open)| Some((start, open.finish()?))).collect()
    }

    /// The open intervals as they are now.
    pub fn peek(&self) -> Vec<(UnixMs, Frame)> {
        self.open.iter().filter_map(|(start, open)| Some((*start, open.clone().finish()?))).collect()
    }
}

impl Open {
    /// `None` if no edge was heard: what happened then is unknown, and not zero.
    fn finish(mut self) -> Option<Frame> {
        let mut times = Vec::from_iter(self.ms_by_edge.into_values());
        times.sort_unstable();
        // The median, since single edges start, stop and stall.
        self.frame.coverage.ms = *times.get(times.len() / 2)?;
        self.frame.coverage.edge_ms = times.iter().sum();
        Some(self.frame)
    }
}

fn start_of(at: UnixMs) -> UnixMs {
    UnixMs(at.0 - at.0 % STEP.as_millis() as u64)
}
