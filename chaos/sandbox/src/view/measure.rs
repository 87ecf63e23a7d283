//! Measures the state of a running sandbox. All roles are asked concurrently, and slow ones are marked.
//!
//! This must cost a laptop almost nothing, so it only reads plain endpoints of the admin ports. It sends no requests to
//! models, because they would be counted as requests of clients.

use crate::control::{self, ControlError, Question, Reply};
use crate::layout::{Host, Layout, Role};
use crate::paths::Paths;
use crate::status::{Probed, Status};
use crate::view::metrics::total;
use crate::{firsthand, replicas};
use chaos::network::{LinkReport, Network};
use futures_util::future::join_all;
use http::StatusCode;
use operator::status::{Finding, Status as ClusterStatus};
use outbound::probe::{self, ProbeError};
use serde::Serialize;
use std::time::{Duration, Instant};
use tokio::time::timeout;
use types::admin::traffic::{TRAFFIC_PATH, Traffic};
use types::intent::{Drain, Kind};
use types::{Monotonic, NodeKey, RegionName, UnixMs};

/// What is needed to measure a sandbox.
pub struct Instruments {
    layout: Layout,
    paths: Paths,
    links: Links,
    began: Instant,
    drains: Option<Vec<Drain>>,
    /// The revision at which `drains` were read.
    drains_at: Option<u64>,
}

/// Where to get the state of links.
pub enum Links {
    /// From the emulated network in this process.
    Here(Network),
    /// From the `rhumb up` that runs in this data directory.
    AtUp,
}

/// One measurement of everything.
#[derive(Debug, Clone)]
pub struct Measurement {
    pub at: Monotonic,
    pub clock: UnixMs,
    pub status: Status,
    /// Only the agents themselves tell how many replicas there should be.
    pub knows_agents: bool,
    /// In the order of regions.
    pub edges: Vec<EdgeState>,
    /// The counters of the edges that have responded.
    pub traffic: Vec<(NodeKey, Traffic)>,
    /// None if `up` does not respond.
    pub links: Option<Vec<LinkReport>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum EdgeState {
    Ready,
    /// It runs, but is not ready yet or is stopping.
    Waits,
    /// It accepts connections and does not respond: paused or overloaded.
    Hangs,
    Down,
    /// The voters know none in this region.
    Unknown,
}

impl Instruments {
    pub fn new(layout: Layout, paths: Paths, links: Links) -> Self {
        let began = Instant::now();
        Self { layout, paths, links, began, drains: None, drains_at: None }
    }

    /// Fails if the sandbox has stopped.
    pub async fn measure(&mut self) -> Result<Measurement, ControlError> {
        let firsthand = timeout(RESPONSE_TIMEOUT, firsthand::ask(&self.layout, &self.paths));
        let (regions, links, firsthand) =
            tokio::join!(join_all(self.layout.hosts().map(region)), self.links(), firsthand);
        let links = links?;
        let voters = || regions.iter().filter_map(|region| region.voter.as_ref());
        // A previous leader that was cut off still names itself, in an older term.
        let newest = voters().max_by_key(|it| (it.term, it.leads.is_some()));
        let leader = newest.and_then(|it| it.leads.clone());
        let findings =
            firsthand.unwrap_or_default().merge(newest.map(|it| it.findings.clone()).unwrap_or_default());
        let revision = voters().map(|voter| voter.revision).max();
        if leader.is_some() {
            self.read_drains(revision).await;
        }
        let cluster =
            ClusterStatus { leader, revision, drains: self.drains.clone(), findings, ..Default::default() };
        let edges = regions.iter().map(|region| region.edge).collect();
        let traffic = regions.iter().filter_map(|region| region.traffic.clone()).collect();
        Ok(Measurement {
            at: Monotonic::from_micros(u64::try_from(self.began.elapsed().as_micros()).unwrap_or(u64::MAX)),
            clock: operator::moment::now(),
            status: Status::new(cluster, regions.into_iter().map(|region| region.probed)),
            knows_agents: true,
            edges,
            traffic,
            links,
        })
    }

