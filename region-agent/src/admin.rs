//! The pages for operators and probes: health, metrics, replicas and GPUs. Plain HTTP, read only.

use crate::desired::Desired;
use crate::desired::assignment::Work;
use crate::hosted::ServerPage;
use crate::intent::Intent;
use crate::metrics::Current;
use crate::node::Node;
use crate::replica_status::{NodeStatus, ReplicaStatus};
use crate::supervisor::life::Stage;
use axum::Router;
use axum::extract::{Path, State};
use axum::response::IntoResponse;
use axum::routing::get;
use client::VoterList;
use http::StatusCode;
use http::header::CONTENT_TYPE;
use identity::Live;
use serde::Serialize;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::watch;
use types::Condition;
use types::admin::replicas::{Replica, Replicas};
use types::admin::{FIRST_REPLICA, NO_REPLICAS};

#[derive(Clone)]
pub struct Pages {
    pub node: Arc<Node>,
    pub replicas: watch::Receiver<NodeStatus>,
    pub intent: Intent,
    pub identity: Arc<Live>,
    pub voters: VoterList,
    pub dcgm_names: bool,
}

impl Pages {
    pub fn router(self) -> Router {
        Router::new()
            .route("/livez", get(async || "ok\n"))
            .route("/readyz", get(readyz))
            .route("/metrics", get(metrics))
            .route("/replicas", get(replicas))
            .route("/gpus", get(gpus))
            .route("/engines/{port}/metrics", get(engine_metrics))
            .with_state(self)
    }

    /// Where its engines listen, as far as they serve.
    pub fn engines(&self) -> Vec<SocketAddr> {
        let (replicas, servers) = (self.replicas.borrow(), self.node.servers.pages());
        let built_in =
            replicas.by_number.values().filter(|it| it.stage == Stage::Serving).map(|it| it.address);
        let stock = servers.iter().filter(|it| it.is_serving()).filter_map(|it| it.state.address);
        built_in.chain(stock).take(ENGINES_MAX).collect()
    }

    fn health(&self, replicas: &NodeStatus) -> Health {
        let is_serving =
            replicas.is_serving() || self.node.servers.pages().iter().any(ServerPage::is_serving);
        health(self.node.slots.is_draining(), is_serving, self.intent.desired.borrow().as_deref())
    }
}

/// Whether this node serves requests, and what it waits for if not.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Health {
    /// The control plane has never sent an intent.
    NoIntent,
    /// The intent does not name this node.
    Unknown,
    /// No deployment has replicas on this node.
    NoReplicas,
    Starting,
    Serving,
    Draining,
}

fn health(is_draining: bool, is_serving: bool, desired: Option<&Desired>) -> Health {
    match desired {
        _ if is_draining => Health::Draining,
        _ if is_serving => Health::Serving,
        None => Health::NoIntent,
        Some(desired) if !desired.is_known => Health::Unknown,
        Some(desired) if desired.is_idle() => Health::NoReplicas,
        Some(_) => Health::Starting,
    }
}

