//! Scale to zero, standbys and warm pools.

use crate::world::{CHAT, START_SECONDS, World};
use types::Priority;
use types::fleet::Phase;
use types::intent::ReplicaState::{Active, Draining, Standby, Warming};

#[test]
fn a_model_warms_up_once_rests_on_standby_and_is_woken_by_a_request() {
    let mut world = World::with_nodes(&["us"], 2, 2);
    world.deploy("placements = [{ region = 'us' }]\nscaling = { max = 4, idle_seconds = 600 }");
    world.until(5, |world| world.states("us") == [Warming]);
    world.until(30, |world| world.states("us") == [Standby]);
    assert_eq!(world.pool("us").learned.start_ms, Some(20_000));
    world.rests(1_000);
    assert_eq!((world.phases(), world.plan().reason.as_str()), (vec![Phase::Stopped], "no recent requests"));

    let replica = world.pool("us").replicas[0].name.clone();
    world.load("us", 1);
    world.run(1);
    world.load("us", 0);
    world.until(5, |world| world.states("us") == [Active]);
    world.until(START_SECONDS, |world| world.serving() == 1);
    world.always(590, |world| world.states("us") == [Active]);
    world.until(60, |world| world.states("us") == [Standby]);
    world.rests(1_000);
    assert_eq!(
        (&world.pool("us").replicas[0].name, world.starts(), world.traffic.rejected),
        (&replica, 2, 0)
    );
}

#[test]
fn a_start_is_finished_for_a_client_that_was_told_to_come_back() {
    let mut world = World::with_nodes(&["us"], 1, 1);
    world.agent("us/n0").start_ms = 400_000;
    world.deploy(
        "placements = [{ region = 'us' }]\nscaling = { max = 1, idle_seconds = 30, scale_down_seconds = 10 }",
    );
    world.until(500, |world| world.phases() == [Phase::Stopped]);
    world.load("us", 1);
    world.run(1);
    world.load("us", 0);
    world.until(405, |world| world.serving() == 1);
    assert_eq!(world.traffic.rejected, 1);
    world.always(25, |world| world.serving() == 1);
    world.until(40, |world| world.states("us") == [Standby]);
}

#[test]
fn a_request_that_is_reported_before_the_wake_starts_no_second_replica() {
    let mut world = World::with_nodes(&["us", "eu"], 1, 2);
    world.deploy("placements = [{ region = 'us' }, { region = 'eu' }]\nscaling.max = 4");
    world.run(400);
    assert_eq!((world.states("eu"), world.states("us")), (vec![Standby], vec![]));
    world.agent("eu/n0").tamper = Some(|it| it.replicas.iter_mut().for_each(|it| it.is_woken = false));
    world.load("us", 1);
    world.run(1);
    world.load("us", 0);
    world.run(60);
    assert_eq!((world.states("eu"), world.starts()), (vec![Active], 2), "{}", world.explain());
}

#[test]
fn each_residency_class_and_each_reserved_region_has_a_standby() {
    let mut world = World::with_nodes(&["us", "eu", "ap"], 1, 2);
    world.put("policy", "name = 'domestic'\nregions = ['us']");
    world.deploy(
        "placements = [{ region = 'us' }, { region = 'eu' }, { region = 'ap', tenants = ['bank'] }]
         scaling = { max = 4, idle_seconds = 400 }",
    );
    let states = |world: &World| ["us", "eu", "ap"].map(|region| world.states(region));
    let resting = [vec![Standby], vec![], vec![Standby]];
    world.until(60, |world| states(world) == resting);
    world.rests(400);

    world.load_of(CHAT, "eu", &["us"], Priority::Standard, 1);
    world.until(30, |world| world.serving_in("us", CHAT) > 0);
    world.load_of(CHAT, "eu", &["us"], Priority::Standard, 0);
    world.always(300, |world| world.states("ap") == [Standby] && world.states("eu").is_empty());
    world.until(300, |world| states(world) == resting);
    world.rests(1_000);
}

#[test]
fn a_warm_pool_sleeps_is_used_first_and_is_filled_again_under_load() {
    let mut world = World::with_nodes(&["us"], 2, 4);
    world.deploy(
        "placements = [{ region = 'us' }]\nscaling = { min = 1, max = 8, warm = 2 }
         engine = { kind = 'vllm', args = ['org/chat'], slots = 8, sleep = true }",
    );
    let asleep = |world: &World| world.phases().iter().filter(|phase| **phase == Phase::Asleep).count();
    world.until(40, |world| asleep(world) == 2);
    world.rests(400);
    for agent in world.agents_in("us") {
        agent.crash_engines();
    }
    world.until(10, |world| asleep(world) == 0);
    world.until(400, |world| asleep(world) == 2);
    world.rests(400);
    world.load("us", 3);
    let wanted = world.until(120, |world| world.plan().wanted > 1);
    assert!(world.until(120, |world| world.serving() > 1) <= 2, "after {wanted} s");
    world.run(1_500);
    world.rests(600);
    assert!(world.serving() >= 4 && asleep(&world) == 2, "{}", world.explain());
}

#[test]
fn two_models_share_gpus_and_do_not_chase_each_others_standbys() {
    let mut world = World::with_nodes(&["us"], 2, 1);
    let text = "placements = [{ region = 'us' }]\nscaling = { max = 1, warm = 1, idle_seconds = 400 }";
    for model in [CHAT, "code", "embed"] {
        world.deploy(&format!("model = '{model}'\n{text}"));
    }
    world.until(100, |world| world.phases() == [Phase::Stopped; 3]);
    world.rests(600);

    // The standby whose GPU is taken moves to the free one.
    for model in [CHAT, "code", "embed"] {
        world.load_of(model, "us", &[], Priority::Standard, 1);
        world.until(START_SECONDS + 3, |world| world.serving_in("us", model) == 1);
        world.load_of(model, "us", &[], Priority::Standard, 0);
        world.run(150);
        world.rests(150);
        world.until(200, |world| world.phases() == [Phase::Stopped; 3]);
    }
    world.rests(600);
}

#[test]
fn edges_are_told_when_no_replica_can_come() {
    let mut world = World::with_nodes(&["us"], 1, 1);
    world.deploy("placements = [{ region = 'us', price_per_hour = '3' }]\nscaling = { max = 1, budget_per_hour = '2' }");
    world.load("us", 1);
    world.until(6, |world| world.pool("us").is_blocked);
    world.rests(100);
    assert_eq!(world.plan().reason, "no replica can start");
    world.edit(|deployment| deployment.scaling.as_mut().unwrap().budget_per_hour = None);
    world.until(1, |world| !world.pool("us").is_blocked && world.states("us") == [Active]);
}

#[test]
fn a_group_drains_before_another_takes_its_place_on_standby() {
    let mut world = World::with_nodes(&["us"], 4, 8);
    world.deploy(
        "placements = [{ region = 'us' }]\nneeds = { gpus = 8, nodes = 2 }\nscaling = { min = 1, max = 1 }",
    );
    world.until(60, |world| world.serving() == 1);
    world.edit(|deployment| deployment.scaling.as_mut().unwrap().min = 0);
    world.until(2_000, |world| world.states("us") != [Active]);
    assert_eq!(world.states("us"), [Draining]);
    world.until(60, |world| world.states("us") == [Standby]);
}
