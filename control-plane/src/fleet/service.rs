//! Takes the reports of agents and edges, and tells operators what the planner knows.

use super::Fleet;
use crate::authorise::caller;
use identity::Role;
use proto::v1::fleet_server::FleetServer;
use proto::{json, v1};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tonic::{Request, Response, Status};
use types::NodeKey;
use types::fleet::{Inventory, NodeFetch};

impl Fleet {
    pub(crate) fn service(&self) -> FleetServer<Self> {
        FleetServer::new(self.clone()).max_decoding_message_size(REPORT_BYTES_MAX)
    }
}

#[tonic::async_trait]
impl v1::fleet_server::Fleet for Fleet {
    async fn report(&self, request: Request<v1::FleetReport>) -> Result<Response<v1::ReportReply>, Status> {
        let (name, json, now) = (caller(&request)?, request.into_inner().json, Instant::now());
        let added = match name.role {
            Role::Edge => self.0.boards.demands.add(name.host(), json, now),
            _ => self.0.boards.inventories.add(name.host(), json, now),
        };
        added.map_err(|bad| Status::invalid_argument(bad.to_string()))?;
        Ok(Response::new(v1::ReportReply {}))
    }

    async fn show(
        &self,
        request: Request<v1::ShowFleetRequest>,
    ) -> Result<Response<v1::ShowFleetReply>, Status> {
        let json = match request.get_ref().what.as_str() {
            "capacity" | "headroom" | "plan" | "supply" | "rollouts"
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
            "headroom" => json::text(&self.latest().headroom),
            // The others have no reports of scalers.
            "plan" if self.is_leader() => json::text(&self.latest().plans),
            "supply" => json::text(&self.latest().supply),
            "rollouts" if self.is_leader() => json::text(&self.latest().rollouts),
            "plan" | "rollouts" => {
                return Err(Status::unavailable("only the leader plans, and none has responded"));
            }
            _ => {
                return Err(Status::unimplemented(
                    "what: must be capacity, fetches, headroom, plan, supply or rollouts",
                ));
            }
        };
        Ok(Response::new(v1::ShowFleetReply { json: json.into() }))
    }
}

/// An edge with thousands of models and servers.
const REPORT_BYTES_MAX: usize = 2 << 20;
const HEARD_ALL_IN: Duration = Duration::from_secs(3);
