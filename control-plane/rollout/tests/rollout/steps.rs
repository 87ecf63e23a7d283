//! What moves a rollout on, and what holds it.

use crate::world::World;
use types::intent::Golden;
use types::intent::RolloutState::{Paused, Promoted, RolledBack, Running};

/// Two short steps in each region.
fn world() -> World {
    let mut world = World::new(1);
    (world.rollout.settings.steps, world.rollout.settings.step_seconds) = (vec![25, 50], 60);
    world
}

fn percents(world: &World) -> Vec<u8> {
    world.rollout.regions.iter().map(|region| world.rollout.percent(region)).collect()
}

#[test]
fn it_goes_region_by_region_through_changes_of_the_leader() {
    let (mut world, mut seen) = (world(), Vec::new());
    while world.run(1) == Running {
        assert!(world.second < 1_000 && world.deployed.is_none(), "{}", world.waits_for());
        seen.push(percents(&world));
        if world.second.is_multiple_of(20) {
            world.change_leader(world.second == 100);
        }
    }
    seen.dedup();
    assert_eq!(seen, [[25, 0, 0], [50, 0, 0], [50, 25, 0], [50, 50, 0], [50, 50, 25], [50, 50, 50]]);
    assert_eq!((world.rollout.state, world.deployed.unwrap().version), (Promoted, Some(world.rollout.to)));
    assert!(world.second > 6 * 60);
}

#[test]
fn time_alone_promotes_nothing() {
    let mut world = world();
    world.load = [0; 3];
    assert_eq!((world.run(86_400), percents(&world)), (Running, vec![25, 0, 0]));
    assert!(
        world.waits_for().contains("not enough yet, because us has had no traffic"),
        "{}",
        world.waits_for()
    );
    world.load[0] = 1;
    assert_eq!((world.run(600), percents(&world)), (Running, vec![25, 0, 0]));
    assert!(world.waits_for().contains("not enough yet after"), "{}", world.waits_for());
    world.load[0] = 50;
    assert_eq!(world.run(600), Promoted, "regions without traffic follow one that has passed");
}

#[test]
fn a_missed_golden_prompt_costs_no_request() {
    let mut world = world();
    world.versions[1].misses_golden = true;
    assert_eq!((world.run(60), world.attempts), (RolledBack, 0));
    assert!(world.last_event().contains("golden prompts are missed in us"), "{}", world.last_event());

    let mut world = self::world();
    world.versions.iter_mut().for_each(|version| version.misses_golden = true);
    assert_eq!(world.run(1_000), Promoted, "a model that does not chat misses the greeting");

    world = self::world();
    world.versions.iter_mut().for_each(|version| version.misses_golden = true);
    world.rollout.settings.golden = vec![Golden { prompt: "2 + 2?".into(), expect: "fuor".into() }];
    assert_eq!((world.run(1_000), world.attempts), (Running, 0));
    assert!(world.waits_for().contains("if `expect` is wrong"), "{}", world.waits_for());
}

#[test]
fn a_slow_version_does_not_pass_before_its_times_can_be_judged() {
    let mut world = world();
    let settings = &mut world.rollout.settings;
    (settings.steps, settings.step_seconds, settings.tolerance_per_million) = (vec![50], 1, 200_000);
    (world.load, world.versions[1].first_token_ms) = ([2; 3], 30_000.0);
    let mut is_announced = false;
    while world.run(1) == Running {
        assert!(world.second < 1_000 && world.rollout.stage == 0, "{}", world.last_event());
        is_announced |= world.waits_for().contains("more first tokens are slow, but");
    }
    assert!(is_announced && world.rollout.state == RolledBack);
}

#[test]
fn a_version_that_mends_a_broken_one_needs_no_times_of_that() {
    let mut world = world();
    world.versions[0].bad.0 = 1.0;
    assert_eq!(world.run(3_600), Promoted, "{}", world.waits_for());
}

#[test]
fn a_version_that_never_starts_is_rolled_back() {
    for (failures, seconds, why) in
        [(2, 1, "does not start in us: out of memory"), (0, 1_802, "after 1800 s")]
    {
        let mut world = world();
        world.versions[1].failures = Some(failures);
        assert_eq!((world.run(3_600), world.second, world.attempts), (RolledBack, seconds, 0));
        assert!(world.last_event().contains(why), "{}", world.last_event());
    }
}

#[test]
fn a_pause_a_freeze_and_a_lost_region_hold_it_but_not_its_rollback() {
    type Hold = fn(&mut World, bool);
    let holds: [(&str, Hold); 5] = [
        ("its edges do not report", |it, holds| it.dark = holds.then_some("eu")),
        ("resume", |it, holds| it.rollout.state = if holds { Paused } else { Running }),
        ("freeze", |it, holds| it.is_frozen = holds),
        ("us to come back", |it, holds| it.lost = holds.then_some("us")),
        ("ap to come back", |it, holds| it.lost = holds.then_some("ap")),
    ];
    for (what, hold) in holds {
        let mut world = world();
        world.run(10);
        hold(&mut world, true);
        world.run(3_600);
        assert!(percents(&world) == [25, 0, 0] && world.waits_for().contains(what), "{}", world.waits_for());
        hold(&mut world, false);
        world.run(100);
        assert!(world.rollout.stage > 0, "{what}: {}", world.waits_for());
        hold(&mut world, true);
        world.versions[1].bad.0 = 0.5;
        assert_eq!(
            world.run(60) == RolledBack,
            world.rollout.percents.len() > 1 || world.lost != Some("us"),
            "{what}"
        );
    }
}
