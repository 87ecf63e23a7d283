//! A `min` by the clock.

use crate::world::{START_SECONDS, World};
use types::Priority;

/// The world's clock begins at 08:00 UTC on a Friday, which is 09:00 in Berlin.
fn scheduled(gpus: usize) -> World {
    let mut world = World::with_nodes(&["us"], 1, gpus);
    world.deploy(
        "placements = [{ region = 'us' }]\nscaling = { max = 6, scale_down_seconds = 60 }
         schedule = [{ min = 2, days = ['fri'], from = '09:10', to = '10:00', time_zone = 'Europe/Berlin' },
                     { min = 4, from = '08:20', to = '08:30', time_zone = 'UTC' },
                     { min = 6, days = ['sat'], from = '09:00', to = '18:00', time_zone = 'Europe/Berlin' }]",
    );
    world
}

#[test]
fn the_replicas_serve_when_their_hours_begin_and_go_after_them() {
    let mut world = scheduled(8);
    world.run(600 - 3 * START_SECONDS);
    assert_eq!(world.serving(), 0, "{}", world.explain());
    world.run(3 * START_SECONDS - 1);
    world.always(500, |world| world.serving() == 2);
    assert_eq!(world.plan().reason, "the schedule has 2 for fri 09:10-10:00 Europe/Berlin");
    world.change_leader(true);
    world.run(100);
    world.always(600, |world| world.serving() == 4);
    world.until(120, |world| world.serving() == 2);
    world.always(3_599 - world.second, |world| world.serving() == 2);
    world.until(1_000, |world| world.serving() == 0);
}

#[test]
fn no_model_takes_the_gpus_of_a_schedule() {
    let mut world = scheduled(2);
    world.run(700);
    world.deploy("model = 'other'\nplacements = [{ region = 'us' }]\nscaling = { max = 2, priority = 9 }");
    world.load_of("other", "us", &[], Priority::Standard, 1);
    world.always(3_599 - world.second, |world| world.serving() == 2);
    world.until(60, |world| world.serving_in("us", "other") > 0);
}
