//! Decides what a request does if its model is scaled, and no replica that it may use is ready.
//!
//! The edge wakes a replica on standby itself, through its agent. That is quicker than the way through the leader, and
//! works without a control plane. The planner has set its price aside.

use crate::geography;
use crate::health::Health;
use crate::node::NodeHealth;
use crate::table::{RoutingTable, ScaledPool, ScaledReplica};
use std::collections::BTreeMap;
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
    pools: &BTreeMap<RegionName, ScaledPool>,
    regions: Option<&[RegionName]>,
    here: &RegionName,
) -> Option<Awaited> {
    let is_allowed = |region: &RegionName| {
        regions.is_none_or(|regions| regions.contains(region))
            && table.regions.get(region).is_some_and(|region| !region.drained)
    };
    let mut pools: Vec<_> = pools.iter().filter(|(region, _)| is_allowed(region)).collect();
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

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, from_value, json};
    use types::intent::{Resource, Revision, Stored};
    use types::{ModelVersion, UnixMs};

    /// The regions `near` and `far`, each with an agent and a replica in this state. `far` is reserved.
    fn table(states: [Option<&str>; 2]) -> RoutingTable {
        let engine = json!({"kind": "vllm", "args": ["/m"]});
        let placements = json!([{"region": "near"}, {"region": "far", "tenants": ["vip"]}]);
        let deployment =
            json!({"model": "m", "engine": engine, "placements": placements, "scaling": {"max": 2}});
        let mut all = vec![
            Resource::Model(from_value(json!({"name": "m"})).unwrap()),
            Resource::Deployment(from_value(deployment).unwrap()),
        ];
        for ((region, longitude_e6), state) in [("near", 0), ("far", 90_000_000)].into_iter().zip(states) {
            let spec = json!({"id": 1, "version": ModelVersion::for_servers(&"m".parse().unwrap()), "source": "", "engine": engine, "needs": {}});
            let replicas: Value = state
                .map(|state| json!({"name": "r", "state": state, "spec": 1, "nodes": ["n"]}))
                .into_iter()
                .collect();
            let pool = json!({"pool": format!("{region}/m"), "is_blocked": true, "specs": [spec], "replicas": replicas});
            let node = json!({"node": format!("{region}/n"), "zone": "a", "ingress": "127.0.0.1:1", "server_name": "n"});
            all.extend([
                Resource::Region(types::intent::Region {
                    name: region.parse().unwrap(),
                    latitude_e6: 0,
                    longitude_e6,
                    guards: Default::default(),
                    store: None,
                    grace_seconds: None,
                }),
                Resource::Zone(types::intent::Zone {
                    region: region.parse().unwrap(),
                    name: "a".parse().unwrap(),
                }),
                Resource::Node(from_value(node).unwrap()),
                Resource::Pool(from_value(pool).unwrap()),
            ]);
        }
        let stored = all.into_iter().map(|resource| Stored {
            resource,
            revision: Revision(1),
            created_unix_ms: UnixMs(1),
        });
        crate::from_intent::build(Vec::from_iter(stored).iter(), &"near".parse().unwrap()).unwrap()
    }

    #[test]
    fn the_nearest_standby_that_the_tenant_may_use_is_woken_unless_a_replica_starts_already() {
        for (states, tenant, residency, expected) in [
            ([Some("standby"), Some("standby")], "vip", None, Some("near/r")),
            ([Some("standby"), Some("active")], "vip", None, Some("far/r")),
            ([Some("standby"), Some("active")], "other", None, Some("near/r")),
            ([Some("active"), Some("standby")], "vip", Some("far"), Some("far/r")),
            ([Some("draining"), Some("standby")], "other", None, None),
            ([None, Some("standby")], "vip", Some("near"), None),
        ] {
            let (table, residency) = (table(states), residency.map(|region| [region.parse().unwrap()]));
            let regions =
                table.regions_for("m", &tenant.parse().unwrap(), residency.as_ref().map(|it| &it[..]));
            let found = awaited(
                &table,
                &Health::default(),
                &table.scaled["m"].pools,
                regions.as_deref(),
                &"near".parse().unwrap(),
            );
            let found = found.map(|found| found.replica.unwrap().node.to_string());
            assert_eq!(found.as_deref(), expected, "{states:?} {tenant} {residency:?}");
        }
    }
}