async fn readyz(State(pages): State<Pages>) -> (StatusCode, String) {
    if let Some(why) = pages.identity.current().why_rejected(time::OffsetDateTime::now_utc()) {
        return (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n"));
    }
    let reason = match pages.health(&pages.replicas.borrow()) {
        Health::Serving => return (StatusCode::OK, "ok\n".to_owned()),
        Health::NoIntent => {
            let voters = pages.voters.now();
            let voters: Vec<_> = voters.iter().map(|voter| voter.address.to_string()).collect();
            format!("waits for an intent from the control plane: {}\n", voters.join(", "))
        }
        Health::Unknown => {
            let (region, name) = (&pages.node.region, &pages.node.name);
            format!("waits for node/{region}/{name} to be added to the intent\n")
        }
        Health::NoReplicas => format!("{NO_REPLICAS}\n"),
        Health::Starting => format!("{FIRST_REPLICA}\n"),
        Health::Draining => "draining\n".to_owned(),
    };
    (StatusCode::SERVICE_UNAVAILABLE, reason)
}

async fn metrics(State(pages): State<Pages>) -> impl IntoResponse {
    let text = pages.node.metrics.render(&Current {
        queues: pages.node.slots.status(),
        replicas: pages.replicas.borrow().clone(),
        follower_state: *pages.intent.follower_state.borrow(),
        certificate_expires: pages.identity.current().not_after(),
        gpus: pages.node.gpus.reading(),
        dcgm_hostname: pages.dcgm_names.then(|| pages.node.name.to_string()),
    });
    ([(CONTENT_TYPE, "text/plain; version=0.0.4")], text)
}

/// Engines listen on loopback, where Prometheus does not reach them.
async fn engine_metrics(State(pages): State<Pages>, Path(port): Path<u16>) -> impl IntoResponse {
    let (status, text) = match pages.engines().into_iter().find(|engine| engine.port() == port) {
        Some(engine) => {
            let page = outbound::probe::get(engine, "/metrics").await;
            page.unwrap_or_else(|error| (StatusCode::BAD_GATEWAY, format!("{error}\n").into()))
        }
        None => (StatusCode::NOT_FOUND, "no engine serves at this port\n".into()),
    };
    (status, [(CONTENT_TYPE, "text/plain; version=0.0.4")], text)
}

async fn gpus(State(pages): State<Pages>) -> impl IntoResponse {
    ([(CONTENT_TYPE, "application/json")], proto::json::text(&pages.node.gpus.reading()))
}

async fn replicas(State(pages): State<Pages>) -> impl IntoResponse {
    let status = pages.replicas.borrow().clone();
    let state = *pages.intent.follower_state.borrow();
    let queues = pages.node.slots.status();
    let running = |replica: &ReplicaStatus| {
        let queue = queues.get(&replica.spec.version)?;
        Some(queue.replicas.get(replica.id.as_ref()?)?.running)
    };
    let (planned, stock) = planned(&pages);
    let (stock_wanted, stock_queued) =
        (stock.len() as u32, stock.iter().map(|(_, queued)| queued).sum::<u32>());
    let replicas: Vec<_> = status
        .by_number
        .values()
        .map(|replica| Replica {
            replica: replica.id.as_ref().map(ToString::to_string),
            pid: replica.pid,
            addr: replica.address,
            state: replica.stage.as_str().into(),
            model: replica.spec.served_name.to_string(),
            version: replica.spec.version,
            starts: replica.starts,
            running: running(replica).unwrap_or(0),
            slots: replica.spec.slots,
            role: None,
        })
        .chain(stock.into_iter().map(|(replica, _)| replica))
        .collect();
    let node = Replicas {
        region: pages.node.region.clone(),
        node: pages.node.name.clone(),
        state: match pages.health(&status) {
            Health::NoIntent | Health::Unknown | Health::NoReplicas | Health::Starting => "starting",
            Health::Serving => "serving",
            Health::Draining => "draining",
        }
        .into(),
        queued: queues.values().map(|queue| queue.waiting).sum::<u32>() + stock_queued,
        running: replicas.iter().map(|replica| replica.running).sum(),
        revision: state.position.map(|position| position.revision.0),
        live: state.is_live,
        wanted: status.wanted + stock_wanted,
        planned,
        waiting: status.waiting_count(),
        replicas,
    };
    let page = NodePage { node, servers: pages.node.servers.pages() };
    ([(CONTENT_TYPE, "application/json")], proto::json::text(&page))
}

/// How many of the planner's replicas are to run, and the stock engines among them with their queues.
fn planned(Pages { node, intent, .. }: &Pages) -> (u32, Vec<(Replica, u32)>) {
    let (desired, mut statuses) = (intent.desired.borrow().clone(), node.planned.statuses());
    statuses.retain(|_, status| status.runs());
    let stock = statuses.keys().filter_map(|name| {
        let Work::Stock(stock) = &desired.as_ref()?.planned.get(name)?.work else { return None };
        let server = node.servers.get(name.as_str())?;
        let (load, state) = (server.load(), server.state().clone());
        let replica = Replica {
            replica: Some(name.to_string()),
            pid: state.pid,
            addr: state.address?,
            state: if state.condition == Condition::Serving { "serving" } else { "starting" }.into(),
            model: stock.model.to_string(),
            version: stock.version,
            starts: state.starts,
            running: load.running,
            slots: stock.slots,
            role: stock.role,
        };
        Some((replica, load.queued))
    });
    (statuses.len() as u32, stock.collect())
}

#[derive(Serialize)]
struct NodePage {
    #[serde(flatten)]
    node: Replicas,
    /// Stock engines.
    servers: Vec<ServerPage>,
}

/// Voters limit the size of the status that lists them.
const ENGINES_MAX: usize = 256;
