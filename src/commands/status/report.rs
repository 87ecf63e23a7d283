//! What `rhumb status` prints about a cluster, from what its voters answered.

use super::servers::Servers;
use crate::doctor::Finding;
use crate::moment;
use crate::table::table;
use client::VoterAddress;
use proto::signal::NodeReport;
use proto::v1::{MemberStatus, StatusReply};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::time::Duration;
use types::intent::{Drain, DrainScope, NodeKey, NodeKind, Resource, Stored};
use types::{ClusterVersion, Condition, LoadState, RegionName, loss_of_voters};

/// A voter's answer, or why there is none.
pub struct Answer {
    pub voter: VoterAddress,
    pub reply: Result<StatusReply, String>,
}

/// What `rhumb status --json` prints about a cluster. Fields that it has for the sandbox too mean the same there.
#[derive(Debug, Serialize)]
pub struct Report {
    /// All voters answer, both groups have a leader, and no region is degraded or down.
    pub healthy: bool,
    /// What the loss of voters means; null if none is lost.
    consequence: Option<&'static str>,
    cluster: Option<String>,
    /// Region of the control plane's leader; null without a leader.
    leader: Option<RegionName>,
    /// Null if no voter answers.
    incarnation: Option<u64>,
    revision: Option<u64>,
    version: Option<u32>,
    voters: Vec<Voter>,
    /// Null if no voter answers.
    regions: Option<Vec<Region>>,
    nodes: Option<Vec<Node>>,
    /// More about the nodes without an agent.
    servers: Servers,
    drains: Option<Vec<Drain>>,
}

#[derive(Debug, Serialize)]
struct Voter {
    /// `region/name`.
    name: String,
    address: String,
    answers: bool,
    /// Why it does not answer.
    problem: Option<String>,
    leads_intent: bool,
    leads_usage: bool,
    /// Log entries that it lacks; null if the leader does not know.
    intent_lag: Option<u64>,
    usage_lag: Option<u64>,
    /// Since it last answered the leader, or any other voter if there is no leader.
    silent_seconds: Option<u64>,
    /// The newest version of a cluster that it supports.
    newest_version: Option<u32>,
}

#[derive(Debug, Serialize)]
struct Region {
    name: RegionName,
    state: State,
    /// Those that serve or could.
    nodes: usize,
    replicas: u64,
    queued: u64,
    running: u64,
    #[serde(skip)]
    all_nodes: usize,
}

#[derive(Debug, Serialize)]
struct Node {
    name: NodeKey,
    state: State,
    replicas: u64,
    queued: u64,
    running: u64,
}

/// The states of the sandbox, and `unknown`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum State {
    Serving,
    Drained,
    /// No replicas should run there.
    Idle,
    /// Some replicas are not ready, or some nodes are down.
    Degraded,
    /// The agent has not reported for some seconds.
    Down,
    /// No voter has a report about it.
    Unknown,
}

types::text_enum! { State {
    Serving: "serving",
    Drained: "drained",
    Idle: "idle",
    Degraded: "degraded",
    Down: "down",
    Unknown: "unknown",
} }

/// The voters' answers, taken together.
struct Voters<'a> {
    answers: &'a [Answer],
    intent_leader: Option<&'a StatusReply>,
    usage_leader: Option<&'a StatusReply>,
    newest: Option<&'a StatusReply>,
}

