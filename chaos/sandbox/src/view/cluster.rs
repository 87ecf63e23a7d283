//! Measures the state of any cluster, through its voters.

use super::measure::{EdgeState, Measurement};
use crate::status::{Expected, RegionStatus, Status};
use operator::status::{self, Region, State, Status as ClusterStatus};
use operator::{Cluster, explain, traffic};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use types::access::Role;
use types::admin::traffic::TRAFFIC_PATH;
use types::{Monotonic, RegionName};

pub struct Remote {
    cluster: Cluster,
    /// The context file.
    file: PathBuf,
    began: Instant,
    /// The regions in which an edge has ever responded.
    with_edges: BTreeSet<RegionName>,
    /// The regions of the last status that had any. Without a voter they are shown as unknown.
    regions: Vec<RegionName>,
    grace: Grace,
}

/// Edges and agents are silent until they notice that their voter is, and have found another. That is not their failure.
#[derive(Default)]
struct Grace {
    voters: usize,
    until: Duration,
    /// What was down before.
    down: BTreeSet<(RegionName, Role)>,
}

impl Remote {
    pub fn new(cluster: Cluster, file: PathBuf) -> Self {
        let (with_edges, grace) = Default::default();
        Self { cluster, file, began: Instant::now(), with_edges, regions: Vec::new(), grace }
    }

    pub async fn measure(&mut self) -> Measurement {
        // The file has new certificates after a renewal, and during a rotation of the CA.
        self.cluster = operator::context::open(&self.file).unwrap_or_else(|_| self.cluster.clone());
        let pages =
            async { (explain::ask_edges(&self.cluster, TRAFFIC_PATH, None).await, self.began.elapsed()) };
        let (mut cluster, (pages, at)) = tokio::join!(status::read_without_advice(&self.cluster), pages);
        if cluster.revision.is_none() {
            // The operator's certificate may be the cause.
            cluster
                .errors
                .extend(std::mem::take(&mut cluster.voters).into_iter().find_map(|voter| voter.problem));
        }
        let traffic = traffic::from_pages(pages);
        self.with_edges.extend(traffic.iter().map(|(edge, _)| edge.region.clone()));
        self.grace.count_voters(cluster.voters.iter().filter(|voter| voter.answers).count(), at);
        let unknown = |name: &RegionName| Region { state: State::Unknown, ..Region::new(name.clone(), &[]) };
        let mut regions =
            cluster.regions.clone().unwrap_or_else(|| self.regions.iter().map(unknown).collect());
        self.regions = regions.iter().map(|region| region.name.clone()).collect();
        let mut edges = Vec::new();
        for Region { name, state, .. } in &mut regions {
            let has_vanished = cluster.regions.is_some() && self.with_edges.contains(name);
            let mut edge = match edge_state(&cluster, name) {
                EdgeState::Unknown if has_vanished => EdgeState::Down,
                edge => edge,
            };
            if self.grace.excuse(name, Role::Edge, edge == EdgeState::Down, at) {
                edge = EdgeState::Unknown;
            }
            if self.grace.excuse(name, Role::RegionAgent, *state == State::Down, at) {
                *state = State::Unknown;
            }
            if edge == EdgeState::Down && matches!(state, State::Serving | State::Idle) {
                (*state, cluster.healthy) = (State::Degraded, false);
            }
            edges.push(edge);
        }
        let regions = regions.into_iter().map(|region| with_voters(&cluster, region)).collect();
        Measurement {
            at: Monotonic::from_micros(u64::try_from(at.as_micros()).unwrap_or(u64::MAX)),
            clock: operator::moment::now(),
            status: Status { cluster, regions },
            knows_agents: false,
            edges,
            traffic,
            links: None,
        }
    }
}

impl Grace {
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

/// The state of the region's worst edge.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_voter_excuses_only_new_silence_and_only_for_a_while() {
        let (mut grace, region) = (Grace::default(), "r".parse().unwrap());
        let mut excused = |second, voters, down: [bool; 2]| {
            let now = Duration::from_secs(second);
            grace.count_voters(voters, now);
            [(Role::Edge, down[0]), (Role::RegionAgent, down[1])]
                .map(|(role, is_down)| grace.excuse(&region, role, is_down, now))
        };
        assert_eq!(excused(0, 3, [true, false]), [false, false]);
        assert_eq!(excused(1, 2, [true, true]), [false, true]);
        assert_eq!(excused(13, 2, [false, true]), [false, true]);
        assert_eq!(excused(14, 2, [true, true]), [false, false]);
    }
}
