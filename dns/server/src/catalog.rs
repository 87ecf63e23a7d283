//! The zones that a server answers for.

use std::cmp::Reverse;
use std::net::IpAddr;
use std::sync::Arc;

use crate::zone::Zone;

/// The area of a client, and the length of the prefix around it that has the same area.
///
/// It runs for each query of a steered name, so it must be quick and must not block.
/// Area 0 is for addresses that nothing is known about.
pub type Locate = Arc<dyn Fn(IpAddr) -> (u16, u8) + Send + Sync>;

/// A name belongs to the zone with the longest origin that matches. Queries for other names are refused.
#[derive(Default)]
pub struct Catalog {
    zones: Vec<(Arc<Zone>, Locate)>,
}

impl Catalog {
    pub fn new(mut zones: Vec<(Arc<Zone>, Locate)>) -> Self {
        zones.sort_by_key(|(zone, _)| Reverse(zone.origin().key().len()));
        Self { zones }
    }

    /// A server has a few zones, so a scan is the quickest search.
    pub(crate) fn zone_of(&self, key: &[u8]) -> Option<&(Arc<Zone>, Locate)> {
        self.zones.iter().find(|(zone, _)| key.starts_with(zone.origin().key()))
    }
}
