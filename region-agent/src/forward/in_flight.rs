//! Counts each request exactly once with its outcome, however it ends.

use crate::metrics::{Kind, Outcome};
use crate::node::Node;
use std::sync::Arc;
use tokio_util::task::task_tracker::TaskTrackerToken;

/// Lives from the head of a request to the end of its response. A drain waits for it.
pub struct InFlight {
    node: Arc<Node>,
    kind: Kind,
    outcome: Outcome,
    _in_flight: TaskTrackerToken,
}

impl InFlight {
    pub fn begin(node: &Arc<Node>, kind: Kind) -> Self {
        // If no outcome is set before the request is dropped, the edge has cancelled it.
        Self { node: node.clone(), kind, outcome: Outcome::Cancelled, _in_flight: node.in_flight.token() }
    }

    pub fn node(&self) -> &Arc<Node> {
        &self.node
    }

    pub fn set_outcome(&mut self, outcome: Outcome) {
        self.outcome = outcome;
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.node.metrics.count(self.kind, self.outcome);
    }
}
