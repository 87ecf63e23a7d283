//! Derives the status of a cluster from what its voters said. Pure.

use super::{
    Finding, Job, Node, Region, Server, State, Status, Voter, budgets, causes, clients, dependencies,
    domains, findings, planned, reach, versions,
};
use crate::cluster::recency;
use crate::domain::tls;
use crate::hosts::Hosts;
use client::VoterAddress;
use proto::signal::NodeReport;
use proto::v1::{JobStatus, MemberStatus, StatusReply};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use telemetry::graph::Graph;
use telemetry::journal::Current;
use types::access::{ApprovalRequest, Role};
use types::admin::fleet::{GpuFault, Headroom, ModelPlan};
use types::fleet::NodeFetch;
use types::intent::{self, Drain, DrainScope, Resource, Stored};
use types::{
    ClusterVersion, Condition, LoadFrame, LoadState, ModelVersion, NodeKey, RegionName, ServerStatus, UnixMs,
    loss_of_voters,
};

#[derive(Default)]
pub(super) struct Facts {
    pub voters: Vec<VoterReply>,
    /// Regions, nodes, drains and deployments; `None` if no voter could tell.
    pub resources: Option<Vec<Stored>>,
    /// `None` if no voter could tell.
    pub reports: Option<Vec<NodeReport>>,
    pub servers: Vec<ServerStatus>,
    pub plans: Vec<ModelPlan>,
    pub fetches: Vec<NodeFetch>,
    pub hosts: Hosts,
    pub views: reach::Views,
    pub current: Current,
    pub headroom: Vec<Headroom>,
    pub gpus: Vec<GpuFault>,
    pub stores: types::admin::stores::Stores,
    pub gpu_jobs: Vec<types::jobs::JobStanding>,
    pub approvals: Vec<ApprovalRequest>,
    pub errors: Vec<String>,
}

/// A voter with its reply, or why there is none.
type VoterReply = (VoterAddress, Result<StatusReply, String>);

/// The voters' replies, taken together.
struct Voters<'a> {
    responses: &'a [VoterReply],
    intent_leader: Option<&'a StatusReply>,
    usage_leader: Option<&'a StatusReply>,
    newest: Option<&'a StatusReply>,
}

impl Status {
    pub(super) fn new(facts: Facts, now: UnixMs) -> Self {
        let voters = Voters::new(&facts.voters);
        let listed: Vec<Voter> = facts.voters.iter().filter_map(|response| voters.voter(response)).collect();
        let newest = voters.newest;
        let mut status = Self {
            consequence: loss_of_voters(listed.len(), listed.iter().filter(|voter| voter.lost).count()),
            cluster: newest.map(|reply| reply.cluster.clone()),
            leader: voters.intent_leader.and_then(|leader| own(leader)?.region.parse().ok()),
            incarnation: newest.map(|reply| reply.incarnation),
            revision: newest.map(|reply| reply.revision),
            version: newest.map(|reply| reply.version.max(ClusterVersion::FIRST.number())),
            voters: listed,
            plans: facts.plans,
            fetches: facts.fetches,
            hosts: facts.hosts,
            jobs: voters.intent_leader.iter().flat_map(|leader| &leader.jobs).map(Job::new).collect(),
            errors: facts.errors,
            ..Self::default()
        };
        let known = facts.resources.iter().flatten().map(|stored| (stored.resource.id(), stored.clone()));
        let known: crate::Resources = known.collect();
        let mut graph = Graph::from_resources(known.values().map(|stored| &stored.resource));
        graph.extend(facts.current.links.iter().cloned());
        graph.extend(planned::links(&status.plans));
        status.graph = graph.into();
        let resource_problems = [
            versions::findings(&known, now),
            tls::findings(&known, now),
            super::gpu_jobs::findings(&known, &facts.gpu_jobs, now),
            domains::findings(&known, &status.hosts),
        ]
        .concat();
        let add = |resources| {
            status.add_resources(resources, facts.reports.as_deref(), &facts.servers, &facts.views)
        };
        let (explained, reach_problems) = facts.resources.map(add).unwrap_or_default();
        let mut found = [findings::all(&status, &explained, now), reach_problems, resource_problems].concat();
        found.extend(facts.gpus.iter().map(findings::gpu_finding));
        found.extend(super::stores::findings(&facts.stores, now));
        found.extend(facts.approvals.iter().map(findings::approval_finding));
        found.extend(planned::lack_of_headroom(&facts.headroom));
        status.add_findings(found, &facts.current, &known, now);
        status.healthy = status.voters.iter().all(|voter| voter.answers && !voter.lost)
            && voters.intent_leader.is_some()
            && voters.usage_leader.is_some()
            && status.regions.as_ref().is_some_and(|all| !all.iter().any(|region| region.state.is_fault()))
            && !status.findings.iter().any(|finding| finding.is_fault);
        status
    }

