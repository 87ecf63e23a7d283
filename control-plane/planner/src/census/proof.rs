//! Holds what an agent says about a replica against what the requests of edges have experienced there.

use super::SILENCE_MAX;
use super::reports::Sighting;
use crate::memory::ReplicaMemory;
use std::time::Duration;
use types::Monotonic;
use types::fleet::{Phase, Verdict};

impl Sighting {
    /// Whether edges can have sent the requests that its agent reports.
    pub(super) fn is_confirmed(&self) -> bool {
        self.requests_max.is_none_or(|most| self.load.running + self.load.queued <= most)
    }

    /// A replica serves once it has completed a request, and until it has failed them for a while.
    pub(super) fn confirmed(mut self, past: &mut ReplicaMemory, now: Monotonic) -> Self {
        let (was_serving, do_all_edges_tell) = (past.is_serving(), self.requests_max.is_some());
        // An agent passes no probe on to an engine that has really failed. But a group's leader outlives its workers.
        let is_disproved = match self.phase {
            Phase::Failed if !self.is_down && !self.is_group => self.verdict.is_some_and(|it| !it.is_bad()),
            phase => {
                matches!(phase, Phase::Failed | Phase::Starting) && self.verdict == Some(Verdict::Serving)
            }
        };
        if is_disproved {
            (self.phase, self.detail) = (Phase::Serving, String::new());
        }
        let limit = match self.verdict.filter(|_| self.phase == Phase::Serving) {
            Some(Verdict::Failing | Verdict::Denied) => Some(FAILING_MIN),
            // Its agent says that it serves, but it responds to no edge.
            Some(Verdict::Unproven) if was_serving && self.is_down && do_all_edges_tell => Some(SILENCE_MAX),
            _ => None,
        };
        past.failing_since = limit.map(|_| past.failing_since.unwrap_or(now));
        self.is_failing =
            limit.zip(past.failing_since).is_some_and(|(limit, since)| now.since(since) >= limit);
        if self.is_failing {
            // If it counted as a failed start, a false alarm would remove all at once.
            past.has_served |= past.is_inherited;
            self.detail = self.problem.take().unwrap_or_else(|| "no edge reaches it".to_owned());
        }
        // An edge that has just started has tested nothing yet, so that takes no replica's place away.
        if self.phase == Phase::Serving
            && !was_serving
            && self.verdict.is_some_and(|verdict| !verdict.is_good())
        {
            self.phase = Phase::Starting;
            if !self.is_failing {
                self.detail = "it has not completed a test request yet".to_owned();
            }
        }
        self
    }
}

/// An engine that dies fails requests for a moment before its agent notices, and is then started again.
const FAILING_MIN: Duration = Duration::from_secs(3);
