//! Faults of GPUs, nodes, regions, reports and leaders.

use crate::scalers::AWS;
use crate::world::{CHAT, World};
use types::fleet::{Demand, Inventory, Occupancy};
use types::intent::Deployment;
use types::intent::ReplicaState::Active;

fn steady(regions: &[&str], nodes: usize, gpus: usize, scaling: &str, load: u32) -> World {
    let mut world = World::with_nodes(regions, nodes, gpus);
    let placements: Vec<_> =
        regions.iter().map(|it| format!("{{ region = '{it}', price_per_hour = '1' }}")).collect();
    world.deploy(&format!("placements = [{}]\nscaling = {{ {scaling} }}", placements.join(", ")));
    regions.iter().for_each(|region| world.load(region, load));
    world.run(1_800);
    world
}

fn break_used_gpus(world: &mut World) {
    let gpus = world.agents_in("us").flat_map(|agent| &mut agent.inventory.gpus);
    gpus.filter(|gpu| gpu.user.is_some()).for_each(|gpu| gpu.fault = Some("XID 48".to_owned()));
}

#[test]
fn a_replica_on_a_faulty_gpu_drains_and_one_whose_gpu_vanishes_is_replaced() {
    let mut world = steady(&["us"], 2, 3, "min = 4, max = 4", 2);
    let gpu = world.agent("us/n0").inventory.gpus.iter_mut().find(|gpu| gpu.user.is_some()).unwrap();
    gpu.fault = Some("XID 48".to_owned());
    world.until(4, |world| world.serving() == 3);
    world.until(40, |world| world.serving() == 4);
    assert_eq!(world.traffic.broken, 0);

    world.join("us/n2", "a", 2);
    let agent = world.agent("us/n1");
    agent.inventory.gpus.clear();
    agent.crash_engines();
    world.until(45, |world| world.serving() == 4 && !world.nodes("us").contains(&"n1"));
}

#[test]
fn an_alarm_for_all_gpus_takes_a_third_of_a_pool_until_replacements_serve() {
    for max in [6, 12] {
        let mut world = steady(&["us"], 2, 3, &format!("min = 6, max = {max}"), 2);
        break_used_gpus(&mut world);
        world.always(2_000, |world| world.serving() >= 4);
        let problem = &world.region_plan("us").problems[0];
        assert!(problem.ends_with("XID 48; it stays until a replacement serves"), "{problem}");

        world.join("us/n2", "a", 6);
        world.always(200, |world| world.serving() >= 4);
        assert_eq!(world.nodes("us"), ["n2"; 6], "{}", world.explain());
    }
}

#[test]
fn the_last_replica_leaves_its_faulty_gpu_once_another_region_serves() {
    let mut world = steady(&["eu", "us"], 1, 1, "min = 1, max = 2", 0);
    world.edit(|deployment| deployment.placements[0].max = Some(0));
    world.run(100);
    world.edit(|deployment| deployment.placements[0].max = None);
    break_used_gpus(&mut world);
    world.always(60, |world| world.serving() >= 1);
    assert_eq!((world.states("us"), world.states("eu")), (vec![], vec![Active]));
}

#[test]
fn a_node_whose_gpus_cannot_be_read_keeps_its_replicas_and_gets_no_more() {
    let mut world = steady(&["us"], 1, 4, "min = 2, max = 4", 0);
    world.agent("us/n0").inventory.gpu_problem = Some("NVML has not responded for 10 s".to_owned());
    world.run(3);
    world.edit(|deployment| deployment.scaling.as_mut().unwrap().min = 3);
    world.rests(600);
    assert!(
        world.limit().ends_with("the GPUs cannot be read; see `rhumb node capacity`"),
        "{}",
        world.explain()
    );
}

#[test]
fn a_start_that_hangs_on_one_node_does_not_keep_the_region_from_growing() {
    let mut world = steady(&["us"], 3, 1, "min = 1, max = 4", 0);
    world.agent("us/n1").hangs = true;
    world.edit(|deployment| deployment.scaling.as_mut().unwrap().min = 2);
    world.until(120, |world| world.nodes("us") == ["n0", "n2"] && world.serving() == 2);
}

#[test]
fn the_others_grow_when_a_region_is_lost_and_shrink_after_it_returns() {
    let mut world = steady(&["us", "eu"], 2, 4, "max = 7", 3);

    assert_eq!(world.serving(), 7);
    world.agents_in("eu").for_each(|agent| agent.is_down = true);
    world.until(45, |world| world.serving() == 7);
    assert!(world.region_plan("eu").problems[0].contains("has not reported for"), "{}", world.explain());

    // A new leader does not know yet that they are lost, and must not take them for capacity.
    world.change_leader(true);
    world.always(120, |world| world.serving() == 7 && world.states("us").len() == 7);

    world.agents_in("eu").for_each(|agent| agent.is_down = false);
    world.always(1_800, |world| world.serving() >= 6);
    assert!(world.serving() == 7 && world.serving_in("eu", CHAT) >= 3, "{}", world.explain());
    world.rests(600);
}

#[test]
fn lost_replicas_count_towards_the_budget_until_an_operator_writes_them_off() {
    let mut world = steady(&["us", "eu"], 1, 4, "max = 9, budget_per_hour = '3'", 1);
    world.load("us", 2);
    world.agent("eu/n0").is_silent = true;
    world.always(1_000, |world| world.serving() == 3);
    assert!(world.limit().contains("until their nodes are drained"), "{}", world.explain());
    world.put("drain", "scope = 'eu/n0'");
    world.until(30, |world| world.serving_in("us", CHAT) == 3);
}

