//! Runs the stock engines that this node hosts: vLLM, llama.cpp and SGLang, or whatever is attached.
//!
//! Edges treat them like any server: they probe them, read their load and resume their streams. The agent adds what
//! only the host can do. A supervisor starts the [`process`] of a [`stock`] engine, restarts it when it exits or the
//! [`watchdog`] finds it hung, and drains it. [`proxy`] lets edges reach it, and tells them its [state](crate::hosted)
//! if it cannot serve. [`bootstrap`] opens a prefill replica to other hosts.

pub(crate) mod bootstrap;
mod ports;
pub(crate) mod process;
pub(crate) mod proxy;
pub(crate) mod stock;
mod variables;
mod watchdog;

use crate::desired::Desired;
use crate::node::Host;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;
use tokio::task::{self, JoinSet};
use tokio_util::sync::CancellationToken;
use tracing::{error, info};
use types::NodeName;
use types::intent::Supervision;

struct Supervised {
    supervision: Supervision,
    drain: CancellationToken,
    supervisor: task::Id,
}

/// Follows the intent until `drain`; returns when all engines have finished and ended.
pub(crate) async fn run(
    host: Host,
    mut intent: watch::Receiver<Option<Arc<Desired>>>,
    drain: CancellationToken,
) {
    let mut supervised: BTreeMap<NodeName, Supervised> = BTreeMap::new();
    let mut supervisors = JoinSet::new();
    while !drain.is_cancelled() {
        let desired = intent.borrow_and_update().clone().unwrap_or_default();
        for (name, server) in &supervised {
            if desired.servers.get(name) != Some(&server.supervision) {
                server.drain.cancel();
            }
        }
        // An engine starts only after those that drain have ended, because it may need their accelerators.
        let is_draining = supervised.values().any(|server| server.drain.is_cancelled());
        for (name, supervision) in desired.servers.iter().filter(|_| !is_draining) {
            supervised.entry(name.clone()).or_insert_with(|| {
                info!(server = %name, "adding server");
                let (server, drain) = (host.node.servers.add(name), drain.child_token());
                let supervisor = supervisors
                    .spawn(stock::run(host.clone(), server, supervision.clone(), drain.clone()))
                    .id();
                Supervised { supervision: supervision.clone(), drain, supervisor }
            });
        }
        tokio::select! {
            () = drain.cancelled() => {}
            Ok(()) = intent.changed() => {}
            Some(ended) = supervisors.join_next_with_id() => {
                let id = ended.map_or_else(note_panic, |(id, ())| id);
                for (name, _) in supervised.extract_if(.., |_, server| server.supervisor == id) {
                    host.node.servers.remove(&name);
                    info!(server = %name, "server removed");
                }
            }
        }
    }
    while supervisors.join_next().await.is_some() {}
}

fn note_panic(error: task::JoinError) -> task::Id {
    error!(%error, "the supervisor of a server panicked; starting the server again");
    error.id()
}
