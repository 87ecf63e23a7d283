//! Measures the state of any cluster, through its voters.

use super::frame::risen;
use super::measure::{EdgeCounts, EdgeMeasurement, EdgeState, Measurement};
use crate::status::{Expected, RegionStatus, Status};
use operator::status::{self, Region, State, Status as ClusterStatus};
use operator::{Cluster, explain};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Instant;
use types::access::Role;
use types::admin::traffic::{TRAFFIC_PATH, Traffic};
use types::{Monotonic, NodeKey, RegionName};

pub struct Remote {
    cluster: Cluster,
    /// The context file.
    file: PathBuf,
    began: Instant,
    totals: Totals,
    /// Of the last status that had any. Without a voter they are shown as unknown.
    regions: Vec<RegionName>,
}

/// The counters of each region, which only rise while its edges come, go and restart.
#[derive(Default)]
struct Totals {
    edges: BTreeMap<NodeKey, Traffic>,
    regions: BTreeMap<RegionName, EdgeCounts>,
}

impl Remote {
    pub fn new(cluster: Cluster, file: PathBuf) -> Self {
        Self { cluster, file, began: Instant::now(), totals: Totals::default(), regions: Vec::new() }
    }

    pub async fn measure(&mut self) -> Measurement {
        let pages =
            async { (explain::ask_edges(&self.cluster, TRAFFIC_PATH, None).await, self.began.elapsed()) };
        let (mut cluster, (pages, at)) = tokio::join!(status::read(&self.cluster), pages);
        if cluster.revision.is_none() {
            // The operator's certificate may be the cause, and the file may have a new one.
            cluster
                .errors
                .extend(std::mem::take(&mut cluster.voters).into_iter().find_map(|voter| voter.problem));
            self.cluster = operator::context::open(&self.file).unwrap_or_else(|_| self.cluster.clone());
        }
        let counts =
            self.totals.add(pages.into_iter().filter_map(|(edge, page)| Some((edge, explain::page(&page)?))));
        let unknown = |name: &RegionName| Region { state: State::Unknown, ..Region::new(name.clone(), &[]) };
        let regions = cluster.regions.clone().unwrap_or_else(|| self.regions.iter().map(unknown).collect());
        self.regions = regions.iter().map(|region| region.name.clone()).collect();
        let state = |name| match edge_state(&cluster, name) {
            EdgeState::Unknown if cluster.revision.is_some() && self.totals.regions.contains_key(name) => {
                EdgeState::Down
            }
            state => state,
        };
        let edge = |name| EdgeMeasurement { state: state(name), counts: counts.get(name).copied() };
        let edges = self.regions.iter().map(edge).collect();
        let regions = regions.into_iter().map(|region| with_voters(&cluster, region)).collect();
        Measurement {
            at: Monotonic::from_micros(u64::try_from(at.as_micros()).unwrap_or(u64::MAX)),
            clock: operator::moment::now(),
            status: Status { cluster, regions },
            knows_agents: false,
            edges,
            links: None,
        }
    }
}

impl Totals {
    /// Returns those of the regions in which an edge has responded.
    fn add(&mut self, edges: impl Iterator<Item = (NodeKey, Traffic)>) -> BTreeMap<RegionName, EdgeCounts> {
        let (before, mut seen) = (std::mem::take(&mut self.edges), BTreeMap::new());
        self.regions.values_mut().for_each(|total| total.in_flight = 0);
        for (edge, now) in edges {
            let (then, total) =
                (before.get(&edge).unwrap_or(&now), self.regions.entry(edge.region.clone()).or_default());
            total.in_flight += now.in_flight;
            total.requests += risen(then.requests, now.requests);
            total.failed += risen(then.unserved, now.unserved);
            total.tokens += risen(then.completion_tokens, now.completion_tokens);
            seen.insert(edge.region.clone(), *total);
            self.edges.insert(edge, now);
        }
        seen
    }
}

/// That of the region's worst edge.
fn edge_state(cluster: &ClusterStatus, region: &RegionName) -> EdgeState {
    let hosts = || cluster.hosts.0.iter().filter(|host| host.name.region == *region && !host.has_vanished());
    let edges = || hosts().flat_map(|host| &host.processes).filter(|process| process.role == Role::Edge);
    match edges().next() {
        _ if hosts().any(|host| host.missing.contains(&Role::Edge)) => EdgeState::Down,
        _ if edges().any(|edge| edge.waits_for.is_some()) => EdgeState::Waits,
        Some(_) => EdgeState::Ready,
        None => EdgeState::Unknown,
    }
}

fn with_voters(cluster: &ClusterStatus, region: Region) -> RegionStatus {
    let voters =
        || cluster.voters.iter().filter(|voter| voter.name.split('/').next() == Some(region.name.as_str()));
    let wanted = Expected { replicas: 0, is_idle: false, voters: voters().count() };
    RegionStatus { voters: voters().filter(|voter| voter.answers).count(), edges: 0, wanted, region }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn edges_that_come_go_and_restart_invent_no_requests() {
        let mut totals = Totals::default();
        let mut add = |edges: &[(&str, u64)]| {
            let edge = |(name, requests): &(&str, u64)| {
                (name.parse().unwrap(), Traffic { requests: *requests, ..Traffic::default() })
            };
            totals.add(edges.iter().map(edge)).into_values().next().map(|counts| counts.requests)
        };
        assert_eq!(add(&[("r/a", 500)]), Some(0));
        assert_eq!(add(&[("r/a", 510), ("r/b", 9_000)]), Some(10));
        assert_eq!(add(&[("r/b", 9_005)]), Some(15));
        assert_eq!(add(&[("r/b", 2)]), Some(17));
        assert_eq!(add(&[]), None);
    }
}
