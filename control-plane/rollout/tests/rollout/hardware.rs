//! A version has to prove itself on each kind of hardware.

use crate::world::World;
use types::admin::rollouts::HardwareSupply;
use types::intent::RolloutState::{Promoted, RolledBack, Running};

/// The new version serves on the deployment's own hardware, and is wanted on `spot` too.
fn world(on_spot: impl FnOnce(&mut HardwareSupply)) -> World {
    let mut world = World::new(1);
    world.rollout.settings.steps = vec![25, 50];
    world.rollout.settings.step_seconds = 60;
    let own = HardwareSupply {
        name: None,
        serving: 10,
        size: 10,
        failures: 0,
        is_unavailable: false,
        is_wanted: true,
        problem: None,
    };
    let mut spot = HardwareSupply { name: "spot".parse().ok(), serving: 0, size: 0, ..own.clone() };
    on_spot(&mut spot);
    world.hardware = vec![own, spot];
    world
}

#[test]
fn no_client_gets_a_version_before_it_serves_on_each_kind_that_has_room() {
    let mut late = world(|_| {});
    assert_eq!((late.run(1_700), late.attempts), (Running, 0));
    assert_eq!(late.run(200), RolledBack);
    assert!(late.last_event().contains("does not serve in us on spot"), "{}", late.last_event());

    let mut broken = world(|spot| spot.failures = 3);
    assert_eq!((broken.run(10), broken.attempts), (RolledBack, 0));

    let mut full = world(|spot| spot.is_unavailable = true);
    assert_eq!(full.run(1_000), Promoted);
    assert!(full.rollout.timeline.iter().any(|event| event.text.contains("not tried on spot")));
}

#[test]
fn a_version_is_not_slow_for_running_on_a_slower_kind() {
    for (kind_of_new, expected) in [(1, RolledBack), (2, Running)] {
        let mut world = world(|spot| spot.serving = 1);
        world.versions[0].hardware = Some(1);
        world.versions[1].hardware = Some(kind_of_new);
        world.versions[1].token_ms *= 10.0;
        assert_eq!(world.run(200), expected, "{}", world.last_event());
    }
}
