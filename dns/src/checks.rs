//! Checks the health of all edges, in rounds.

use crate::inputs::Shared;
use crate::saved;
use futures_util::future::join_all;
use outbound::Server;
use outbound::probe::Probe;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use steering::health::{CHECK_EVERY, CHECK_TIMEOUT};
use steering::{Check, Edge, Fleet, Health};
use tokio::time::{MissedTickBehavior, interval};
use tracing::{info, warn};
use types::DialMap;
use types::admin::dns::READY_PATH;
use types::error::chain;

/// Checks each address once, on a new connection.
pub async fn check_edges(fleet: &Fleet, dial_map: &DialMap) -> Vec<(SocketAddr, Check)> {
    let check = async |(address, edge): (&SocketAddr, &Edge)| {
        let server = Server::from(dial_map.dialled(*address));
        let server = if edge.is_tls { server.with_any_certificate() } else { server };
        let probe = Probe { timeout: CHECK_TIMEOUT, bytes_max: BODY_BYTES_MAX, ..Probe::new(READY_PATH) };
        let response = probe.send(server).await;
        let response = response.as_ref().map(|it| (it.status().as_u16(), &it.body()[..]));
        (*address, Check::of(edge, response.map_err(|error| chain(error))))
    };
    join_all(fleet.edges.iter().map(check)).await
}

/// Never returns. `file` gets the addresses that are down.
pub(crate) async fn keep_checking(inputs: Shared, dial_map: DialMap, file: PathBuf) {
    let mut rounds = interval(CHECK_EVERY);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        rounds.tick().await;
        let current = inputs.borrow().clone();
        let Some(intent) = current.intent else { continue };
        let mut health = Health::clone(&current.health);
        health.record(check_edges(&intent.fleet, &dial_map).await);
        if health == *current.health {
            continue;
        }
        let (before, down) = (current.health.down(), health.down());
        for address in before.symmetric_difference(&down) {
            match health.of(*address).map(Check::problem) {
                Some(Some(why)) => warn!(%address, why, "edge is down"),
                Some(None) => info!(%address, "edge is up"),
                None => {}
            }
        }
        inputs.send_modify(|inputs| inputs.health = Arc::new(health));
        if down != before {
            saved::write(file.clone(), &down).await;
        }
    }
}

const BODY_BYTES_MAX: usize = 4 << 10;
