//! Decides where a request goes, and how often it is tried.
//!
//! This package is pure: it has no clock, no randomness and no network. The caller passes in the time and random
//! numbers. So the edge, the simulator and the tests all run the same code.
//!
//! In reading order:
//!
//! - [`table`]: the routing table, the snapshot of regions, nodes and models that decisions are based on.
//!   [`from_intent`] builds it.
//! - [`mod@request`]: the input of a decision, and its result; [`prefix`] is what it knows of the prompt.
//! - [`traffic`] and [`mod@version`]: which version of a model a request gets.
//! - [`mod@route`]: chooses the node for one attempt; [`mod@region`] chooses the region and [`pick`] the node in it, by
//!   the time that [`predict`] expects. [`mod@explain`] shows what a decision is based on.
//! - [`health`]: everything that is known about the nodes; [`node`] is one node, [`signals`] the load of one model
//!   version on it, [`breaker`] ejects nodes that keep failing, and [`ejection`] limits how many. [`liveness`] finds
//!   servers that hang, [`proof`] those that fail requests, and [`engine_queue`] the requests that wait at one.
//! - [`index`] and [`pool`]: sums over nodes, so that a decision does not have to look at each of them.
//! - `health::watch`: which nodes an edge probes, by [`sample`] and [`duty`]; [`width`] is how many a remote pool needs.
//! - [`shift`] and [`slow_start`]: how fast traffic moves between regions and returns to recovered nodes.
//! - [`affinity`]: which node has which conversation cached, in tables of [`recent`] keys; [`retention`] is how long
//!   a node keeps one.
//! - [`prefill`]: the server that computes a prompt for the chosen one.
//! - [`batch`]: when batch requests wait or make room at a server, whose slots [`capacity`] learns.
//! - [`waiting`]: when a request waits at its edge, and [`wake`] for which replica.
//! - [`geography`]: distances between regions.
//! - [`round`]: how many attempts a request gets, how long they may take, and when a second one starts beside a slow one.
//! - [`fatal`]: when a request that crashes engines gets no more of them.
//! - [`budgets`]: how much work may be done twice; [`hedge`] when a first token is late, and [`resume_queue`] in which
//!   order broken streams continue.

pub mod adapter_states;
mod affinity;
mod batch;
pub mod breaker;
pub mod budgets;
mod capacity;
#[cfg(test)]
mod clock;
mod duty;
mod ejection;
mod engine_queue;
pub mod explain;
pub mod fatal;
pub mod from_intent;
mod geography;
mod hash;
pub mod health;
mod hedge;
mod index;
mod liveness;
pub mod node;
mod pick;
mod pool;
mod predict;
pub mod prefill;
mod prefix;
mod prompt_rate;
mod proof;
mod recent;
mod region;
pub mod request;
pub mod reserved;
pub mod results;
mod resume_queue;
mod retention;
pub mod round;
pub mod route;
mod sample;
mod shift;
mod signals;
mod slow_start;
pub mod table;
#[cfg(test)]
mod tests;
pub mod traffic;
pub mod version;
pub mod waiting;
pub mod wake;
mod width;
mod window;
pub mod workload;

pub use batch::{BatchId, Yields};
pub use breaker::{Breaker, Outcome};
pub use budgets::Budgets;
pub use engine_queue::Place;
pub use explain::{Candidate, Explanation, RegionSeen, explain};
pub use health::{CacheHit, Health, InFlight};
pub use hedge::HEDGE_SAMPLES_MIN;
pub use liveness::Observation;
pub use node::{NodeHealth, NodeState, Pause};
pub use prefix::{Cut, Prefix};
pub use proof::{Proof, Test};
pub use request::{
    Choice, Cost, Family, HardwareId, NoRoute, Prediction, Purpose, Reason, RouteRequest, Veto,
};
pub use reserved::ReservedAccess;
pub use resume_queue::{Ticket, Turn};
pub use retention::Recalled;
pub use route::{is_elsewhere, route};
pub use signals::Readiness;
pub use table::{
    Adapter, BadTable, LearnedSlots, Model, Node, Region, ReplicaPromise, RoutingTable, ScaledModel,
    ScaledPool, ScaledReplica, Via, Waits,
};
pub use version::version;
