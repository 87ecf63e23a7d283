//! Simulates a whole system in one thread, to see how the decisions of edges cope with faults and load.
//!
//! Time is a number and all random numbers come from one seed, so a run can be repeated exactly. The decisions are made
//! by the real [`routing`] package: routing, health, budgets and the rules for attempts. Nodes, links and clients are
//! models: a node prefills one prompt after the other, answers grow at a steady pace in a number of slots, and a prefix
//! cache evicts what was not used for the longest time.
//!
//! In reading order: [`plan`] describes a simulation, [`arrivals`] the requests, [`node`] what serves them, [`world`]
//! runs the events, [`tally`] has the results, and [`plot`] draws them.

pub mod arrivals;
pub mod drill;
mod edge;
mod node;
pub mod plan;
pub mod plot;
pub mod tally;
mod world;

pub use plan::{Arrivals, Fault, NodePlan, Plan, Settings};
pub use tally::Tally;

/// Runs a simulation.
pub fn run(plan: &Plan) -> Tally {
    world::World::new(plan).run()
}
