//! `rhumb status`: the health of each region and of the control plane, measured now.

use crate::commands::context;
use crate::commands::status::servers::Servers;
use crate::sandbox::control::{self, ControlError, Question};
use crate::sandbox::layout::{Host, Layout, Role};
use crate::sandbox::paths::Paths;
use crate::sandbox::replicas::{self, ReplicaState, Replicas};
use crate::sandbox::{kept_layout, ready, write};
use crate::say::say;
use crate::stdout;
use crate::table::table;
use client::Operator;
use proto::v1::StatusReply;
use serde::Serialize;
use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;
use tokio::task::JoinSet;
use types::intent::{DrainScope, Kind, ResourceId};
use types::{ApiKey, RegionName, ServerStatus};

/// What `rhumb status --json` prints.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Status {
    /// Everything is ready and the control plane has a leader. Drained regions count as healthy.
    pub healthy: bool,
    /// Region of the control plane's leader; null without a leader.
    pub leader: Option<RegionName>,
    /// Null if no voter answers.
    incarnation: Option<u64>,
    /// The newest revision of any voter.
    pub revision: Option<u64>,
    pub regions: Vec<RegionStatus>,
    /// Nodes without an agent; empty if no voter answers.
    servers: Servers,
}

/// What the voters report, taken together.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ControlPlane {
    pub leader: Option<u64>,
    incarnation: Option<u64>,
    pub revision: Option<u64>,
    /// Drained regions; empty without a leader.
    pub drained: BTreeSet<RegionName>,
    servers: Servers,
}

/// Counts of what is ready.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RegionStatus {
    pub name: RegionName,
    pub state: State,
    pub voters: usize,
    pub edges: usize,
    pub nodes: usize,
    pub replicas: usize,
    pub queued: u64,
    pub running: u64,
    #[serde(skip)]
    pub wanted: Expected,
}

/// What a region should have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Expected {
    pub replicas: usize,
    /// No replicas should run there, so its node need not be ready.
    pub is_idle: bool,
    pub voters: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    /// Everything there is ready.
    Serving,
    /// The same, but an operator has drained it.
    Drained,
    /// The same, but no replicas should run there, so its edge sends all requests elsewhere.
    Idle,
    Degraded,
    /// No edge answers and no replica is ready.
    Down,
}

