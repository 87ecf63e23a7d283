//! When a request waits at its edge: for a replica of a scaled model, or for a node that probes have found down.
//!
//! The edge and its model in simulations both follow these rules.

use crate::health::Health;
use crate::node::NodeHealth;
use crate::request::{Choice, NoRoute, Reason};
use std::time::Duration;

/// Whether the planner may end this refusal by starting a replica. A region without pods has no nodes at all.
pub fn may_scale_away(refused: &NoRoute) -> bool {
    use NoRoute::{Drained, Draining, Full, NoNodes, NotReady, Residency};
    matches!(refused, Full | NotReady | Draining | Drained | NoNodes | Residency)
}

/// Whether the chosen node is down, and was chosen only because there is no other. One such node is worth a try. After
/// that, a request that may wait is better served by a replica that starts.
pub fn is_dead_last_resort(choice: &Choice, health: &Health) -> bool {
    choice.reason == Reason::LastResort && health.node(&choice.node).is_some_and(NodeHealth::is_down)
}

/// How long an attempt stays at a node that probes find down. A response is worth more than the result of a probe, so
/// it gets this time to arrive.
pub const DOWN_GRACE: Duration = Duration::from_millis(250);
