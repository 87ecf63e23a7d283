//! Puts each client into an area: the set of regions that are nearest to it.
//!
//! Areas do not depend on health. So the scope of an answer stays right during a failover, and a failover does not need
//! a new table.

use crate::inputs::Inputs;
use crate::round_trips::Measured;
use geo::{Areas, Atlas};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use steering::{Fleet, nearness};
use types::intent::Domain;
use types::{Network, Place, RegionName};

pub(crate) struct Locator {
    /// The nearest regions of each area, by its number.
    pub(crate) areas: Vec<Vec<RegionName>>,
    pub(crate) table: Arc<Areas>,
    /// The networks for which measurements contradict the map.
    corrected: BTreeMap<Network, RegionName>,
    basis: Basis,
}

/// What a locator was made from.
struct Basis {
    regions: BTreeMap<RegionName, Place>,
    overrides: BTreeMap<Network, RegionName>,
    atlas: Arc<Atlas>,
    measured: Arc<Measured>,
}

impl Locator {
    /// `own` is the region of this name server. Resolvers prefer a near one, which is the best guess for unknown clients.
    pub(crate) fn new(domain: &Domain, fleet: &Fleet, inputs: &Inputs, own: &RegionName) -> Self {
        let (regions, atlas) = (fleet.entrances(), &inputs.atlas);
        let correction = |(network, measured): (Network, BTreeMap<_, _>)| {
            let on_map = atlas.find(network.range().addr()).map(|found| found.place);
            let nearest = nearness::by_round_trips(&regions, on_map, &measured)?;
            let is_known = on_map.is_some_and(|place| nearness::by_map(&regions, place) == [nearest.clone()]);
            (!is_known).then_some((network, nearest))
        };
        // The longest prefix wins in the table, so a measured /24 would beat the operator's /16.
        let given = overrides_of(domain, fleet);
        let is_free =
            |(network, _): &(Network, _)| !given.keys().any(|other| other.range().contains(&network.range()));
        let corrected = inputs.measured.by_network().into_iter().filter_map(correction).filter(is_free);
        let corrected = BTreeMap::from_iter(corrected.take(CORRECTED_MAX));

        // Area 0 has only the addresses that nothing is known about, so that a query can tell them from others.
        let mut areas = vec![vec![own.clone()]];
        let mut number = |nearest: Vec<RegionName>| {
            let known = areas.iter().zip(0..).skip(1).find(|(area, _)| **area == nearest);
            let at = known.map(|(_, at)| at).unwrap_or_else(|| {
                areas.push(nearest);
                areas.len() - 1
            });
            u16::try_from(at).unwrap_or(0)
        };
        let overrides = corrected.iter().chain(&given);
        let overrides =
            Vec::from_iter(overrides.map(|(it, region)| (it.range(), number(vec![region.clone()]))));
        let table =
            atlas.areas(|place| place.map_or(0, |it| number(nearness::by_map(&regions, it))), &overrides);
        let basis =
            Basis { regions, overrides: given, atlas: atlas.clone(), measured: inputs.measured.clone() };
        Self { areas, table: Arc::new(table), corrected, basis }
    }

    pub(crate) fn fits(&self, domain: &Domain, fleet: &Fleet, inputs: &Inputs) -> bool {
        let Basis { regions, overrides, atlas, measured } = &self.basis;
        Arc::ptr_eq(atlas, &inputs.atlas)
            && Arc::ptr_eq(measured, &inputs.measured)
            && *overrides == overrides_of(domain, fleet)
            && *regions == fleet.entrances()
    }

    /// What has decided the area of an address.
    pub(crate) fn reason(&self, address: IpAddr) -> &'static str {
        if self.basis.overrides.keys().any(|network| network.contains(address)) {
            "override"
        } else if self.corrected.contains_key(&Network::around(address)) {
            "measured"
        } else if self.basis.atlas.find(address).is_some() {
            "map"
        } else {
            "name-server"
        }
    }
}

fn overrides_of(domain: &Domain, fleet: &Fleet) -> BTreeMap<Network, RegionName> {
    let mut networks = domain.networks.clone();
    networks.retain(|_, region| fleet.regions.contains_key(region));
    networks
}

/// Each splits a block of the map, and makes resolvers ask more often.
const CORRECTED_MAX: usize = 50_000;
