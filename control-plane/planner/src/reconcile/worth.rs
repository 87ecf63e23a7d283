//! Compares kinds of hardware by what their work costs: by their speed, and by what they can do within the targets.

use super::{Draft, Reconciler};
use crate::memory::Memory;
use crate::speeds::token_seconds;

impl Reconciler<'_, '_> {
    /// The site that keeps one replica, so that the cost of its kind is measured. A dearer kind may do far more within the
    /// targets, and would otherwise never be tried.
    pub(super) fn site_to_measure(&mut self) -> Option<usize> {
        let is_worth_it = self.model.has_kinds()
            && self.model.is_deployed
            && !self.is_held()
            && self.memory.last_wanted >= MEASURED_AMONG_MIN
            && self.memory.idle.is_zero();
        if !is_worth_it {
            return None;
        }
        let is_open = |at: &usize| {
            let draft = &self.drafts[*at];
            let fit = self.memory.target_fit(&draft.site.key);
            fit.slots.is_some()
                && !fit.is_measured
                && draft.max > 0
                && draft.barrier.is_none()
                && draft.memory.setback.is_none()
        };
        let mut open = Vec::from_iter((0..self.drafts.len()).filter(is_open));
        // It needs requests, so it goes where most replicas are.
        let in_region = |at: usize| self.sites[at].region.sum(|it| self.drafts[it].capacity());
        open.retain(|at| in_region(*at) > 0);
        open.sort_by_key(|at| std::cmp::Reverse((self.drafts[*at].capacity().min(1), in_region(*at))));
        open.into_iter().find(|at| self.drafts[*at].capacity() > 0 || self.find_nodes(*at, 1).lack.is_none())
    }
}

/// Sets how many times the price of each site counts. A slot of a slower kind is worth that much less.
pub(super) fn compare(drafts: &mut [Draft<'_>], memory: &Memory) {
    if drafts.iter().all(|draft| draft.site.key.hardware.is_none()) {
        return;
    }
    find_slow_kinds(drafts);
    if !memory.targets.is_empty() {
        compare_within_targets(drafts, memory);
    }
}

fn find_slow_kinds(drafts: &mut [Draft<'_>]) {
    let of_kind = |own: &Draft<'_>| {
        let alike = drafts.iter().filter(|draft| draft.site.key.hardware == own.site.key.hardware);
        token_seconds(alike.map(|draft| &draft.memory.speeds))
    };
    let times = Vec::from_iter(drafts.iter().map(of_kind));
    let fastest = times.iter().flatten().copied().fold(f64::MAX, f64::min);
    for (draft, time) in drafts.iter_mut().zip(times) {
        // Rounded, so that noise does not move replicas.
        let slowness = time.map(|time| (time / fastest).round());
        draft.slowness = slowness.filter(|slowness| *slowness >= SLOWNESS_MIN).unwrap_or(1.0);
        draft.price_factor = draft.slowness;
    }
}

/// With targets, each kind is measured at the load that it would get, so any difference counts.
fn compare_within_targets(drafts: &mut [Draft<'_>], memory: &Memory) {
    let fits = Vec::from_iter(drafts.iter().map(|draft| memory.target_fit(&draft.site.key)));
    let fastest = fits.iter().filter_map(|fit| fit.each_token_us).min().unwrap_or(1).max(1);
    let of_kind = |own: &Draft<'_>| -> f64 {
        let alike = drafts.iter().filter(|draft| draft.site.key.hardware == own.site.key.hardware);
        alike.map(|draft| f64::from(draft.capacity()) * draft.weight).sum()
    };
    let sizes = Vec::from_iter(drafts.iter().map(of_kind));
    let largest = sizes.iter().copied().fold(f64::MIN_POSITIVE, f64::max);
    for ((draft, fit), size) in drafts.iter_mut().zip(&fits).zip(sizes) {
        let slowness = f64::from(fit.each_token_us.unwrap_or(fastest)) / f64::from(fastest);
        let is_settled = size >= largest && fit.is_measured;
        draft.price_factor = if is_settled { slowness * IN_USE_DISCOUNT } else { slowness };
        draft.misses_targets = fit.is_missed;
    }
}

/// Kinds run under different loads, and a full batch alone can double the time of a token.
const SLOWNESS_MIN: f64 = 3.0;
/// Measured slots vary by about a tenth, and a move costs a start for each replica.
const IN_USE_DISCOUNT: f64 = 0.9;
/// In a smaller fleet, one replica of another kind would change the cost too much.
const MEASURED_AMONG_MIN: u32 = 3;
