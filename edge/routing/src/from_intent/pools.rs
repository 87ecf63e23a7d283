//! Adds the planner's replicas to a routing table. Each stock engine becomes a node, as if an operator had added it.

use crate::{
    HardwareId, LearnedSlots, Node, ReplicaPromise, RoutingTable, ScaledModel, ScaledPool, ScaledReplica,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use types::intent::{Deployment, NodeKind, Pool, ReplicaState};
use types::{ModelVersion, NodeKey, ZoneName};

/// Returns the new nodes that agents host, each with its agent. What a pool names may no longer exist.
pub(super) fn add(
    table: &mut RoutingTable,
    deployments: &[&Deployment],
    pools: &[&Pool],
) -> Vec<(NodeKey, NodeKey)> {
    for deployment in deployments {
        let Some(scaling) = deployment.scaling else { continue };
        let mut model =
            ScaledModel { hold: Duration::from_secs(scaling.hold_seconds.into()), ..Default::default() };
        model.reservations.extend(deployment.reservations.iter().map(|it| (it.tenant.clone(), it.requests)));
        for placement in &deployment.placements {
            let region = || placement.region.clone();
            model.pools.insert(region(), ScaledPool::default());
            if !placement.tenants.is_empty() {
                model.reserved.insert(region(), placement.tenants.clone());
            }
            if placement.replicas_per_node == 0 {
                table.idle.insert((deployment.served_version(), region()));
            }
        }
        table.scaled.insert(deployment.model.clone(), model);
    }
    let mut hosted = Vec::new();
    // By model, version unless that is the deployed one, and region.
    let mut joined = BTreeMap::<_, ScaledPool>::new();
    for pool in pools {
        let deployment = deployments.iter().find(|deployment| deployment.model == pool.key.model);
        let has_kinds = pool.hardware.is_some() || deployment.is_some_and(|it| !it.hardware.is_empty());
        let hardware = has_kinds.then(|| HardwareId::new(pool.hardware.as_ref()));
        let replicas = add_replicas(table, pool, hardware, &mut hosted);
        add_predecessors(table, pool);
        if has_kinds {
            add_other_kinds(table, pool, pools);
        }
        add_promises(table, pool, deployment.copied());
        let Some(model) = table.scaled.get_mut(&pool.key.model) else {
            // Without its deployment nothing knows of the reservation, so nobody gets it any more.
            for ScaledReplica { name, .. } in replicas.iter().filter(|_| !pool.tenants.is_empty()) {
                table.nodes.entry(pool.node(name)).and_modify(|node| node.drained = true);
            }
            continue;
        };
        // No request waits for these.
        if pool.key.is_prefill() {
            continue;
        }
        let is_other = |version: &ModelVersion| deployment.is_some_and(|it| it.served_version() != *version);
        let other = pool.version.filter(is_other);
        if other.is_none() && !model.pools.contains_key(&pool.key.region) {
            // Its placement is gone, and it serves until others do.
            if !pool.tenants.is_empty() {
                model.reserved.insert(pool.key.region.clone(), pool.tenants.clone());
            }
            continue;
        }
        if other.is_none() && replicas.iter().any(|replica| replica.state == ReplicaState::Active) {
            deployment.map(|it| table.idle.remove(&(it.served_version(), pool.key.region.clone())));
        }
        let start = pool.learned.start_ms.map(|ms| Duration::from_millis(ms.into()));
        let own = ScaledPool { is_blocked: pool.is_blocked, start, replicas };
        let key = (&pool.key.model, other, &pool.key.region);
        let all = match joined.remove(&key) {
            Some(earlier) if has_kinds => join(earlier, own),
            _ => own,
        };
        joined.insert(key, all);
    }
    for ((model, other, region), pool) in joined {
        let Some(model) = table.scaled.get_mut(model) else { continue };
        let pools = other.map_or(&mut model.pools, |version| model.others.entry(version).or_default());
        pools.insert(region.clone(), pool);
    }
    hosted
}

/// Two kinds of hardware in one region. A request waits for whichever has replicas, or else for the quicker start.
fn join(one: ScaledPool, other: ScaledPool) -> ScaledPool {
    let awaited =
        [&one, &other].into_iter().min_by_key(|it| (it.replicas.is_empty(), it.is_blocked, it.start));
    ScaledPool {
        is_blocked: one.is_blocked && other.is_blocked,
        start: awaited.and_then(|it| it.start),
        replicas: [one.replicas, other.replicas].concat(),
    }
}

/// The version of the replicas that are being replaced, for an edge that has not seen the deployment change.
pub(super) fn former(deployment: &Deployment, pools: &[&Pool]) -> Option<ModelVersion> {
    let deployed = deployment.served_version();
    let own = pools
        .iter()
        .filter(|it| it.key.model == deployment.model && !it.key.is_prefill())
        .filter(|it| it.version.is_none_or(|it| it == deployed));
    let active = own.flat_map(|pool| {
        pool.replicas
            .iter()
            .filter(|replica| replica.state == ReplicaState::Active)
            .filter_map(|it| pool.spec(it))
    });
    active.map(|spec| spec.version).find(|version| *version != deployed)
}

/// Returns those that stay.
fn add_replicas(
    table: &mut RoutingTable,
    pool: &Pool,
    hardware: Option<HardwareId>,
    hosted: &mut Vec<(NodeKey, NodeKey)>,
) -> Vec<ScaledReplica> {
    let mut staying = Vec::new();
    // The requests that a pilot gets beyond its share would miss the targets, or take reserved slots.
    let may_test = pool.learned.targets.slots.is_none_or(|within| Some(within) > pool.learned.slots);
    let mut pilots =
        pool.replicas.iter().filter(|it| may_test && !pool.reserved_slots.contains_key(&it.name));
    let pilot = pilots.find(|it| it.state == ReplicaState::Active).map(|it| &it.name);
    for replica in pool.replicas.iter().filter(|_| table.regions.contains_key(&pool.key.region)) {
        let agents: Vec<NodeKey> = replica.nodes.iter().map(|node| pool.node(node)).collect();
        if !agents.iter().all(|agent| table.nodes.contains_key(agent)) {
            continue;
        }
        let key = pool.node(&replica.name);
        if let Some(server) = pool.server(replica).filter(|_| !table.nodes.contains_key(&key)) {
            let zone = agents.first().map_or_else(unknown_zone, |agent| table.nodes[agent].zone.clone());
            let slots = pool.learned.slots.filter(|slots| (1..server.slots).contains(slots));
            let learned = slots.map(|slots| LearnedSlots { slots, is_pilot: pilot == Some(&replica.name) });
            table.nodes.insert(
                key.clone(),
                Node { is_planned: true, learned, hardware, ..Node::new(zone, NodeKind::OpenAi(server)) },
            );
            hosted.extend(agents.first().map(|agent| (key.clone(), agent.clone())));
        }
        if replica.state.is_leaving() {
            table.nodes.entry(key).and_modify(|node| node.drained = true);
            continue;
        }
        let node = Some(key).filter(|key| table.nodes.contains_key(key)).or(agents.first().cloned());
        staying.extend(node.map(|node| ScaledReplica {
            name: replica.name.clone(),
            state: replica.state,
            node,
            agents,
        }));
    }
    staying
}

fn add_promises(table: &mut RoutingTable, pool: &Pool, deployment: Option<&Deployment>) {
    let targets = deployment.and_then(|it| it.scaling?.targets);
    let has_reservations = deployment.is_some_and(|it| !it.reservations.is_empty());
    if pool.key.is_prefill() || targets.is_none() && !has_reservations {
        return;
    }
    for (replica, spec) in pool.replicas.iter().filter_map(|it| Some((it, pool.spec(it)?))) {
        // The built-in engine is reached as its agent.
        let name =
            if spec.engine.kind.stock().is_some() { Some(&replica.name) } else { replica.nodes.first() };
        let Some(key) = name.map(|name| pool.node(name)) else { continue };
        let Some(node) = table.nodes.get_mut(&key) else { continue };
        let promise = Arc::make_mut(node.promises.get_or_insert_default()).entry(spec.version).or_default();
        let reserved = promise
            .reserved_slots
            .unwrap_or(0)
            .saturating_add(pool.reserved_slots.get(&replica.name).copied().unwrap_or(0));
        *promise = ReplicaPromise {
            targets,
            fit: pool.learned.targets,
            reserved_slots: has_reservations.then_some(reserved),
        };
        if has_reservations && let Some(model) = table.scaled.get_mut(&pool.key.model) {
            model.nodes_with_reservations.push(key);
        }
    }
}

/// Newer settings have a higher id. So a return to those that still run needs no proof.
fn add_predecessors(table: &mut RoutingTable, pool: &Pool) {
    for spec in &pool.specs {
        let older = pool.replicas.iter().filter(|it| it.spec < spec.id && it.state == ReplicaState::Active);
        let older = Vec::from_iter(older.take(PREDECESSORS_MAX).map(|it| pool.node(&it.name)));
        if !older.is_empty() {
            let own = pool.replicas.iter().filter(|it| it.spec == spec.id);
            table.predecessors.extend(own.map(|it| (pool.node(&it.name), older.clone())));
        }
    }
}

/// Any kind of hardware may come to replace the others of its region, so its new replicas must do what those have done.
fn add_other_kinds(table: &mut RoutingTable, pool: &Pool, pools: &[&Pool]) {
    let is_other_kind = |other: &&&Pool| {
        (&other.key.model, &other.key.region, other.track())
            == (&pool.key.model, &pool.key.region, pool.track())
            && other.hardware != pool.hardware
    };
    let replicas = pools.iter().filter(is_other_kind).flat_map(|other| &other.replicas);
    let active = replicas.filter(|it| it.state == ReplicaState::Active).take(OF_OTHER_KINDS_MAX);
    let others = Vec::from_iter(active.map(|it| pool.node(&it.name)));
    if others.is_empty() {
        return;
    }
    for replica in &pool.replicas {
        table.predecessors.entry(pool.node(&replica.name)).or_default().extend(others.iter().cloned());
    }
}

fn unknown_zone() -> ZoneName {
    "unknown".parse().expect("it is a name")
}

/// Bounds the table, which would grow with the square of a pool.
const PREDECESSORS_MAX: usize = 32;
/// These stay for as long as kinds run side by side.
const OF_OTHER_KINDS_MAX: usize = 4;
