//! The status of a sandbox: that of its cluster, corrected by what its processes say right now.
//!
//! Voters notice a dead agent only after seconds, and may be dead themselves. A sandbox knows which processes it should
//! have, and asks them directly.

use crate::control::{self, ControlError, Question};
use crate::layout::{Host, Role};
use crate::paths::Paths;
use crate::{firsthand, kept_layout, ready, replicas, write};
use futures_util::future::join_all;
use operator::status::{Finding, FindingKind, Node, Region, State, Status as ClusterStatus};
use serde::Serialize;
use types::admin::replicas::Replicas;
use types::intent::DrainScope;
use types::{ApiKey, NodeKey};

#[derive(Debug, Clone)]
pub struct Status {
    /// It is `healthy` if all processes are ready, the control plane has a leader, and no finding is a fault.
    pub cluster: ClusterStatus,
    /// In place of those of the cluster.
    pub regions: Vec<RegionStatus>,
}

/// Counts of what is ready. The region is `down` if neither its edge nor a replica is.
#[derive(Debug, Clone, Serialize)]
pub struct RegionStatus {
    #[serde(flatten)]
    pub region: Region,
    pub voters: usize,
    pub edges: usize,
    #[serde(skip)]
    pub wanted: Expected,
}

/// What a region should have.
#[derive(Debug, Clone, Copy)]
pub struct Expected {
    pub replicas: u64,
    /// No replicas should run there.
    pub is_idle: bool,
    pub voters: usize,
}

/// What the processes of a region say about themselves.
pub struct Probed {
    pub host: Host,
    pub is_edge_ready: bool,
    pub is_voter_ready: bool,
    pub agent: Option<Replicas>,
}

pub async fn read(paths: &Paths) -> anyhow::Result<Status> {
    let layout = kept_layout(paths)?;
    let failed = |error: String| ClusterStatus { errors: vec![error], ..ClusterStatus::default() };
    match control::ask(paths, &Question::Processes) {
        Ok(_) => {}
        // Another sandbox may use its addresses now, so nothing is probed.
        Err(error @ ControlError::NothingRuns { .. }) => {
            let findings =
                vec![Finding::fault("the sandbox does not run", "`rhumb up` starts it").local("sandbox", "")];
            let cluster = ClusterStatus { findings, ..failed(error.to_string()) };
            return Ok(Status::new(cluster, layout.hosts().map(Probed::down)));
        }
        Err(error) => return Err(error.into()),
    }
    let key = write::api_key(paths)?;
    let cluster = async {
        match operator::context::open(&paths.context()) {
            Ok(cluster) => operator::status::read(&cluster).await,
            Err(error) => failed(format!("cannot reach the control plane: {:#}", anyhow::Error::from(error))),
        }
    };
    let probed = join_all(layout.hosts().map(|host| probe(host, &key)));
    let (mut cluster, probed, firsthand) = tokio::join!(cluster, probed, firsthand::ask(&layout, paths));
    cluster.findings = firsthand.merge(cluster.findings);
    Ok(Status::new(cluster, probed))
}

async fn probe(host: Host, key: &ApiKey) -> Probed {
    let is_ready = async |role| host.has(role) && ready::now(role, &host, key).await.is_ok();
    let (is_edge_ready, is_voter_ready, agent) =
        tokio::join!(is_ready(Role::Edge), is_ready(Role::ControlPlane), replicas::fetch(&host));
    Probed { host, is_edge_ready, is_voter_ready, agent: agent.ok() }
}

impl Status {
    pub fn new(mut cluster: ClusterStatus, probed: impl IntoIterator<Item = Probed>) -> Self {
        let regions: Vec<_> = probed.into_iter().map(|probed| probed.correct(&mut cluster)).collect();
        let sum = |of: fn(&RegionStatus) -> usize| regions.iter().map(of).sum::<usize>();
        // A leader takes a few seconds to notice that it has lost its majority.
        if sum(|it| it.voters) * 2 <= sum(|it| it.wanted.voters) {
            cluster.leader = None;
        }
        cluster.healthy = cluster.leader.is_some()
            && !regions.iter().any(|it| it.region.state.is_fault())
            && !cluster.findings.iter().any(|it| it.is_fault);
        Self { cluster, regions }
    }