    /// Adds what clients get to the findings `of_cluster`, and gives each its cause and its date.
    fn add_findings(
        &mut self,
        of_cluster: Vec<Finding>,
        current: &Current,
        known: &crate::Resources,
        now: UnixMs,
    ) {
        let mut all = clients::findings(&current.troubles, self);
        if let Some(healths) = &current.dependencies {
            all.extend(dependencies::findings(healths, known));
            self.working = dependencies::working(healths);
        }
        all.extend(of_cluster);
        all.extend(clients::suspicious_keys(&current.suspicions));
        all.extend(budgets::findings(&current.budgets));
        causes::name_changes(&mut all, &self.graph, current, now);
        causes::link(&mut all, &self.graph);
        all.sort_by_key(|finding| !finding.is_fault);
        for finding in &mut all {
            let is_same = |it: &&Finding| it.is_same(finding) && it.is_fault == finding.is_fault;
            let noted = current.findings.iter().find(is_same);
            let noted = noted.filter(|it| it.cause == finding.cause).and_then(|it| it.since_unix_ms);
            finding.since_unix_ms = noted.into_iter().chain(finding.since_unix_ms).min();
            if let Some(entity) = finding.entities.first() {
                self.working.remove(entity);
            }
        }
        self.findings = all;
    }

    /// Returns the nodes whose state is explained otherwise, and the findings about what edges reach.
    fn add_resources(
        &mut self,
        stored: Vec<Stored>,
        reports: Option<&[NodeReport]>,
        seen: &[ServerStatus],
        views: &reach::Views,
    ) -> (BTreeSet<NodeKey>, Vec<Finding>) {
        let (mut regions, mut intended, mut drains) = (Vec::new(), Vec::new(), Vec::<Drain>::new());
        // Versions with only the planner's replicas in a region. It is no fault if these start or drain.
        let mut scaled = BTreeSet::new();
        let mut deployed = BTreeMap::new();
        for stored in stored {
            match stored.resource {
                Resource::Region(region) => regions.push(region.name),
                Resource::Node(node) => intended.push(node),
                Resource::Drain(drain) => drains.push(drain),
                Resource::Deployment(deployment) => {
                    let planned = deployment.placements.iter().filter(|it| it.replicas_per_node == 0);
                    let planned = planned.filter(|_| deployment.scaling.is_some());
                    scaled.extend(planned.map(|it| (it.region.clone(), deployment.served_version())));
                    deployed.insert(deployment.model.clone(), *deployment);
                }
                _ => {}
            }
        }
        intended.sort_by(|one, other| one.key.cmp(&other.key));
        let scopes: BTreeSet<&DrainScope> = drains.iter().map(|drain| &drain.scope).collect();
        let is_drained = |node: &intent::Node| node.drain_scopes().any(|scope| scopes.contains(&scope));
        let all = Vec::from_iter(intended.iter().map(AsRef::as_ref));
        let unpaired = crate::prefill::findings(&all, is_drained, seen, &deployed);
        let seen: BTreeMap<_, _> = seen.iter().map(|server| (&server.node, server)).collect();
        let heard: Option<BTreeMap<_, _>> = reports.map(|all| all.iter().map(|it| (&it.node, it)).collect());
        let mut nodes = BTreeMap::new();
        for node in intended {
            let drained = is_drained(&node);
            let found = match node.kind {
                intent::NodeKind::Agent(_) => agent_node(node.key, heard.as_ref(), &scaled),
                intent::NodeKind::OpenAi(_) => {
                    let status = seen.get(&node.key).copied().cloned();
                    let status = status.unwrap_or_else(|| ServerStatus::unknown(node.key));
                    let found = server_node(&status);
                    self.servers.push(Server { advice: status.state.advice(), status, drained });
                    found
                }
            };
            nodes.insert(
                found.name.clone(),
                if drained { Node { state: State::Drained, ..found } } else { found },
            );
        }
        planned::add_stock_engines(&mut nodes, &self.servers, &self.plans);
        let missing = self.hosts.0.iter().filter(|it| it.missing.contains(&Role::RegionAgent));
        let missing = BTreeSet::from_iter(missing.map(|it| &it.name));
        let (mut explained, mut findings) = reach::apply(views, &missing, &mut nodes);
        findings.extend(unpaired);
        let vanished =
            BTreeSet::from_iter(self.hosts.0.iter().filter(|it| it.has_vanished()).map(|it| &it.name));
        let nodes = Vec::from_iter(nodes.into_values());
        let others = Vec::from_iter(nodes.iter().filter(|node| !vanished.contains(&node.name)).cloned());
        let region =
            |name: RegionName| match (Region::new(name.clone(), &nodes), Region::new(name, &others).state) {
                (all, State::Serving) => Region { state: State::Serving, ..all },
                (all, _) => all,
            };
        self.regions = Some(regions.into_iter().map(region).collect());
        explained.extend(vanished.into_iter().cloned());
        (self.nodes, self.drains) = (Some(nodes), Some(drains));
        (explained, findings)
    }
}

