//! Finds out whether the clients of a model wait for GPUs that other models have. [`crate::transfers`] decides what follows.

use super::Reconciler;
use crate::census::Health;
use crate::memory::CLIENTS_LEFT_AFTER;
use crate::room::Guest;
use crate::sites::{SiteSet, lacking};
use crate::transfers::Want;
use types::NodeName;
use types::intent::{Deployment, ReplicaSpec, ReplicaState};

impl Reconciler<'_, '_> {
    /// With the replicas that wait on full nodes.
    pub(super) fn wants(&mut self) -> (Vec<Want>, Vec<NodeName>) {
        if !self.may_take() || self.facts.is_frozen() {
            return Default::default();
        }
        let homeless = Vec::from_iter((0..self.drafts.len()).map(|at| self.homeless(at)));
        for (at, homeless) in homeless.iter().enumerate() {
            self.drafts[at].is_contended = self.is_contended(at, homeless);
        }
        let contended: SiteSet = (0..self.drafts.len()).filter(|at| self.drafts[*at].is_contended).collect();
        if contended.is_empty() {
            return Default::default();
        }

        let housed = |at: usize| {
            let draft = &self.drafts[at];
            let awaited =
                homeless[at].iter().filter(|index| draft.members[**index].is_capacity()).count() as u32;
            f64::from(draft.capacity().saturating_sub(awaited) + draft.site.unmanaged) * draft.weight
        };
        let are_waiting = |(set, load): &(SiteSet, f64)| {
            let capacity = set.sum(housed);
            lacking(*load, capacity) > 0 && (capacity == 0.0 || self.memory.waiting > 0)
        };
        let loads = self.memory.present_loads(self.sites);
        let short = loads.iter().filter(|it| are_waiting(it)).flat_map(|(set, _)| set.iter());
        let sites = self.by_preference(short.filter(|at| contended.contains(*at)).collect(), None);
        let wants = sites.into_iter().filter_map(|at| self.want(at, homeless[at].first().copied())).collect();
        let members = self
            .drafts
            .iter()
            .zip(&homeless)
            .flat_map(|(draft, all)| all.iter().map(|index| &draft.members[*index]));
        (wants, members.filter(|it| it.waits_for_gpus).map(|it| it.replica.name.clone()).collect())
    }

    /// Puts the replicas back on standby that still wait on a full node when their clients have given up.
    pub(super) fn rest_homeless(&mut self) {
        let has_minimum = self.scaling.min > 0 || self.drafts.iter().any(|draft| draft.min > 0);
        if !self.may_take()
            || has_minimum
            || !self.memory.is_complete
            || self.memory.idle < CLIENTS_LEFT_AFTER
        {
            return;
        }
        for at in 0..self.drafts.len() {
            for index in self.homeless(at) {
                self.drafts[at].members[index].set(ReplicaState::Standby, Health::Standby);
            }
        }
    }

    /// Whether other models have GPUs that they need not always keep. A model at zero then needs no free GPU to be woken.
    pub(super) fn could_take_gpus(&mut self, at: usize) -> bool {
        let site = &self.sites[at];
        let spec = site.spec.filter(|spec| spec.needs.gpus > 0 && self.may_take());
        let may_go = |guest: &Guest| {
            guest.model != self.track.model && guest.yields_from.is_some_and(|it| self.scaling.priority >= it)
        };
        spec.is_some_and(|spec| self.rooms.fits_somewhere(&site.key.region, spec, may_go))
    }

    fn may_take(&self) -> bool {
        // A pair needs two replicas in one zone at once.
        let is_paired =
            self.model.is_prefill || self.model.deployment().is_some_and(Deployment::depends_on_prefill);
        !is_paired && !self.scaling.paused && !self.facts.intent.lacks_transfers
    }

    /// The members that wait on a node whose GPUs will not become free. Usually an edge has woken them there.
    fn homeless(&mut self, at: usize) -> Vec<usize> {
        let draft = &self.drafts[at];
        let Some(spec) = draft.site.spec.filter(|_| draft.pool.scaler.is_none()) else { return Vec::new() };
        let has_waiting = draft.members.iter().any(|it| it.waits_for_gpus || it.awaits_drain);
        if !has_waiting || !self.rooms.has_other_models(&draft.site.key.region, &self.track.model) {
            return Vec::new();
        }
        let mut waiting = draft.indexes(|it| {
            it.waits_for_gpus
                && it.replica.state == ReplicaState::Active
                && matches!(it.health, Health::Starting | Health::Stalled)
        });
        waiting.retain(|index| {
            !self.rooms.will_be_housed(&draft.site.key.region, &draft.members[*index].replica, spec)
        });
        // What has given way to these has streams that take long, or GPUs have become free since.
        let heirs = draft.indexes(|it| it.replica.state == ReplicaState::Active && it.awaits_drain);
        let has_room = !heirs.is_empty() && self.rooms.has_plenty(&draft.site.key.region, spec, 1);
        waiting
            .extend(heirs.into_iter().filter(|it| has_room || draft.members[*it].health == Health::Stalled));
        waiting
    }

    fn is_contended(&mut self, at: usize, homeless: &[usize]) -> bool {
        let draft = &self.drafts[at];
        let Some(spec) = draft.site.spec.filter(|spec| spec.needs.gpus > 0) else { return false };
        if draft.pool.scaler.is_some()
            || draft.barrier.is_some()
            || draft.no_room.is_none() && homeless.is_empty()
        {
            return false;
        }
        let is_homeless =
            |name: &NodeName| homeless.iter().any(|index| draft.members[*index].replica.name == *name);
        let is_gone = |guest: &Guest| guest.model != self.track.model || is_homeless(&guest.name);
        let region = &draft.site.key.region;
        self.rooms.has_other_models(region, &self.track.model)
            && self.rooms.fits_somewhere(region, spec, is_gone)
    }

    /// `None` if `max` or the budget allow no further replica there, or if one is on trial.
    ///
    /// A homeless replica only moves. That adds none, but a limit that was lowered must be met first.
    fn want(&self, at: usize, homeless: Option<usize>) -> Option<Want> {
        let draft = &self.drafts[at];
        let has_room = match homeless {
            Some(_) => draft.alive() <= draft.max,
            None => draft.below_max() > 0 && draft.on_trial() == 0,
        };
        let committed = self.committed().plus(homeless.is_none().into(), draft.price);
        if !has_room || committed.exceeds(&self.scaling).is_some() {
            return None;
        }
        let homeless = homeless.map(|index| draft.members[index].replica.clone());
        let spec = ReplicaSpec { id: draft.spec, ..draft.site.spec?.clone() };
        Some(Want { pool: draft.pool.key.clone(), spec, homeless })
    }
}
