//! How often the judge is wrong, and how soon it is right. With `RHUMB_LONG=1 … --no-capture`, these print the table in
//! docs/reference/performance.md.

#![allow(clippy::print_stdout, reason = "the figures are a result")]

use crate::world::World;
use rollout::tally::End;
use types::intent::RolloutState;

fn runs(short: u64, long: u64) -> u64 {
    if std::env::var_os("RHUMB_LONG").is_some() { long } else { short }
}

/// The attempts of the new version until each rollback, in order. Each must name `why`.
fn until_rollback(name: &str, runs: u64, why: &str, spoil: impl Fn(&mut World)) -> Vec<u64> {
    let run = |seed| {
        let mut world = World::new(seed);
        spoil(&mut world);
        let state = world.run(3_600);
        assert!(
            state == RolloutState::RolledBack && world.last_event().contains(why),
            "{name}, seed {seed}: {:#?}",
            world.rollout
        );
        assert_eq!(world.rollout.percents.len(), 1, "{name}, seed {seed}: it has reached a second region");
        world.attempts
    };
    let mut attempts: Vec<u64> = (0..runs).map(run).collect();
    attempts.sort_unstable();
    let at = |percent: usize| attempts[(attempts.len() * percent).div_ceil(100) - 1];
    println!(
        "{name}: {runs} of {runs} rolled back; attempts: median {}, 90th percentile {}, most {}",
        at(50),
        at(90),
        at(100)
    );
    attempts
}

#[test]
fn a_version_that_fails_a_tenth_of_its_attempts_is_rolled_back_within_a_hundred() {
    let attempts =
        until_rollback("10 % fail", 100, "more attempts fail in us", |it| it.versions[1].bad.0 = 0.1);
    assert!(attempts[89] <= 100, "{attempts:?}");
}

#[test]
fn each_kind_of_regression_is_rolled_back_in_the_first_region() {
    let runs = runs(3, 100);
    until_rollback("all fail", runs, "fail", |it| it.versions[1].bad.0 = 1.0);
    until_rollback("2 % fail", runs, "fail", |it| it.versions[1].bad.0 = 0.02);
    until_rollback("10 % crash it", runs, "fail", |it| it.versions[1].bad = (0.1, End::Lost));
    until_rollback("10 % rejected", runs, "rejected", |it| it.versions[1].bad = (0.1, End::Rejected));
    until_rollback("10 % empty", runs, "empty", |it| it.versions[1].bad = (0.1, End::Empty));
    until_rollback("10 % cut", runs, "cut short", |it| it.versions[1].bad = (0.1, End::Cut));
    until_rollback("all turned away", runs, "turned away", |it| it.versions[1].bad = (1.0, End::NoRoom));
    until_rollback("first token 5 times as late", runs, "first tokens", |it| {
        it.versions[1].first_token_ms *= 5.0;
    });
    until_rollback("each token 4 times as slow", runs, "for each token", |it| it.versions[1].token_ms *= 4.0);
    until_rollback("the same without streams", runs, "first tokens", |it| {
        (it.is_streamed, it.versions[0].tokens, it.versions[1].tokens) = (false, 300.0, 300.0);
        it.versions[1].token_ms *= 4.0;
    });
    until_rollback("never stops", runs, "the client's limit", |it| {
        (it.max_tokens, it.versions[1].tokens) = (120, 1e6);
    });
    until_rollback("50 times as long", runs, "far longer", |it| it.versions[1].tokens *= 50.0);
    until_rollback("10 % fail, beside a tenant that always does", runs, "fail", |it| {
        (it.versions[1].bad.0, it.hopeless) = (0.1, 0.3);
    });
}

/// Each run simulates an hour, which takes over a second.
fn assert_promoted(name: &str, arrange: impl Fn(&mut World)) {
    let run = |seed| {
        let mut world = World::new(seed);
        arrange(&mut world);
        let state = world.run(24 * 3_600);
        assert_eq!(
            state,
            RolloutState::Promoted,
            "{name}, seed {seed}: {}\n{:#?}",
            world.last_event(),
            world.standing
        );
        world.second / 60
    };
    let mut minutes: Vec<u64> = (0..runs(1, 200)).map(run).collect();
    minutes.sort_unstable();
    let (runs, median, most) = (minutes.len(), minutes[minutes.len() / 2], minutes[minutes.len() - 1]);
    println!("{name}: {runs} of {runs} promoted; minutes: median {median}, most {most}");
    assert!((55..=70).contains(&median), "{name}: it takes {median} minutes, not about an hour");
}

#[test]
fn a_healthy_version_is_promoted_in_an_hour() {
    assert_promoted("0.1 % of both fail", |_| {});
}

#[test]
fn a_healthy_version_is_promoted_although_both_often_fail() {
    assert_promoted("3 % of both fail", |it| {
        for version in &mut it.versions {
            version.bad.0 = 0.03;
        }
    });
}

#[test]
fn a_healthy_version_is_promoted_although_some_requests_always_fail() {
    assert_promoted("a tenant and 1 % of conversations always fail", |it| {
        it.hopeless = 0.2;
        it.poisoned = 0.01;
    });
}

#[test]
fn a_healthy_version_is_promoted_although_connections_break() {
    assert_promoted("5 % of all connections break", |it| it.resets = 0.05);
}

#[test]
fn a_healthy_version_is_promoted_although_replicas_die_and_stall() {
    assert_promoted("each replica dies and stalls once in three hours", |it| it.mishaps = 1.0 / 10_800.0);
}

#[test]
fn a_version_is_not_rolled_back_for_being_busier() {
    let first =
        std::env::var("RHUMB_TEST_SEED").map_or_else(|_| fastrand::u32(..).into(), |it| it.parse().unwrap());
    println!("RHUMB_TEST_SEED={first}");
    let runs = runs(8, 1_000);
    let is_rolled_back = |seed: &u64| {
        let mut world = World::new(*seed);
        world.surge = 4.0;
        world.is_streamed = seed.is_multiple_of(2);
        world.rollout.settings.steps = vec![25, 95];
        world.rollout.regions.truncate(1);
        world.run(3_600) != RolloutState::Promoted
    };
    let wrong = Vec::from_iter((first..first + runs).filter(is_rolled_back));
    println!("traffic rises fourfold: {} of {runs} not promoted", wrong.len());
    assert!(wrong.len() as u64 <= (4 * runs / 1_000).max(1), "{wrong:?}");
}
