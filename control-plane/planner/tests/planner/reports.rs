//! `rhumb region headroom` and `rhumb node capacity`.

use crate::world::{CHAT, World, name};
use types::Priority;

/// The class, the lost region, the load, the replicas that are left, and the verdict.
fn rows(world: &World) -> Vec<String> {
    let row = |row: &types::admin::fleet::Headroom| {
        let load = row.load.map(f64::round);
        format!("{:?} without {}: {load:?} on {} {:?}", row.regions, row.without, row.replicas, row.is_enough)
    };
    world.round.headroom.iter().map(row).collect()
}

#[test]
fn headroom_is_judged_for_each_class_and_kept_on_request() {
    let mut world = World::with_nodes(&["us", "eu"], 2, 4);
    world.deploy("placements = [{ region = 'us' }, { region = 'eu' }]\nscaling.max = 16");
    world.load("us", 3);
    world.load_of(CHAT, "eu", &["eu"], Priority::Standard, 1);
    world.load_of(CHAT, "us", &[], Priority::Batch, 1);
    world.run(2_400);
    let expected = [
        r#"["eu"] without eu: Some(1.0) on 0 Some(false)"#,
        &format!(r#"["eu", "us"] without eu: Some(3.0) on {} Some(true)"#, world.serving_in("us", CHAT)),
        r#"["eu"] without us: Some(4.0) on 2 Some(false)"#,
        r#"["eu", "us"] without us: Some(4.0) on 2 Some(false)"#,
    ];
    assert_eq!(rows(&world), expected);

    world.edit(|deployment| deployment.scaling.as_mut().unwrap().headroom = true);
    world.run(60);
    assert_eq!(world.region_plan("eu").reason, "headroom for the loss of us");
    assert_eq!(world.round.headroom.iter().filter(|row| row.is_enough == Some(true)).count(), 3);
    world.run(600);
    world.rests(600);

    world.traffic.edge("ap").is_silent = true;
    world.run(10);
    assert!(world.round.headroom.iter().all(|row| row.load.is_none() && row.is_enough != Some(true)));
}

#[test]
fn capacity_counts_each_gpu_once_and_none_of_a_silent_node() {
    let mut world = World::with_nodes(&["us"], 3, 4);
    world.join("us/cpu", "a", 0);
    world.put("drain", "scope = 'us/n1'");
    world.agent("us/n2").is_silent = true;
    world.agent("us/n0").inventory.gpus[3].fault = Some("XID 79".to_owned());
    world.deploy("placements = [{ region = 'us' }]\nscaling = { min = 1, max = 1 }\nneeds.gpus = 2");
    world.run(30);
    let capacity = world.capacity();
    let rows =
        capacity.rows.iter().map(|it| [it.nodes, it.replicas, it.used, it.free, it.faulty, it.unavailable]);
    assert_eq!(Vec::from_iter(rows), [[1, 0, 0, 0, 0, 0], [2, 1, 2, 1, 1, 4]]);
    assert_eq!((capacity.faults[0].gpu, capacity.silent_nodes), (Some(3), vec![name("us/n2")]));
}
