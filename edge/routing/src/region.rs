//! Chooses the region: the nearest one until it is busy, then the next.
//!
//! A region near its limit gives away a growing share of its requests rather than all of them at once, because load
//! reports arrive late. What an edge moves by its own choice is capped. After an outage, the caps only affect the
//! order of the regions.

use crate::hash::permille;
use crate::pool::Pool;
use crate::predict::Usual;
use crate::request::{Purpose, RouteRequest};
use crate::slow_start::WHOLE;
use std::time::Duration;
use types::{Monotonic, Priority};

/// One eligible region, as one decision sees it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct View {
    pub(crate) region: usize,
    pub(crate) at_home: bool,
    /// The time to the first token of this prompt if the region were idle.
    pub(crate) near_us: u64,
    /// What other requests add to that.
    pub(crate) wait_us: u64,
    /// The part of the wait that follows from reported values.
    pub(crate) measured_wait_us: u64,
    /// The load in thousandths of the capacity.
    pub(crate) load_permille: u64,
    /// The share of its normal traffic, in thousandths, that it gets while it recovers.
    pub(crate) weight: u64,
    /// Healthy nodes that this request has not tried.
    pub(crate) good: u64,
    /// Failed attempts of this request there, as far as they count against the region.
    pub(crate) tries: usize,
    /// False if the region has reached its limit for traffic that a nearer region could serve.
    pub(crate) may_receive: bool,
    pub(crate) usual: Usual,
}

/// The region for a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RegionChoice {
    /// The region at this index in the order of preference.
    To { view: usize, spilled: bool },
    /// All regions with a healthy node are over their capacity. This one is the least busy.
    Crowded { view: usize },
    /// There is no healthy node.
    NoneHealthy,
}

impl View {
    pub(crate) fn new(
        region: usize,
        at_home: bool,
        pool: &Pool,
        rtt_us: u64,
        request: &RouteRequest<'_>,
        now: Monotonic,
    ) -> Self {
        let sums = pool.estimate(now);
        let usual = sums.usual(rtt_us);
        let capacity = sums.capacity(&usual);
        let prefill_us = prefill_us(request.prompt_tokens, usual.prefill_rate);
        Self {
            region,
            at_home,
            near_us: usual.rtt_us.saturating_add(prefill_us),
            wait_us: sums.wait_us(&usual),
            measured_wait_us: pool.sums.measured_wait_us(),
            load_permille: sums.load_permille(&usual),
            weight: pool.weight(now),
            good: pool.sums.good,
            tries: 0,
            may_receive: pool.shift.allows(request.prompt_tokens, capacity, now),
            usual,
        }
    }

    /// The share, in thousandths, of its own requests that it keeps.
    fn share(&self) -> u64 {
        let above = self.load_permille.saturating_sub(SPILL_FROM);
        (WHOLE.saturating_sub(above * WHOLE / (SPILL_ALL - SPILL_FROM))) * self.weight / WHOLE
    }

    /// The share, in thousandths, of the excess of other regions that it accepts.
    fn share_of_others(&self) -> u64 {
        let room = SPILL_FROM.saturating_sub(self.load_permille);
        (room * WHOLE / (SPILL_FROM - RECEIVE_WHOLE)).min(WHOLE) * self.weight / WHOLE
    }

    fn total_us(&self) -> u64 {
        self.near_us.saturating_add(self.wait_us)
    }

    /// Sorts regions by failures of this request, then by distance.
    pub(crate) fn order(&self) -> (usize, u64, bool, usize) {
        (self.tries, self.near_us, !self.at_home, self.region)
    }
}

pub(crate) fn prefill_us(prompt_tokens: u64, rate: u64) -> u64 {
    prompt_tokens.saturating_mul(1_000_000) / rate.max(1)
}

/// Chooses one of the views, which are in the order of preference. `is_lost` means that a region has failed, so that
/// moving traffic is not this edge's own choice.
pub(crate) fn choose(views: &[View], is_lost: bool, purpose: Purpose, random: u64) -> RegionChoice {
    let with_good = || views.iter().enumerate().filter(|(_, view)| view.good > 0);
    let Some((nearest, _)) = with_good().next() else { return RegionChoice::NoneHealthy };
    // Only first attempts are capped. A retry has no time to lose and is paid from its own budget.
    let capped = purpose == Purpose::First;
    let takes = |(index, view): (usize, &View), caps: bool| {
        let is_nearest = index == nearest;
        let share = if is_nearest { view.share() } else { view.share_of_others() };
        (is_nearest || !caps || view.may_receive) && permille(random, index as u64) < share
    };
    let taken = with_good().find(|view| takes(*view, capped));
    let taken = taken.or_else(|| with_good().find(|view| capped && is_lost && takes(*view, false)));
    match taken {
        Some((view, _)) => RegionChoice::To { view, spilled: view != nearest },
        None => {
            let cost = |(index, view): &(usize, &View)| {
                let is_capped = capped && !is_lost && *index != nearest && !view.may_receive;
                let penalty_us = if is_capped { CAP_US } else { 0 };
                (view.tries, view.total_us().saturating_add(penalty_us), view.region)
            };
            let least = with_good().min_by_key(cost);
            least.map_or(RegionChoice::NoneHealthy, |(view, _)| {
                if views[view].load_permille < SPILL_ALL {
                    RegionChoice::To { view, spilled: view != nearest }
                } else {
                    RegionChoice::Crowded { view }
                }
            })
        }
    }
}