impl Job {
    fn new(job: &JobStatus) -> Self {
        Self {
            name: job.name.clone(),
            finished_unix_ms: job.finished_unix_ms.map(UnixMs),
            result: job.result.clone(),
            failures: job.failures,
            running_since_unix_ms: job.running_since_unix_ms.map(UnixMs),
        }
    }
}

impl Region {
    /// Sums up those of the nodes that are in this region.
    pub fn new(name: RegionName, nodes: &[Node]) -> Self {
        let nodes: Vec<&Node> = nodes.iter().filter(|node| node.name.region == name).collect();
        let sum = |of: fn(&Node) -> u64| nodes.iter().map(|node| of(node)).sum::<u64>();
        Self {
            name,
            state: together(&nodes.iter().map(|node| node.state).collect::<Vec<_>>()),
            nodes: nodes.iter().filter(|node| !node.state.is_fault()).count(),
            nodes_total: nodes.len(),
            replicas: sum(|node| node.replicas),
            queued: sum(|node| node.queued),
            running: sum(|node| node.running),
        }
    }
}

impl<'a> Voters<'a> {
    fn new(responses: &'a [VoterReply]) -> Self {
        let replies = || responses.iter().filter_map(|(_, reply)| reply.as_ref().ok());
        // A previous leader that was cut off still names itself, in an older term.
        let leader = |standing: fn(&StatusReply) -> (u64, u64)| {
            let newest = replies().map(|reply| standing(reply).0).max();
            replies().find(|reply| standing(reply) == (newest.unwrap_or_default(), reply.id))
        };
        Self {
            responses,
            intent_leader: leader(|reply| (reply.term, reply.leader)),
            usage_leader: leader(|reply| (reply.metering_term, reply.metering_leader)),
            newest: replies().max_by_key(|reply| recency(reply)),
        }
    }

    /// `None` if it has left the control plane. If no voter responds, all that were asked count.
    fn voter(&self, (voter, response): &VoterReply) -> Option<Voter> {
        let name = identity::region_and_name(&voter.server_name);
        let current = self.intent_leader.or(self.newest);
        let id = match current {
            Some(reply) => Some(member(reply, &name)?.id),
            None => None,
        };
        // A host that has lost its disk returns as a new member, with the same name and often the same address.
        let response = response.as_ref().map_err(String::clone).and_then(|reply| {
            if Some(reply.id) == id {
                Ok(reply)
            } else {
                Err(format!("member {} responds in its place, and has no vote yet", reply.id))
            }
        });
        let reply = response.as_ref().ok().copied();
        let silent = self.silent_ms(&name).map(Duration::from_millis);
        let leads =
            |leader: Option<&StatusReply>| reply.zip(leader).is_some_and(|(own, leader)| own.id == leader.id);
        let lag = |leader: Option<&StatusReply>, index: fn(&MemberStatus) -> Option<u64>| {
            let leader = leader?;
            Some(index(own(leader)?)?.saturating_sub(index(member(leader, &name)?)?))
        };
        let mut learners = current.iter().flat_map(|reply| &reply.members).filter(|member| !member.voter);
        Some(Voter {
            address: voter.address.to_string(),
            answers: reply.is_some(),
            problem: response.err(),
            lost: match reply {
                Some(_) => silent.is_some_and(|silent| silent >= SILENT_MAX),
                None => silent.is_none_or(|silent| silent >= HEARD_WITHIN),
            },
            leads_intent: leads(self.intent_leader),
            leads_usage: leads(self.usage_leader),
            intent_lag: lag(self.intent_leader, |member| member.log_index),
            usage_lag: lag(self.usage_leader, |member| member.metering_log_index),
            silent_seconds: silent.map(|silent| silent.as_secs()),
            newest_version: reply.map(|reply| reply.newest_version.max(ClusterVersion::FIRST.number())),
            replacement: learners.find(|learner| full_name(learner) == name).map(|learner| learner.id),
            name,
        })
    }

