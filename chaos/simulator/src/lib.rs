//! Simulates a whole system in one thread, to see how Rhumb's decisions cope with faults and load.
//!
//! Time is a number and all random numbers come from one seed, so a run can be repeated exactly. The decisions are made
//! by the real packages: [`routing`] for routes, health, budgets and attempts, [`quota`] for limits, and [`planner`]
//! for replicas. Processes, links, elections and clients are models.
//!
//! In reading order: [`plan`] describes a simulation, [`arrivals`] the requests, [`node`] what serves them, and
//! [`fleet_model`] edges and the intent. [`world`] runs the events, and [`tally`] has the results. [`drill`] does all this for a drill
//! file. [`autoscaled`] is a simpler world, for hours and days of one scaled model, and [`replay`] runs
//! recorded requests in it.

pub mod arrivals;
pub mod autoscaled;
pub mod drill;
mod node;
pub mod plan;
pub mod replay;
pub mod tally;
mod world;

pub use plan::{Arrivals, Fault, Life, LinkState, NodePlan, Plan, Process, Settings};
pub use tally::Tally;

use fleet_model::name;

/// Runs a simulation.
pub fn run(plan: &Plan) -> Tally {
    let mut world = world::World::new(plan);
    world.finish(plan.lasts);
    world.tally
}
