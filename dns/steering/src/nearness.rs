//! Finds the regions that are nearest to a client.

use std::collections::BTreeMap;
use types::{Place, RegionName};

/// The regions that are about as near to a place as the nearest.
pub fn by_map(regions: &BTreeMap<RegionName, Place>, client: Place) -> Vec<RegionName> {
    let distances = regions.iter().map(|(name, place)| (name, place.kilometres_to(client)));
    tiers(distances).into_iter().next().unwrap_or_default().into_iter().cloned().collect()
}

/// Groups regions by their distance in kilometres, nearest first.
pub(crate) fn tiers<'a>(distances: impl Iterator<Item = (&'a RegionName, f64)>) -> Vec<Vec<&'a RegionName>> {
    let mut distances = Vec::from_iter(distances);
    distances.sort_by(|(_, one), (_, other)| one.total_cmp(other));
    let (mut tiers, mut limit) = (Vec::<Vec<_>>::new(), f64::NEG_INFINITY);
    for (region, kilometres) in distances {
        match tiers.last_mut() {
            Some(tier) if kilometres <= limit => tier.push(region),
            _ => {
                limit = kilometres * AS_NEAR_FACTOR + AS_NEAR_KM;
                tiers.push(vec![region]);
            }
        }
    }
    tiers.iter_mut().for_each(|tier| tier.sort());
    tiers
}

/// The nearest region by the round trips that edges have measured, in microseconds. `None` if they add nothing to the map.
///
/// An edge only measures clients that were sent to it. So if a measurement shows that the map is wrong, each other
/// region is given the best round trip that is still possible. The client is sent there and measured, until the best
/// region is one with a measurement.
pub fn by_round_trips(
    regions: &BTreeMap<RegionName, Place>,
    on_map: Option<Place>,
    measured: &BTreeMap<RegionName, u32>,
) -> Option<RegionName> {
    let known = |(region, us): (_, &u32)| Some((*regions.get(region)?, f64::from(*us) / 1e3));
    let known = Vec::from_iter(measured.iter().filter_map(known));
    let is_plausible = |client: &Place| {
        known.iter().all(|(region, ms)| {
            let expected = expected_ms(*client, *region);
            (expected / 3.0..=expected * 1.5 + LAST_MILE_MS).contains(ms)
        })
    };
    let on_map = on_map.filter(is_plausible);
    if known.len() < if on_map.is_some() { 2 } else { 1 } {
        return None;
    }
    let at_best = |region: Place| {
        known.iter().map(|(other, ms)| (ms - expected_ms(*other, region)).abs()).fold(0.0, f64::max)
    };
    let estimate = |name: &RegionName, place: Place| match measured.get(name) {
        Some(us) => f64::from(*us) / 1e3,
        None => on_map.map_or_else(|| at_best(place), |client| expected_ms(client, place)) + LAST_MILE_MS,
    };
    let estimates = regions.iter().map(|(name, place)| (name, estimate(name, *place)));
    estimates.min_by(|(_, one), (_, other)| one.total_cmp(other)).map(|(name, _)| name.clone())
}

/// Light needs 1 ms for 100 km and back in fibre, and cables are about half as long again as the direct way.
fn expected_ms(from: Place, to: Place) -> f64 {
    from.kilometres_to(to) * 0.015
}

/// A map knows little more than the country, so small differences mean nothing.
const AS_NEAR_FACTOR: f64 = 1.1;
const AS_NEAR_KM: f64 = 100.0;
/// What an access network may add. It is also the least gain for which a client is sent to an untried region.
const LAST_MILE_MS: f64 = 20.0;
