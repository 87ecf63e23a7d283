//! Tests a successor with the adapters of its predecessors.

use super::workload::{NotPassed, judge};
use super::{INTERVAL, RESPONSE_TIMEOUT, ServerProbe, TEST_MAX};
use crate::base::network::upstream::UpstreamError;
use crate::base::parse;
use crate::base::servers::Use;
use bytes::Bytes;
use routing::workload::Workload;
use routing::{Adapter, RoutingTable, Test};
use std::sync::Arc;
use std::time::Duration;
use stock::Listing;
use stock::hosted::{ENDED_WHILE_LOADING, ENGINE_RESPONDS, LOADS_ADAPTER, TOO_LATE};
use tokio::time::{Instant, sleep};
use types::{ModelName, header, intent};

/// What came of a request for an adapter.
enum Outcome {
    /// Its files cannot be fetched, or must not come here. That says nothing about the replica, and must not let one
    /// tenant hold a change up.
    Untested,
    NotLoaded(NotPassed),
    /// The engine has the adapter, and has responded in this way.
    Loaded(Result<(), NotPassed>),
}

impl ServerProbe<'_> {
    pub(super) async fn try_adapters(
        self,
        model: &ModelName,
        used: Use,
        workload: &Workload,
    ) -> Result<(), NotPassed> {
        let table = self.edge.routing_table.load_full().unwrap_or_default();
        for adapter in workload.adapters().iter().filter(|it| table.adapters.contains_key(&it.name)) {
            match self.try_adapter(model, used, adapter).await {
                Outcome::Untested => {}
                Outcome::NotLoaded(not_passed) => return Err(not_passed),
                Outcome::Loaded(result) => result?,
            }
        }
        if !workload.adapters().is_empty() || !workload.is_incomplete(self.edge.clock.now()) {
            return Ok(());
        }
        // The predecessor may never have completed a request with one of these, so only their loads count.
        for adapter in self.loaded_by_predecessor(&table).await {
            if let Outcome::NotLoaded(not_passed) = self.try_adapter(model, used, &adapter).await {
                return Err(not_passed);
            }
        }
        Ok(())
    }

    async fn loaded_by_predecessor(self, table: &RoutingTable) -> Vec<Arc<Adapter>> {
        let servers = self.edge.servers.all();
        let Some(predecessor) = self.predecessor(table, &servers) else { return Vec::new() };
        let Ok((200, body)) = predecessor.fetch("/v1/models", None, RESPONSE_TIMEOUT).await else {
            return Vec::new();
        };
        let names = parse::read(&parse::NO_TENANT, &body, Listing::adapters_in).await;
        let is_loaded = |it: &&Arc<Adapter>| names.contains(&intent::Adapter::served_name(it.version));
        table.adapters.values().filter(is_loaded).take(Workload::ADAPTERS_MAX).cloned().collect()
    }

    async fn try_adapter(self, model: &ModelName, used: Use, adapter: &Adapter) -> Outcome {
        let residency = self.edge.tenants.residency(&adapter.tenant);
        if residency.regions().is_some_and(|allowed| !allowed.contains(&self.key.region)) {
            return Outcome::Untested;
        }
        let body = Bytes::from(used.request(&self.server.request_name(model, Some(adapter.version)), 1).1);
        let headers = [(header::ADAPTER, &*adapter.version.to_string())];
        let subject = format!("the adapter {}", adapter.name);
        let was_late = self.server.facts().failed_test.clone().filter(|why| why.contains(TOO_LATE));
        let mut given_up = Instant::now() + TEST_MAX;
        let mut outcome = Outcome::Untested;
        while Instant::now() < given_up {
            let exchanged = self.exchange("POST", used.path(), &headers, body.clone(), TEST_MAX).await;
            let load = Load::of(&exchanged);
            let result = judge(self.reply(used.path(), exchanged), &subject);
            match (load, result) {
                (Load::Done, result) => return Outcome::Loaded(result),
                (Load::Failed, Err(not_passed)) => return Outcome::NotLoaded(not_passed),
                (Load::Failed | Load::NotTried, _) => return Outcome::Untested,
                // Only one test waits for a slow load.
                (Load::Running | Load::Late, _) if was_late.is_some() => {
                    return Outcome::NotLoaded((Test::Failed, was_late));
                }
                // The load may still end, and the agent's next try then finds it done.
                (Load::Late, Err(not_passed)) => {
                    given_up = given_up.min(Instant::now() + LATE_LOAD_GRACE);
                    outcome = Outcome::NotLoaded(not_passed);
                }
                (Load::Running | Load::Late, _) => {}
            }
            sleep(INTERVAL).await;
        }
        outcome
    }
}

/// What an agent's response says about the load of an adapter.
enum Load {
    Done,
    Running,
    /// The agent has given up waiting for the engine.
    Late,
    Failed,
    NotTried,
}

impl Load {
    fn of(exchanged: &Result<(u16, Bytes), UpstreamError>) -> Self {
        let Err(UpstreamError::Unavailable { detail, .. }) = exchanged else { return Self::Done };
        if detail.contains(TOO_LATE) {
            Self::Late
        } else if detail == LOADS_ADAPTER {
            Self::Running
        } else if detail.contains(ENDED_WHILE_LOADING) || detail.contains(ENGINE_RESPONDS) {
            Self::Failed
        } else {
            Self::NotTried
        }
    }
}

/// How long a load may go on after the agent has given it up. The test must end before the replica counts as stalled.
const LATE_LOAD_GRACE: Duration = Duration::from_secs(15);