impl Report {
    /// `resources` and `reports` are `None` if no voter could tell.
    pub fn of(
        answers: &[Answer],
        resources: Option<&[Stored]>,
        reports: Option<&[NodeReport]>,
        servers: Servers,
    ) -> Self {
        let voters = Voters::of(answers);
        let current = answers.iter().filter(|answer| voters.is_current(answer));
        let listed: Vec<Voter> = current.map(|answer| voters.voter(answer)).collect();
        let lost = listed.iter().filter(|voter| voter.is_lost()).count();
        let drains: Option<Vec<Drain>> = resources.map(|stored| {
            let drain = |stored: &Stored| match &stored.resource {
                Resource::Drain(drain) => Some(drain.clone()),
                _ => None,
            };
            stored.iter().filter_map(drain).collect()
        });
        let nodes =
            resources.map(|stored| nodes(stored, drains.as_deref().unwrap_or_default(), reports, &servers));
        let regions = resources.zip(nodes.as_deref()).map(|(stored, nodes)| regions(stored, nodes));
        let are_well = |regions: &Vec<Region>| {
            regions.iter().all(|region| !matches!(region.state, State::Degraded | State::Down))
        };
        let healthy = lost == 0
            && listed.iter().all(|voter| voter.answers)
            && voters.intent_leader.is_some()
            && voters.usage_leader.is_some()
            && regions.as_ref().is_some_and(are_well);
        let newest = voters.newest;
        Self {
            healthy,
            consequence: loss_of_voters(listed.len(), lost),
            cluster: newest.map(|reply| reply.cluster.clone()),
            leader: voters.intent_leader.and_then(|leader| own(leader)?.region.parse().ok()),
            incarnation: newest.map(|reply| reply.incarnation),
            revision: newest.map(|reply| reply.revision),
            version: newest.map(|reply| reply.version.max(ClusterVersion::FIRST.number())),
            voters: listed,
            regions,
            nodes,
            servers,
            drains,
        }
    }

    pub fn text(&self) -> String {
        let mut text = self.voters_table();
        if let (Some(regions), Some(nodes), Some(drains)) = (&self.regions, &self.nodes, &self.drains) {
            for table in
                [regions_table(regions), nodes_table(nodes), self.servers.text(), drains_table(drains)]
            {
                text.extend(table.map(|table| format!("\n{table}")));
            }
        }
        text.push('\n');
        for line in self.summary() {
            // Writing to memory does not fail.
            let _ = writeln!(text, "{line}");
        }
        text
    }

    /// What is wrong and what to do, for `rhumb doctor`.
    pub fn findings(&self) -> Vec<Finding> {
        let mut found = Vec::new();
        for Voter { name, problem, .. } in
            self.voters.iter().filter(|voter| voter.is_lost() || !voter.answers)
        {
            let why = problem.as_deref().unwrap_or("it does not answer the leader");
            let next = format!(
                "run `rhumb doctor` on that host; if the host or its disk is lost, `rhumb invite --host {name}`"
            );
            found.push(Finding::fault(format!("voter {name} is missing: {why}"), next));
        }
        if self.cluster.is_some() && !self.voters.iter().any(|voter| voter.leads_intent) {
            let next = "start the missing voters; if they are lost for good, run `rhumb restore --here` with --from-data on the last one";
            found.push(Finding::fault("the control plane has no leader, so nothing can be changed", next));
        }
        if self.cluster.is_some() && self.voters.len() < 3 {
            let next = "add hosts with `rhumb invite` until there are three voters";
            found.push(Finding::warning("the control plane survives the loss of no voter", next));
        }
        let supported = self.voters.iter().map(|voter| voter.newest_version).min().flatten();
        if let Some((version, newer)) = self.version.zip(supported).filter(|(version, newer)| newer > version)
        {
            let next =
                "when all hosts run the new release and will keep it, run `rhumb cluster raise-version`";
            found.push(Finding::warning(
                format!("the cluster uses version {version}, and its voters support {newer}"),
                next,
            ));
        }
        for node in
            self.nodes.iter().flatten().filter(|node| matches!(node.state, State::Down | State::Degraded))
        {
            found.push(match self.servers.get(&node.name) {
                Some(server) => Finding::fault(
                    format!("server {} is {}: {}", node.name, server.state, server.detail),
                    server.state.advice().unwrap_or_default(),
                ),
                None if node.state == State::Down => Finding::fault(
                    format!("the agent of node {} does not report", node.name),
                    "run `rhumb doctor` on that host",
                ),
                None => Finding::fault(
                    format!("some replicas on node {} are not ready", node.name),
                    format!("`rhumb logs engine {} --host {}` shows why", node.name.region, node.name.node),
                ),
            });
        }
        found
    }

