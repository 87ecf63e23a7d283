//! Whether an edge should get clients: the health check on its admin port, and on its ports for clients.

use crate::Edge;
use crate::base::network::client::{Client, ClientGone};
use crate::process::intent;
use routing::NodeHealth;
use time::OffsetDateTime;
use types::admin::dns::Readiness;

impl Edge {
    /// Why it is not ready. An edge is if it is not draining and has both tables, however old. Engines do not count: if
    /// all of them are down, removing all edges would only hide the cause. Nor does the control plane, because an edge
    /// serves without it.
    pub(crate) fn waits_for(&self) -> Vec<String> {
        match self.shut_out() {
            _ if self.leaving.is_cancelled() => vec!["draining".to_owned()],
            Some(why) => vec![why.to_owned()],
            None => intent::missing_tables(self),
        }
    }

    /// For name servers and load balancers. It needs no key, so it gives no reasons.
    pub(crate) async fn answer_health_check(&self, client: &mut Client) -> Result<(), ClientGone> {
        let (ready, region) = (self.waits_for().is_empty(), self.region.clone());
        let (reaches_nodes, unix_ms) = (self.reaches_a_node(), Some(self.clock.wall()));
        let body = proto::json::text(&Readiness { ready, region, reaches_nodes, unix_ms });
        let headers = [("content-type", "application/json"), ("cache-control", "no-store")];
        client.answer(if ready { 200 } else { 503 }, &headers, body.into()).await
    }

    /// Other edges are not affected by this one's certificate, so they should get its clients. Without a valid one, it
    /// can still use servers that have no agent.
    fn shut_out(&self) -> Option<&'static str> {
        let own = self.dialer.identity().current();
        let rejected =
            || self.dialer.is_rejected().then_some("it and the voters reject each other's certificates");
        let why = own.why_rejected(OffsetDateTime::now_utc()).or_else(rejected);
        why.filter(|_| own.is_revoked() || !self.reaches_a_node())
    }

    fn reaches_a_node(&self) -> bool {
        let health = self.health();
        // A search through a dead region always has nodes that it has yet to hear from.
        let has_dead = || health.watched().any(NodeHealth::is_down);
        health.watched().any(|it| !it.is_down() && !it.is_unseen())
            || health.watched().next().is_some() && !has_dead()
    }
}