    pub fn to_json(&self) -> serde_json::Value {
        let mut json = serde_json::json!(self.cluster);
        json["regions"] = serde_json::json!(self.regions);
        json
    }
}

impl Probed {
    pub fn down(host: Host) -> Self {
        Self { host, is_edge_ready: false, is_voter_ready: false, agent: None }
    }

    /// Replaces what the cluster knows about this region's node, and sums the region up again.
    fn correct(self, cluster: &mut ClusterStatus) -> RegionStatus {
        let own = self.node(cluster);
        if let Some(known) = cluster.nodes.iter_mut().flatten().find(|node| node.name == own.name) {
            // Voters learn that the last replica is ready only with the agent's next report.
            if known.replicas < own.replicas && self.has_all_replicas() {
                let node = own.name.to_string();
                cluster
                    .findings
                    .retain(|finding| !(finding.is(FindingKind::Replicas) && finding.subject == node));
            }
            known.clone_from(&own);
        }
        let is_in_use = |node: &&Node| match cluster.server(&node.name) {
            Some(server) => !server.drained,
            // A pod.
            None => node.name != own.name && node.state == State::Serving,
        };
        let nodes: Vec<Node> =
            cluster.nodes.iter().flatten().filter(is_in_use).cloned().chain([own.clone()]).collect();
        let mut region = Region::new(self.host.region.clone(), &nodes);
        let (voters, edges) = (usize::from(self.is_voter_ready), usize::from(self.is_edge_ready));
        let wanted = Expected {
            replicas: self.agent.as_ref().map_or(0, |agent| agent.wanted.into()),
            is_idle: self.agent.as_ref().is_some_and(Replicas::is_idle),
            voters: usize::from(self.host.voter.is_some()),
        };
        let required = self.agent.as_ref().map_or(0, |agent| agent.required().into());
        let is_whole = edges > 0 && voters >= wanted.voters && region.replicas >= required;
        region.state = match region.state {
            _ if edges == 0 && region.replicas == 0 => State::Down,
            state if state.is_fault() || !is_whole => State::Degraded,
            // A server that no edge has probed yet.
            State::Unknown => State::Serving,
            state => state,
        };
        RegionStatus { region, voters, edges, wanted }
    }

    fn has_all_replicas(&self) -> bool {
        self.agent.as_ref().is_some_and(|agent| replicas::serves(agent, agent.wanted as usize).is_ok())
    }