    /// What an operator must know, most important last, where a terminal shows it.
    fn summary(&self) -> Vec<String> {
        let mut lines = Vec::new();
        match (&self.cluster, self.version, self.revision) {
            (Some(cluster), Some(version), Some(revision)) => {
                lines
                    .push(format!("Cluster {cluster} uses version {version} and is at revision {revision}."));
            }
            _ => lines.push("No voter answers, so the state of regions and nodes is unknown.".to_owned()),
        }
        for Voter { name, problem, silent_seconds, .. } in &self.voters {
            match (problem, silent_seconds) {
                (Some(problem), Some(silent)) => lines.push(format!(
                    "{name} does not answer: {problem}. Another voter last heard it {silent} s ago."
                )),
                (Some(problem), None) => lines.push(format!("{name} does not answer: {problem}.")),
                (None, Some(silent)) if *silent >= SILENT_MAX.as_secs() => {
                    lines.push(format!(
                        "{name} answers here, but has not answered the leader for {silent} s."
                    ));
                }
                (None, _) => {}
            }
        }
        let has_leader = |leads: fn(&Voter) -> bool| self.voters.iter().any(leads);
        if self.cluster.is_some() && !has_leader(|voter| voter.leads_intent) {
            lines.push("The control plane has no leader. Requests continue, changes fail.".to_owned());
        }
        if self.cluster.is_some() && !has_leader(|voter| voter.leads_usage) {
            lines.push("The usage ledger has no leader. Usage waits on the disks of the edges.".to_owned());
        }
        if let Some(consequence) = self.consequence {
            let lost = self.voters.iter().filter(|voter| voter.is_lost()).count();
            lines.push(format!("{lost} of {} voters lost: {consequence}.", self.voters.len()));
        }
        lines
    }

    fn voters_table(&self) -> String {
        let head = ["VOTER", "ADDRESS", "ANSWERS", "LEADS", "LAG", "USAGE LAG", "SUPPORTS VERSION"];
        let number = |number: Option<u64>| number.map_or_else(|| "-".to_owned(), |number| number.to_string());
        let rows = self.voters.iter().map(|voter| {
            let leads = match (voter.leads_intent, voter.leads_usage) {
                (true, true) => "intent, usage",
                (true, false) => "intent",
                (false, true) => "usage",
                (false, false) => "-",
            };
            [
                voter.name.clone(),
                voter.address.clone(),
                if voter.answers { "yes" } else { "no" }.to_owned(),
                leads.to_owned(),
                number(voter.intent_lag),
                number(voter.usage_lag),
                number(voter.newest_version.map(u64::from)),
            ]
        });
        table(head.map(str::to_owned), rows)
    }
}

impl<'a> Voters<'a> {
    fn of(answers: &'a [Answer]) -> Self {
        let replies = || answers.iter().filter_map(|answer| answer.reply.as_ref().ok());
        // A former leader that was cut off still names itself, in an older term.
        let leader = |standing: fn(&StatusReply) -> (u64, u64)| {
            let newest = replies().map(|reply| standing(reply).0).max();
            replies().find(|reply| standing(reply) == (newest.unwrap_or_default(), reply.id))
        };
        Self {
            answers,
            intent_leader: leader(|reply| (reply.term, reply.leader)),
            usage_leader: leader(|reply| (reply.metering_term, reply.metering_leader)),
            newest: replies().max_by_key(|reply| (reply.incarnation != 0, reply.revision)),
        }
    }

    /// Whether a voter still belongs to the control plane. If none answers, those of the context file count.
    fn is_current(&self, answer: &Answer) -> bool {
        let name = identity::region_and_name(&answer.voter.server_name);
        self.intent_leader.or(self.newest).is_none_or(|reply| member(reply, &name).is_some())
    }

