//! The regions of every run, and its clock.

use types::{Monotonic, NodeKey};

/// The regions, with their latitude and longitude. Each has its day by its longitude.
pub(crate) const REGIONS: [(&str, i32, i32); 5] = [
    ("ap-northeast", 36, 140),
    ("ap-south", 19, 73),
    ("eu-central", 50, 9),
    ("us-east", 39, -77),
    ("us-west", 46, -120),
];

/// The position of a node's region in [`REGIONS`].
pub(crate) fn region_of(node: &NodeKey) -> usize {
    REGIONS.iter().position(|it| it.0 == node.region.as_str()).expect("all nodes are in these regions")
}

pub(crate) fn edge_key(region: usize) -> NodeKey {
    fleet_model::name(&format!("{}/edge", REGIONS[region].0))
}

pub(crate) fn clock(ms: u32) -> Monotonic {
    Monotonic::from_micros(u64::from(ms) * 1000)
}
