//! Notices a decode server of vLLM that computes prompts again, although a prefill server has handed them over.
//!
//! Its responses look the same, so only its metrics tell. It does so if it has no connector, and after a failed transfer
//! if its `kv_load_failure_policy` is `recompute`.

use serde::{Deserialize, Serialize};
use std::time::Duration;
use types::Monotonic;

/// From the metrics page of a decode server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferCounters {
    /// The prompt tokens that it has begun to fetch, whether or not they arrive.
    pub(crate) tokens: u64,
    /// Only NIXL counts these two.
    pub(crate) completed: u64,
    pub(crate) failed: u64,
}

/// What one edge knows of the transfers to one decode server.
#[derive(Debug, Default)]
pub struct Transfers {
    counters: Option<TransferCounters>,
    /// When its count of tokens was last seen to change.
    fetched_at: Monotonic,
    /// When it first responded to a handover that it has not counted.
    uncounted_since: Option<Monotonic>,
    is_ignoring: bool,
    /// How many more handovers count as failed. With `NixlPushConnector`, no success is counted that would end it.
    failures_left: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Recomputed {
    #[error("computes the prompts again, and fetches none; check its --kv-transfer-config")]
    Ignored,
    #[error("computes the prompts again, because it cannot fetch them; see its log")]
    Failed,
}

impl TransferCounters {
    pub fn has_received_since(self, before: Self) -> bool {
        self.tokens > before.tokens && self.failures_since(before).unwrap_or(0) == 0
    }

    /// By how many they exceed the successes. `None` if no transfer has ended in between.
    fn failures_since(self, before: Self) -> Option<u64> {
        let failed = self.failed.saturating_sub(before.failed);
        let completed = self.completed.saturating_sub(before.completed);
        (failed > 0 || completed > 0).then_some(failed.saturating_sub(completed))
    }
}

impl Transfers {
    /// `at` is when the page was asked for. Without counters, nothing is known.
    pub fn note_reading(&mut self, counters: Option<TransferCounters>, at: Monotonic) {
        let both = counters.zip(std::mem::replace(&mut self.counters, counters));
        let Some((new, old)) = both.filter(|(new, old)| new.tokens >= old.tokens) else {
            *self = Self { counters, fetched_at: at, ..Self::default() };
            return;
        };
        match new.failures_since(old) {
            Some(0) => self.failures_left = 0,
            Some(more) => {
                self.failures_left = self.failures_left.saturating_add(more).min(more.saturating_mul(2));
            }
            None => {}
        }
        if new.tokens > old.tokens {
            self.fetched_at = at;
            self.uncounted_since = None;
        }
        self.is_ignoring = self.uncounted_since.is_some_and(|since| at >= since + COUNTED_WITHIN);
    }

    /// The server has responded to a handover. Its page follows later, so this returns the fate of those before.
    pub fn note_handover(&mut self, sent: Monotonic, now: Monotonic) -> Result<(), Recomputed> {
        // A page that was asked for just before may have counted it.
        if self.fetched_at + COUNTED_WITHIN < sent {
            self.uncounted_since.get_or_insert(now);
        }
        if self.is_ignoring {
            Err(Recomputed::Ignored)
        } else if self.failures_left > 0 {
            self.failures_left -= 1;
            Err(Recomputed::Failed)
        } else {
            Ok(())
        }
    }
}

/// vLLM updates its metrics after each step.
const COUNTED_WITHIN: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Gauges;
    use types::Engine;

    /// Each ten seconds a handover, and a page with these tokens, completed transfers and failed ones. Returns the fate
    /// of the last one.
    fn fate(pages: &[Option<[u64; 3]>], is_response_late: bool) -> Result<(), Recomputed> {
        let at = |seconds| Monotonic::default() + Duration::from_secs(seconds);
        let mut transfers = Transfers::default();
        for (sent, page) in (10..).step_by(10).zip(pages) {
            let page = page.map_or_else(String::new, |[tokens, completed, failed]| {
                format!(
                    "vllm:external_prefix_cache_hits_total {tokens}.0\n\
                     vllm:nixl_xfer_time_seconds_count {completed}.0\n\
                     vllm:nixl_num_failed_transfers_total {failed}.0"
                )
            });
            let counters = Gauges::parse(Engine::Vllm, page.as_bytes()).transfers;
            if is_response_late {
                transfers.note_reading(counters, at(sent + 1));
            }
            let _ = transfers.note_handover(at(sent), at(sent + 3));
            transfers.note_reading(counters, at(sent + 5));
        }
        transfers.note_handover(at(100), at(100))
    }

    #[test]
    fn only_the_counters_of_a_server_accuse_it() {
        let first = Some([10, 1, 0]);
        let failed = Some([20, 1, 1]);
        for (case, pages, expected) in [
            ("it works", [first, Some([20, 2, 0]), Some([90, 8, 1])], Ok(())),
            ("another connector", [Some([1, 0, 0]), Some([2, 0, 0]), Some([3, 0, 0])], Ok(())),
            ("no metrics", [None; 3], Ok(())),
            ("no connector", [Some([0; 3]); 3], Err(Recomputed::Ignored)),
            ("it fetches again", [first, first, Some([20, 2, 0])], Ok(())),
            ("transfers fail", [first, failed, Some([40, 1, 3])], Err(Recomputed::Failed)),
            ("one fails, and successes are not counted", [first, failed, Some([30, 1, 1])], Ok(())),
            ("they work again", [first, failed, Some([30, 2, 1])], Ok(())),
            ("it has restarted", [first, failed, Some([0; 3])], Ok(())),
        ] {
            assert_eq!([false, true].map(|is_late| fate(&pages, is_late)), [expected; 2], "{case}");
        }
    }
}
