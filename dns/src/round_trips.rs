//! Collects the round trips that edges have measured to their clients.

use crate::inputs::Shared;
use crate::saved;
use client::Dialer;
use client::operator::processes::Process;
use client::{Operator, VoterList};
use futures_util::future::join_all;
use identity::Role;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use types::admin::dns::{ROUND_TRIPS_PATH, RoundTrips};
use types::{Network, NodeKey, RegionName};

/// The last report of each edge. It stays while that edge or the control plane is away.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Measured(BTreeMap<NodeKey, RoundTrips>);

impl Measured {
    /// For each network, the shortest round trip to each region.
    pub(crate) fn by_network(&self) -> BTreeMap<Network, BTreeMap<RegionName, u32>> {
        let networks: BTreeSet<&Network> = self.0.values().flat_map(BTreeMap::keys).collect();
        networks.into_iter().map(|network| (*network, self.for_network(*network))).collect()
    }

    pub(crate) fn for_network(&self, network: Network) -> BTreeMap<RegionName, u32> {
        let mut regions = BTreeMap::new();
        for (edge, us) in self.0.iter().filter_map(|(edge, it)| Some((edge, *it.get(&network)?))) {
            let least = regions.entry(edge.region.clone()).or_insert(us);
            *least = us.min(*least);
        }
        regions
    }
}

/// Never returns.
pub(crate) async fn keep_collecting(inputs: Shared, dialer: Dialer, voters: VoterList, file: PathBuf) {
    loop {
        tokio::time::sleep(COLLECT_EVERY).await;
        let current = inputs.borrow().clone();
        let Some(intent) = current.intent.filter(|intent| !intent.domains.is_empty()) else { continue };
        let processes = Operator::new(dialer.clone(), voters.now().to_vec()).processes().await;
        let reports = join_all(processes.iter().filter(|it| it.role == Role::Edge).map(report)).await;
        let mut measured = Measured::clone(&current.measured);
        measured.0.extend(reports.into_iter().flatten());
        measured.0.retain(|host, _| intent.fleet.edges.values().any(|edge| edge.hosts.contains(host)));
        if measured != *current.measured {
            saved::write(file.clone(), &measured).await;
            inputs.send_modify(|inputs| inputs.measured = Arc::new(measured));
        }
    }
}

async fn report(edge: &Process) -> Option<(NodeKey, RoundTrips)> {
    let page = edge.page(ROUND_TRIPS_PATH).await.ok()?;
    let mut round_trips: RoundTrips = serde_json::from_slice(&page.body).ok()?;
    round_trips.retain(|network, _| *network == Network::around(network.range().addr()));
    Some((edge.host.clone(), round_trips))
}

/// A client that was sent to the wrong region stays there for this long and the TTL.
const COLLECT_EVERY: Duration = Duration::from_secs(30);
