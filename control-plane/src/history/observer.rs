//! Looks at the cluster every few seconds, as `rhumb status` does. So findings have a date although nobody was looking, and
//! alerts have the same ones as commands.

use super::History;
use crate::api_host::Observe;
use client::operator::{Connections, Delegation, Principal};
use client::{Dialer, Operator, VoterList};
use disk::Readers;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::io::ErrorKind;
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::time::sleep;
use tracing::warn;
use types::ClusterVersion;
use types::access::Level;
use types::intent::Kind;

impl History {
    pub(crate) async fn keep_observing(self, observe: Observe, dialer: Dialer, voters: VoterList) {
        let (connections, mut saved) = (Connections::default(), Instant::now());
        sleep(SETTLED_AFTER).await;
        loop {
            let (version, nodes) = {
                let state = self.0.raft.state();
                (state.version(), state.count(Kind::Node))
            };
            // Older voters do not accept calls in another's name.
            if version >= ClusterVersion::ISSUES_API_TOKENS {
                let principal = Principal::Person("console".parse().expect("it is a label"), Level::Viewer);
                let delegation =
                    Delegation { principal, idempotency: None, connections: connections.clone() };
                let findings =
                    observe(Operator::new(dialer.clone(), voters.now().to_vec()).delegated(delegation)).await;
                let has_findings = !findings.is_empty();
                if self.0.journal.lock().observe(findings, raft::now())
                    || has_findings && saved.elapsed() > SAVE_EVERY
                {
                    saved = Instant::now();
                    let _ = self.blocking(|shared| save(&shared.directory, FILE, &shared.journal)).await;
                }
            }
            sleep(EVERY + EVERY_PER_NODE * u32::try_from(nodes).unwrap_or(u32::MAX)).await;
        }
    }
}

pub(super) fn load<T: DeserializeOwned + Default>(directory: &Path, file: &'static str) -> T {
    let parsed = match std::fs::read(directory.join(file)) {
        Ok(json) => proto::json::parse(file, &json).map_err(|bad| bad.to_string()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(T::default()),
        Err(error) => Err(error.to_string()),
    };
    parsed
        .inspect_err(|error| {
            warn!(file, error, "cannot read a part of the history; this voter starts without");
        })
        .unwrap_or_default()
}

pub(super) fn save(directory: &Path, file: &str, value: &parking_lot::Mutex<impl Serialize>) {
    let json = proto::json::text(&*value.lock());
    // A full disk is a finding itself, and the next change tries again.
    let _ = disk::write_atomically(&directory.join(file), json, Readers::Owner);
}

pub(super) const FILE: &str = "findings.json";
/// Until then, agents and edges that this voter has not heard yet would count as down.
const SETTLED_AFTER: Duration = Duration::from_secs(6);
const EVERY: Duration = Duration::from_secs(3);
/// A look reads all nodes, so with 10,000 there is one in 23 s.
const EVERY_PER_NODE: Duration = Duration::from_millis(2);
/// So that a finding that ends while this voter is down keeps most of its duration.
const SAVE_EVERY: Duration = Duration::from_secs(60);
