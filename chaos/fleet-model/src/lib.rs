//! Models of edges, agents and the intent, for all simulations.
//!
//! A simulation applies the planner's writes to a [`Store`], calls [`Fleet::step`], and gives [`Fleet::reports`] to the
//! planner. Requests are its own business: it sets the load of each [`Process`], and reads its phase. A fault of a host
//! is a field of [`Agent`], and one of a version is an argument of its engine, in `process.rs`.
//!
//! A [`SimulatedEdge`] chooses the nodes of requests, and its [`DemandCounter`] reports them to the planner.

mod agent;
mod demand;
mod edge;
mod fleet;
mod jobs;
mod process;
mod store;

pub use agent::Agent;
pub use demand::{DemandCounter, FlowIndex};
pub use edge::{SecondAttempt, SimulatedEdge, SimulatedRequest};
pub use fleet::{Fleet, Turn};
pub use jobs::{Training, planned_jobs};
pub use process::{Order, Process};
pub use store::{Store, agent_key};

use types::fleet::Flow;
use types::{ModelName, Priority, RegionName};

/// What an edge reports before the first request.
pub fn flow(model: ModelName, regions: Option<Vec<RegionName>>, priority: Priority) -> Flow {
    Flow { model, version: None, regions, priority, arrived: 0, served: 0, open: 0, held: 0, idle_ms: 0 }
}

/// Parses a name that a simulation has made up.
pub fn name<T: std::str::FromStr<Err: std::fmt::Debug>>(text: &str) -> T {
    text.parse().expect("a simulation's own names are valid")
}