    fn voter(&self, answer: &Answer) -> Voter {
        let name = identity::region_and_name(&answer.voter.server_name);
        let reply = answer.reply.as_ref().ok();
        let leads =
            |leader: Option<&StatusReply>| reply.zip(leader).is_some_and(|(own, leader)| own.id == leader.id);
        let lag = |leader: Option<&StatusReply>, index: fn(&MemberStatus) -> Option<u64>| {
            let leader = leader?;
            Some(index(own(leader)?)?.saturating_sub(index(member(leader, &name)?)?))
        };
        Voter {
            address: answer.voter.address.to_string(),
            answers: reply.is_some(),
            problem: answer.reply.as_ref().err().cloned(),
            leads_intent: leads(self.intent_leader),
            leads_usage: leads(self.usage_leader),
            intent_lag: lag(self.intent_leader, |member| member.log_index),
            usage_lag: lag(self.usage_leader, |member| member.metering_log_index),
            silent_seconds: self.silent_ms(&name).map(|silent| silent / 1_000),
            newest_version: reply.map(|reply| reply.newest_version.max(ClusterVersion::FIRST.number())),
            name,
        }
    }

    /// Time since the leader last heard a voter. Without a leader, the other voter that heard it last counts.
    fn silent_ms(&self, name: &str) -> Option<u64> {
        if let Some(leader) = self.intent_leader {
            return member(leader, name)?.silent_ms;
        }
        let others = self.answers.iter().filter_map(|answer| answer.reply.as_ref().ok());
        let others = others.filter(|reply| own(reply).is_none_or(|own| full_name(own) != name));
        others.filter_map(|reply| member(reply, name)?.silent_ms).min()
    }
}

impl Voter {
    /// Whether the control plane must do without it. If only this command cannot reach it, other voters still hear it.
    fn is_lost(&self) -> bool {
        match self.silent_seconds.map(Duration::from_secs) {
            Some(silent) if self.answers => silent >= SILENT_MAX,
            Some(silent) => silent >= HEARD_WITHIN,
            None => !self.answers,
        }
    }
}

/// What a voter says about itself.
fn own(reply: &StatusReply) -> Option<&MemberStatus> {
    reply.members.iter().find(|member| member.id == reply.id)
}

/// What a voter says about a voter. A learner that takes its place can have the same name.
fn member<'a>(reply: &'a StatusReply, name: &str) -> Option<&'a MemberStatus> {
    reply.members.iter().find(|member| member.voter && full_name(member) == name)
}

fn full_name(member: &MemberStatus) -> String {
    format!("{}/{}", member.region, member.name)
}

fn nodes(
    stored: &[Stored],
    drains: &[Drain],
    reports: Option<&[NodeReport]>,
    servers: &Servers,
) -> Vec<Node> {
    let drained: BTreeSet<&DrainScope> = drains.iter().map(|drain| &drain.scope).collect();
    let heard: BTreeMap<&NodeKey, &NodeReport> =
        reports.unwrap_or_default().iter().map(|report| (&report.node, report)).collect();
    let node = |stored: &Stored| {
        let Resource::Node(node) = &stored.resource else { return None };
        let (report, server) = (heard.get(&node.key), servers.get(&node.key));
        let loads = report.map(|report| report.loads.as_slice()).unwrap_or_default();
        let is_drained = node.drain_scopes().any(|scope| drained.contains(&scope));
        let state = match (&node.kind, report) {
            _ if is_drained => State::Drained,
            (NodeKind::OpenAi(_), _) => match server.map(|server| server.state) {
                None | Some(Condition::Unknown) => State::Unknown,
                Some(Condition::Serving) => State::Serving,
                Some(Condition::Down) => State::Down,
                Some(_) => State::Degraded,
            },
            (NodeKind::Agent(_), None) if reports.is_none() => State::Unknown,
            (NodeKind::Agent(_), None) => State::Down,
            (NodeKind::Agent(_), Some(_)) if loads.is_empty() => State::Idle,
            _ if loads.iter().all(|(_, load)| load.state == LoadState::Serving) => State::Serving,
            _ => State::Degraded,
        };
        let sum =
            |of: fn(&types::LoadFrame) -> u32| loads.iter().map(|(_, load)| u64::from(of(load))).sum::<u64>();
        Some(Node {
            name: node.key.clone(),
            state,
            replicas: sum(|load| load.replicas),
            queued: server
                .and_then(|server| server.queued)
                .map_or_else(|| sum(|load| load.queued), u64::from),
            running: server
                .and_then(|server| server.running)
                .map_or_else(|| sum(|load| load.running), u64::from),
        })
    };
    stored.iter().filter_map(node).collect()
}

