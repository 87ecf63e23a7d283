//! Tells which of this edge's requests wait in the queue of a replica's engine, so that they can move to a free slot.
//!
//! Engines report only how many wait, and a request without `stream` shows nothing until it is complete. But they serve
//! in the order of arrival, so those that wait are the youngest.

use crate::liveness::Observation;
use std::collections::BTreeSet;
use std::time::Duration;
use types::Monotonic;

#[derive(Debug, Default)]
pub(crate) struct EngineQueue {
    /// The requests of which nothing has arrived yet.
    unbegun: BTreeSet<Place>,
    last: Place,
    /// How many of them wait, at least.
    own: u32,
    /// All that waited at the last observation.
    waiting: u32,
    seen_at: Option<Monotonic>,
}

/// The place of a request in the order in which this edge has sent them to a node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place(u64);

impl EngineQueue {
    pub(crate) fn sent(&mut self) -> Place {
        self.last.0 += 1;
        self.unbegun.insert(self.last);
        self.last
    }

    /// A request has begun, ended or moved. Each shortens the queue.
    pub(crate) fn left(&mut self, place: Place) {
        self.unbegun.remove(&place);
        self.own = self.own.saturating_sub(1);
    }

    /// Other edges have their share of the queue.
    pub(crate) fn observe(&mut self, seen: &Observation, in_flight: u32, now: Monotonic) {
        let (running, waiting) = (seen.running.unwrap_or(0), seen.waiting.unwrap_or(0));
        // A queue that is seen once may be that of a single step.
        let lasting = u64::from(waiting.min(std::mem::replace(&mut self.waiting, waiting)));
        let all = (u64::from(running) + u64::from(waiting)).max(in_flight.into()).max(1);
        self.own = (lasting * u64::from(in_flight) / all) as u32;
        self.seen_at = (lasting > 0).then_some(now).or(self.seen_at);
    }

    pub(crate) fn has(&self, place: Place) -> bool {
        self.unbegun.iter().rev().take(self.own as usize).any(|waiting| *waiting == place)
    }

    pub(crate) fn was_seen_lately(&self, now: Monotonic) -> bool {
        self.seen_at.is_some_and(|at| now.since(at) < REMEMBERED)
    }
}

/// A pilot tests its slots this often, and each test lets a few requests wait for some seconds.
const REMEMBERED: Duration = Duration::from_secs(1800);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::at_ms;

    #[test]
    fn only_this_edges_share_of_a_lasting_queue_moves_and_the_youngest_do() {
        let mut queue = EngineQueue::default();
        let places = [(); 4].map(|()| queue.sent());
        let seen = |running, waiting| Observation {
            running: Some(running),
            waiting: Some(waiting),
            ..Default::default()
        };
        queue.observe(&seen(2, 2), 4, at_ms(0));
        assert_eq!(places.map(|place| queue.has(place)), [false; 4]);
        queue.observe(&seen(2, 2), 4, at_ms(1_000));
        assert_eq!(places.map(|place| queue.has(place)), [false, false, true, true]);
        queue.observe(&seen(6, 2), 4, at_ms(2_000));
        assert_eq!(places.map(|place| queue.has(place)), [false, false, false, true]);
        queue.left(places[3]);
        assert_eq!(places.map(|place| queue.has(place)), [false; 4]);
    }
}
