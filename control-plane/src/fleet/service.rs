//! Takes the reports of agents and edges, and tells operators what the planner knows and the history has.

use super::Fleet;
use crate::authorise::caller;
use crate::store_facts::StoreFacts;
use identity::Role;
use proto::v1::fleet_server::FleetServer;
use proto::{json, v1};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tonic::{Request, Response, Status};
use types::fleet::{Inventory, NodeFetch};
use types::{ClusterVersion, NodeKey};

impl Fleet {
    /// `None` until this voter has had the time to hear all edges.
    pub(crate) fn store_facts(&self) -> Option<StoreFacts> {
        let has_heard_all = self.0.epoch.elapsed() >= HEARD_ALL_IN;
        let edges = has_heard_all.then(|| self.0.boards.demands.fresh(Instant::now()))?;
        Some(StoreFacts::from_state(&self.0.raft.state(), edges))
    }

    pub(crate) fn service(&self) -> FleetServer<Self> {
        FleetServer::new(self.clone()).max_decoding_message_size(REPORT_BYTES_MAX)
    }
}

#[tonic::async_trait]
impl v1::fleet_server::Fleet for Fleet {
    async fn report(&self, request: Request<v1::FleetReport>) -> Result<Response<v1::ReportReply>, Status> {
        let (name, now) = (caller(&request)?, Instant::now());
        let v1::FleetReport { json, traffic, .. } = request.into_inner();
        let added = match name.role {
            Role::Edge => {
                // Older edges send none, and the planner must get its report in any case.
                let _ = self.0.boards.traffic.add(name.host(), traffic, now);
                self.0.boards.demands.add(name.host(), json, now)
            }
            _ => self.0.boards.inventories.add(name.host(), json, now),
        };
        added.map_err(|bad| Status::invalid_argument(bad.to_string()))?;
        // The report is passed on as it is, so all voters must be able to read it.
        let takes_short = self.0.raft.state().version() >= ClusterVersion::HOLDS_LARGE_FLEETS;
        Ok(Response::new(v1::ReportReply { takes_short }))
    }

    async fn show(
        &self,
        request: Request<v1::ShowFleetRequest>,
    ) -> Result<Response<v1::ShowFleetReply>, Status> {
        let v1::ShowFleetRequest { what, query } = request.into_inner();
        let json = match what.as_str() {
            "capacity" | "headroom" | "plan" | "supply" | "rollouts" | "jobs"
                if self.0.epoch.elapsed() < HEARD_ALL_IN =>
            {
                return Err(Status::unavailable(
                    "this voter has just started, and has not heard all hosts yet",
                ));
            }
            "capacity" => {
                let capacity = self.with_facts(planner::capacity).await;
                json::text(&capacity.map_err(|error| Status::internal(error.to_string()))?)
            }
            "fetches" => {
                let of = |(node, inventory): (NodeKey, Arc<Inventory>)| {
                    inventory
                        .fetches
                        .clone()
                        .into_iter()
                        .map(move |fetch| NodeFetch { node: node.clone(), fetch })
                };
                json::text(&Vec::from_iter(
                    self.0.boards.inventories.fresh(Instant::now()).into_iter().flat_map(of),
                ))
            }
            "stores" => {
                let unheard =
                    || Status::unavailable("this voter has just started, and has not heard all edges yet");
                json::text(&self.store_facts().ok_or_else(unheard)?.for_operators())
            }
            "findings" => json::text(&self.0.history.current()),
            "episodes" => json::text(&self.0.history.episodes(parse(&query)?)),
            "series" => self.0.history.series(parse(&query)?).await?,
            "headroom" => json::text(&self.latest().headroom),
            // The others have no reports of scalers.
            "plan" if self.is_leader() => json::text(&self.latest().plans),
            "jobs" => json::text(&self.latest().jobs),
            "supply" => json::text(&self.latest().supply),
            "rollouts" if self.is_leader() => json::text(&self.latest().rollouts),
            "plan" | "rollouts" => {
                return Err(Status::unavailable("only the leader plans, and none has responded"));
            }
            _ => {
                return Err(Status::unimplemented(
                    "what: must be capacity, episodes, fetches, findings, headroom, jobs, plan, rollouts, series or supply",
                ));
            }
        };
        Ok(Response::new(v1::ShowFleetReply { json: json.into() }))
    }
}

fn parse<T: serde::de::DeserializeOwned>(query: &str) -> Result<T, Status> {
    json::parse("query", query.as_bytes()).map_err(|bad| Status::invalid_argument(bad.to_string()))
}

/// An edge with thousands of models and servers.
const REPORT_BYTES_MAX: usize = 2 << 20;
const HEARD_ALL_IN: Duration = Duration::from_secs(3);