    /// Time since the leader last heard a voter. Without a leader, the other voter that heard it last counts.
    fn silent_ms(&self, name: &str) -> Option<u64> {
        if let Some(leader) = self.intent_leader {
            return member(leader, name)?.silent_ms;
        }
        let others = self.responses.iter().filter_map(|(_, reply)| reply.as_ref().ok());
        let others = others.filter(|reply| own(reply).is_none_or(|own| full_name(own) != name));
        others.filter_map(|reply| member(reply, name)?.silent_ms).min()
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

fn agent_node(
    name: NodeKey,
    heard: Option<&BTreeMap<&NodeKey, &NodeReport>>,
    scaled: &BTreeSet<(RegionName, ModelVersion)>,
) -> Node {
    let loads = heard.and_then(|heard| heard.get(&name)).map(|report| report.loads.as_slice());
    let serves = |(_, load): &(_, LoadFrame)| load.state == LoadState::Serving;
    let is_well = |it: &(ModelVersion, _)| serves(it) || scaled.contains(&(name.region.clone(), it.0));
    let state = match loads {
        None if heard.is_none() => State::Unknown,
        None => State::Down,
        Some(loads) if !loads.iter().all(is_well) => State::Degraded,
        Some(loads) if loads.iter().any(serves) => State::Serving,
        Some(_) => State::Idle,
    };
    let sum = |of: fn(&LoadFrame) -> u32| {
        loads.unwrap_or_default().iter().map(|(_, load)| u64::from(of(load))).sum::<u64>()
    };
    let (replicas, queued, running) = (sum(|it| it.replicas), sum(|it| it.queued), sum(|it| it.running));
    Node { name, state, replicas, queued, running }
}

fn server_node(server: &ServerStatus) -> Node {
    let state = match server.state {
        Condition::Unknown => State::Unknown,
        Condition::Serving => State::Serving,
        Condition::Down => State::Down,
        _ => State::Degraded,
    };
    let [queued, running] = [server.queued, server.running].map(|count| count.unwrap_or(0).into());
    Node { name: server.node.clone(), state, replicas: 0, queued, running }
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

/// Voters ask each other every second, or every three if one of them hangs.
const HEARD_WITHIN: Duration = Duration::from_secs(3);
/// After this, the other voters log a warning too.
const SILENT_MAX: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;
    use types::intent::{Agent, NodeKind, Revision};

    const REGIONS: [&str; 3] = ["us-east", "eu-west", "ap-south"];

    fn voter_reply(id: u64, reply: Result<StatusReply, &str>) -> VoterReply {
        let server_name = format!("c1.control-plane.{}.rhumb.internal", REGIONS[id as usize - 1]);
        let address = format!("127.0.0.{id}:7001").parse().unwrap();
        (VoterAddress { address, server_name }, reply.map_err(str::to_owned))
    }

    #[test]
    fn a_voter_that_is_cut_off_is_not_the_most_recent() {
        let reply = |id, leader, term| StatusReply {
            id,
            leader,
            term,
            incarnation: 1,
            revision: 7,
            ..Default::default()
        };
        for (cut_off, what) in
            [(reply(3, 1, 2), "follower"), (reply(3, 0, 9), "candidate"), (reply(3, 3, 1), "leader")]
        {
            assert!(recency(&cut_off) < recency(&reply(1, 1, 2)), "{what}");
        }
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
            version: 2,
            ..StatusReply::default()
        }
    }

    fn stored(resource: Resource) -> Stored {
        Stored { resource, revision: Revision(1), created_unix_ms: UnixMs(1) }
    }

    fn region(name: &str) -> Stored {
        let region = types::intent::Region {
            name: name.parse().unwrap(),
            latitude_e6: 0,
            longitude_e6: 0,
            guards: Default::default(),
            store: None,
            grace_seconds: None,
        };
        stored(Resource::Region(region))
    }

    fn node(key: &str) -> Stored {
        let agent = Agent::at("127.0.0.9:7443".parse().unwrap(), "n1".to_owned());
        let (key, zone) = (key.parse().unwrap(), "a".parse().unwrap());
        stored(Resource::Node(Box::new(types::intent::Node { key, zone, kind: NodeKind::Agent(agent) })))
    }

    fn report(node: &str, state: LoadState) -> NodeReport {
        let version = format!("sha256:{}", "01".repeat(32)).parse().unwrap();
        let load = LoadFrame { state, replicas: 2, running: 3, ..LoadFrame::default() };
        NodeReport { node: node.parse().unwrap(), loads: vec![(version, load)], age: Duration::ZERO }
    }

    /// The third voter refuses connections.
    fn without_third(replies: [StatusReply; 2]) -> Status {
        let others = replies.map(|reply| voter_reply(reply.id, Ok(reply)));
        let voters = others.into_iter().chain([voter_reply(3, Err("connection refused"))]).collect();
        Status::new(Facts { voters, resources: Some(Vec::new()), ..Facts::default() }, UnixMs(0))
    }

    #[test]
    fn a_whole_cluster_is_healthy() {
        let facts = Facts {
            voters: [1, 2, 3].map(|id| voter_reply(id, Ok(reply(id, 1, 0)))).into(),
            resources: Some(vec![region("us-east"), node("us-east/n1")]),
            reports: Some(vec![report("us-east/n1", LoadState::Serving)]),
            ..Facts::default()
        };
        let status = Status::new(facts, UnixMs(0));
        assert!(status.healthy && status.consequence.is_none() && status.findings.is_empty());
        let lags: Vec<_> = status.voters.iter().map(|voter| voter.intent_lag).collect();
        assert_eq!(lags, [Some(0), Some(0), Some(7)]);
        let region = &status.regions.unwrap()[0];
        assert_eq!((region.state, region.nodes, region.replicas, region.running), (State::Serving, 1, 2, 3));
    }

    #[test]
    fn a_lost_voter_is_explained() {
        let lost = without_third([1, 2].map(|id| reply(id, 2, 340)));
        assert!(!lost.healthy && lost.leader.is_some_and(|region| region.as_str() == "eu-west"));
        assert_eq!(lost.consequence, Some("one more loss stops all changes; requests continue"));
        assert_eq!(lost.findings[0].problem, "voter ap-south/c1 is missing: connection refused");
        // The other voters still hear it, so perhaps only this caller cannot reach it.
        let unreachable = without_third([1, 2].map(|id| reply(id, 2, 1)));
        assert!(!unreachable.healthy && unreachable.consequence.is_none());
    }

    #[test]
    fn jobs_are_those_of_the_current_leader_and_a_failure_is_a_warning() {
        let failed = |result: &str| {
            vec![JobStatus {
                name: "backup".into(),
                result: result.into(),
                failures: 1,
                ..JobStatus::default()
            }]
        };
        let previous = StatusReply { jobs: failed("stale"), ..reply(1, 1, 0) };
        let status =
            without_third([previous, StatusReply { jobs: failed("disk full"), term: 5, ..reply(2, 2, 0) }]);
        let finding = status.findings.last().unwrap();
        assert_eq!((status.jobs.len(), finding.is_fault), (1, false));
        assert_eq!(finding.problem, "the leader's job backup failed: disk full");
    }

    #[test]
    fn a_removed_voter_is_not_missed() {
        let mut replies = [1, 2].map(|id| reply(id, 1, 340));
        // A learner takes its place. It is no voter yet.
        replies.iter_mut().for_each(|reply| reply.members[2].voter = false);
        let status = without_third(replies);
        assert!(status.healthy && status.voters.len() == 2, "{status:?}");
    }

    #[test]
    fn a_voter_is_missing_until_its_replacement_votes() {
        let status = |silent, votes: bool| {
            let replaced = |mut reply: StatusReply| {
                let old = &mut reply.members[2];
                old.voter = !votes;
                let new = MemberStatus { id: 4, voter: votes, silent_ms: Some(0), ..old.clone() };
                reply.members.push(new);
                Ok(reply)
            };
            let voters = [(1, 1), (2, 2), (3, 4)]
                .map(|(at, id)| voter_reply(at, replaced(StatusReply { id, ..reply(at, 1, silent) })));
            Status::new(
                Facts { voters: voters.into(), resources: Some(Vec::new()), ..Facts::default() },
                UnixMs(0),
            )
        };
        for silent in [1, 9, 340] {
            let problem = "voter ap-south/c1 is missing: member 4 responds in its place, and has no vote yet";
            assert!(!status(silent, false).healthy && status(silent, true).healthy, "{silent} s");
            assert_eq!(status(silent, false).findings[0].problem, problem);
            assert!(status(silent, false).findings[0].next.starts_with("member 4 replaces it"));
        }
        assert!(status(9, false).consequence.is_some());
    }

    #[test]
    fn a_replacement_that_never_starts_is_a_warning() {
        let waiting = |id| {
            let mut reply = reply(id, 1, 0);
            reply.members.push(MemberStatus { id: 4, voter: false, ..reply.members[2].clone() });
            voter_reply(id, Ok(reply))
        };
        let found =
            Status::new(Facts { voters: [1, 2, 3].map(waiting).into(), ..Facts::default() }, UnixMs(0))
                .findings;
        assert!(
            matches!(&found[..], [only] if !only.is_fault && only.problem.starts_with("member 4 ")),
            "{found:?}"
        );
    }

    #[test]
    fn voters_that_run_are_not_to_be_replaced_or_restored() {
        let voters = [1, 2, 3].map(|id| voter_reply(id, Ok(reply(id, 0, 340)))).into();
        let found = Status::new(Facts { voters, ..Facts::default() }, UnixMs(0)).findings;
        assert!(found.len() == 2 && found.iter().all(|it| it.next.contains("500 ms")), "{found:?}");
        let voters = vec![
            voter_reply(1, Ok(reply(1, 0, 340))),
            voter_reply(2, Err("refused")),
            voter_reply(3, Err("refused")),
        ];
        let found = Status::new(Facts { voters, ..Facts::default() }, UnixMs(0)).findings;
        assert!(found.last().unwrap().next.contains("rhumb cluster restore"), "{found:?}");
    }

    #[test]
    fn a_leader_must_say_so_itself_in_the_newest_term() {
        let killed = without_third([1, 2].map(|id| reply(id, 3, 0)));
        assert!(killed.leader.is_none() && killed.regions.is_some());
        assert!(killed.findings.iter().any(|finding| finding.problem.contains("has no leader")));
        let replaced = without_third([reply(1, 1, 0), StatusReply { term: 5, ..reply(2, 2, 0) }]);
        assert_eq!(replaced.leader.unwrap().as_str(), "eu-west");
    }

    #[test]
    fn a_stopped_control_plane_still_has_a_status() {
        let voters = [1, 2, 3].map(|id| voter_reply(id, Err("connection refused"))).into();
        let status = Status::new(Facts { voters, ..Facts::default() }, UnixMs(0));
        assert!(!status.healthy && status.regions.is_none() && status.voters[2].name == "ap-south/c1");
        assert!(status.consequence.unwrap().starts_with("changes fail until"));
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
        let drain = Drain {
            scope: "us-east/n2".parse().unwrap(),
            reason: String::new(),
            until_unix_ms: None,
            pod: false,
        };
        let resources = ["us-east/n1", "us-east/n2", "us-east/n3"].map(node);
        let resources = [&resources[..], &[stored(Resource::Drain(drain))]].concat();
        let reports = [report("us-east/n3", LoadState::Starting)];
        let states = |reports| {
            let mut status = Status::default();
            status.add_resources(resources.clone(), reports, &[], &Default::default());
            status.nodes.unwrap().iter().map(|node| node.state).collect::<Vec<_>>()
        };
        assert_eq!(states(Some(&reports[..])), [State::Down, State::Drained, State::Degraded]);
        assert_eq!(states(None), [State::Unknown, State::Drained, State::Unknown]);
    }
}