fn regions(stored: &[Stored], nodes: &[Node]) -> Vec<Region> {
    let region = |stored: &Stored| {
        let Resource::Region(region) = &stored.resource else { return None };
        let nodes: Vec<&Node> = nodes.iter().filter(|node| node.name.region == region.name).collect();
        let sum = |of: fn(&Node) -> u64| nodes.iter().map(|node| of(node)).sum::<u64>();
        Some(Region {
            name: region.name.clone(),
            state: together(&nodes.iter().map(|node| node.state).collect::<Vec<_>>()),
            nodes: nodes.iter().filter(|node| !matches!(node.state, State::Degraded | State::Down)).count(),
            replicas: sum(|node| node.replicas),
            queued: sum(|node| node.queued),
            running: sum(|node| node.running),
            all_nodes: nodes.len(),
        })
    };
    stored.iter().filter_map(region).collect()
}

/// The state of a region from those of its nodes. Drained nodes do not count, unless all are.
fn together(nodes: &[State]) -> State {
    let counted: Vec<State> = nodes.iter().copied().filter(|state| *state != State::Drained).collect();
    let has = |state| counted.contains(&state);
    match counted.first() {
        None if nodes.is_empty() => State::Idle,
        None => State::Drained,
        Some(first) if counted.iter().all(|state| state == first) => *first,
        Some(_) if has(State::Down) || has(State::Degraded) => State::Degraded,
        Some(_) if has(State::Serving) => State::Serving,
        Some(_) => State::Unknown,
    }
}

fn regions_table(regions: &[Region]) -> Option<String> {
    let head = ["REGION", "STATE", "NODES", "REPLICAS", "QUEUED", "RUNNING"].map(str::to_owned);
    let rows = regions.iter().map(|region| {
        [
            region.name.to_string(),
            region.state.to_string(),
            format!("{}/{}", region.nodes, region.all_nodes),
            region.replicas.to_string(),
            region.queued.to_string(),
            region.running.to_string(),
        ]
    });
    (!regions.is_empty()).then(|| table(head, rows))
}

fn nodes_table(nodes: &[Node]) -> Option<String> {
    let head = ["NODE", "STATE", "REPLICAS", "QUEUED", "RUNNING"].map(str::to_owned);
    let rows = nodes.iter().map(|node| {
        [
            node.name.to_string(),
            node.state.to_string(),
            node.replicas.to_string(),
            node.queued.to_string(),
            node.running.to_string(),
        ]
    });
    (!nodes.is_empty()).then(|| table(head, rows))
}

fn drains_table(drains: &[Drain]) -> Option<String> {
    let head = ["DRAINED", "UNTIL", "REASON"].map(str::to_owned);
    let rows = drains.iter().map(|drain| {
        let until = drain.until_unix_ms.map_or_else(|| "undrained".to_owned(), moment::shown);
        [drain.scope.to_string(), until, drain.reason.clone()]
    });
    (!drains.is_empty()).then(|| table(head, rows))
}

