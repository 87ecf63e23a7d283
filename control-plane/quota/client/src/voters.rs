//! Checks whether the voters are reachable while no leader gives quota credit. The rules are in [`quota::quorum`].

use crate::AllocatorClient;
use client::addresses::VoterAddress;
use client::dial::Dialer;
use futures_util::future::join_all;
use parking_lot::Mutex;
use quota::Quorum;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Connects to the voters again and again while the client has no credit, and reports when no leader is possible. Never
/// returns.
pub async fn watch_voters(dialer: &Dialer, voters: &[VoterAddress], customer: &impl AllocatorClient) {
    let (quorum, began) = (Mutex::new(Quorum::default()), Instant::now());
    let watch = async |server_name: &str| {
        let places: Vec<&VoterAddress> =
            voters.iter().filter(|voter| voter.server_name == server_name).collect();
        loop {
            let Some(count) = customer.voters_to_probe() else {
                sleep(DIALLED_EACH).await;
                continue;
            };
            let dialled = began.elapsed();
            let is_refused = dialer.is_refused(&places).await;
            let until = {
                let mut quorum = quorum.lock();
                let now = began.elapsed();
                match is_refused {
                    Some(true) => quorum.refused(server_name, dialled, now),
                    Some(false) => quorum.listens(server_name),
                    None => {}
                }
                quorum.no_leader_until(count, now)
            };
            if let Some(until) = until {
                customer.no_leader_until(began + until);
            }
            // A voter that is running has other connections to accept.
            let pause = if is_refused == Some(false) { LISTENS_AGAIN } else { DIALLED_EACH };
            sleep(pause.saturating_sub(began.elapsed() - dialled)).await;
        }
    };
    let names: BTreeSet<&str> = voters.iter().map(|voter| voter.server_name.as_str()).collect();
    join_all(names.into_iter().map(watch)).await;
}

/// An observation is valid for a second.
const DIALLED_EACH: Duration = Duration::from_millis(250);
const LISTENS_AGAIN: Duration = Duration::from_secs(1);
