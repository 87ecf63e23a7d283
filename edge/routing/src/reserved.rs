//! Keeps the slots of a replica free that the planner has reserved for tenants.
//!
//! Other requests wait at their edge while only those slots are left. An edge hears of the requests of other edges late, so
//! between two readings of a node it takes only its share of the free slots. Edges whose requests wait divide the unreserved
//! slots evenly, so that they need not race for them, and a flood at one starves no other. A batch request borrows a reserved
//! slot only if the edge that needs it back can preempt it.

use std::time::Duration;
use types::Monotonic;
use types::briefing::NodeUse;

/// What a request may do with reserved slots.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ReservedAccess {
    /// It waits while only those are free.
    #[default]
    Denied,
    /// A batch request that can be preempted at any time.
    Borrow,
    /// It is within its tenant's reservation.
    Granted,
    /// The same, but no slot was free. It goes where it waits least.
    Missed,
    /// It goes to any node, like the edge's own tests.
    Exempt,
}

/// The free slot that a node must have for a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Room {
    Batch,
    Borrowed,
    Unreserved,
    Reserved,
}

/// The kinds of [`Room`] that a node lacks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Lacks(u8);

/// The requests within reservations at one node.
#[derive(Debug, Default)]
pub(crate) struct ReservedRequests {
    /// Those of this edge.
    pub(crate) own: u32,
    /// This edge's other requests there, when the node's load was last read.
    pub(crate) unreserved_at_reading: u32,
    others: Option<(OtherEdges, Monotonic)>,
}

/// What voters tell of the other edges.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct OtherEdges {
    /// Their requests at this node.
    pub(crate) running: NodeUse,
    /// How many of them have requests for its model.
    pub(crate) count: u32,
    /// How many hold some, and how many of those come before this edge.
    pub(crate) waiting: u32,
    pub(crate) rank: u32,
    /// One has had a request within a reservation lately.
    pub(crate) use_reservations: bool,
}

/// The slots of a node for one version, and its requests.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Occupancy {
    pub(crate) slots: u32,
    pub(crate) reserved_slots: u32,
    /// Of all edges.
    pub(crate) running: u32,
    /// Of this edge, and those of them that can be preempted.
    pub(crate) own: u32,
    pub(crate) preemptible: u32,
}

impl ReservedAccess {
    pub fn is_within_reservation(self) -> bool {
        matches!(self, Self::Granted | Self::Missed)
    }
}

impl Room {
    pub(crate) const ALL: [Self; 4] = [Self::Batch, Self::Borrowed, Self::Unreserved, Self::Reserved];

    pub(crate) fn is_for_batch(self) -> bool {
        matches!(self, Self::Batch | Self::Borrowed)
    }
}

impl Lacks {
    /// For a node without reserved slots.
    pub(crate) fn only_batch(has_room_for_batch: bool) -> Self {
        Self::default().unless(has_room_for_batch, Room::Batch).unless(has_room_for_batch, Room::Borrowed)
    }

    pub(crate) fn is_nothing(self) -> bool {
        self.0 == 0
    }

    /// Whether the node can take a request that needs this.
    pub(crate) fn allows(self, room: Option<Room>) -> bool {
        room.is_none_or(|room| self.0 & 1 << room as u8 == 0)
    }

    fn unless(self, has_it: bool, room: Room) -> Self {
        Self(self.0 | u8::from(!has_it) << room as u8)
    }
}

impl ReservedRequests {
    pub(crate) fn told(&mut self, others: OtherEdges, now: Monotonic) {
        self.others = Some((others, now));
    }

    /// `has_room_for_batch` is by the rules of [`crate::batch`].
    pub(crate) fn lacks(&self, node: Occupancy, has_room_for_batch: bool, now: Monotonic) -> Lacks {
        let others = self.others(now);
        let unreserved = node.own.saturating_sub(self.own);
        let taken = unreserved.saturating_sub(self.unreserved_at_reading);
        let left_to_others = if taken == 0 { 0 } else { (taken + 1).saturating_mul(others.count) };
        let has_room = |own: u32| own.saturating_add(left_to_others) < self.open_slots(node, now);
        let share = node
            .slots
            .saturating_sub(node.reserved_slots)
            .saturating_sub(others.rank)
            .div_ceil(others.waiting.saturating_add(1));
        let staying = unreserved.saturating_sub(node.preemptible);
        let takes_batch = has_room_for_batch && others.waiting == 0;
        let may_borrow = self.may_lend(now) && node.running < node.slots;
        Lacks::default()
            .unless(takes_batch && has_room(unreserved), Room::Batch)
            .unless(takes_batch && (has_room(unreserved) || may_borrow), Room::Borrowed)
            .unless(has_room(staying) && staying < share, Room::Unreserved)
            .unless(node.running.saturating_sub(node.preemptible) < node.slots, Room::Reserved)
    }

