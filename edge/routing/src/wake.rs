//! Decides what a request does if its model is scaled, and no replica that it may use is ready.
//!
//! The edge wakes a replica on standby itself, through its agent. That is quicker than the way through the leader, and
//! works without a control plane. The planner has set its price aside.

use crate::geography;
use crate::health::Health;
use crate::node::NodeHealth;
use crate::table::{RoutingTable, ScaledModel, ScaledReplica};
use std::time::Duration;
use types::intent::ReplicaState;
use types::{NodeKey, RegionName};

/// The replica that will probably serve first.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Awaited {
    /// `None` if the planner has to add one.
    pub replica: Option<ScaledReplica>,
    /// The nodes to probe more often.
    pub nodes: Vec<NodeKey>,
    /// How long a start usually takes.
    pub start: Option<Duration>,
}

/// `None` if waiting is of no use: there is no replica in these regions, and the planner can add none.
pub fn awaited(
    table: &RoutingTable,
    health: &Health,
    model: &ScaledModel,
    regions: Option<&[RegionName]>,
    here: &RegionName,
) -> Option<Awaited> {
    let is_allowed = |region: &RegionName| {
        regions.is_none_or(|regions| regions.contains(region))
            && table.regions.get(region).is_some_and(|region| !region.drained)
    };
    let mut pools: Vec<_> = model.pools.iter().filter(|(region, _)| is_allowed(region)).collect();
    pools.sort_by_key(|(region, _)| geography::rtt_us(table, here, region));
    let is_usable = |replica: &&ScaledReplica| {
        let is_up = |agent: &NodeKey| !health.node(agent).is_some_and(NodeHealth::is_down);
        !table.is_drained(&replica.node) && replica.agents.iter().all(is_up)
    };
    let usable = || {
        pools.iter().flat_map(|(_, pool)| pool.replicas.iter().filter(is_usable).map(move |it| (pool, it)))
    };
    // One that starts already is waited for, so that requests at several edges do not wake several.
    let mut starting = usable().filter(|(_, replica)| replica.state != ReplicaState::Standby).peekable();
    let Some((pool, first)) = starting.peek().copied().or_else(|| usable().next()) else {
        let (_, open) = pools.iter().find(|(_, pool)| !pool.is_blocked)?;
        return Some(Awaited { start: open.start, ..Awaited::default() });
    };
    let nodes = [first].into_iter().chain(starting.skip(1).map(|(_, replica)| replica)).take(AWAITED_MAX);
    let nodes = nodes.map(|replica| replica.node.clone()).collect();
    Some(Awaited { replica: Some(first.clone()), nodes, start: pool.start })
}

/// The first of many replicas to become ready is soon found by the usual probes.
const AWAITED_MAX: usize = 8;
