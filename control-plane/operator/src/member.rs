//! Who belongs to the control plane.

use crate::cluster::{self, Cluster, call};
use crate::error::{Changed, Result, Unknown};
pub use client::operator::members::{AddMember, Change, Issued};
use client::operator::members::{ClusterMember, VotersReply};
use identity::{Name, Role};
use schemars::JsonSchema;
use serde::Serialize;
use types::NodeKey;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Members {
    pub all: Vec<Member>,
    /// The id that a new member gets.
    pub next_id: u64,
}

/// A voter or a learner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Member {
    pub id: u64,
    pub region: String,
    pub name: String,
    /// Null if it is not known yet.
    pub address: Option<String>,
    pub votes: bool,
    pub leads_intent: bool,
    pub leads_usage: bool,
    /// Log entries that it has not applied; null if it does not respond.
    pub lag: Option<u64>,
    /// The id of the voter whose place it takes once it has caught up; null for others.
    pub replaces: Option<u64>,
}

impl Members {
    /// The member of this name. While it is being replaced there are two, and `votes` chooses one.
    pub fn find(&self, name: &NodeKey, votes: bool) -> Result<&Member> {
        let named = self.all.iter().filter(|member| member.is_on(name));
        Ok(named.max_by_key(|member| member.votes == votes).ok_or_else(|| Unknown::Member(name.clone()))?)
    }

    pub fn voters(&self) -> impl Iterator<Item = &Member> {
        self.all.iter().filter(|member| member.votes)
    }
}

impl Member {
    pub fn is_on(&self, host: &NodeKey) -> bool {
        self.region == host.region.as_str() && self.name == host.node.as_str()
    }

    /// Whether it responds, and has caught up.
    pub fn is_healthy(&self) -> bool {
        self.lag.is_some_and(|lag| lag < LAG_MAX)
    }
}

impl From<VotersReply> for Members {
    fn from(reply: VotersReply) -> Self {
        let row = |member: &ClusterMember| Member {
            id: member.id,
            region: member.region.clone(),
            name: member.name.clone(),
            address: Some(member.address.clone()).filter(|address| !address.is_empty()),
            votes: member.votes,
            leads_intent: member.id == reply.leader,
            leads_usage: member.id == reply.metering_leader,
            lag: member.lag,
            replaces: (member.replaces != 0).then_some(member.replaces),
        };
        Self { all: reply.members.iter().map(row).collect(), next_id: reply.next_id }
    }
}

/// The members, as the leader knows them.
pub async fn list(cluster: &Cluster) -> Result<Members> {
    Ok(call(cluster.operator().members()).await?.into())
}

/// It does no harm to repeat a change.
pub async fn change(cluster: &Cluster, change: Change) -> Result<()> {
    cluster::change(Changed::Members, cluster.operator().change_members(change)).await
}

/// Issues the identity of a new member.
pub async fn issue(cluster: &Cluster, NodeKey { region, node }: &NodeKey) -> Result<Issued> {
    let own = cluster.operator().dialer().identity().current().name().clone();
    let name = Name { region: region.clone(), role: Role::ControlPlane, name: node.clone(), ..own };
    call(cluster.operator().issue(&name)).await
}

/// A voter receives this many entries in a moment.
const LAG_MAX: u64 = 1_000;
