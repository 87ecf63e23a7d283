//! The status of a cluster. [`read`] gathers facts from the voters, `verdict` derives health from them, `planned` adds
//! the planner's replicas, `reach` what edges see, `clients` what requests get, and `dependencies` what those rely on.
//! `findings` says what to do, `causes` what follows from what, and `advice` which drain would help without hurting.
//! Commands, the console and alerts all get their findings from here.

pub mod advice;
mod budgets;
mod causes;
mod clients;
mod dependencies;
mod domains;
mod endings;
mod findings;
mod firsthand;
mod gpu_jobs;
mod planned;
mod reach;
mod stores;
mod verdict;
mod versions;

pub use findings::{check_clock, check_disk, clock_offset};
pub use firsthand::Firsthand;
pub use telemetry::finding::{Incident, incidents};
pub use telemetry::{Finding, FindingKind};

use crate::cluster::furthest;
use crate::hosts::Hosts;
use crate::places::Places;
use crate::{Cluster, Resources, access, fleet, moment, prefill};
use futures_util::future::BoxFuture;
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use telemetry::Entity;
use telemetry::graph::Graph;
use types::admin::fleet::{Capacity, ModelPlan};
use types::fleet::NodeFetch;
use types::intent::{Drain, Kind, Resource};
use types::{ClusterVersion, NodeKey, RegionName, ServerStatus, UnixMs};
use verdict::Facts;

/// The state of a cluster, as its voters know it.
#[derive(Debug, Clone, Default, Serialize, JsonSchema)]
pub struct Status {
    /// All voters respond, the intent and the usage ledger have a leader, no region is `degraded` or `down`, and no finding
    /// is a fault.
    pub healthy: bool,
    /// What the loss of voters means; null if none is lost.
    pub consequence: Option<&'static str>,
    /// The name of the cluster; null if no voter responds.
    pub cluster: Option<String>,
    /// The region of the control plane's leader; null without a leader.
    pub leader: Option<RegionName>,
    /// Changes when the cluster is restored; null if no voter responds.
    pub incarnation: Option<u64>,
    /// The newest revision of any voter; null if none responds.
    pub revision: Option<u64>,
    /// The cluster version; null if no voter responds.
    pub version: Option<u32>,
    pub voters: Vec<Voter>,
    /// Null if no voter responds.
    pub regions: Option<Vec<Region>>,
    /// Null if no voter responds.
    pub nodes: Option<Vec<Node>>,
    /// More about the nodes without an agent, ordered by name.
    pub servers: Vec<Server>,
    /// Null if no voter responds.
    pub drains: Option<Vec<Drain>>,
    /// The planner's last decision about each scaled model; empty without a leader.
    pub plans: Vec<ModelPlan>,
    /// Nodes that wait for the files of a version, and those that have prefetched them.
    pub fetches: Vec<NodeFetch>,
    pub hosts: Hosts,
    /// The leader's background jobs; empty without a leader, or if it runs an older release.
    pub jobs: Vec<Job>,
    /// What is wrong or soon will be. Faults come first.
    pub findings: Vec<Finding>,
    /// The guards, issuers, tools and stores, and the models with fallbacks, adapters or prefill servers, that have worked for
    /// edges in the last five minutes and have no finding. The health of any other without a finding is unknown.
    pub working: BTreeSet<Entity>,
    /// Without most tenants.
    #[serde(skip)]
    pub graph: Arc<Graph>,
    /// What could not be read, although a voter responded.
    pub errors: Vec<String>,
}

/// A voting member of the control plane.
#[derive(Debug, Clone, Serialize, JsonSchema)]
pub struct Voter {
    /// `region/name`.
    pub name: String,
    pub address: String,
    /// Whether it responded to this status request.
    pub answers: bool,
    /// Why it did not respond.
    pub problem: Option<String>,
    /// Whether the control plane must do without it. False if the other voters still hear it.
    pub lost: bool,
    pub leads_intent: bool,
    pub leads_usage: bool,
    /// Entries of the intent's log that it lacks; null if the leader does not know.
    pub intent_lag: Option<u64>,
    /// The same for the usage ledger.
    pub usage_lag: Option<u64>,
    /// Since it last responded to the leader, or to any other voter if there is no leader.
    pub silent_seconds: Option<u64>,
    /// The newest cluster version that it supports.
    pub newest_version: Option<u32>,
    /// The id of the learner that is to take its place.
    #[serde(skip)]
    pub replacement: Option<u64>,
}

