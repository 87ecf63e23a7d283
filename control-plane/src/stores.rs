//! Follows the stores of regions by what edges report: ends erasures, and forgets former stores once they are empty.

use crate::cluster::Cluster;
use crate::fleet::Fleet;
use crate::jobs::{Done, Job, JobError, Writer};
use crate::store_facts::StoreFacts;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tracing::info;
use types::NodeKey;
use types::intent::{CHANGES_MAX, Change, Expect, Operation, ResourceId};

#[derive(Clone)]
pub(crate) struct StoreUpkeep {
    cluster: Cluster,
    fleet: Fleet,
    writer: Writer,
    /// Since when each former store has been reported empty, while no edge could still write to it.
    empty_since: BTreeMap<ResourceId, Instant>,
}

impl StoreUpkeep {
    pub(crate) fn new(cluster: Cluster, fleet: Fleet) -> Self {
        Self { cluster, fleet, writer: Writer::default(), empty_since: BTreeMap::new() }
    }

    fn forgotten_stores(&mut self, facts: &StoreFacts) -> Vec<Change> {
        let known = || {
            let edges = self.cluster.known_edges().into_iter();
            edges.map(|it| NodeKey { region: it.edge.region, node: it.edge.name }).collect()
        };
        let since = |id: &ResourceId| self.empty_since.get(id).copied().unwrap_or_else(Instant::now);
        self.empty_since =
            facts.needless_stores(known).into_iter().map(|id| (id.clone(), since(&id))).collect();
        let settled = self.empty_since.iter().filter(|(_, since)| since.elapsed() > EMPTY_FOR);
        settled
            .map(|(id, _)| Change { expect: Expect::Anything, operation: Operation::Delete(id.clone()) })
            .collect()
    }
}

impl Job for StoreUpkeep {
    const NAME: &'static str = "store-upkeep";
    const PERIOD: Duration = Duration::from_secs(1);

    async fn run(&mut self) -> Result<Done, JobError> {
        let Some(facts) = self.fleet.store_facts() else { return Ok(Done::default()) };
        let mut changes = self.forgotten_stores(&facts);
        changes.extend(facts.changes_of_orders(raft::now()));
        changes.truncate(CHANGES_MAX);
        let Some(first) = changes.first().map(|change| change.operation.id()) else {
            return Ok(Done::default());
        };
        let count = changes.len();
        // An operator has changed one of them in between; the next run sees that.
        if let Some(fault) = self.writer.write(&self.cluster.raft, changes, true).await?.first() {
            return Ok(Done::new(format!("retrying: {fault}")));
        }
        info!(count, %first, "erasures have ended, or old records of stores are removed");
        Ok(Done::new(format!("ended or removed: {count}, first {first}")))
    }
}

/// Longer than the pause between two sweeps of an empty former store, so that one has begun after the last write.
const EMPTY_FOR: Duration = Duration::from_secs(45);
