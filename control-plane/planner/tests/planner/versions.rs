//! Versions that run side by side, and a freeze.

use crate::scalers::PODS;
use crate::world::World;
use types::ModelVersion;
use types::intent::{EngineKind, ReplicaState};

const NEW: ModelVersion = ModelVersion::from_digest([2; 32]);

/// Four replicas in `us` and two in `eu`, at 1 an hour each.
fn world(scaling: &str) -> World {
    let mut world = World::with_nodes(&["us", "eu"], 2, 8);
    let placements =
        "{ region = 'us', min = 4, price_per_hour = '1' }, { region = 'eu', min = 2, price_per_hour = '1' }";
    world.deploy(&format!("placements = [{placements}]\nscaling = {{ max = 16{scaling} }}"));
    world.put(
        "version",
        &format!("version = '{NEW}'\nmodel = 'chat'\nengine = {{ kind = 'vllm', args = ['org/new'] }}"),
    );
    world.run(400);
    world
}

/// Its steps are 25 and 50.
fn roll(world: &mut World, state: &str, stage: u32) {
    let from = ModelVersion::for_servers(&"chat".parse().unwrap());
    let fields = format!(
        "from = '{from}'\nto = '{NEW}'\nstate = '{state}'\nstage = {stage}\nsettings.steps = [25, 50]"
    );
    world.put("rollout", &format!("model = 'chat'\nregions = ['us', 'eu']\nstarted_unix_ms = 1\n{fields}"));
}

fn deploy_new(world: &mut World) {
    world.edit(|it| (it.version, it.engine.args) = (Some(NEW), vec!["org/new".to_owned()]));
}

/// The serving replicas of the old version and the new one.
fn serving(world: &World) -> [u32; 2] {
    let of = |is_new| {
        world.round.supply.iter().filter(|it| (it.version == NEW) == is_new).map(|it| it.serving).sum()
    };
    [of(false), of(true)]
}

#[test]
fn a_new_version_grows_beside_the_old_one_and_keeps_its_replicas_when_it_is_promoted() {
    let mut world = world("");
    for (stage, new) in [(0, 1), (1, 2), (4, 6)] {
        roll(&mut world, "running", stage);
        world.always(60, |world| serving(world)[0] == 6);
        assert_eq!(serving(&world), [6, new], "{}", world.explain());
    }
    let starts = world.starts();
    roll(&mut world, "promoted", 4);
    deploy_new(&mut world);
    world.change_leader(false);
    world.always(600, |world| serving(world)[1] == 6);
    assert_eq!((serving(&world), world.starts(), world.has("pool/us/chat")), ([0, 6], starts, false));

    // A change without a rollout replaces them where they are.
    world.edit(|it| (it.version, it.engine.kind) = (None, EngineKind::Vllm));
    world.always(200, |world| world.serving() >= 6);
    assert_eq!(
        (world.starts(), world.has("pool/us/chat~1"), world.has("pool/us/chat")),
        (starts + 6, true, false)
    );
}

#[test]
fn a_rollback_drains_only_the_new_version() {
    let mut world = world("");
    roll(&mut world, "running", 4);
    world.until(60, |world| serving(world) == [6, 6]);
    roll(&mut world, "rolled-back", 4);
    world.run(3);
    // It is drained, and must not take the place of the replicas that serve.
    deploy_new(&mut world);
    world.always(200, |world| world.serving() >= 6);
    assert!(
        !world.has("pool/us/chat~1") && world.states("us") == [ReplicaState::Active; 4],
        "{}",
        world.explain()
    );
}

#[test]
fn both_versions_share_the_budget() {
    let mut world = world(", budget_per_hour = '7'");
    roll(&mut world, "running", 1);
    world.run(300);
    let problem = world.round.supply.iter().find(|it| it.version == NEW).unwrap().problem.clone().unwrap();
    assert!(
        serving(&world) == [6, 1] && problem.contains("7 an hour for all versions"),
        "{}",
        world.explain()
    );
}

#[test]
fn nothing_is_removed_during_a_rollout_or_a_freeze() {
    for is_freeze in [false, true] {
        let mut world = world("");
        world.load("us", 8);
        world.run(900);
        let before = serving(&world)[0];
        if is_freeze {
            world.put("freeze", &format!("until_unix_ms = {}", world.wall_ms + 3_000_000));
        } else {
            roll(&mut world, "paused", 0);
        }
        world.load("us", 0);
        world.always(3_000, |world| serving(world)[0] >= before);
        roll(&mut world, "aborted", 0);
        assert!(before > 6);
        world.until(2_000, |world| serving(world) == [6, 0]);
    }
}

#[test]
fn a_lower_budget_takes_the_replicas_of_the_new_version_first() {
    let mut world = world(", budget_per_hour = '12'");
    roll(&mut world, "running", 4);
    world.until(60, |world| serving(world) == [6, 6]);
    roll(&mut world, "paused", 4);
    world.edit(|it| it.scaling.as_mut().unwrap().budget_per_hour = "7".parse().ok());
    world.always(200, |world| serving(world)[0] == 6);
    assert_eq!(serving(&world), [6, 1]);
}

