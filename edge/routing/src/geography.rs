//! Estimates the round trip between regions from their distance, for when no measurement exists.

use crate::table::RoutingTable;
use types::RegionName;

/// The shortest possible round trip. A measurement below it must have measured something else.
pub(crate) fn rtt_us(table: &RoutingTable, from: &RegionName, to: &RegionName) -> u64 {
    // The edge's own region is the nearest, even if two regions have the same location.
    if from == to {
        return 0;
    }
    let places = table.regions.get(from).zip(table.regions.get(to));
    let kilometres = places.map_or(ANTIPODE_KM, |(from, to)| from.place.kilometres_to(to.place));
    FOREIGN_US + (kilometres * US_PER_KM) as u64
}

/// Light travels 200 km in a millisecond in fibre, and the response has to come back.
const US_PER_KM: f64 = 10.0;
/// Leaving a region costs at least this much.
const FOREIGN_US: u64 = 2_000;
/// Half of the Earth's circumference, for a region whose location is unknown.
const ANTIPODE_KM: f64 = 20_000.0;