    /// Only asks again after a new revision, because this needs a TLS handshake.
    async fn read_drains(&mut self, revision: Option<u64>) {
        if revision != self.drains_at
            && let Ok(cluster) = operator::context::open(&self.paths.context())
            && let Ok(Ok(known)) = timeout(RESPONSE_TIMEOUT, cluster.read(&[Kind::Drain])).await
        {
            self.drains =
                Some(operator::resources::all::<Drain>(&known).map(|(drain, _)| drain.clone()).collect());
            self.drains_at = revision;
        }
    }

    async fn links(&self) -> Result<Option<Vec<LinkReport>>, ControlError> {
        match &self.links {
            Links::Here(network) => Ok(Some(network.report())),
            Links::AtUp => {
                let paths = self.paths.clone();
                let asked = tokio::task::spawn_blocking(move || control::ask(&paths, &Question::Links));
                match timeout(RESPONSE_TIMEOUT, asked).await {
                    Ok(Ok(Ok(Reply::Links { links }))) => Ok(Some(links)),
                    Ok(Ok(Err(error @ ControlError::NothingRuns { .. }))) => Err(error),
                    _ => Ok(None),
                }
            }
        }
    }
}

struct RegionMeasurement {
    probed: Probed,
    edge: EdgeState,
    traffic: Option<(NodeKey, Traffic)>,
    voter: Option<VoterMeasurement>,
}

struct VoterMeasurement {
    term: u64,
    revision: u64,
    /// Its region, if it leads.
    leads: Option<RegionName>,
    findings: Vec<Finding>,
}

async fn region(host: Host) -> RegionMeasurement {
    let admin = |role| host.admin(role);
    let agent = async { timeout(RESPONSE_TIMEOUT, replicas::fetch(&host)).await.ok()?.ok() };
    let voter = async {
        let admin = host.voter.map(|_| admin(Role::ControlPlane))?;
        let (ready, findings, page) =
            tokio::join!(page(admin, "/readyz"), page(admin, "/findings"), page(admin, "/metrics"));
        Some((ready.is_ok(), findings.unwrap_or_default(), page.ok()?))
    };
    let edge =
        async { tokio::join!(page(admin(Role::Edge), "/readyz"), page(admin(Role::Edge), TRAFFIC_PATH)) };
    let (agent, voter, (edge_ready, edge_page)) = tokio::join!(agent, voter, edge);
    let edge_state = match edge_ready {
        Ok(_) => EdgeState::Ready,
        Err(NoPage::Refused(_)) => EdgeState::Waits,
        Err(NoPage::Late) => EdgeState::Hangs,
        Err(NoPage::Unreachable) => EdgeState::Down,
    };
    let is_voter_ready = voter.as_ref().is_some_and(|(ready, ..)| *ready);
    let voter = voter.map(|(_, findings, page)| {
        let number = |name| total(&page, name).unwrap_or(0);
        VoterMeasurement {
            term: number("rhumb_control_plane_term"),
            revision: number("rhumb_control_plane_revision"),
            leads: (number("rhumb_control_plane_leader") == 1).then(|| host.region.clone()),
            findings: serde_json::from_str(&findings).unwrap_or_default(),
        }
    });
    let key = NodeKey { region: host.region.clone(), node: host.process(Role::Edge) };
    RegionMeasurement {
        probed: Probed { host, is_edge_ready: edge_state == EdgeState::Ready, is_voter_ready, agent },
        edge: edge_state,
        traffic: edge_page.ok().and_then(|page| Some((key, serde_json::from_str(&page).ok()?))),
        voter,
    }
}

/// Why an endpoint could not be read.
enum NoPage {
    Refused(#[expect(dead_code, reason = "for debugging")] StatusCode),
    Late,
    Unreachable,
}

async fn page(address: std::net::SocketAddr, path: &str) -> Result<String, NoPage> {
    match timeout(RESPONSE_TIMEOUT, probe::get(address, path)).await {
        Ok(Ok((StatusCode::OK, body))) => Ok(String::from_utf8_lossy(&body).into_owned()),
        Ok(Ok((status, _))) => Err(NoPage::Refused(status)),
        Err(_) | Ok(Err(ProbeError::Timeout(..))) => Err(NoPage::Late),
        Ok(Err(_)) => Err(NoPage::Unreachable),
    }
}

/// Shorter than the interval, so that one role that hangs does not stop the view.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(800);