    fn node(&self, cluster: &ClusterStatus) -> Node {
        let name = NodeKey { region: self.host.region.clone(), node: self.host.node() };
        let Some(agent) = &self.agent else {
            return Node { name, state: State::Down, replicas: 0, queued: 0, running: 0 };
        };
        let scopes = [DrainScope::Region(name.region.clone()), DrainScope::Node(name.clone())];
        let replicas = agent.serving() as u64;
        let state = match replicas {
            _ if !agent.is_serving() && !agent.is_idle() => State::Degraded,
            _ if cluster.drains.iter().flatten().any(|drain| scopes.contains(&drain.scope)) => State::Drained,
            0 => State::Idle,
            _ => State::Serving,
        };
        Node { name, state, replicas, queued: agent.queued.into(), running: agent.running.into() }
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use crate::layout::Layout;
    use serde_json::json;
    use types::intent::Drain;

    /// All processes are ready, and the agent runs `ready` of `wanted` replicas.
    pub fn probed(host: Host, ready: usize, wanted: u32) -> Probed {
        let replica = json!({"addr": host.engines(), "state": "serving", "model": "house", "starts": 1,
                             "version": format!("sha256:{}", "01".repeat(32)), "running": 0, "slots": 8});
        let agent = json!({"region": host.region, "node": "n1", "queued": 0, "running": 5, "revision": 42,
                           "state": if ready > 0 { "serving" } else { "starting" }, "live": true,
                           "wanted": wanted, "waiting": 0, "replicas": vec![replica; ready]});
        let agent = Some(serde_json::from_value(agent).unwrap());
        Probed { is_edge_ready: true, is_voter_ready: host.voter.is_some(), agent, host }
    }

    pub fn drains(scopes: &[&str]) -> Option<Vec<Drain>> {
        let drain = |it: &&str| Drain {
            scope: it.parse().unwrap(),
            reason: String::new(),
            until_unix_ms: None,
            pod: false,
        };
        Some(scopes.iter().map(drain).collect())
    }

    fn with(ready: usize, wanted: u32) -> Probed {
        probed(Layout::new(0, "us-east".parse().unwrap()).hosts().next().unwrap(), ready, wanted)
    }

    fn status(probed: Probed, drained: &[&str]) -> Status {
        let leader = "us-east".parse().ok();
        Status::new(ClusterStatus { leader, drains: drains(drained), ..ClusterStatus::default() }, [probed])
    }

    #[test]
    fn a_region_is_only_healthy_with_all_its_processes() {
        use State::{Degraded, Down, Drained, Idle, Serving};
        let cases = [
            (with(2, 2), &[][..], Serving),
            (with(0, 0), &[], Idle),
            (with(1, 2), &[], Degraded),
            (with(0, 2), &[], Degraded),
            (Probed { is_voter_ready: false, ..with(2, 2) }, &[], Degraded),
            (Probed { is_edge_ready: false, ..with(2, 2) }, &[], Degraded),
            (Probed { agent: None, ..with(2, 2) }, &[], Degraded),
            (Probed { is_edge_ready: false, ..with(0, 2) }, &[], Down),
            (with(2, 2), &["us-east"], Drained),
            (with(2, 2), &["us-east/n1"], Drained),
            (with(2, 2), &["us-east/vllm-1"], Serving),
            (with(1, 2), &["us-east"], Degraded),
        ];
        for (at, (probed, drained, state)) in cases.into_iter().enumerate() {
            let Status { cluster, regions } = status(probed, drained);
            assert_eq!((regions[0].region.state, cluster.healthy), (state, !state.is_fault()), "case {at}");
        }
    }

    #[test]
    fn a_finding_about_replicas_ends_when_the_agent_has_newer_facts() {
        let is_dropped = |kind, subject: &str, reported, probed| {
            let name = "us-east/n1".parse().unwrap();
            let node = Node { name, state: State::Degraded, replicas: reported, queued: 0, running: 0 };
            let cluster = ClusterStatus {
                leader: "us-east".parse().ok(),
                nodes: Some(vec![node]),
                findings: vec![Finding::fault("", "").about(kind, subject)],
                ..ClusterStatus::default()
            };
            Status::new(cluster, [probed]).cluster.findings.is_empty()
        };
        assert!(is_dropped(FindingKind::Replicas, "us-east/n1", 0, with(2, 2)));
        assert!(!is_dropped(FindingKind::Replicas, "us-east/n1", 0, with(1, 2)), "one is still missing");
        assert!(!is_dropped(FindingKind::Replicas, "us-east/n1", 2, with(2, 2)), "the report is current");
        assert!(!is_dropped(FindingKind::Replicas, "us-east/n2", 0, with(2, 2)), "another node");
        assert!(!is_dropped(FindingKind::Agent, "us-east/n1", 0, with(2, 2)), "voters do not hear the agent");
    }

    #[test]
    fn a_leader_needs_a_majority_and_health_needs_a_leader() {
        assert_eq!(status(Probed { is_voter_ready: false, ..with(2, 2) }, &[]).cluster.leader, None);
        assert!(!Status::new(ClusterStatus::default(), [with(2, 2)]).cluster.healthy);
    }

    #[test]
    fn json_is_the_contract() {
        let region = json!({"name": "us-east", "state": "serving", "voters": 1, "edges": 1, "nodes": 1,
                            "nodes_total": 1, "replicas": 2, "queued": 0, "running": 5});
        let expected = json!({
            "healthy": true, "leader": "us-east", "incarnation": null, "revision": null, "regions": [region],
            "servers": [], "cluster": null, "version": null, "consequence": null, "voters": [], "nodes": null,
            "drains": [], "plans": [], "hosts": [], "jobs": [], "findings": [], "working": [], "errors": [],
            "fetches": [],
        });
        assert_eq!(status(with(2, 2), &[]).to_json(), expected);
    }
}