/// How long requests of a class may wait before they are rejected, to keep capacity for the classes above them.
pub(crate) fn tolerated_wait(class: Priority, is_lost: bool) -> Duration {
    match (is_lost, class) {
        (true, Priority::Batch) => Duration::from_secs(2),
        (true, Priority::Standard) => Duration::from_secs(8),
        (true, Priority::Interactive) => Duration::from_secs(25),
        // No region is lost, there is only much traffic. Waiting is better than an error, as long as the client still
        // waits.
        (false, _) => Duration::from_secs(55),
    }
}

/// Below this load a region accepts all of the excess of other regions.
const RECEIVE_WHOLE: u64 = 700;
/// Leaves some capacity for requests that are not reported yet.
pub(crate) const SPILL_FROM: u64 = 850;
/// A request waits up to this much longer rather than exceed a cap.
const CAP_US: u64 = 5_000_000;
/// More requests are waiting than running.
const SPILL_ALL: u64 = 1100;

#[cfg(test)]
mod tests {
    use super::*;

    fn view(region: usize, near_ms: u64, load: u64) -> View {
        View {
            region,
            at_home: region == 0,
            near_us: near_ms * 1000,
            wait_us: load * 100,
            measured_wait_us: 0,
            load_permille: load,
            weight: WHOLE,
            good: 3,
            tries: 0,
            may_receive: true,
            usual: Usual { prefill_rate: 1, slots: 1, outstanding: 0, queued_tokens: 0, rtt_us: 0 },
        }
    }

    /// The number of requests out of a thousand that each region gets.
    fn shares(views: &[View], is_lost: bool) -> Vec<usize> {
        let mut shares = vec![0; views.len()];
        for random in 0..1000 {
            match choose(views, is_lost, Purpose::First, random) {
                RegionChoice::To { view, .. } | RegionChoice::Crowded { view } => shares[view] += 1,
                RegionChoice::NoneHealthy => {}
            }
        }
        shares
    }

    #[test]
    fn the_nearest_takes_all_until_it_is_full_then_the_next() {
        assert_eq!(shares(&[view(0, 1, 800), view(1, 80, 0)], false), [1000, 0]);
        let half = shares(&[view(0, 1, 975), view(1, 80, 0), view(2, 200, 0)], false);
        assert!((400..600).contains(&half[0]) && half[2] == 0, "{half:?}");
        assert_eq!(shares(&[view(0, 1, 1200), view(1, 80, 900), view(2, 200, 0)], false), [0, 0, 1000]);
    }

    #[test]
    fn a_recovering_region_gets_a_small_share_unless_it_is_the_only_one() {
        let returned = View { weight: 100, ..view(0, 1, 0) };
        let tenth = shares(&[returned, view(1, 80, 0)], false);
        assert!((60..140).contains(&tenth[0]), "{tenth:?}");
        assert_eq!(shares(&[returned], false), [1000]);
        assert_eq!(shares(&[returned, view(1, 80, 1200)], false), [1000, 0]);
    }

    #[test]
    fn caps_are_only_exceeded_after_a_loss() {
        let full = View { may_receive: false, ..view(1, 80, 0) };
        assert_eq!(shares(&[view(0, 1, 1200), full, view(2, 200, 0)], false), [0, 0, 1000]);
        assert_eq!(shares(&[view(0, 1, 1090), full], false)[1], 0);
        let lost = shares(&[view(0, 1, 1090), full], true);
        assert!(lost[1] > 900, "{lost:?}");
    }

    #[test]
    fn a_region_that_failed_the_request_comes_last() {
        let mut views = [View { tries: 1, ..view(0, 1, 0) }, view(1, 80, 0)];
        views.sort_by_key(View::order);
        assert_eq!(choose(&views, false, Purpose::Retry, 5), RegionChoice::To { view: 0, spilled: false });
        assert_eq!(views[0].region, 1);
    }
}