/// A background job, since the leader was elected.
#[derive(Debug, Clone, Serialize, JsonSchema)]
pub struct Job {
    pub name: String,
    /// When its last run ended; null before that.
    pub finished_unix_ms: Option<UnixMs>,
    /// What that run did, or why it failed. Empty if there was nothing to do.
    pub result: String,
    /// Failed runs since the last success.
    pub failures: u32,
    /// Null unless it runs now.
    pub running_since_unix_ms: Option<UnixMs>,
}

/// The nodes of a region, taken together.
#[derive(Debug, Clone, Serialize, JsonSchema)]
#[schemars(rename = "RegionStatus")]
pub struct Region {
    pub name: RegionName,
    pub state: State,
    /// Nodes that are neither `degraded` nor `down`.
    pub nodes: usize,
    pub nodes_total: usize,
    /// Replicas that are ready.
    pub replicas: u64,
    /// Requests that wait for a slot.
    pub queued: u64,
    /// Requests that are being served.
    pub running: u64,
}

/// The state and load of a node.
#[derive(Debug, Clone, Serialize, JsonSchema)]
#[schemars(rename = "NodeStatus")]
pub struct Node {
    pub name: NodeKey,
    pub state: State,
    /// Replicas that are ready.
    pub replicas: u64,
    /// Requests that wait for a slot.
    pub queued: u64,
    /// Requests that are being served.
    pub running: u64,
}

/// A node without an agent, as edges see it.
#[derive(Debug, Clone, Serialize, JsonSchema)]
#[schemars(rename = "ServerReport")]
pub struct Server {
    #[serde(flatten)]
    pub status: ServerStatus,
    pub drained: bool,
    /// What an operator can do; null if nothing is wrong.
    pub advice: Option<&'static str>,
}

/// The state of a node or a region.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum State {
    /// It accepts requests.
    Serving,
    /// An operator has drained it.
    Drained,
    /// No replicas should run there.
    Idle,
    /// Some replicas are not ready, some edges do not reach it, or some nodes are down.
    Degraded,
    /// The agent has not reported for 5 s, or no edge reaches the node.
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

/// Asks all voters about themselves, and the most recent one about regions and nodes. It needs no leader and cannot
/// fail: voters that do not respond are part of the result.
pub async fn read(cluster: &Cluster) -> Status {
    let mut status = read_without_advice(cluster).await;
    if advice::is_needed(&status.findings) {
        let read = async {
            tokio::join!(cluster.read_without_leader(&advice::KINDS), fleet::headroom(cluster, None, None))
        };
        if let Ok((Ok(known), headroom)) = tokio::time::timeout(LEADER_TIMEOUT, read).await {
            let mut findings = std::mem::take(&mut status.findings);
            advice::add(&mut findings, &status, &known, &headroom.unwrap_or_default());
            status.findings = findings;
        }
    }
    status
}

/// The findings for a voter's journal. One that is cut off takes all other regions for dead, so it only notes what it
/// knows.
pub fn observe(cluster: Cluster) -> BoxFuture<'static, Vec<Finding>> {
    Box::pin(async move {
        let Status { voters, mut findings, .. } = read_without_advice(&cluster).await;
        if voters.iter().filter(|voter| voter.answers).count() <= voters.len() / 2 {
            findings.retain(|finding| !firsthand::FROM_SILENCE.contains(&&*finding.kind));
            for finding in &mut findings {
                finding.caused_by.take_if(|cause| firsthand::FROM_SILENCE.contains(&&*cause.kind));
            }
        }
        findings
    })
}

