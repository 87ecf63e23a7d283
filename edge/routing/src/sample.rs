//! The few nodes of a large, remote group that an edge watches. The others wait in an order that differs between edges,
//! so that all edges together use all nodes.

use std::collections::VecDeque;
use std::time::Duration;
use types::Monotonic;

/// Nodes are named by their slots in [`crate::Health`].
#[derive(Debug, Default)]
pub(crate) struct Sample {
    /// In the order in which they were chosen.
    chosen: Vec<u32>,
    reserve: VecDeque<u32>,
    grown_at: Monotonic,
}

/// What a chosen node is worth.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Standing {
    Good,
    /// Its first probe is on its way.
    Unverified,
    /// It works, but takes no more.
    Full,
    Bad,
}

/// The nodes that have joined a sample, and those that have left it.
#[derive(Debug, Default)]
pub(crate) struct Moves {
    pub(crate) joined: Vec<u32>,
    pub(crate) left: Vec<u32>,
    /// All that is known of the sample is bad, so those that have joined are probably no better.
    pub(crate) is_presumed_bad: bool,
}

impl Sample {
    pub(crate) fn chosen(&self) -> &[u32] {
        &self.chosen
    }

    pub(crate) fn reserve(&self) -> usize {
        self.reserve.len()
    }

    /// Whether the search for a working node may go on: there are more nodes to try, and few have been tried.
    pub(crate) fn has_candidates_left(&self) -> bool {
        !self.reserve.is_empty() && self.chosen.len() < BAD_MAX
    }

    /// Whether its newest nodes have had the time to respond.
    pub(crate) fn has_settled(&self, now: Monotonic) -> bool {
        !self.chosen.is_empty() && now.since(self.grown_at) > SEARCH_PAUSE
    }

    /// Takes a new list of nodes, in the order of preference.
    pub(crate) fn relist(&mut self, candidates: &[u32], stays: impl Fn(u32) -> bool) {
        self.chosen.retain(|slot| stays(*slot));
        self.reserve = candidates.iter().copied().filter(|slot| !self.chosen.contains(slot)).collect();
    }

    /// Chooses a node out of turn. Returns false if it was chosen already.
    pub(crate) fn pin(&mut self, slot: u32) -> bool {
        let is_new = !self.chosen.contains(&slot);
        if is_new {
            self.reserve.retain(|other| *other != slot);
            self.chosen.push(slot);
        }
        is_new
    }

    /// Chooses more until `wanted` are of use. While none works, it searches in growing steps.
    pub(crate) fn grow(
        &mut self,
        wanted: usize,
        standing: impl Fn(u32) -> Standing,
        is_known_bad: impl Fn(u32) -> bool,
        now: Monotonic,
    ) -> Moves {
        let mut counts = [0; 4];
        self.chosen.iter().for_each(|slot| counts[standing(*slot) as usize] += 1);
        let [good, unverified, full, bad] = counts;
        let (missing, is_presumed_bad) =
            (wanted.saturating_sub(good + unverified), good + full == 0 && bad > 0);
        if missing == 0 || bad >= BAD_MAX && now.since(self.grown_at) < SEARCH_PAUSE {
            return Moves::default();
        }
        let count = if is_presumed_bad { missing.max(bad.min(BAD_MAX)) } else { missing };
        self.reserve.make_contiguous().sort_by_key(|slot| is_known_bad(*slot));
        let joined = Vec::from_iter(self.reserve.drain(..count.min(self.reserve.len())));
        let surplus = bad.saturating_sub(BAD_MAX).min(joined.len());
        let left = self.chosen.extract_if(.., |slot| standing(*slot) == Standing::Bad).take(surplus);
        let left = Vec::from_iter(left);
        self.reserve.extend(&left);
        self.chosen.extend(&joined);
        self.grown_at = now;
        Moves { joined, left, is_presumed_bad }
    }

    /// Keeps the first `wanted` good ones, if it has as many, and those that are full. The other good ones are the next to
    /// be chosen again, so that conversations find their nodes. The bad ones are the last.
    pub(crate) fn shrink(&mut self, wanted: usize, standing: impl Fn(u32) -> Standing) -> Moves {
        let good = self.chosen.iter().copied().filter(|slot| standing(*slot) == Standing::Good);
        let kept = Vec::from_iter(good.take(wanted));
        if kept.len() < wanted {
            return Moves::default();
        }
        let stays = |slot: u32| kept.contains(&slot) || wanted > 0 && standing(slot) == Standing::Full;
        let left = Vec::from_iter(self.chosen.extract_if(.., |slot| !stays(*slot)));
        for slot in left.iter().rev() {
            match standing(*slot) {
                Standing::Bad => self.reserve.push_back(*slot),
                _ => self.reserve.push_front(*slot),
            }
        }
        Moves { left, ..Moves::default() }
    }
}

/// With as many bad nodes, a sample is no longer just unlucky. It is also the largest step of a search.
const BAD_MAX: usize = 16;
/// Agents say at once that a replica is not ready, and a search through hundreds of those must not spin.
const SEARCH_PAUSE: Duration = Duration::from_secs(1);
