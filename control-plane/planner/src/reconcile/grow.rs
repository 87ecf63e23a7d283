//! Adds the replicas that each region lacks, and notes what is in the way of the rest.

use super::draft::replica_name;
use super::{Draft, Reconciler};
use crate::allocate::Limit;
use crate::census::Health;
use crate::room::Found;
use crate::sites::{ROUNDING, SiteSet};
use types::NodeName;
use types::intent::ReplicaState;

/// Why a replica of the allocation cannot start yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Obstacle {
    /// Other replicas of the model take up its `max` or its budget.
    Model(Limit),
    /// The replicas of the region take up the `max` of its placement or its scaler.
    RegionMax,
    Nodes,
    Barrier,
}

impl Reconciler<'_, '_> {
    /// Adds one replica to each region in turn, so that a limit is shared.
    pub(super) fn grow(&mut self) {
        let order = self.order_of_sites();
        // This takes room for good, so it comes before any is held.
        for &at in &order {
            self.reactivate(at);
        }
        let mut places = vec![Vec::new().into_iter(); self.drafts.len()];
        for &at in &order {
            places[at] = self.prepare(at).into_iter();
        }
        self.rooms.release_holds();
        let mut committed = self.committed();
        while places.iter().any(|places| places.len() > 0) {
            for (at, places) in places.iter_mut().enumerate() {
                let Some(nodes) = places.next() else { continue };
                let grown = committed.plus(1, self.drafts[at].price);
                if let Some(limit) = grown.exceeds(&self.scaling) {
                    self.drafts[at].obstacle = Some(Obstacle::Model(limit));
                    *places = Default::default();
                    continue;
                }
                self.add(at, nodes, ReplicaState::Active);
                committed = grown;
            }
        }
    }

    /// The nodes for each new replica that the region needs and could take. A scaler chooses its own.
    fn prepare(&mut self, at: usize) -> Vec<Vec<NodeName>> {
        let missing = self.drafts[at].missing();
        if missing == 0 || self.drafts[at].barrier.is_some() {
            self.drafts[at].obstacle = (missing > 0).then_some(Obstacle::Barrier);
            return Vec::new();
        }
        let Found { mut places, lack } = self.hold_nodes(at, missing.min(self.drafts[at].starts_max()));
        let draft = &mut self.drafts[at];
        let room = draft.below_max() as usize;
        if room < places.len() {
            places.truncate(room);
            draft.obstacle = Some(Obstacle::RegionMax);
        } else if lack.is_some() {
            (draft.obstacle, draft.no_room) = (Some(Obstacle::Nodes), lack);
        }
        places
    }

    /// Uses replicas that are paid for already.
    fn reactivate(&mut self, at: usize) {
        let (draft, Some(spec)) = (&mut self.drafts[at], self.sites[at].spec) else { return };
        let (region, mut missing) = (&draft.site.key.region, draft.missing());
        for member in draft.members.iter_mut().filter(|member| !member.is_outdated && !member.is_displaced) {
            if missing == 0 {
                return;
            }
            let is_usable = match (member.replica.state, member.health) {
                (ReplicaState::Warming, Health::Serving | Health::Starting) => true,
                (ReplicaState::Standby, Health::Standby | Health::Asleep) => {
                    self.rooms.fits_in_place_of(region, &member.replica, spec)
                }
                // Only edges have stopped using it.
                (ReplicaState::Draining, Health::Draining | Health::Gone) => {
                    member.replica.nodes.is_empty() && !member.is_down && draft.barrier.is_none()
                }
                _ => false,
            };
            if is_usable {
                member.set(ReplicaState::Active, Health::Starting);
                self.rooms.take(&draft.pool.key, &member.replica, &spec.needs);
                missing -= 1;
            }
        }
    }

    /// Finds nodes, and keeps the region's other kinds of hardware from counting on them until the holds are released.
    ///
    /// Otherwise the first start would show that the allocation is impossible, and its cancellation would make it seem
    /// possible again.
    pub(super) fn hold_nodes(&mut self, at: usize, count: u32) -> Found {
        let found = self.find_nodes(at, count);
        if self.has_rival(at)
            && let Some(spec) = self.sites[at].spec
        {
            let draft = &self.drafts[at];
            for (number, nodes) in found.places.iter().enumerate() {
                let name = replica_name(&self.track.model, &format!("{} held {number}", draft.pool.key));
                let member = draft.new_member(name, ReplicaState::Active, nodes.clone());
                self.rooms.hold(&draft.pool.key, &member.replica, &spec.needs);
            }
        }
        found
    }

    /// Whether this site and another kind of hardware in its region both look for nodes.
    pub(super) fn has_rival(&self, at: usize) -> bool {
        let needs_nodes = |at: usize| self.drafts[at].pool.scaler.is_none() && self.drafts[at].missing() > 0;
        needs_nodes(at) && self.sites[at].region.iter().any(|other| other != at && needs_nodes(other))
    }

    pub(super) fn find_nodes(&mut self, at: usize, count: u32) -> Found {
        let model = self.model;
        let decoders = model.decoders.get(&self.sites[at].key);
        let found = self.find_in(at, count, |zone| decoders.is_none_or(|it| it.contains_key(zone)));
        let place = if decoders.is_some() { " in a zone with decode replicas" } else { "" };
        Found { lack: found.lack.map(|lack| lack + place), ..found }
    }

    pub(super) fn add(&mut self, at: usize, nodes: Vec<NodeName>, state: ReplicaState) {
        let (draft, Some(spec)) = (&mut self.drafts[at], self.sites[at].spec) else { return };
        if draft.pool.scaler.is_some() {
            return draft.ask_for(1);
        }
        // No member is removed after one was added, so their number does not repeat within a revision.
        let unique = format!("{} {} {}", draft.pool.key, self.facts.intent.revision, draft.members.len());
        let member = draft.new_member(replica_name(&self.track.model, &unique), state, nodes);
        if state != ReplicaState::Standby {
            self.rooms.take(&draft.pool.key, &member.replica, &spec.needs);
        }
        draft.members.push(member);
    }

    /// Whether a replica that waits is needed. A mere preference for another region is worth no sacrifice.
    pub(super) fn is_pressing(&self) -> bool {
        let everywhere = self.everywhere();
        let lacks =
            |set: &SiteSet| self.weigh(*set, Draft::up_to_date) + ROUNDING < self.weigh(*set, |it| it.target);
        let is_out_of_bounds = |draft: &Draft<'_>| {
            draft.up_to_date() < draft.min.min(draft.target) || draft.capacity() > draft.max
        };
        self.allocation.sets.iter().chain([&everywhere]).any(lacks)
            || self.drafts.iter().any(is_out_of_bounds)
    }

    /// Whether a replica that goes from this region would make room under a limit that another one waits for.
    pub(super) fn holds_up(&self, at: usize) -> bool {
        self.drafts[at].obstacle == Some(Obstacle::RegionMax)
            || self.drafts.iter().any(|draft| matches!(draft.obstacle, Some(Obstacle::Model(_))))
    }
}

impl Draft<'_> {
    /// How many more replicas its placement and its scaler allow.
    pub(super) fn below_max(&self) -> u32 {
        self.max
            .saturating_sub(self.alive())
            .min(self.scaler_max.saturating_sub(self.pool.wanted.unwrap_or(0)))
    }
}
