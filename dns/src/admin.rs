//! The pages for operators: health, metrics, the edges as this name server sees them, and where it sends a client.

use crate::inputs::Inputs;
use crate::intent::Intent;
use crate::metrics;
use crate::steer::Plans;
use arc_swap::ArcSwap;
use axum::Router;
use axum::extract::{Query, State};
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use axum::routing::get;
use client::{Dialer, FollowerState};
use nameserver::Counters;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use steering::{Check, Edge, Family, Health, Levels, Situation};
use tokio::sync::watch;
use types::Network;
use types::admin::dns::{DomainLookup, EdgeSeen, Lookup, OnMap};

pub(crate) struct Pages {
    pub(crate) inputs: watch::Receiver<Inputs>,
    pub(crate) plans: Arc<ArcSwap<Plans>>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) follower: watch::Receiver<FollowerState>,
    pub(crate) dialer: Dialer,
}

#[derive(Deserialize)]
struct Client {
    address: IpAddr,
}

type Shared = State<Arc<Pages>>;

pub(crate) fn routes(pages: Arc<Pages>) -> Router {
    let json = |text: String| ([(header::CONTENT_TYPE, "application/json")], text).into_response();
    let lookup = move |State(pages): Shared, Query(Client { address }): Query<Client>| async move {
        json(proto::json::text(&pages.lookup(address.to_canonical())))
    };
    Router::new()
        .route("/livez", get(|| async { "ok\n" }))
        .route("/readyz", get(ready))
        .route("/metrics", get(async |State(pages): Shared| metrics::text(&pages)))
        .route(
            "/edges",
            get(move |State(pages): Shared| async move { json(proto::json::text(&pages.edges())) }),
        )
        .route("/geo", get(lookup))
        .with_state(pages)
}

/// Edges do not count, because it fails open. Nor does the control plane, because it serves without it.
async fn ready(State(pages): Shared) -> (StatusCode, &'static str) {
    let missing = match pages.inputs.borrow().intent {
        _ if pages.dialer.identity().current().is_revoked() => "its certificate is revoked\n",
        None => "waiting for the zones: none on disk, and none received from the control plane\n",
        Some(_) => return (StatusCode::OK, "ok\n"),
    };
    (StatusCode::SERVICE_UNAVAILABLE, missing)
}

impl Pages {
    /// What an operator should mend, for `rhumb doctor`.
    pub(crate) fn problems(&self) -> Vec<String> {
        let Inputs { intent, health, map_problem, .. } = self.inputs.borrow().clone();
        let mut down =
            Vec::from_iter(health.lasting_problems().map(|(at, why)| format!("edge {at} is down: {why}")));
        if intent.as_ref().is_some_and(|intent| (1..=down.len()).contains(&intent.fleet.edges.len())) {
            down = vec![format!("it reaches no edge, so it answers as if all were up; {}", down[0])];
        }
        let zones = Vec::from_iter(self.plans.load().values().filter_map(|plan| plan.problem.clone()));
        let left_out = intent.iter().flat_map(|intent| left_out(intent, &health));
        let left_out = left_out.map(|(at, why)| format!("edge {at} is left out: {why}"));
        zones.into_iter().chain(map_problem).chain(down).chain(left_out).collect()
    }

    pub(crate) fn edges(&self) -> Vec<EdgeSeen> {
        let (Inputs { intent, health, .. }, plans) = (self.inputs.borrow().clone(), self.plans.load());
        let Some(intent) = intent else { return Vec::new() };
        let left_out = left_out(&intent, &health);
        let seen = |(address, edge): (&SocketAddr, &Edge)| {
            let check = health.get(*address);
            let state = match check {
                _ if left_out.contains_key(address) => "bad-certificate",
                Some(Check::Serving | Check::Isolated) if edge.is_drained => "drained",
                Some(Check::Serving) => "serving",
                Some(Check::Isolated) => "isolated",
                Some(Check::Misplaced(_)) => "misplaced",
                Some(Check::NotReady | Check::Failed(_)) | None => "down",
            };
            let percent = plans
                .iter()
                .map(|(name, it)| (name.clone(), (it.levels.get(*address) * 100.0).round() as u8));
            let flaw = || health.flaws(*address).next().map(|(name, flaw)| flaw.describe(name));
            let problem =
                check.and_then(Check::problem).or_else(|| left_out.get(address).cloned()).or_else(flaw);
            let hosts = edge.hosts.clone();
            EdgeSeen { address: *address, hosts, state: state.into(), problem, percent: percent.collect() }
        };
        intent.fleet.edges.iter().map(seen).collect()
    }

    fn lookup(&self, address: IpAddr) -> Lookup {
        let (Inputs { intent, health, atlas, measured, .. }, plans) =
            (self.inputs.borrow().clone(), self.plans.load());
        let mut domains = Vec::new();
        for (intent, domain) in intent.iter().flat_map(|it| it.domains.iter().map(move |domain| (it, domain)))
        {
            let Some(plan) = plans.get(&domain.name) else { continue };
            let (fleet, levels) = (&intent.fleet, &plan.levels);
            let (area, scope) = plan.locator.table.locate(address);
            let nearest = plan.locator.areas.get(usize::from(area)).cloned().unwrap_or_default();
            let answers = domain.names().map(|(name, allowed)| {
                let situation = Situation { domain, name: &name, fleet, health: &health, levels };
                let shares =
                    [Family::V4, Family::V6].map(|family| situation.shares(allowed, &nearest, family));
                (
                    name,
                    shares
                        .into_iter()
                        .flatten()
                        .map(|(ip, share)| (ip, (share * 1e3).round() / 10.0))
                        .collect(),
                )
            });
            let (answers, by) = (answers.collect(), plan.locator.reason(address).into());
            domains.push(DomainLookup { domain: domain.name.clone(), by, nearest, scope, answers });
        }
        let measured = measured.for_network(Network::around(address)).into_iter();
        let round_trips_ms: BTreeMap<_, _> =
            measured.map(|(region, us)| (region, f64::from(us) / 1e3)).collect();
        Lookup { round_trips_ms, domains, ..on_map(&atlas, address) }
    }
}

/// The edges that some name avoids because of their certificates, each with its first reason.
fn left_out(Intent { fleet, domains, .. }: &Intent, health: &Health) -> BTreeMap<SocketAddr, String> {
    let (mut found, levels) = (BTreeMap::new(), &Levels::default());
    for domain in domains {
        for (name, allowed) in domain.names() {
            for address in (Situation { domain, name: &name, fleet, health, levels }).left_out(allowed) {
                if let Some((_, flaw)) = health.flaws(address).find(|(flawed, _)| **flawed == name) {
                    found.entry(address).or_insert_with(|| flaw.describe(&name));
                }
            }
        }
    }
    found
}

/// What the map alone says about an address.
pub fn on_map(atlas: &geo::Atlas, address: IpAddr) -> Lookup {
    let found = atlas.find(address).map(|geo::Found { country, place, network }| OnMap {
        network: network.to_string(),
        country,
        place,
    });
    Lookup {
        address,
        map: atlas.source().to_owned(),
        found,
        round_trips_ms: BTreeMap::new(),
        domains: Vec::new(),
    }
}
