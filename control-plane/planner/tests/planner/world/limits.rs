//! What must hold after each write that adds a replica. A limit that an operator has lowered may be exceeded until then.

use super::World;
use types::admin::fleet::ReplicaPlan;
use types::intent::{Deployment, Needs, Pool, Replica, ReplicaState};
use types::{NodeKey, UnixMs};

pub(super) fn check(world: &World, before: &[Pool]) {
    for pool in world.store.pools() {
        let before = before.iter().find(|before| before.key == pool.key);
        let earlier = |it: &Replica| before?.replicas.iter().find(|earlier| earlier.name == it.name);
        let on_agents = || pool.replicas.iter().filter(|replica| replica.external.is_none());
        let added: Vec<&Replica> = on_agents().filter(|replica| earlier(replica).is_none()).collect();
        // What a scaler has, the planner can only take over.
        let is_raised = before.is_some_and(|before| {
            before.wanted.is_some() && pool.wanted > before.wanted && unborn(pool) > unborn(before)
        });
        if is_raised || !added.is_empty() {
            check_numbers(world, pool);
        }
        let started = added.iter().filter(|replica| replica.state != ReplicaState::Standby);
        started.flat_map(|replica| &replica.nodes).for_each(|node| check_node(world, &pool.node(node)));
    }
}

fn check_numbers(world: &World, grown: &Pool) {
    let deployment = world.deployment(grown.key.model.as_str()).unwrap();
    let pools = || world.store.pools().filter(|pool| pool.key.model == grown.key.model);
    let price = |pool: &Pool| deployment.placement(&pool.key.region).and_then(|it| it.price_per_hour);
    let cost: u64 = pools().map(|pool| u64::from(size(pool)) * price(pool).unwrap_or_default().0).sum();
    let alive = |pool: &Pool| size(pool) - lost(world, pool);
    let placement = deployment.placement(&grown.key.region).expect("no replica is added outside placements");
    let budget = deployment.scaling.unwrap().budget_per_hour;
    assert!(budget.is_none_or(|budget| cost <= budget.0), "over the budget\n{}", world.explain());
    assert!(
        pools().map(alive).sum::<u32>() <= max(deployment, UnixMs(world.wall_ms)),
        "over max\n{}",
        world.explain()
    );
    assert!(placement.max.is_none_or(|max| alive(grown) <= max), "over a region's max\n{}", world.explain());
}

/// Edges wake replicas without asking, so only those that the planner has started count.
fn check_node(world: &World, node: &NodeKey) {
    let mut needs: Vec<&Needs> = Vec::new();
    for pool in world.store.pools().filter(|pool| pool.key.region == node.region) {
        let runs = |it: &&Replica| matches!(it.state, ReplicaState::Active | ReplicaState::Warming);
        let here = pool.replicas.iter().filter(runs).filter(|replica| replica.nodes.contains(&node.node));
        needs.extend(here.map(|replica| &pool.spec(replica).unwrap().needs));
    }
    let inventory = &world.agents[node].inventory;
    let fits = needs.iter().map(|needs| usize::from(needs.gpus)).sum::<usize>() <= inventory.gpus.len()
        && needs.iter().map(|needs| needs.memory_gib).sum::<u32>() <= inventory.memory_gib;
    assert!(fits && !world.store.is_drained(node), "{node} is overbooked or drained\n{}", world.explain());
}

fn max(deployment: &Deployment, wall: UnixMs) -> u32 {
    let scaling = deployment.scaling.unwrap();
    scaling.fixed.filter(|fixed| wall < fixed.until_unix_ms).map_or(scaling.max, |fixed| fixed.replicas)
}

fn size(pool: &Pool) -> u32 {
    pool.replicas.len() as u32 + unborn(pool)
}

fn unborn(pool: &Pool) -> u32 {
    let staying = pool.replicas.iter().filter(|replica| replica.state != ReplicaState::Stopping);
    pool.wanted.unwrap_or(0).saturating_sub(staying.count() as u32)
}

/// These count towards the budget, but not towards `max`.
fn lost(world: &World, pool: &Pool) -> u32 {
    let plans = world.round.plans.iter().filter(|plan| plan.model == pool.key.model);
    let regions = plans.flat_map(|plan| &plan.regions).filter(|plan| plan.region == pool.key.region);
    let is_lost = |replica: &&ReplicaPlan| replica.state == "lost";
    regions.flat_map(|plan| &plan.replicas).filter(is_lost).count() as u32
}
