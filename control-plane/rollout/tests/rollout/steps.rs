//! What moves a rollout on, and what holds it.

use crate::world::World;
use serde_json::{from_value, json};
use types::evidence::Evaluated;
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

#[test]
fn a_version_that_says_more_or_less_passes_with_and_without_streams() {
    for (is_streamed, tokens, max_tokens) in [
        (true, 170.0, 4_000),
        (false, 170.0, 4_000),
        (false, 60.0, 4_000),
        (false, 8.0, 4_000),
        (true, 30.0, 10),
    ] {
        let mut world = world();
        (world.is_streamed, world.versions[1].tokens, world.max_tokens) = (is_streamed, tokens, max_tokens);
        assert_eq!(world.run(600), Promoted, "{tokens}: {} {}", world.waits_for(), world.last_event());
    }
}

#[test]
fn traffic_leaves_a_failing_version_in_seconds_and_returns() {
    let mut world = world();
    (world.rollout.settings.steps, world.rollout.settings.step_seconds) = (vec![95], 600);
    world.run(30);
    world.versions[1].bad = (1.0, rollout::tally::End::Lost);
    world.run(1);
    let before = world.attempts;
    assert_eq!(world.run(30), Running);
    assert!(
        world.attempts - before <= 6 && world.waits_for().contains("only trials"),
        "{}",
        world.waits_for()
    );
    world.versions[1].bad.0 = 0.0;
    world.run(30);
    let before = world.attempts;
    world.run(10);
    assert!(world.attempts - before > 400, "{}", world.waits_for());
    world.versions[1].bad.0 = 1.0;
    assert_eq!(world.run(400), RolledBack, "the trials are evidence");
}

#[test]
fn a_step_does_not_pass_while_the_new_version_keeps_crashing() {
    let mut world = world();
    while world.run(30) == Running {
        world.versions[1].crashes += 1;
        assert!(world.rollout.stage == 0 && world.second < 600, "{}", world.last_event());
    }
    assert!(world.last_event().contains("crash more often"), "{}", world.last_event());
}

#[test]
fn a_first_region_without_traffic_lets_the_others_go_first() {
    let mut world = world();
    world.load = [0, 0, 50];
    assert_eq!(world.run(900), Promoted, "{}", world.waits_for());
    assert_eq!(world.rollout.regions[0].as_str(), "ap");
}

#[test]
fn regions_without_traffic_do_not_take_turns_for_ever() {
    let mut world = world();
    world.rollout.regions.truncate(2);
    (world.load, world.has_flows_in) = ([0, 0, 50], Some("ap"));
    assert_eq!(world.run(3_000), Running);
    assert_eq!(world.rollout.timeline.iter().filter(|it| it.text.contains("goes last")).count(), 1);
}

#[test]
fn a_classifier_whose_responses_have_one_token_is_promoted() {
    let mut world = world();
    world.versions.iter_mut().for_each(|version| version.bad = (1.0, rollout::tally::End::Empty));
    assert_eq!(world.run(900), Promoted, "{}", world.waits_for());
}

#[test]
fn a_version_whose_further_replicas_never_start_is_rolled_back() {
    let mut world = world();
    (world.room, world.is_stuck) = (1, true);
    assert_eq!(world.run(1_900), RolledBack, "{}", world.waits_for());
    assert!(
        world.second > 1_800 && world.last_event().contains("no further replica"),
        "{}",
        world.last_event()
    );
}

#[test]
fn a_step_gets_no_more_traffic_than_there_is_room_for() {
    let mut world = world();
    world.room = 3;
    world.run(350);
    assert!(world.rollout.step().is_some(), "each step takes its time");
    world.run(550);
    assert_eq!((percents(&world), world.rollout.step()), (vec![30; 3], None), "{}", world.waits_for());
    assert_eq!(world.run(1_800), RolledBack, "no old replica gives way in this world");
}

#[test]
fn an_evaluation_decides_before_any_traffic() {
    for (missed_by_new, missed_by_old, missed_by_both, expected) in [
        (8, 5, 30, "evaluation: passed: of 200 cases"),
        (16, 4, 30, "misses 16, and only the old version 4; lines 1, 2, 3"),
        (0, 0, 200, "it misses all 200 cases"),
    ] {
        let mut world = world();
        let file = json!({"bytes": 1, "digest": world.rollout.to});
        world.rollout.evaluation = from_value(json!({"file": file, "cases": 200})).unwrap();
        world.run(10);
        assert_eq!(world.last_event(), "evaluation: edge us/e0 asks both versions");
        assert!(world.attempts == 0 && world.waits_for().contains("0 of 200"), "{}", world.waits_for());
        let (model, started_unix_ms) = (world.rollout.model.clone(), world.rollout.started_unix_ms);
        let missed_by_new = (1..=missed_by_new).collect();
        world.evaluated = Some(Evaluated {
            model,
            started_unix_ms,
            done: 200,
            missed_by_both,
            missed_by_old,
            missed_by_new,
            problem: None,
        });
        let state = world.run(1);
        assert!(world.last_event().contains(expected), "{}", world.last_event());
        assert_eq!(state == Running, expected.contains("passed"));
    }
}
