//! The lease of one request on a node. It counts as load there, so that the next routing decision takes it into
//! account.

use crate::Edge;
use crate::network::upstream::Upstream;
use crate::servers::Server;
use routing::{Choice, InFlight, Node, Outcome};
use std::sync::Arc;
use std::time::Instant;
use types::{LoadFrame, ModelVersion, NodeKey};

/// Dropping it returns the lease, so that no way in which a request ends can leak one.
pub(crate) struct Lease<'a> {
    pub(super) edge: &'a Edge,
    pub(crate) node: NodeKey,
    /// The node when it was chosen. The routing table may have lost it since.
    pub(super) entry: Node,
    /// `None` for an agent.
    pub(crate) server: Option<Arc<Server>>,
    version: ModelVersion,
    sent: Instant,
    /// `None` after the lease was returned.
    held: Option<InFlight>,
}

impl<'a> Lease<'a> {
    /// Takes a lease on the chosen node, under the same lock as the choice, so that the next choice counts it.
    pub(super) fn take(edge: &'a Edge, health: &mut routing::Health, choice: &Choice, entry: Node) -> Self {
        let (node, version) = (choice.node.clone(), choice.cost.version);
        let held = Some(health.begin(&node, choice.cost, edge.clock.now()));
        let server = edge.servers.of(&node, &entry.kind);
        Self { edge, node, entry, server, version, sent: Instant::now(), held }
    }

    /// Records that the node has delivered a first event.
    pub(super) fn begun(&mut self) {
        if let Some(server) = &self.server {
            server.facts().request_fault = None;
        }
        if let Some(held) = &mut self.held {
            let (edge, after) = (self.edge, self.sent.elapsed());
            edge.health().answer_begun(&self.node, held, after, edge.clock.now());
        }
    }

    /// Returns the lease after a complete answer. Records the load that the node reported last, and keeps the
    /// connection for other requests.
    pub(crate) async fn served(mut self, upstream: Upstream, load: Option<LoadFrame>) {
        self.give_back(Outcome::Served);
        self.edge.update_load(&self.node, self.version, load);
        self.edge.upstreams.release(upstream).await;
    }

    pub(crate) fn end(mut self, outcome: Outcome) {
        self.give_back(outcome);
    }

    /// Returns the lease. Only the first call has an effect.
    pub(crate) fn give_back(&mut self, outcome: Outcome) {
        if let Some(held) = self.held.take() {
            let now = self.edge.clock.now();
            self.edge.health().end(&self.node, held, outcome, now);
        }
    }
}

impl Drop for Lease<'_> {
    fn drop(&mut self) {
        self.give_back(Outcome::Unknown);
    }
}