    /// The requests of this edge beyond which its batch requests have to leave.
    pub(crate) fn batch_limit(&self, node: Occupancy, now: Monotonic) -> u32 {
        if self.may_lend(now) {
            node.slots.saturating_sub(node.running.saturating_sub(node.own))
        } else {
            self.open_slots(node, now).saturating_add(self.own)
        }
    }

    /// The slots that this edge's requests outside of reservations may have.
    fn open_slots(&self, node: Occupancy, now: Monotonic) -> u32 {
        let (told, read) = (self.others(now).running, node.running.saturating_sub(node.own));
        // Those within reservations may have ended since, and must not hide others.
        let unreserved = told.unreserved.max(read.saturating_sub(told.reserved));
        let reserved = self.own.saturating_add(read.saturating_sub(unreserved));
        node.slots.saturating_sub(reserved.max(node.reserved_slots)).saturating_sub(unreserved)
    }

    /// An edge preempts only for its own requests.
    fn may_lend(&self, now: Monotonic) -> bool {
        !self.others(now).use_reservations
    }

    /// Without a voter, their requests are taken to be outside of reservations, so the reserved slots stay free.
    fn others(&self, now: Monotonic) -> OtherEdges {
        match self.others {
            Some((others, at)) if now.since(at) <= TOLD_AGE_MAX => others,
            Some((others, _)) => OtherEdges { running: NodeUse::default(), waiting: 0, rank: 0, ..others },
            None => OtherEdges { use_reservations: true, ..OtherEdges::default() },
        }
    }
}

/// Voters tell once a second.
pub const TOLD_AGE_MAX: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;

    /// Ten slots, of which four are reserved. Requests are reserved, unreserved and preemptible ones.
    fn rooms(own: [u32; 3], others: [u32; 2], told: OtherEdges, read: u32) -> Vec<Room> {
        let ([reserved, _, preemptible], now) = (own, Monotonic::default());
        let mut requests = ReservedRequests { own: reserved, unreserved_at_reading: read, others: None };
        requests.told(OtherEdges { running: NodeUse { reserved: others[0], ..told.running }, ..told }, now);
        let own = own.iter().sum();
        let node = Occupancy {
            slots: 10,
            reserved_slots: 4,
            running: own + others[0] + others[1],
            own,
            preemptible,
        };
        Room::ALL.into_iter().filter(|room| requests.lacks(node, true, now).allows(Some(*room))).collect()
    }

    #[test]
    fn only_reserved_and_borrowing_requests_get_the_last_slots() {
        let alone = OtherEdges::default();
        assert_eq!(rooms([0, 5, 0], [0, 0], alone, 0), Room::ALL);
        assert_eq!(rooms([0, 6, 0], [0, 0], alone, 0), [Room::Borrowed, Room::Reserved]);
        assert_eq!(rooms([0, 6, 4], [0, 0], alone, 0), [Room::Reserved]);
        assert_eq!(rooms([4, 5, 0], [0, 0], alone, 0), Room::ALL);
        assert_eq!(rooms([4, 6, 0], [0, 0], alone, 0), []);
    }

    #[test]
    fn edges_share_the_free_slots_and_lend_none_that_another_needs() {
        let shared = OtherEdges { count: 2, use_reservations: true, ..OtherEdges::default() };
        assert_eq!(rooms([0, 1, 0], [0, 0], shared, 0), Room::ALL);
        assert_eq!(rooms([0, 2, 0], [0, 0], shared, 0), [Room::Reserved]);
        assert_eq!(rooms([0, 2, 0], [0, 0], shared, 2), Room::ALL);
        assert_eq!(rooms([0, 2, 0], [4, 3], shared, 2), Room::ALL);
        assert_eq!(rooms([0, 2, 0], [3, 4], shared, 2), [Room::Reserved]);
    }

    #[test]
    fn reserved_requests_that_have_ended_hide_no_others() {
        let running = NodeUse { reserved: 0, unreserved: 4 };
        let shared = OtherEdges { count: 1, use_reservations: true, running, ..OtherEdges::default() };
        assert_eq!(rooms([0, 2, 0], [4, 0], shared, 2), [Room::Reserved]);
    }

    #[test]
    fn edges_whose_requests_wait_divide_the_unreserved_slots() {
        let takes = |own, rank| {
            let waiting = OtherEdges { count: 3, waiting: 3, rank, ..OtherEdges::default() };
            rooms([0, own, 0], [0, 0], waiting, own).contains(&Room::Unreserved)
        };
        assert_eq!(
            [0, 1, 2, 3].map(|rank| (0..10).take_while(|own| takes(*own, rank)).count()),
            [2, 2, 1, 1]
        );
    }
}
