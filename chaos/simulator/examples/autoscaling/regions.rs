//! The regions of every run.

use types::NodeKey;

/// The regions, with their latitude and longitude. Each has its day by its longitude.
pub(crate) const REGIONS: [(&str, i32, i32); 5] = [
    ("ap-northeast", 36, 140),
    ("ap-south", 19, 73),
    ("eu-central", 50, 9),
    ("us-east", 39, -77),
    ("us-west", 46, -120),
];

pub(crate) fn edge_key(region: usize) -> NodeKey {
    fleet_model::name(&format!("{}/edge", REGIONS[region].0))
}
