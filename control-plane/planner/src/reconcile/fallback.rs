//! Falls back to another kind of hardware while the preferred one cannot grow, and returns.
//!
//! The allocation does the falling back: a site with a setback offers no more replicas. The return must not hurt if the
//! setback goes on. So the site gets one replica on trial, which nothing counts on, and the others follow when it serves.

use super::{Draft, Reconciler};
use crate::allocate::Offer;
use crate::sites::{SiteSet, lacking};
use std::time::Duration;

impl Reconciler<'_, '_> {
    /// Lowers the offers of the sites that are to grow, and have had no start since their setback. Returns those sites.
    pub(super) fn doubt(&mut self, offers: &mut [Offer]) -> SiteSet {
        let mut doubted = SiteSet::default();
        for (at, draft) in self.drafts.iter_mut().enumerate().filter(|(_, draft)| draft.memory.has_fallback) {
            let capacity = draft.capacity();
            let Some(setback) = &mut draft.memory.setback else { continue };
            if draft.barrier.is_some() {
                setback.capacity = capacity;
            }
            let trusted = capacity - draft.on_trial();
            if draft.barrier.is_none() && draft.target > trusted {
                offers[at].max = trusted;
                doubted = doubted.with(at);
            }
        }
        doubted
    }

    /// A trial takes no other replica's place within `max` and the budget.
    pub(super) fn add_trials(&mut self, doubted: SiteSet) {
        for at in self.by_preference(doubted, None) {
            if self
                .tally(|draft| draft.target)
                .plus(1, self.drafts[at].price)
                .exceeds(&self.scaling)
                .is_none()
            {
                self.drafts[at].target += 1;
                self.drafts[at].has_trial = true;
            }
        }
    }

    /// The replicas that a site must keep until the other kinds of its region serve. Their starts may still fail.
    pub(super) fn awaited_fallback(&self, at: usize) -> u32 {
        let region = self.sites[at].region;
        let others = self.weigh(region.without(SiteSet::only(at)), Draft::serving);
        let wanted = self.weigh(region, |draft| draft.target - u32::from(draft.has_trial));
        lacking((wanted - others) / self.drafts[at].weight, 0.0)
    }

    /// How long a pod without a node stays at a site, although other kinds serve in its place.
    ///
    /// An autoscaler of nodes adds one only for a pod that waits. Without that time, the site would never get another.
    pub(super) fn node_wait(&self, at: usize) -> Duration {
        let order = self.by_preference(self.sites[at].region, None);
        let mut dearer = order.into_iter().skip_while(|it| *it != at).skip(1);
        if self.drafts[at].min == 0 && dearer.all(|it| self.drafts[it].target == 0) {
            return Duration::ZERO;
        }
        // A rollout must learn that the kind has no room before it gives up the start.
        let of_rollout = self.model.rollout.as_ref().map(|rollout| rollout.start_timeout / 2);
        of_rollout.map_or(NODE_WAIT, |timeout| timeout.min(NODE_WAIT))
    }
}

impl Draft<'_> {
    /// The replicas that were started after a setback, and do not serve yet.
    pub(super) fn on_trial(&self) -> u32 {
        let setback = self.memory.setback.as_ref().filter(|_| self.memory.has_fallback);
        setback.map_or(0, |setback| self.capacity().saturating_sub(setback.capacity.max(self.serving())))
    }
}

/// Karpenter and the Cluster Autoscaler need one to four minutes for a node with GPUs.
const NODE_WAIT: Duration = Duration::from_secs(300);