#[test]
fn without_room_for_both_the_old_replicas_give_way_one_by_one_after_the_last_step() {
    for is_budget in [true, false] {
        let mut world = world(if is_budget { ", budget_per_hour = '7'" } else { "" });
        // Each region then has one GPU free, or none.
        for (region, taken) in [("us", 5), ("eu", 7)].into_iter().filter(|_| !is_budget) {
            for agent in world.agents_in(region) {
                let free = agent.inventory.gpus.iter_mut().filter(|gpu| gpu.user.is_none());
                free.take(taken).for_each(|gpu| gpu.is_foreign = true);
            }
        }
        roll(&mut world, "running", 3);
        world.always(200, |world| serving(world)[0] == 6);
        roll(&mut world, "running", 4);
        world.always(400, |world| serving(world).iter().sum::<u32>() >= 5);
        assert_eq!(serving(&world)[1], 6, "{}", world.explain());
        roll(&mut world, "aborted", 4);
        world.until(60, |world| serving(world) == [6, 0]);
    }
}

#[test]
fn old_replicas_give_way_where_the_scaler_has_no_room() {
    // Pods are pending, and instances are not created at all.
    // A pending pod counts as a lack of room only after the half hour that a start may take, and two have to wait.
    gives_way_at(PODS, 4_000);
    gives_way_at(crate::scalers::AWS, 2_400);
}

fn gives_way_at(scaler: &str, seconds: u32) {
    let mut world = World::new();
    world.cloud("us");
    world.deploy(&format!(
        "placements = [{{ region = 'us', min = 3, scaler = {scaler} }}]\nscaling = {{ max = 8 }}"
    ));
    let engine = "engine = { kind = 'vllm', target = 'green' }";
    world.put("version", &format!("version = '{NEW}'\nmodel = 'chat'\n{engine}"));
    world.run(400);
    let before = serving(&world)[0];
    roll(&mut world, "running", 4);
    // Hosts are named after their instances, so those of two groups must differ.
    world.clouds.entry("us/chat~1".parse().unwrap()).or_default().created = 100;
    for _ in 0..seconds {
        // Both versions share four GPUs.
        let taken = world.cloud("us").machines.len();
        world.clouds.entry("us/chat~1".parse().unwrap()).or_default().capacity = Some(4 - taken);
        world.always(1, |world| serving(world).iter().sum::<u32>() >= 2);
    }
    assert_eq!(serving(&world)[1], before, "{}", world.explain());
}

#[test]
fn a_lost_region_is_no_lack_of_room_for_which_others_give_way() {
    let mut world = world("");
    roll(&mut world, "running", 4);
    world.run(3);
    world.agents_in("eu").for_each(|agent| agent.is_down = true);
    let old_in_us = |world: &World| {
        world.round.supply.iter().any(|it| it.version != NEW && it.region.as_str() == "us" && it.serving >= 4)
    };
    world.always(900, old_in_us);
}

#[test]
fn a_pause_takes_no_more_old_replicas_and_the_rollout_ends_after_it() {
    let mut world = world(", budget_per_hour = '6'");
    roll(&mut world, "running", 4);
    world.until(100, |world| serving(world) == [5, 0]);
    roll(&mut world, "paused", 4);
    world.always(200, |world| serving(world)[0] >= 5);
    assert_eq!(serving(&world).iter().sum::<u32>(), 6, "{}", world.explain());
    roll(&mut world, "running", 4);
    world.always(400, |world| serving(world).iter().sum::<u32>() >= 5);
    assert_eq!(serving(&world), [0, 6], "{}", world.explain());
}

#[test]
fn a_rollout_without_traffic_lets_the_new_version_scale_to_zero_until_clients_return() {
    let mut world = world(", idle_seconds = 600");
    world.load("us", 1);
    let from = ModelVersion::for_servers(&"chat".parse().unwrap());
    let fields = format!("from = '{from}'\nto = '{NEW}'\nstate = 'running'\npercents.us = 5");
    world.put("rollout", &format!("model = 'chat'\nregions = ['us']\nstarted_unix_ms = 1\n{fields}"));
    world.run(700);
    world.load("us", 0);
    world.always(600, |world| serving(world) == [6, 1]);
    world.until(400, |world| serving(world) == [6, 0] && world.round.supply.iter().all(|it| it.is_resting));
    world.load("us", 1);
    world.until(60, |world| serving(world) == [6, 1]);
}

#[test]
fn the_winner_of_a_split_replaces_the_old_replicas_one_by_one_even_in_a_freeze() {
    let mut world = world(", min = 1");
    world.edit(|it| it.scaling.as_mut().unwrap().max = 6);
    world.put("split", &format!("model = 'chat'\nshares = [{{ version = '{NEW}', percent = 10 }}]"));
    world.until(60, |world| serving(world) == [6, 1]);
    world.put("freeze", &format!("until_unix_ms = {}", world.wall_ms + 3_000_000));
    deploy_new(&mut world);
    world.always(400, |world| world.serving() >= 5);
    let specs =
        ["us", "eu"].map(|region| Vec::from_iter(world.pool(region).specs.iter().map(|spec| spec.version)));
    assert_eq!(specs, [[NEW], [NEW]], "{}", world.explain());
}
