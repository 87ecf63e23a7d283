//! Measures the state of any cluster, through its voters.

use super::frame::risen;
use super::measure::{EdgeCounts, EdgeMeasurement, EdgeState, Measurement};
use crate::status::{Expected, RegionStatus, Status};
use operator::status::{self, Region, State, Status as ClusterStatus};
use operator::{Cluster, explain};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::{Duration, Instant};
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
    doubts: Doubts,
}

/// Edges and agents are silent until they notice that their voter is, and have found another. That is not their failure.
#[derive(Default)]
struct Doubts {
    voters: usize,
    until: Duration,
    /// What was down before.
    down: BTreeSet<(RegionName, Role)>,
}

/// The counters of each region, which only rise while its edges come, go and restart.
#[derive(Default)]
struct Totals {
    /// With the time of their last response.
    edges: BTreeMap<NodeKey, (Duration, Traffic)>,
    regions: BTreeMap<RegionName, EdgeCounts>,
}

impl Remote {
    pub fn new(cluster: Cluster, file: PathBuf) -> Self {
        let (totals, doubts) = Default::default();
        Self { cluster, file, began: Instant::now(), totals, regions: Vec::new(), doubts }
    }

    pub async fn measure(&mut self) -> Measurement {
        // The file has new certificates after a renewal, and during a rotation of the CA.
        self.cluster = operator::context::open(&self.file).unwrap_or_else(|_| self.cluster.clone());
        let pages =
            async { (explain::ask_edges(&self.cluster, TRAFFIC_PATH, None).await, self.began.elapsed()) };
        let (mut cluster, (pages, at)) = tokio::join!(status::read(&self.cluster), pages);
        if cluster.revision.is_none() {
            // The operator's certificate may be the cause.
            cluster
                .errors
                .extend(std::mem::take(&mut cluster.voters).into_iter().find_map(|voter| voter.problem));
        }
        let pages = pages.into_iter().filter_map(|(edge, page)| Some((edge, explain::page(&page)?)));
        let counts = self.totals.add(pages, at);
        self.doubts.count_voters(cluster.voters.iter().filter(|voter| voter.answers).count(), at);
        let unknown = |name: &RegionName| Region { state: State::Unknown, ..Region::new(name.clone(), &[]) };
        let mut regions =
            cluster.regions.clone().unwrap_or_else(|| self.regions.iter().map(unknown).collect());
        self.regions = regions.iter().map(|region| region.name.clone()).collect();
        let mut edges = Vec::new();
        for Region { name, state, .. } in &mut regions {
            let has_vanished = cluster.regions.is_some() && self.totals.regions.contains_key(name);
            let mut edge = match edge_state(&cluster, name) {
                EdgeState::Unknown if has_vanished => EdgeState::Down,
                edge => edge,
            };
            if self.doubts.excuse(name, Role::Edge, edge == EdgeState::Down, at) {
                edge = EdgeState::Unknown;
            }
            if self.doubts.excuse(name, Role::RegionAgent, *state == State::Down, at) {
                *state = State::Unknown;
            }
            if edge == EdgeState::Down && matches!(state, State::Serving | State::Idle) {
                (*state, cluster.healthy) = (State::Degraded, false);
            }
            edges.push(EdgeMeasurement { state: edge, counts: counts.get(name).copied() });
        }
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

impl Doubts {
    fn count_voters(&mut self, responding: usize, now: Duration) {
        if responding < std::mem::replace(&mut self.voters, responding) {
            self.until = now + RECONNECT_MAX;
        }
    }

    /// Whether it may only seem down.
    fn excuse(&mut self, region: &RegionName, role: Role, is_down: bool, now: Duration) -> bool {
        let key = (region.clone(), role);
        if !is_down {
            self.down.remove(&key);
        } else if now >= self.until {
            self.down.insert(key.clone());
        }
        is_down && !self.down.contains(&key)
    }
}

impl Totals {
    /// Returns those of the regions in which an edge has responded.
    fn add(
        &mut self,
        edges: impl Iterator<Item = (NodeKey, Traffic)>,
        at: Duration,
    ) -> BTreeMap<RegionName, EdgeCounts> {
        let mut seen = BTreeMap::new();
        self.regions.values_mut().for_each(|total| total.in_flight = 0);
        for (edge, now) in edges {
            let then = self.edges.get(&edge).map_or(&now, |(_, then)| then);
            let total = self.regions.entry(edge.region.clone()).or_default();
            total.in_flight += now.in_flight;
            total.requests += risen(then.requests, now.requests);
            total.failed += risen(then.unserved, now.unserved);
            total.tokens += risen(then.completion_tokens, now.completion_tokens);
            seen.insert(edge.region.clone(), *total);
            self.edges.insert(edge, (at, now));
        }
        self.edges.retain(|_, (then, _)| at - *then < ABSENCE_MAX);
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

/// A ping, the wait for its reply, and the first report to another voter.
const RECONNECT_MAX: Duration = Duration::from_secs(13);
/// After that, an edge counts as a new one.
const ABSENCE_MAX: Duration = Duration::from_secs(600);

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
            totals
                .add(edges.iter().map(edge), Duration::ZERO)
                .into_values()
                .next()
                .map(|counts| counts.requests)
        };
        assert_eq!(add(&[("r/a", 500)]), Some(0));
        assert_eq!(add(&[("r/a", 510), ("r/b", 9_000)]), Some(10));
        assert_eq!(add(&[("r/b", 9_005)]), Some(15));
        assert_eq!(add(&[("r/b", 2)]), Some(17));
        assert_eq!(add(&[]), None);
        assert_eq!(add(&[("r/a", 7)]), Some(24), "since its restart");
        assert_eq!(add(&[("r/b", 5)]), Some(27), "while it reached no voter");
    }

    #[test]
    fn a_lost_voter_excuses_only_new_silence_and_only_for_a_while() {
        let (mut doubts, region) = (Doubts::default(), "r".parse().unwrap());
        let mut excused = |second, voters, down: [bool; 2]| {
            let now = Duration::from_secs(second);
            doubts.count_voters(voters, now);
            [(Role::Edge, down[0]), (Role::RegionAgent, down[1])]
                .map(|(role, is_down)| doubts.excuse(&region, role, is_down, now))
        };
        assert_eq!(excused(0, 3, [true, false]), [false, false]);
        assert_eq!(excused(1, 2, [true, true]), [false, true]);
        assert_eq!(excused(13, 2, [false, true]), [false, true]);
        assert_eq!(excused(14, 2, [true, true]), [false, false]);
    }
}
