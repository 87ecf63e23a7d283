//! Receives the reports that other voters got from agents, on a stream from each, which is opened again when it ends.

use super::Signal;
use client::addresses::random;
use client::{Dialer, VoterAddress, VoterList};
use futures_util::future::join_all;
use proto::signal::NodeReport;
use proto::v1;
use proto::v1::signal_client::SignalClient;
use std::convert::Infallible;
use std::future::pending;
use std::time::{Duration, Instant};
use tokio::time::timeout;
use tonic::Status;
use tonic::transport::Channel;
use tracing::debug;
use types::Backoff;

/// Receives reports from all other voters.
pub(crate) async fn follow_peers(others: VoterList, dialer: Dialer, signal: Signal) {
    let mut changes = others.changes();
    loop {
        let now = changes.borrow_and_update().clone();
        // After a change, all streams begin again. The next reports arrive within a second.
        let each = async {
            join_all(now.iter().map(|voter| follow_peer(voter, &dialer, &signal))).await;
            // A single voter has no others.
            pending::<()>().await;
        };
        tokio::select! {
            () = each => {}
            _ = changes.changed() => {}
        }
    }
}

async fn follow_peer(voter: &VoterAddress, dialer: &Dialer, signal: &Signal) -> Infallible {
    let mut client = SignalClient::new(dialer.channel(voter)).max_decoding_message_size(SNAPSHOT_BYTES_MAX);
    let mut failures = 0;
    loop {
        let began = Instant::now();
        let Err(status) = receive(&mut client, signal).await;
        debug!(voter = voter.server_name, %status, "stream of load reports from another voter ended");
        failures = if began.elapsed() > SETTLED_AFTER { 0 } else { failures + 1 };
        tokio::time::sleep(BACKOFF.jittered(failures, random())).await;
    }
}

/// Returns why the stream ended.
async fn receive(client: &mut SignalClient<Channel>, signal: &Signal) -> Result<Infallible, Status> {
    let silent = |_| Status::deadline_exceeded("the voter sent nothing in time");
    let heard = timeout(SILENCE_MAX, client.heard(v1::PicturesRequest::default()));
    let mut snapshots = heard.await.map_err(silent)??.into_inner();
    while let Some(snapshot) = timeout(SILENCE_MAX, snapshots.message()).await.map_err(silent)?? {
        // An invalid report is left out, as if it had never arrived.
        let reports = snapshot.reports.into_iter().filter_map(|report| NodeReport::try_from(report).ok());
        signal.shared.reports.add_from_voter(reports.collect(), Instant::now());
        signal.shared.boards.inventories.add_from_voter(snapshot.inventories, Instant::now());
        signal.shared.boards.demands.add_from_voter(snapshot.demands, Instant::now());
        signal.shared.boards.traffic.add_from_voter(snapshot.traffic, Instant::now());
    }
    Err(Status::unavailable("the voter closed the stream"))
}

/// Voters send each second.
const SILENCE_MAX: Duration = Duration::from_secs(5);
const SETTLED_AFTER: Duration = Duration::from_secs(10);
const BACKOFF: Backoff = Backoff { first: Duration::from_millis(250), max: Duration::from_secs(5) };
/// Enough for the largest number of nodes.
const SNAPSHOT_BYTES_MAX: usize = 256 * 1024 * 1024;
