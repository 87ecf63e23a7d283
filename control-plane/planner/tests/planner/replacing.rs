//! A change of the engine's settings replaces the replicas.

use crate::world::World;
use std::collections::BTreeMap;
use types::Priority;

/// Four replicas on two nodes, under a leader that has just been elected.
fn four_replicas(gpus: usize, placement: &str, max: u32) -> World {
    let mut world = World::with_nodes(&["us"], 2, gpus);
    world.deploy(&format!(
        "placements = [{{ region = 'us'{placement} }}]\nscaling = {{ min = 4, max = {max} }}"
    ));
    world.load("us", 2);
    world.run(1_200);
    assert_eq!(world.serving(), 4);
    world.change_leader(true);
    world
}

/// The fewest that may serve: a replacement needs the place of an old replica unless there is room for both.
fn each_limit() -> [(World, usize); 4] {
    [
        (four_replicas(8, "", 16), 4),
        (four_replicas(8, "", 4), 3),
        (four_replicas(8, ", max = 4", 16), 3),
        (four_replicas(2, "", 16), 3),
    ]
}

fn add_flag(world: &mut World, flag: &str) {
    world.edit(|deployment| deployment.engine.args.push(flag.to_owned()));
}

fn is_replaced(world: &World) -> bool {
    let replicas = &world.region_plan("us").replicas;
    replicas.len() == 4 && replicas.iter().all(|replica| !replica.is_outdated && replica.state == "serving")
}

#[test]
fn new_flags_replace_each_replica_once_and_cost_at_most_one_at_a_limit() {
    for (mut world, fewest) in each_limit() {
        let starts = world.starts();
        add_flag(&mut world, "--enable-prefix-caching");
        world.always(200, |world| world.serving() >= fewest);
        assert!(is_replaced(&world), "{}", world.explain());
        assert_eq!((world.starts() - starts, world.traffic.broken, world.pool("us").specs.len()), (4, 0, 1));
        world.rests(400);
    }
}

#[test]
fn one_spare_gpu_is_enough_to_replace_all_without_a_gap() {
    for freeing_seconds in [0, 20] {
        let mut world = four_replicas(2, "", 16);
        world.join("us/n2", "a", 1);
        world.run(5);
        add_flag(&mut world, "--enable-prefix-caching");
        let mut used_at = BTreeMap::new();
        for second in 0..400 {
            // An agent reports a GPU whose memory is not free yet as used by another program.
            for (node, agent) in &mut world.fleet.agents {
                for (index, gpu) in agent.inventory.gpus.iter_mut().enumerate() {
                    if gpu.user.is_some() {
                        used_at.insert((node.clone(), index), second);
                    }
                    let is_freeing = |at: &u64| gpu.user.is_none() && second <= at + freeing_seconds;
                    gpu.is_foreign = used_at.get(&(node.clone(), index)).is_some_and(is_freeing);
                }
            }
            world.always(1, |world| world.serving() >= 4);
        }
        assert!(is_replaced(&world), "{}", world.explain());
    }
}

#[test]
fn a_replacement_waits_for_the_gpu_of_another_model_that_drains() {
    let mut world = four_replicas(2, "", 16);
    world.join("us/n2", "a", 1);
    world.deploy("model = 'code'\nplacements = [{ region = 'us' }]\nscaling = { min = 1, max = 1 }");
    world.load_of("code", "us", &[], Priority::Standard, 1);
    world.run(100);
    world.delete("deployment/code");
    world.until(10, |world| world.serving_in("us", "code") == 0);
    add_flag(&mut world, "--enable-prefix-caching");
    world.always(200, |world| world.serving() >= 4);
    assert!(is_replaced(&world), "{}", world.explain());
}

#[test]
fn an_engine_that_never_starts_costs_at_most_one_replica_and_is_rolled_back() {
    for (flag, problem) in
        [("--crash", "failed: it exited with status 1"), ("--hang", "does not serve after")]
    {
        for (mut world, fewest) in each_limit() {
            let starts = world.starts();
            add_flag(&mut world, flag);
            world.always(4_000, |world| world.serving() >= fewest);
            assert!(world.starts() - starts <= 60, "{} starts", world.starts() - starts);
            world.until(700, |world| world.region_plan("us").problems.iter().any(|it| it.contains(problem)));
            world.edit(|deployment| drop(deployment.engine.args.pop()));
            world.until(40, is_replaced);
        }
    }
}

#[test]
fn an_engine_that_starts_much_more_slowly_than_before_gets_its_time() {
    for (mut world, fewest) in each_limit() {
        add_flag(&mut world, "--slow");
        world.always(1_800, |world| world.serving() >= fewest);
        assert!(is_replaced(&world), "{}", world.explain());
    }
}

#[test]
fn no_replica_gives_way_to_one_that_would_not_fit_in_its_place() {
    for (file, gpus, why) in
        [(Some("/typo"), 1, "no suitable node has /typo"), (None, 2, "no node has 2 GPUs free")]
    {
        let mut world = four_replicas(2, "", 16);
        world.edit(|it| (it.needs.files, it.needs.gpus) = (Vec::from_iter(file.map(String::from)), gpus));
        world.always(600, |world| world.serving() == 4);
        assert_eq!(world.limit(), format!("4 waiting to start in us: {why}"));
    }
}
