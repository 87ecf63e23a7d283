//! Capacity that is reserved for tenants, and what it costs.

use crate::world::{START_SECONDS, World};
use types::intent::Reservation;

/// Each replica has 8 slots.
fn reserving(regions: &[&str], scaling: &str, requests: u32) -> World {
    let mut world = World::with_nodes(regions, 2, 4);
    let placements =
        Vec::from_iter(regions.iter().map(|it| format!("{{ region = '{it}', price_per_hour = '2' }}")));
    world.deploy(&format!(
        "placements = [{}]\nscaling = {{ scale_down_seconds = 60, {scaling} }}\nreservations = [{{ tenant = 'acme', requests = {requests} }}]",
        placements.join(",")
    ));
    world
}

fn reserved(world: &World, region: &str) -> u32 {
    world
        .pools()
        .filter(|pool| pool.key.region.as_str() == region)
        .flat_map(|pool| pool.reserved_slots.values())
        .sum()
}

fn problem(world: &World) -> &str {
    world.plan().reservations[0].problem.as_deref().unwrap_or_default()
}

#[test]
fn a_reservation_has_its_slots_without_traffic_and_under_a_new_leader() {
    let mut world = reserving(&["us"], "max = 8", 20);
    world.run(3);
    assert_eq!(problem(&world), "the replicas that serve have 0 of the 20 slots that are reserved there");
    world.until(2 * START_SECONDS, |world| world.serving() == 3 && problem(world).is_empty());
    assert_eq!(world.plan().reason, "tenants have reserved 20 of its slots");
    world.run(2_000);
    world.change_leader(true);
    world.rests(300);
    assert_eq!((world.serving(), reserved(&world, "us")), (3, 20));
    world.edit(|it| it.reservations.clear());
    world.until(2_000, |world| world.serving() == 0 && reserved(world, "us") == 0);
}

#[test]
fn reserved_slots_do_not_move_when_a_flood_adds_replicas() {
    let mut world = reserving(&["us"], "max = 6", 8);
    world.run(200);
    let before = world.pool("us").reserved_slots.clone();
    world.load("us", 50);
    world.always(400, |world| world.pool("us").reserved_slots == before);
    assert_eq!(world.serving(), 6);
}

#[test]
fn a_successor_has_its_slots_before_it_serves() {
    let mut world = reserving(&["us"], "max = 4", 12);
    world.run(200);
    world.edit(|it| it.engine.restarts += 1);
    world.run(3);
    assert_eq!(reserved(&world, "us"), 24);
    world.always(300, |world| problem(world).is_empty());
    assert_eq!((world.starts(), reserved(&world, "us")), (4, 12));
}

#[test]
fn with_headroom_each_region_can_be_lost() {
    let mut world = reserving(&["us", "eu"], "max = 8, headroom = true", 10);
    world.run(300);
    assert_eq!((reserved(&world, "us"), reserved(&world, "eu"), problem(&world)), (10, 10, ""));
    world.agents_in("eu").for_each(|agent| agent.is_down = true);
    world.always(300, |world| world.plan().reservations[0].is_met);
    assert_eq!(problem(&world), "it would not be met after the loss of us");
}

#[test]
fn a_reservation_is_kept_where_its_tenant_may_go_and_before_a_flood_elsewhere() {
    let mut world = reserving(&["us", "eu"], "max = 4", 16);
    world.put("policy", "name = 'europe'\nregions = ['eu']");
    world.put("tenant", "name = 'acme'\npolicy = 'europe'");
    world.load("us", 100);
    world.run(600);
    assert_eq!(
        (reserved(&world, "us"), reserved(&world, "eu"), world.serving()),
        (0, 16, 4),
        "{}",
        world.explain()
    );
    world.edit(|it| it.reservations[0] = Reservation { requests: 40, ..it.reservations[0].clone() });
    world.run(600);
    assert_eq!(problem(&world), "the replicas that serve have 32 of the 40 slots that are reserved there");
}

#[test]
fn a_single_request_of_another_tenant_gets_a_replica_if_all_slots_are_reserved() {
    let mut world = reserving(&["us"], "max = 4", 8);
    world.run(200);
    world.load("us", 1);
    world.until(2 * START_SECONDS, |world| world.serving() >= 2);
}
