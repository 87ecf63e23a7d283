//! The number of replicas follows the demand, within the operator's limits.

use crate::world::{CHAT, World};
use types::intent::{Fixed, Scaling};
use types::{Money, Priority, UnixMs};

fn scale(world: &mut World, edit: impl FnOnce(&mut Scaling)) {
    world.edit(|deployment| edit(deployment.scaling.as_mut().unwrap()));
}

#[test]
fn replicas_grow_with_the_load_and_drain_one_by_one_after_it() {
    let mut world = World::with_nodes(&["us"], 4, 4);
    world.deploy("placements = [{ region = 'us' }]\nscaling = { min = 1, max = 16 }");
    world.until(30, |world| world.serving() == 1);
    assert_eq!(world.plan().reason, "the deployment's `min` is 1");

    world.load("us", 6);
    world.until(150, |world| world.serving() >= 6);
    world.run(1_200);
    world.rests(600);
    let peak = world.serving();
    assert!(
        (7..=9).contains(&peak) && world.starts() <= 12,
        "{} starts, {}",
        world.starts(),
        world.explain()
    );

    world.load("us", 1);
    let rejected = world.traffic.rejected;
    world.always(290, |world| world.serving() == peak);
    world.until(200, |world| world.serving() == peak - 1);
    world.always(55, |world| world.serving() == peak - 1);
    world.until(1_200, |world| world.states("us").len() == 2);
    assert_eq!((world.traffic.broken, world.traffic.rejected), (0, rejected));
}

#[test]
fn replicas_start_near_their_clients_and_within_their_residency() {
    let mut world = World::with_nodes(&["us", "eu", "ap"], 2, 4);
    world.deploy("placements = [{ region = 'us' }, { region = 'eu' }, { region = 'ap' }]\nscaling.max = 20");
    world.load("us", 3);
    world.load_of(CHAT, "ap", &["eu"], Priority::Standard, 2);
    world.run(1_800);
    let serving = ["us", "eu", "ap"].map(|region| world.serving_in(region, CHAT));
    assert!(matches!(serving, [4..=5, 3..=4, 0]), "{}", world.explain());
    assert_eq!(world.region_plan("eu").reason, "for requests that must stay in eu");
    assert_eq!(world.region_plan("ap").reason, "other regions are preferred, or have the replicas");
    world.rests(600);
}

#[test]
fn max_and_budget_are_named_and_apply_as_soon_as_they_are_lowered() {
    let mut world = World::with_nodes(&["us"], 4, 4);
    world.deploy("placements = [{ region = 'us', price_per_hour = '2' }]\nscaling.max = 5");
    world.load("us", 8);
    world.run(600);
    assert_eq!(world.serving(), 5);
    assert!(world.limit().ends_with("short of demand: `max` is 5"), "{}", world.explain());

    scale(&mut world, |scaling| scaling.budget_per_hour = Some(Money(7 * Money::UNIT.0)));
    world.until(1, |world| world.serving() == 3);
    world.until(30, |world| world.plan().cost_per_hour == Some(Money(6 * Money::UNIT.0)));
    assert!(world.limit().contains("short of demand: the budget is 7"), "{}", world.explain());
    world.rests(600);
    assert_eq!(world.traffic.broken, 0);
}

#[test]
fn a_pause_changes_nothing_and_a_fixed_number_ends_once_whatever_the_clock_does() {
    let mut world = World::with_nodes(&["us"], 2, 4);
    world.deploy("placements = [{ region = 'us' }]\nscaling = { min = 2, max = 3 }");
    world.run(400);
    scale(&mut world, |scaling| scaling.paused = true);
    world.load("us", 5);
    world.always(100, |world| world.states("us").len() == 2);
    assert_eq!(world.plan().reason, "scaling is paused");

    world.load("us", 0);
    let until_unix_ms = UnixMs(world.wall_ms + 600_000);
    scale(&mut world, |it| (it.paused, it.fixed) = (false, Some(Fixed { replicas: 6, until_unix_ms })));
    world.until(30, |world| world.serving() == 6);
    assert_eq!(world.plan().reason, "an operator has fixed the number at 6 for another 10 min");
    world.wall_ms -= 3_600_000;
    world.always(900, |world| world.serving() == 6);

    world.wall_ms += 7_200_000;
    world.until(1, |world| world.serving() <= 3);
    world.wall_ms -= 7_200_000;
    world.until(600, |world| world.serving() == 2);
    assert_eq!(world.deployment(CHAT).unwrap().scaling.unwrap().fixed, None);
}

#[test]
fn servers_of_operators_and_replicas_per_node_count_as_capacity() {
    let mut world = World::with_nodes(&["us"], 2, 0);
    world.add_server("us/hosted", Some("n0"));
    world.add_server("us/remote", None);
    world.deploy(
        "placements = [{ region = 'us', replicas_per_node = 1 }]\nscaling.max = 9\nengine = {}\nneeds = {}",
    );
    world.run(30);
    world.load("us", 2);
    world.run(2_400);
    assert_eq!((world.region_plan("us").unmanaged, world.states("us")), (4, vec![]), "{}", world.explain());
    assert_eq!(world.plan().reason, "servers that the planner does not control carry the load");

    world.put("drain", "scope = 'us/remote'");
    world.put("drain", "scope = 'us/hosted'");
    world.until(5, |world| world.region_plan("us").unmanaged == 2 && !world.states("us").is_empty());
}
