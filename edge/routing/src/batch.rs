//! Makes requests of class `batch` yield at servers without an agent, whose engines serve in the order of arrival.
//!
//! A batch request is sent only where it finds a free slot, and leaves a tenth of the slots to the higher classes. Until
//! then it waits at the edge. If the others take half of those, the youngest batch requests that can be continued or started over
//! are preempted. While there are no others, such requests may use the spare slots too.

use crate::capacity::{Capacity, Slots};
use crate::liveness::Observation;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use types::Monotonic;

/// Names one attempt of a batch request. Younger ones are greater.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BatchId(u64);

/// For how long a batch request can be preempted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Yields {
    Never,
    /// Only its first event tells whether a stream can be resumed.
    UntilBegun,
    ToTheEnd,
}

/// How the requests of this edge share one server.
#[derive(Debug, Default)]
pub(crate) struct Classes {
    batch: u32,
    higher: u32,
    /// Batch requests that can be preempted.
    yielding: BTreeMap<BatchId, Yields>,
    /// Batch requests that have been preempted, and are about to end.
    leaving: BTreeSet<BatchId>,
    /// When the server last had other requests than this edge's batch requests.
    shared_at: Option<Monotonic>,
    pub(crate) capacity: Capacity,
}

impl BatchId {
    pub(crate) fn advance(&mut self) -> Self {
        self.0 += 1;
        *self
    }
}

impl Classes {
    /// Records a request. Requests of higher classes have no id.
    pub(crate) fn begin(&mut self, id: Option<BatchId>) {
        *if id.is_some() { &mut self.batch } else { &mut self.higher } += 1;
    }

    pub(crate) fn end(&mut self, id: Option<BatchId>, now: Monotonic) {
        match id {
            Some(id) => {
                self.batch = self.batch.saturating_sub(1);
                self.set_yielding(id, Yields::Never);
            }
            None => (self.higher, self.shared_at) = (self.higher.saturating_sub(1), Some(now)),
        }
    }

    pub(crate) fn set_yielding(&mut self, id: BatchId, yields: Yields) {
        if yields == Yields::Never {
            self.yielding.remove(&id);
            self.leaving.remove(&id);
        } else if !self.leaving.contains(&id) {
            self.yielding.insert(id, yields);
        }
    }

    pub(crate) fn observe(&mut self, seen: &Observation, now: Monotonic) {
        self.capacity.observe(seen, self.batch + self.higher, self.is_quiet(now), now);
        if self.capacity.others() > 0 {
            self.shared_at = Some(now);
        }
    }

    pub(crate) fn batch(&self) -> u32 {
        self.batch
    }

    pub(crate) fn has_batch(&self) -> bool {
        self.batch > 0
    }

    /// The requests whose slots a request of a higher class can have.
    pub(crate) fn preemptible(&self) -> u32 {
        (self.yielding.len() + self.leaving.len()) as u32
    }

    /// Whether another batch request may be sent. `limit` is the node's setting `slots`.
    pub(crate) fn has_room(&self, limit: u32, now: Monotonic) -> bool {
        let (in_flight, is_quiet) = (self.batch + self.higher, self.is_quiet(now));
        // One request of a higher class runs in the spare slots, or a server with four would lose half of them.
        let excused = if is_quiet {
            self.yielding.values().filter(|yields| **yields == Yields::ToTheEnd).count() as u32
        } else {
            self.higher.min(1)
        };
        let fits = |used: u32, slots: u32| used + slots.div_ceil(SPARE_SHARE).saturating_sub(excused) < slots;
        let at_engine = in_flight + self.capacity.others();
        let fits_engine = match self.capacity.slots(is_quiet, now) {
            Slots::Unknown => true,
            Slots::Confirmed(slots) => fits(at_engine, slots),
            Slots::Probing { up_to, .. } => at_engine < up_to,
        };
        // Otherwise a server with one slot, or one that others keep busy, would never get any.
        in_flight == 0 || fits_engine && fits(in_flight, limit)
    }

    /// Chooses the batch requests that have to leave now.
    pub(crate) fn preempt(&mut self, limit: u32, now: Monotonic) -> Vec<BatchId> {
        let is_quiet = self.is_quiet(now);
        let slots = match self.capacity.slots(is_quiet, now) {
            Slots::Confirmed(slots) => slots.min(limit),
            // Only a request of a higher class is worth ending a test of the slots.
            Slots::Probing { likely: Some(slots), .. } if self.higher > 0 => slots.min(limit),
            Slots::Probing { .. } | Slots::Unknown => limit,
        };
        // A preempted stream ends only at its next event, so the slots for the next arrivals are freed ahead of them. The
        // other spare slots come back as batch requests end, which wastes no work.
        let ahead = if self.higher > 0 { slots / (2 * SPARE_SHARE) } else { 0 };
        let needed = (self.higher + ahead).max(u32::from(!is_quiet && slots > 1));
        let staying = self.batch.saturating_sub(self.leaving.len() as u32);
        let excess = (staying + needed).saturating_sub(slots);
        let chosen: Vec<BatchId> = (0..excess).map_while(|_| Some(self.yielding.pop_last()?.0)).collect();
        self.leaving.extend(&chosen);
        chosen
    }

    fn is_quiet(&self, now: Monotonic) -> bool {
        self.higher == 0 && self.shared_at.is_none_or(|at| now.since(at) >= QUIET_AFTER)
    }
}

const SPARE_SHARE: u32 = 10;
/// Longer than most pauses of a chat or an agent.
const QUIET_AFTER: Duration = Duration::from_secs(300);
