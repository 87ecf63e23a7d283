//! Which nodes get replicas, and what the plan says if none can.

use crate::world::{Agent, World};
use types::intent::ReplicaState::Active;

fn deploy(world: &mut World, replicas: u32, rest: &str) {
    world.deploy(&format!(
        "placements = [{{ region = 'us' }}]\nscaling = {{ min = {replicas}, max = 9 }}\n{rest}"
    ));
}

#[test]
fn replicas_spread_over_zones_and_then_fill_nodes() {
    let mut world = World::with_nodes(&["us"], 6, 4);
    deploy(&mut world, 8, "");
    world.until(30, |world| world.serving() == 8);
    assert_eq!(world.nodes("us"), ["n0", "n0", "n0", "n1", "n1", "n1", "n2", "n3"]);
}

#[test]
fn the_plan_names_each_need_that_no_node_meets() {
    let mut world = World::new();
    deploy(
        &mut world,
        1,
        "engine = { kind = 'sglang', args = ['--model-path', '/models/chat'] }
         needs = { gpus = 2, gpu_type = 'B200', gpu_memory_gib = 180, memory_gib = 512, labels.net = 'ib' }",
    );
    world.run(15);
    assert_eq!(world.limit(), "1 short of the minimum: us: no region agent reports");
    world.join("us/n0", "a", 2).inventory.gpus[0].is_foreign = true;
    type Fix = fn(&mut Agent);
    let steps: [(&str, Fix); 6] = [
        ("no node has sglang in its `commands`", |it| it.inventory.engines = [types::Engine::Sglang].into()),
        ("no node has the labels net=ib", |it| it.inventory.labels = [("net".into(), "ib".into())].into()),
        ("no node has 2 GPUs of type B200 with 180 GiB", |it| {
            it.inventory
                .gpus
                .iter_mut()
                .for_each(|gpu| (gpu.name, gpu.memory_mib) = ("B200".into(), 183_359));
        }),
        ("no suitable node has /models/chat", |it| it.inventory.files = ["/models/chat".into()].into()),
        ("no node has 512 GiB of memory left", |it| it.inventory.memory_gib = 1_024),
        ("no node has 2 GPUs free", |it| it.inventory.gpus[0].is_foreign = false),
    ];
    for (why, fix) in steps {
        world.run(4);
        assert_eq!(world.limit(), format!("1 short of the minimum: us: {why}"));
        fix(world.agent("us/n0"));
    }
    world.until(30, |world| world.serving() == 1 && world.limit().is_empty());
}

#[test]
fn two_models_do_not_get_the_same_gpus_or_memory() {
    let mut world = World::with_nodes(&["us"], 2, 4);
    world.run(3);
    deploy(&mut world, 3, "needs = { gpus = 2, memory_gib = 100 }");
    deploy(&mut world, 3, "model = 'code'\nneeds = { gpus = 1, memory_gib = 100 }");
    world.run(30);
    assert_eq!((world.serving(), world.serving_in("us", "code")), (3, 1), "{}", world.explain());
    world.rests(100);
}

#[test]
fn a_group_starts_in_one_zone_or_not_at_all_and_is_replaced_as_one() {
    let mut world = World::with_nodes(&["us"], 2, 8);
    deploy(&mut world, 1, "needs = { gpus = 8, nodes = 2 }");
    world.run(30);
    assert_eq!(world.limit(), "1 short of the minimum: us: no zone has 2 nodes with room");
    assert_eq!(world.starts(), 0);

    world.join("us/n2", "a", 8);
    world.until(30, |world| world.serving() == 1);
    assert_eq!(world.nodes("us"), ["n0", "n2"]);

    world.join("us/n3", "b", 8);
    let worker = world.pool("us").replicas[0].nodes[1].clone();
    world.agent(&format!("us/{worker}")).crash_engines();
    world.until(40, |world| world.states("us") == [Active] && world.serving() == 1);
    assert_eq!(world.nodes("us"), ["n1", "n3"]);
}

#[test]
fn replicas_leave_a_drained_node_and_a_drained_region() {
    let mut world = World::with_nodes(&["us", "eu"], 2, 2);
    world.deploy("placements = [{ region = 'us' }, { region = 'eu' }]\nscaling.max = 2");
    world.load("us", 1);
    world.run(1_200);
    assert_eq!(world.nodes("us"), ["n0", "n1"]);
    world.put("drain", "scope = 'us/n0'");
    world.until(45, |world| world.nodes("us") == ["n1", "n1"] && world.serving() == 2);
    world.put("drain", "scope = 'us'");
    world.until(45, |world| world.states("us").is_empty() && world.serving() == 2);
    assert_eq!(world.region_plan("us").reason, "the region is drained");
    assert_eq!(world.traffic.broken, 0);
}

#[test]
fn a_placement_that_is_removed_or_lowered_hands_over_one_replica_at_a_time() {
    let mut world = World::with_nodes(&["us", "eu"], 2, 4);
    world.deploy("placements = [{ region = 'us' }]\nscaling = { min = 4, max = 4 }");
    world.run(400);
    world.deploy(
        "placements = [{ region = 'us', max = 2 }, { region = 'eu' }]\nscaling = { min = 4, max = 4 }",
    );
    world.always(100, |world| world.serving() >= 3);
    assert_eq!(world.states("us").len(), 2, "{}", world.explain());
    world.edit(|deployment| drop(deployment.placements.remove(0)));
    world.always(100, |world| world.serving() >= 3);
    assert!(!world.has("pool/us/chat") && world.serving() == 4, "{}", world.explain());

    world.delete("deployment/chat");
    world.until(10, |world| !world.has("pool/eu/chat") && world.round.plans.is_empty());
}