pub fn run(paths: &Paths, json: bool) -> anyhow::Result<ExitCode> {
    let layout = kept_layout(paths)?;
    let status = match control::ask(paths, &Question::Processes) {
        Ok(_) => {
            let key = write::api_key(paths)?;
            tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?
                .block_on(measure(&layout, paths, &key))
        }
        // Another sandbox may use its addresses now, so nothing is measured.
        Err(error @ ControlError::NothingRuns { .. }) => {
            say!("{error}");
            let down = layout.hosts().map(|host| RegionStatus::down(&host));
            Status::of(down.collect(), ControlPlane::default(), &layout)
        }
        Err(error) => return Err(error.into()),
    };
    if json {
        stdout::print_json(&status)?;
    } else {
        stdout::print(&status.table())?;
    }
    Ok(if status.healthy { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

async fn measure(layout: &Layout, paths: &Paths, key: &ApiKey) -> Status {
    let mut regions = JoinSet::new();
    for (at, host) in layout.hosts().enumerate() {
        let key = key.clone();
        regions.spawn(async move { (at, region(&host, &key).await) });
    }
    let (mut regions, control_plane) =
        tokio::join!(regions.join_all(), control_plane(paths, layout.voters.len()));
    let control_plane = control_plane.unwrap_or_else(|error| {
        say!("cannot reach the control plane: {}", crate::failure::chain(&error).join(": "));
        ControlPlane::default()
    });
    regions.sort_by_key(|(at, _)| *at);
    Status::of(regions.into_iter().map(|(_, region)| region).collect(), control_plane, layout)
}

/// Asks all voters for their status, and the leader for drained regions.
async fn control_plane(paths: &Paths, voters: usize) -> anyhow::Result<ControlPlane> {
    let (dialer, addresses) = context::dial(&paths.context())?;
    let operator = Operator::new(dialer, addresses);
    let asked = tokio::time::timeout(VOTERS_MAX, operator.ask_voters()).await.unwrap_or_default();
    let replies: Vec<StatusReply> = asked.iter().filter_map(|voter| voter.reply.clone().ok()).collect();
    let mut found = ControlPlane::of(&replies, voters);
    if let Some(voter) = asked
        .iter()
        .find(|voter| voter.reply.as_ref().is_ok_and(|reply| Some(reply.revision) == found.revision))
    {
        let stored = voter.resources(&[Kind::Node, Kind::Drain]).await.unwrap_or_default();
        found.servers = Servers::of(&stored, client::operator::status::servers(&asked).await);
    }
    if found.leader.is_some() {
        found.drained = drained(&operator).await.unwrap_or_default();
    }
    Ok(found)
}

/// Regions that are drained; None if the control plane does not answer in time.
pub async fn drained(operator: &Operator) -> Option<BTreeSet<RegionName>> {
    let (_, known) = tokio::time::timeout(DRAINS_MAX, operator.read(&["drain"])).await.ok()?.ok()?;
    let known: operator::Resources = known.into_iter().map(|it| (it.resource.id(), it)).collect();
    let region = |id| match id {
        ResourceId::Drain(DrainScope::Region(region)) => Some(region),
        // A region of a sandbox has one node, so draining the node drains the region.
        ResourceId::Drain(DrainScope::Node(node)) => Some(node.region),
        _ => None,
    };
    Some(known.into_keys().filter_map(region).collect())
}

impl ControlPlane {
    /// Trusts the newest term, and a leader only if it says so itself and a majority answers.
    pub fn of(replies: &[StatusReply], voters: usize) -> Self {
        let term = replies.iter().map(|reply| reply.term).max();
        let leads = |reply: &&StatusReply| Some(reply.term) == term && reply.leader == reply.id;
        let leader = replies.iter().find(leads).map(|reply| reply.id);
        let newest = replies.iter().max_by_key(|reply| (reply.incarnation != 0, reply.revision));
        Self {
            leader: leader.filter(|_| replies.len() * 2 > voters),
            incarnation: newest.map(|reply| reply.incarnation),
            revision: newest.map(|reply| reply.revision),
            drained: BTreeSet::new(),
            servers: Servers::default(),
        }
    }
}

async fn region(host: &Host, key: &ApiKey) -> RegionStatus {
    let edge = ready::now(Role::Edge, host, key).await.is_ok();
    let voter = host.voter.is_some() && ready::now(Role::ControlPlane, host, key).await.is_ok();
    RegionStatus::of(host, edge, voter, replicas::of(host).await.ok().as_ref())
}

impl Status {
    pub fn of(mut regions: Vec<RegionStatus>, control_plane: ControlPlane, layout: &Layout) -> Self {
        let ControlPlane { leader, incarnation, revision, drained, servers } = control_plane;
        for region in &mut regions {
            if matches!(region.state, State::Serving | State::Idle) && drained.contains(&region.name) {
                region.state = State::Drained;
            }
            for server in servers.in_use() {
                if server.node.region == region.name {
                    region.add_server(server);
                }
            }
        }
        let is_well =
            |region: &RegionStatus| matches!(region.state, State::Serving | State::Drained | State::Idle);
        let healthy = !regions.is_empty() && regions.iter().all(is_well) && leader.is_some();
        let leader =
            layout.hosts().find(|host| leader.is_some() && host.voter == leader).map(|host| host.region);
        Self { healthy, leader, incarnation, revision, regions, servers }
    }

    fn table(&self) -> String {
        let head = ["REGION", "STATE", "VOTERS", "EDGES", "NODES", "REPLICAS", "QUEUED", "RUNNING"];
        let rows = self.regions.iter().map(|region| {
            [
                region.name.to_string(),
                region.state.as_str().to_owned(),
                format!("{}/{}", region.voters, region.wanted.voters),
                format!("{}/1", region.edges),
                format!(
                    "{}/{}",
                    region.nodes,
                    1 + self.servers.in_use().filter(|server| server.node.region == region.name).count()
                ),
                format!("{}/{}", region.replicas, region.wanted.replicas),
                region.queued.to_string(),
                region.running.to_string(),
            ]
        });
        let control_plane = match (&self.leader, self.revision) {
            (Some(leader), Some(revision)) => format!("has a leader in {leader}, revision {revision}"),
            (None, Some(revision)) => {
                format!("has no leader (revision {revision}). Requests continue, changes fail")
            }
            (_, None) => "does not answer. Requests continue, changes fail".to_owned(),
        };
        let serves =
            self.regions.iter().any(|region| matches!(region.state, State::Serving | State::Degraded));
        // Every region can be healthy and drained, so that no requests are served.
        let note = if serves { "" } else { "No region accepts requests.\n" };
        let servers = self.servers.text().map(|text| text + "\n").unwrap_or_default();
        format!(
            "{}\n{servers}The control plane {control_plane}.\n{note}",
            table(head.map(str::to_owned), rows)
        )
    }
}

impl RegionStatus {
    /// The state that follows from what answers there.
    pub fn of(host: &Host, edge: bool, voter: bool, agent: Option<&Replicas>) -> Self {
        let down = Self::down(host);
        let (voters, edges) = (usize::from(voter), usize::from(edge));
        let Some(agent) = agent else { return Self { voters, edges, ..down }.judged() };
        Self {
            voters,
            edges,
            // A node is ready if it can serve requests, or if no replicas should run there.
            nodes: usize::from(agent.state == ReplicaState::Serving || agent.is_idle()),
            replicas: agent.serving(),
            queued: agent.queued,
            running: agent.running,
            wanted: Expected { replicas: agent.wanted, is_idle: agent.is_idle(), ..down.wanted },
            ..down
        }
        .judged()
    }

    fn add_server(&mut self, server: &ServerStatus) {
        self.nodes += usize::from(!server.state.is_fault());
        self.queued += u64::from(server.queued.unwrap_or(0));
        self.running += u64::from(server.running.unwrap_or(0));
        if matches!(self.state, State::Serving | State::Idle | State::Drained) {
            self.state = if server.state.is_fault() { State::Degraded } else { State::Serving };
        }
    }

    fn down(host: &Host) -> Self {
        Self {
            name: host.region.clone(),
            state: State::Down,
            voters: 0,
            edges: 0,
            nodes: 0,
            replicas: 0,
            queued: 0,
            running: 0,
            wanted: Expected { replicas: 0, is_idle: false, voters: usize::from(host.voter.is_some()) },
        }
    }

    fn judged(self) -> Self {
        let Expected { replicas, is_idle, voters } = self.wanted;
        let is_whole = self.voters >= voters && self.replicas >= replicas;
        let state = match (self.edges, self.nodes, self.replicas) {
            (0, _, 0) => State::Down,
            (1, 1, 0) if is_whole && is_idle => State::Idle,
            (1, 1, 1..) if is_whole => State::Serving,
            _ => State::Degraded,
        };
        Self { state, ..self }
    }
}

types::text_enum! { State {
    Serving: "serving",
    Drained: "drained",
    Idle: "idle",
    Degraded: "degraded",
    Down: "down",
} }

/// A dead voter refuses connections immediately; this is for one that hangs.
const VOTERS_MAX: Duration = Duration::from_secs(5);
const DRAINS_MAX: Duration = Duration::from_secs(3);

#[cfg(test)]
mod tests {
    use super::*;

    fn layout() -> Layout {
        Layout::new(0, "us-east".parse().unwrap())
    }

    fn region(edges: usize, nodes: usize, replicas: usize, voter_is_ready: bool) -> RegionStatus {
        let wanted = Expected { replicas: 2, is_idle: false, voters: 1 };
        let down = RegionStatus::down(&layout().hosts().next().unwrap());
        let voters = usize::from(voter_is_ready);
        RegionStatus { voters, edges, nodes, replicas, wanted, ..down }.judged()
    }

    fn status(regions: Vec<RegionStatus>, leader: Option<u64>, drained: &[&str]) -> Status {
        let drained = drained.iter().map(|name| name.parse().unwrap()).collect();
        let control_plane = ControlPlane {
            leader,
            incarnation: Some(5),
            revision: Some(7),
            drained,
            servers: Servers::default(),
        };
        Status::of(regions, control_plane, &layout())
    }

    fn reply(id: u64, leader: u64, term: u64, revision: u64) -> StatusReply {
        StatusReply { id, leader, term, revision, incarnation: 5, ..StatusReply::default() }
    }

    #[test]
    fn a_region_is_serving_with_everything_and_down_with_nothing() {
        assert_eq!(region(1, 1, 2, true).state, State::Serving);
        assert_eq!(region(1, 1, 2, false).state, State::Degraded, "its voter is dead");
        assert_eq!(region(1, 1, 1, true).state, State::Degraded);
        assert_eq!(region(0, 1, 2, true).state, State::Degraded);
        assert_eq!(region(1, 0, 0, true).state, State::Degraded);
        assert_eq!(region(0, 1, 0, true).state, State::Down);
    }

    #[test]
    fn a_region_without_replicas_is_idle_and_healthy() {
        let wanted = Expected { replicas: 0, is_idle: true, voters: 1 };
        let idle = RegionStatus { wanted, ..region(1, 1, 0, true) }.judged();
        assert_eq!(idle.state, State::Idle);
        assert_eq!(RegionStatus { voters: 0, ..idle.clone() }.judged().state, State::Degraded);
        assert!(status(vec![idle], Some(1), &[]).healthy);
    }

    #[test]
    fn a_table_shows_which_part_is_missing() {
        let table = status(vec![region(1, 1, 2, false)], Some(1), &[]).table();
        assert_eq!(
            table,
            "REGION   STATE     VOTERS  EDGES  NODES  REPLICAS  QUEUED  RUNNING\n\
             us-east  degraded  0/1     1/1    1/1    2/2       0       0\n\n\
             The control plane has a leader in us-east, revision 7.\n"
        );
        let drained = status(vec![region(1, 1, 2, true)], Some(1), &["us-east"]).table();
        assert!(drained.ends_with("revision 7.\nNo region accepts requests.\n"), "{drained}");
    }

    #[test]
    fn one_degraded_region_or_no_leader_is_not_healthy() {
        let well = || region(1, 1, 2, true);
        assert!(status(vec![well()], Some(1), &[]).healthy);
        assert!(!status(vec![well()], None, &[]).healthy);
        assert!(!status(vec![well(), region(1, 1, 1, true)], Some(1), &[]).healthy);
        assert!(!status(vec![], Some(1), &[]).healthy);
    }

    #[test]
    fn a_drained_region_is_healthy_unless_something_is_dead() {
        let drained = status(vec![region(1, 1, 2, true)], Some(1), &["us-east"]);
        assert!(drained.healthy && drained.regions[0].state == State::Drained);
        let dead = status(vec![region(1, 1, 1, true)], Some(1), &["us-east"]);
        assert!(!dead.healthy && dead.regions[0].state == State::Degraded);
    }

    #[test]
    fn a_leader_needs_the_newest_term_and_a_majority() {
        let leader = |replies: &[StatusReply]| ControlPlane::of(replies, 3).leader;
        assert_eq!(leader(&[reply(1, 1, 4, 9), reply(2, 1, 4, 8), reply(3, 1, 4, 9)]), Some(1));
        assert_eq!(leader(&[reply(2, 1, 4, 8), reply(3, 1, 4, 9)]), None, "the leader was just killed");
        assert_eq!(leader(&[reply(1, 1, 4, 9), reply(2, 2, 5, 9)]), Some(2));
        assert_eq!(leader(&[reply(1, 1, 4, 9)]), None, "one of three");
        assert_eq!(ControlPlane::of(&[reply(1, 0, 4, 9), reply(2, 0, 4, 12)], 3).revision, Some(12));
        assert_eq!(ControlPlane::of(&[], 3), ControlPlane::default());
    }

    #[test]
    fn json_is_the_contract() {
        let expected = serde_json::json!({
            "healthy": true,
            "leader": "us-east",
            "incarnation": 5,
            "revision": 7,
            "servers": [],
            "regions": [{
                "name": "us-east",
                "state": "serving",
                "voters": 1,
                "edges": 1,
                "nodes": 1,
                "replicas": 2,
                "queued": 0,
                "running": 0,
            }],
        });
        let status = status(vec![region(1, 1, 2, true)], Some(1), &[]);
        assert_eq!(serde_json::to_value(status).unwrap(), expected);
    }
}
