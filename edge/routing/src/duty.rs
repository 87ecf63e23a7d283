//! Shares out the work that only a few edges need to do, such as reporting an idle node to the planner.
//!
//! Each piece goes to the edges of a region with the greatest hashes for it, so they agree without talking, and only the
//! pieces of a lost edge move. A region without edges is looked after by the nearest one whose edges reach it.

use crate::geography;
use crate::hash::{bytes, mix};
use crate::table::RoutingTable;
use std::collections::BTreeSet;
use types::briefing::Roster;
use types::{NodeKey, NodeName, RegionName};

/// The part of one edge. Until it has a roster, it does all that concerns its own region.
#[derive(Debug, Default)]
pub(crate) struct Duty {
    own: u64,
    peers: Vec<u64>,
    /// Its own region, and those that it looks after.
    regions: BTreeSet<RegionName>,
}

impl Duty {
    pub(crate) fn new(edge: &NodeKey, roster: Option<&Roster>, table: &RoutingTable) -> Self {
        let hash = |name: &NodeName| bytes(&[name.as_str().as_bytes()]);
        let is_adopted = |region: &&RegionName| {
            let staffed = roster.iter().flat_map(|it| it.regions.iter().chain([&edge.region]));
            let is_cut_off =
                |from| roster.and_then(|it| it.cut_off.get(*region)).is_some_and(|it| it.contains(from));
            let nearest = staffed.min_by_key(|from| {
                (from != region, is_cut_off(*from), geography::rtt_us(table, from, region), *from)
            });
            nearest == Some(&edge.region)
        };
        let regions = table.regions.keys().filter(is_adopted).chain([&edge.region]).cloned().collect();
        Self {
            own: hash(&edge.node),
            peers: roster.iter().flat_map(|it| &it.peers).map(hash).collect(),
            regions,
        }
    }

    /// Whether this edge is one of the `edges` that do a piece of work for a region.
    pub(crate) fn has(&self, region: &RegionName, piece: u64, edges: usize) -> bool {
        let own = mix(self.own, piece);
        self.regions.contains(region)
            && self.peers.iter().filter(|peer| mix(**peer, piece) > own).nth(edges - 1).is_none()
    }
}