#[test]
fn a_lost_replica_is_never_called_anything_else_while_it_is_removed() {
    let on_agents = "{ region = 'eu' }".to_owned();
    let on_instances = format!("{{ region = 'eu', scaler = {AWS} }}");
    let edits: [fn(&mut Deployment); 3] = [
        // It is given up after ten minutes.
        |_| {},
        |deployment| deployment.placements.truncate(1),
        |deployment| deployment.placements[1].max = Some(0),
    ];
    for (placement, edit) in [on_agents, on_instances].iter().flat_map(|it| edits.map(|edit| (it, edit))) {
        let mut world = World::with_nodes(&["us", "eu"], 1, 8);
        world.cloud("eu");
        world.deploy(&format!("placements = [{{ region = 'us' }}, {placement}]\nscaling.max = 8"));
        world.load("eu", 1);
        world.run(900);
        let lost = world.pool("eu").replicas[0].name.clone();
        let state = |world: &World| {
            let mut replicas = world.plan().regions.iter().flat_map(|site| &site.replicas);
            replicas.find(|replica| replica.name == lost).map(|replica| replica.state.clone())
        };
        world.agents_in("eu").for_each(|agent| agent.is_silent = true);
        world.until(60, |world| state(world).is_some_and(|state| state == "lost"));

        world.edit(edit);
        world.always(800, |world| state(world).is_none_or(|state| state == "lost"));
        assert_eq!(state(&world), None, "{placement}\n{}", world.explain());
    }
}

#[test]
fn silent_edges_and_agents_are_not_taken_for_idle() {
    let mut world = steady(&["us"], 2, 4, "max = 8, idle_seconds = 300", 4);
    world.traffic.edge("us").is_silent = true;
    world.always(1_800, |world| world.serving() >= 4);

    world.traffic.edge("us").is_silent = false;
    world.run(1_800);
    let serving = world.serving();
    world.traffic.edges.values_mut().for_each(|edge| edge.is_silent = true);
    world.load("us", 0);
    world.always(1_800, |world| world.serving() == serving);
    assert_eq!(world.plan().reason, "reports of edges or agents are missing, so nothing is removed");

    world.agents_in("us").for_each(|agent| agent.is_silent = true);
    world.always(1_800, |world| world.states("us") == vec![Active; serving]);
}

#[test]
fn garbage_in_reports_stays_within_the_limits_and_is_forgotten() {
    fn huge(demand: &mut Demand) {
        for flow in &mut demand.flows {
            (flow.arrived, flow.served, flow.idle_ms) = (u64::MAX, u64::MAX, u64::MAX);
            (flow.open, flow.held) = (u32::MAX, u32::MAX);
        }
    }
    fn backwards(demand: &mut Demand) {
        demand.flows.iter_mut().for_each(|it| (it.arrived, it.served) = (u64::MAX - it.arrived, 0));
    }
    fn overloaded(inventory: &mut Inventory) {
        inventory.memory_gib = u32::MAX;
        for replica in &mut inventory.replicas {
            (replica.load, replica.start_ms) =
                (Occupancy { running: u32::MAX, queued: u32::MAX }, Some(u32::MAX));
        }
    }
    let mut world = steady(&["us"], 2, 4, "max = 6", 2);
    let before = world.serving();
    world.agents_in("us").for_each(|agent| agent.tamper = Some(overloaded));
    for tamper in
        [huge, backwards, |it: &mut Demand| it.uptime_ms = u64::MAX, |it: &mut Demand| it.uptime_ms = 0]
    {
        world.traffic.edge("us").tamper = Some(tamper);
        world.always(100, |world| world.serving() >= before);
    }
    world.agents_in("us").for_each(|agent| agent.tamper = None);
    world.traffic.edge("us").tamper = None;
    // Coming from above, the dead band may keep one more.
    world.until(4 * 3_600, |world| world.serving() <= before + 1);
    assert!(before + 1 < 6, "or this would hold at the maximum");
    assert!(world.pool("us").learned.start_ms <= Some(1_800_000));
}

#[test]
fn new_leaders_and_lost_writes_start_and_remove_nothing_twice() {
    let mut world = steady(&["us"], 2, 4, "min = 2, max = 8", 0);
    world.edit(|deployment| deployment.scaling.as_mut().unwrap().min = 6);
    for turn in 0..20 {
        world.loses_writes = turn % 3 == 0;
        world.run(4);
        world.change_leader(turn % 2 == 0);
    }
    assert_eq!((world.serving(), world.starts()), (6, 6));

    world.edit(|deployment| deployment.scaling.as_mut().unwrap().min = 2);
    world.change_leader(true);
    world.rests(290);
    assert_eq!(world.plan().reason, "the demand has not been watched for long enough to remove a replica");
    world.until(300, |world| world.serving() == 2);
}

#[test]
fn a_new_leader_does_not_take_the_mean_since_an_edge_started_for_its_load() {
    let mut world = steady(&["us"], 4, 4, "max = 16", 8);
    world.load("us", 1);
    world.run(2_400);
    world.change_leader(true);
    world.always(600, |world| world.states("us").len() == 2);
}