/// For callers that read it often, since [`advice`] needs all tenants.
pub async fn read_without_advice(cluster: &Cluster) -> Status {
    let facts = async {
        let facts = gather(cluster.operator()).await;
        // The call for hosts retries for seconds, which is pointless if no voter responds.
        if facts.voters.iter().any(|(_, reply)| reply.is_ok()) { Ok(facts) } else { Err(facts) }
    };
    let hosts = async {
        let approvals = tokio::time::timeout(LEADER_TIMEOUT, access::approvals(cluster));
        let ((hosts, processes), approvals) = tokio::join!(Hosts::ask(cluster), approvals);
        Ok((
            hosts,
            reach::ask(&processes).await,
            approvals.ok().and_then(Result::ok).unwrap_or_default().waiting,
        ))
    };
    let facts = match tokio::try_join!(facts, hosts) {
        Ok((facts, (hosts, views, approvals))) => Facts { hosts, views, approvals, ..facts },
        Err(facts) => facts,
    };
    Status::new(facts, moment::now())
}

async fn gather(operator: &client::Operator) -> Facts {
    let asked = operator.ask_voters().await;
    let mut facts = Facts::default();
    if let Some(voter) = furthest(&asked) {
        let (resources, reports, servers, current, capacity, stores, headroom) = tokio::join!(
            voter.resources(&KINDS),
            voter.reports(),
            client::operator::status::servers(&asked),
            voter.show("findings"),
            voter.show::<Capacity>("capacity"),
            voter.show("stores"),
            voter.show("headroom"),
        );
        facts.gpus = capacity.unwrap_or_default().faults;
        facts.stores = stores.unwrap_or_default();
        facts.headroom = headroom.unwrap_or_default();
        let mut failed = |what, why: &str| facts.errors.push(format!("cannot read {what}: {why}"));
        match current {
            Ok(current) => facts.current = current,
            Err(older) if older.code() == tonic::Code::Unimplemented => {}
            Err(status) => failed("what clients get", status.message()),
        }
        facts.resources = resources.inspect_err(|status| failed("regions and nodes", status.message())).ok();
        facts.reports = reports.inspect_err(|status| failed("the load of nodes", status.message())).ok();
        facts.servers = servers;
        if facts.resources.iter().flatten().any(|it| matches!(it.resource, Resource::Pool(_))) {
            // The lack of a leader is a finding of its own.
            let plans = tokio::time::timeout(LEADER_TIMEOUT, operator.plans()).await;
            facts.plans = plans.ok().and_then(Result::ok).unwrap_or_default();
        }
        if facts.resources.iter().flatten().any(|it| it.resource.kind() == Kind::GpuJob) {
            facts.gpu_jobs = voter.show("jobs").await.unwrap_or_default();
        }
        if voter.reply.as_ref().is_ok_and(|reply| reply.version >= ClusterVersion::ROLLS_OUT.number()) {
            facts.fetches = voter.show("fetches").await.unwrap_or_default();
        }
    }
    for asked in asked {
        facts.voters.push((asked.voter, asked.reply.map_err(|status| status.message().to_owned())));
    }
    facts
}

impl Status {
    /// The places in `known`, with what only edges know: which nodes are down, and which engine a server runs.
    pub(crate) fn places<'a>(&'a self, known: &'a Resources) -> Places<'a> {
        let sglang = prefill::with_sglang(self.servers.iter().map(|server| &server.status));
        let down = self.nodes.iter().flatten().filter(|node| node.state == State::Down);
        Places::from_known(known).with_sglang(sglang).with_down(down.map(|node| &node.name))
    }

    pub fn server(&self, node: &NodeKey) -> Option<&Server> {
        let at = self.servers.binary_search_by(|server| server.status.node.cmp(node)).ok()?;
        self.servers.get(at)
    }
}

impl State {
    pub fn is_fault(self) -> bool {
        matches!(self, Self::Degraded | Self::Down)
    }
}

const KINDS: [Kind; 18] = [
    Kind::GpuJob,
    Kind::Model,
    Kind::Guard,
    Kind::Issuer,
    Kind::Tool,
    Kind::Region,
    Kind::Node,
    Kind::Drain,
    Kind::Deployment,
    Kind::Pool,
    Kind::Version,
    Kind::Split,
    Kind::Rollout,
    Kind::Freeze,
    Kind::Domain,
    Kind::Frontend,
    Kind::Certificate,
    Kind::Acme,
];
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);