/// Voters ask each other every second, or every three if one of them hangs.
const HEARD_WITHIN: Duration = Duration::from_secs(3);
/// After this, the other voters log a warning too.
const SILENT_MAX: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;
    use types::intent::{Agent, Revision};
    use types::{LoadFrame, UnixMs};

    const REGIONS: [&str; 3] = ["us-east", "eu-west", "ap-south"];

    fn answer(id: u64, reply: Result<StatusReply, &str>) -> Answer {
        let server_name = format!("c1.control-plane.{}.rhumb.internal", REGIONS[id as usize - 1]);
        let address = format!("127.0.0.{id}:7001").parse().unwrap();
        Answer { voter: VoterAddress { address, server_name }, reply: reply.map_err(str::to_owned) }
    }

    /// Voter `id` follows `leader`, has not heard the third voter for `silent` seconds, and has 12 log entries.
    fn reply(id: u64, leader: u64, silent: u64) -> StatusReply {
        let member = |(at, region): (u64, &str)| MemberStatus {
            id: at,
            region: region.to_owned(),
            name: "c1".to_owned(),
            silent_ms: Some(if at == 3 && id != 3 { silent * 1_000 } else { 0 }),
            log_index: (id == leader || id == at).then_some(if at == 3 { 5 } else { 12 }),
            voter: true,
            ..MemberStatus::default()
        };
        StatusReply {
            cluster: "planet".to_owned(),
            incarnation: 5,
            revision: 7,
            id,
            leader,
            term: 4,
            metering_leader: leader,
            metering_term: 2,
            members: (1..).zip(REGIONS).map(member).collect(),
            newest_version: 2,
            jobs: Vec::new(),
            version: 2,
        }
    }

    fn stored(resource: Resource) -> Stored {
        Stored { resource, revision: Revision(1), created_unix_ms: UnixMs(1) }
    }

    fn region(name: &str) -> Stored {
        let region = types::intent::Region { name: name.parse().unwrap(), latitude_e6: 0, longitude_e6: 0 };
        stored(Resource::Region(region))
    }

    fn node(key: &str) -> Stored {
        let agent = Agent { ingress: "127.0.0.9:7443".parse().unwrap(), server_name: "n1".to_owned() };
        let (key, zone) = (key.parse().unwrap(), "a".parse().unwrap());
        stored(Resource::Node(Box::new(types::intent::Node { key, zone, kind: NodeKind::Agent(agent) })))
    }

    fn report(node: &str, state: LoadState) -> NodeReport {
        let version = format!("sha256:{}", "01".repeat(32)).parse().unwrap();
        let load = LoadFrame { state, replicas: 2, running: 3, ..LoadFrame::default() };
        NodeReport { node: node.parse().unwrap(), loads: vec![(version, load)], age: Duration::ZERO }
    }

    #[test]
    fn a_whole_cluster_is_healthy() {
        let answers = [1, 2, 3].map(|id| answer(id, Ok(reply(id, 1, 0))));
        let resources = [region("us-east"), node("us-east/n1")];
        let report = Report::of(
            &answers,
            Some(&resources),
            Some(&[report("us-east/n1", LoadState::Serving)]),
            Servers::default(),
        );
        assert!(report.healthy && report.consequence.is_none());
        assert_eq!(
            report.text(),
            "VOTER        ADDRESS         ANSWERS  LEADS          LAG  USAGE LAG  SUPPORTS VERSION\n\
             us-east/c1   127.0.0.1:7001  yes      intent, usage  0    -          2\n\
             eu-west/c1   127.0.0.2:7001  yes      -              0    -          2\n\
             ap-south/c1  127.0.0.3:7001  yes      -              7    -          2\n\n\
             REGION   STATE    NODES  REPLICAS  QUEUED  RUNNING\n\
             us-east  serving  1/1    2         0       3\n\n\
             NODE        STATE    REPLICAS  QUEUED  RUNNING\n\
             us-east/n1  serving  2         0       3\n\n\
             Cluster planet uses version 2 and is at revision 7.\n"
        );
    }

    #[test]
    fn a_lost_voter_is_explained() {
        let lost = |silent| {
            let others = [1, 2].map(|id| answer(id, Ok(reply(id, 2, silent))));
            let answers: Vec<Answer> =
                others.into_iter().chain([answer(3, Err("connection refused"))]).collect();
            Report::of(&answers, Some(&[]), Some(&[]), Servers::default())
        };
        let report = lost(340);
        assert!(!report.healthy);
        assert_eq!(report.leader.as_ref().map(ToString::to_string).as_deref(), Some("eu-west"));
        assert!(
            report.text().ends_with(
                "ap-south/c1 does not answer: connection refused. Another voter last heard it 340 s ago.\n\
                 1 of 3 voters lost: one more loss stops all changes; requests continue.\n"
            ),
            "{}",
            report.text()
        );
        // The other voters still hear it, so perhaps only this command cannot reach it.
        let unreachable = lost(1);
        assert!(!unreachable.healthy && unreachable.consequence.is_none());
    }

    #[test]
    fn a_removed_voter_is_not_missed() {
        let removed = |mut reply: StatusReply| {
            // A learner takes its place. It is no voter yet.
            reply.members[2].voter = false;
            reply
        };
        let others = [1, 2].map(|id| answer(id, Ok(removed(reply(id, 1, 340)))));
        let answers: Vec<Answer> = others.into_iter().chain([answer(3, Err("connection refused"))]).collect();
        let report = Report::of(&answers, Some(&[]), Some(&[]), Servers::default());
        assert!(report.healthy && report.voters.len() == 2, "{}", report.text());
    }

    #[test]
    fn a_stopped_control_plane_still_has_a_report() {
        let report = Report::of(
            &[1, 2, 3].map(|id| answer(id, Err("connection refused"))),
            None,
            None,
            Servers::default(),
        );
        let json = serde_json::to_value(&report).unwrap();
        assert_eq!((&json["healthy"], &json["regions"]), (&false.into(), &serde_json::Value::Null));
        assert_eq!(json["voters"][2]["name"], "ap-south/c1");
        assert!(report.text().contains("3 of 3 voters lost: changes fail until"), "{}", report.text());
    }

    #[test]
    fn a_minority_answers_without_a_leader() {
        let mut only = reply(1, 0, 60);
        only.members[1].silent_ms = Some(50_000);
        let dead = [2, 3].map(|id| answer(id, Err("no answer")));
        let answers: Vec<Answer> = std::iter::once(answer(1, Ok(only))).chain(dead).collect();
        let report = Report::of(&answers, Some(&[region("us-east")]), Some(&[]), Servers::default());
        assert!(!report.healthy && report.leader.is_none() && report.regions.is_some());
        assert!(report.text().contains("has no leader"), "{}", report.text());
    }

    #[test]
    fn regions_follow_from_their_nodes() {
        use State::{Degraded, Down, Drained, Idle, Serving, Unknown};
        for (nodes, expected) in [
            (&[][..], Idle),
            (&[Serving, Idle, Drained], Serving),
            (&[Serving, Down], Degraded),
            (&[Down, Drained], Down),
            (&[Drained, Drained], Drained),
            (&[Unknown, Serving], Serving),
            (&[Unknown, Idle], Unknown),
        ] {
            assert_eq!(together(nodes), expected, "{nodes:?}");
        }
    }

    #[test]
    fn a_silent_agent_is_down_unless_it_is_drained() {
        let drain =
            Drain { scope: "us-east/n2".parse().unwrap(), reason: String::new(), until_unix_ms: None };
        let resources = [node("us-east/n1"), node("us-east/n2"), node("us-east/n3")];
        let reports = [report("us-east/n3", LoadState::Starting)];
        let states = |reports| {
            let nodes = nodes(&resources, std::slice::from_ref(&drain), reports, &Servers::default());
            nodes.iter().map(|node| node.state).collect::<Vec<_>>()
        };
        assert_eq!(states(Some(&reports[..])), [State::Down, State::Drained, State::Degraded]);
        assert_eq!(states(None), [State::Unknown, State::Drained, State::Unknown]);
    }
}
