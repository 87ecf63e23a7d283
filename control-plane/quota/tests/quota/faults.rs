//! Nothing beyond a limit is admitted, whatever fails.

use crate::is_long;
use crate::world::{Process, SECOND, World};
use quota::{Credit, LimitSpec, UNIT};
use std::time::Duration;
use types::intent::{Limit, OnStale};

/// Five regions with three edges each, requests for several times the limit, and random cuts, kills, restarts and
/// elections.
fn run(seed: u64) -> (World, Credit) {
    let mut rng = fastrand::Rng::with_seed(seed);
    let (limit, need) = if rng.bool() {
        (Limit::RequestsPerMinute, UNIT)
    } else {
        (Limit::TokensPerMinute, UNIT * rng.i64(50..4_000))
    };
    let scale = if limit == Limit::RequestsPerMinute { 1 } else { 1_000 };
    let per_minute = *rng.choice([1, 12, 60, 600, 3_000].iter()).unwrap() * scale;
    let spec = LimitSpec::new(limit, per_minute, *rng.choice([1, 10, 60].iter()).unwrap());
    // Some requests need most of the limit.
    let need = if rng.u32(0..4) == 0 { spec.capacity } else { need.min(spec.capacity) };
    let mut world = World::new(seed, 5, 3, spec);
    world.on_stale = *rng.choice(OnStale::ALL.iter()).unwrap();
    // A leader issues nothing in its first second, and a limit of one request a minute must admit some.
    let until = SECOND * 65;
    let per_second = (2.0 * per_minute as f64 * UNIT as f64 / 60.0 / need as f64).clamp(1.0, 150.0);
    let mut at = SECOND;
    let mut home = 0;
    while at < until {
        at += Duration::from_secs_f64(-rng.f64().max(1e-9).ln() / per_second);
        if rng.u32(0..200) == 0 {
            home = rng.usize(0..15);
        }
        let edge = if rng.u32(0..3) == 0 { rng.usize(0..15) } else { home };
        let need = if limit == Limit::RequestsPerMinute { need } else { rng.i64(1..=need) };
        world.request(at, edge, need);
    }
    while world.now < until {
        match rng.u32(0..8) {
            0 => world.cut_region(rng.usize(0..5)),
            1 | 2 => world.cut.clear(),
            3 => {
                let region = rng.usize(0..5);
                let edge = region * 3 + rng.usize(0..3);
                world.cut.insert((Process::Voter(rng.usize(0..5)), Process::Edge(edge)));
            }
            4 => world.kill(Process::Voter(rng.usize(0..5))),
            5 => (0..5).for_each(|voter| world.start(Process::Voter(voter))),
            6 => {
                let edge = Process::Edge(rng.usize(0..15));
                world.kill(edge);
                world.start(edge);
            }
            _ => {}
        }
        let now = world.now;
        world.run(now + Duration::from_millis(rng.u64(100..6_000)));
    }
    (world, need)
}

#[test]
fn nothing_beyond_the_bounds_is_admitted_under_faults() {
    let runs = if is_long() { 1_000 } else { 60 };
    let (mut worst, mut alone, mut idle) = (Credit::MIN, 0, 0);
    for seed in 0..runs {
        let (world, need) = run(seed);
        let (allowed, per_minute) = world.allowance(need);
        let excess = world.excess_over(allowed, per_minute);
        alone += usize::from(world.edges.iter().any(|edge| edge.was_alone));
        let per_minute = (world.spec.per_minute / UNIT) as f64;
        worst = worst.max(world.excess_over(world.spec.capacity, per_minute) * 100 / world.spec.capacity);
        assert!(excess <= 0, "seed {seed}: {excess} beyond {allowed}, {:?}", world.spec);
        idle += u64::from(world.admitted.is_empty());
    }
    assert!(idle * 20 < runs, "{idle} runs admitted nothing");
    println!("{runs} runs, in {alone} edges were alone, most beyond a bucket: {worst} % of it");
}

#[test]
fn slots_are_never_lent_twice_when_edges_move_and_leaders_change() {
    for seed in 0..if is_long() { 2_000 } else { 100 } {
        let mut rng = fastrand::Rng::with_seed(seed);
        let slots = *rng.choice([1, 10, 59, 200].iter()).unwrap();
        let mut world = World::new(seed, 3, 3, LimitSpec::concurrency(slots));
        world.request_time = SECOND * rng.u32(1..60);
        let mut at = SECOND * 5;
        while at < SECOND * 100 {
            // All requests come at once, and then none for a while.
            at += Duration::from_millis(rng.u64(0..12_000));
            let home = rng.usize(0..9);
            (0..slots).for_each(|_| world.request(at, (home + rng.usize(0..2)) % 9, UNIT));
        }
        while world.now < SECOND * 110 {
            let now = world.now;
            world.run(now + Duration::from_millis(rng.u64(100..8_000)));
            match rng.u32(0..3) {
                0 => world.lead(rng.usize(0..3)),
                _ => world.reconnect(rng.usize(0..9), rng.usize(0..3)),
            }
        }
        assert!(world.edges.iter().all(|edge| !edge.was_alone), "seed {seed}");
        assert!(world.most_running <= UNIT * slots as i64, "seed {seed}: {} of {slots}", world.most_running);
    }
}

#[test]
fn what_an_edge_issues_alone_is_issued_nowhere_else() {
    let spec = LimitSpec::new(Limit::RequestsPerMinute, 6_000, 10);
    let mut world = World::new(5, 3, 3, spec);
    let mut at = SECOND;
    while at < SECOND * 400 {
        at += Duration::from_micros(world.rng.u64(0..10_000));
        let edge = world.rng.usize(0..9);
        world.request(at, edge, UNIT);
    }
    world.run(SECOND * 60);
    for voter in 0..3 {
        world.cut.insert((Process::Voter(voter), Process::Edge(4)));
    }
    world.run(SECOND * 360);
    world.cut.clear();
    world.run(SECOND * 400);
    assert!(world.edges[4].was_alone);
    let (bucket, per_minute) = world.allowance(UNIT);
    assert!(world.excess_over(bucket, per_minute) <= 0, "{}", world.excess_over(bucket, per_minute));
    // An eighteenth of the limit is its share.
    let alone =
        world.admitted.iter().filter(|(at, edge, _)| *edge == 4 && *at > SECOND * 60 && *at < SECOND * 360);
    let expected = 300 * 100 / 18;
    assert!((expected..expected + 100).contains(&alone.count()));
}
