//! Finds out which edges are fit to be published. Name servers ask the same.

use futures_util::future::join_all;
use outbound::Server;
use outbound::probe::Probe;
use std::net::SocketAddr;
use steering::health::CHECK_TIMEOUT;
use steering::{Check, Edge, Fleet};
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
        (*address, Check::from_response(edge, response.map_err(|error| chain(error))))
    };
    join_all(fleet.edges.iter().map(check)).await
}

const BODY_BYTES_MAX: usize = 4 << 10;
