//! Simulates days of traffic against the real planner and routing, beside other autoscalers.
//!
//! | Module | Subject |
//! |---|---|
//! | [`load`] | the requests: a trace, shifted over five regions and over days that differ |
//! | [`world`] | one run: the clock, and the way of each request |
//! | [`store`] | the intent and the agents that a run begins with; [`fleet_model`] runs their replicas |
//! | [`edge`] | the real routing, and the reports of an edge |
//! | [`baselines`] | the autoscalers to compare with |
//! | [`tally`] | the figures of a run |
//! | [`rounds`] | times the planner with a large fleet |
//!
//! The same load and settings always give the same figures. A request holds its slot for a time that depends only on its
//! tokens: neither caches, nor the size of a batch, nor the network are simulated.

mod baselines;
mod edge;
pub mod load;
pub mod rounds;
mod store;
mod tally;
mod world;

pub use tally::{Figures, Minute, Tally};
pub use world::{Autoscaler, Settings, simulate};

use fleet_model::name;
use types::{Monotonic, NodeKey};

/// The regions, with their latitude and longitude. Each has its day by its longitude.
const REGIONS: [(&str, i32, i32); 5] = [
    ("ap-northeast", 36, 140),
    ("ap-south", 19, 73),
    ("eu-central", 50, 9),
    ("us-east", 39, -77),
    ("us-west", 46, -120),
];

/// The position of a node's region in [`REGIONS`].
fn region_of(node: &NodeKey) -> usize {
    REGIONS.iter().position(|it| it.0 == node.region.as_str()).expect("all nodes are in these regions")
}

fn clock(ms: u32) -> Monotonic {
    Monotonic::from_micros(u64::from(ms) * 1000)
}
