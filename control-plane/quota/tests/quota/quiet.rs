//! A tenant that pauses waits no longer than a busy one, and keeps no credit from its other requests.

use crate::seeds;
use crate::world::{MS, Process, SECOND, World};
use quota::{Credit, LimitSpec, UNIT, units};
use types::intent::{Limit, Limits};
use types::{Money, UnixMs};

fn period(limit: Limit, limits: Limits) -> LimitSpec {
    LimitSpec::from_limits(&limits, limit, UnixMs(1_795_237_200_000)).unwrap()
}

fn day(tokens: u64) -> LimitSpec {
    period(Limit::TokensPerDay, Limits { tokens_per_day: Some(tokens), ..Limits::NONE })
}

/// Three regions, in which each edge has had one request some time ago.
fn after_a_pause(seed: u64, spec: LimitSpec, need: Credit) -> World {
    let mut world = World::new(seed, 3, 1, spec);
    world.run(SECOND * 70);
    (0..3).for_each(|edge| world.request(MS * 200 * edge as u32, edge, need));
    world.run(SECOND * 85);
    world
}

/// Sends `count` requests to all edges within ten seconds, and returns how much was admitted since the start.
fn use_up(world: &mut World, count: u32, need: Credit) -> Credit {
    (0..count).for_each(|number| world.request(SECOND * 10 * number / count, number as usize % 3, need));
    world.run(world.now + SECOND * 12);
    world.admitted.iter().map(|(.., need)| need).sum()
}

/// Each kind of limit, with the need of a usual request.
fn limits() -> [(LimitSpec, Credit); 5] {
    [
        (LimitSpec::new(Limit::RequestsPerMinute, 600, 60), UNIT),
        (LimitSpec::new(Limit::TokensPerMinute, 1_000_000, 60), units(2_000)),
        (LimitSpec::concurrency(300), UNIT),
        (day(50_000_000), units(2_000)),
        (
            period(
                Limit::BudgetPerMonth,
                Limits { budget_per_month: Some(Money(250_000_000_000)), ..Limits::NONE },
            ),
            1_000_000,
        ),
    ]
}

#[test]
fn only_the_first_request_of_five_minutes_waits() {
    for (seed, (spec, need)) in seeds(15).zip(limits().into_iter().cycle()) {
        let mut world = World::new(seed, 3, 1, spec);
        world.run(SECOND * 70);
        world.request(MS, 2, need);
        for pause in [8, 30, 280, 8, 8, 60] {
            (0..9).for_each(|number| world.request(SECOND * pause + MS * number, 2, need));
            world.run(world.now + SECOND * (pause + 1));
        }
        assert_eq!(world.admitted.len(), 55, "seed {seed}: {spec:?}");
        let waited = world.waits.iter().filter(|wait| !wait.is_zero()).count();
        assert_eq!(waited, 1, "seed {seed}: {spec:?}");
        world.request(SECOND * 310, 2, need);
        world.run(world.now + SECOND * 312);
        assert!(!world.waits[55].is_zero(), "seed {seed}: the credit has gone back");
    }
}

#[test]
fn credit_that_stands_at_other_edges_can_be_used() {
    for (seed, (spec, need)) in seeds(15).zip(limits().into_iter().cycle()) {
        let mut world = World::new(seed, 3, 3, spec);
        world.run(SECOND * 70);
        (0..9).for_each(|edge| world.request(MS * 200 * edge as u32, edge, need));
        world.run(SECOND * 150);
        world.request_time = SECOND * 1_000;
        let (left, requests) = match spec {
            _ if spec.is_rate() => (spec.capacity, 1),
            _ if spec.is_period() => (spec.capacity - 9 * need, 1),
            _ => (spec.capacity, spec.capacity / UNIT),
        };
        // Less than stands at the edges may be left over.
        let (began, each) = (world.now, if requests > 1 { UNIT } else { left - left / 2_000 });
        // The first request for the rest of a day finds out that the ledger has no more.
        let tries = if spec.is_period() { 2 } else { 1 };
        for attempt in 0..tries {
            (0..requests)
                .for_each(|number| world.request(SECOND * 3 * attempt + MS * 50 * number as u32, 0, each));
        }
        world.run(began + SECOND * 20);
        let used: Credit = world.admitted[9..].iter().map(|(.., need)| need).sum();
        assert!((left / 100 * 99..=left).contains(&used), "seed {seed}: {used} of {spec:?}");
    }
}

#[test]
fn nothing_of_a_day_is_lost_over_long_pauses_and_handovers_and_little_in_a_crash() {
    type Trouble = fn(&mut World);
    let pauses: Trouble = |world| {
        for _ in 0..3 {
            world.run(world.now + SECOND * 1_300);
            world.request(MS, 0, units(10));
        }
    };
    let handover: Trouble = |world| world.lead((world.leader.unwrap() + 1) % 3);
    let crash: Trouble = |world| {
        let leader = Process::Voter(world.leader.unwrap());
        world.kill(leader);
        world.start(leader);
    };
    for (name, trouble, lost_max) in [("pauses", pauses, 0), ("handover", handover, 0), ("crash", crash, 5)] {
        for (seed, tokens) in [(1, 50_000), (2, 1_000_000)] {
            let (spec, need) = (day(tokens), units(tokens / 1_000));
            let mut world = after_a_pause(seed, spec, need * 20);
            trouble(&mut world);
            world.run(world.now + SECOND * 20);
            use_up(&mut world, 1_000, need);
            let lost = spec.capacity - use_up(&mut world, 200, need);
            assert!(
                (0..=spec.capacity / 100 * lost_max + need * 3).contains(&lost),
                "{name}: {lost} of {spec:?}"
            );
        }
    }
}

#[test]
fn a_limit_that_is_lowered_during_a_pause_holds_and_can_be_used() {
    // In the last three, more stands at one edge than the whole new limit.
    let cases =
        [(2_000, 20), (200_000, 2_000), (2_000_000, 20_000), (400, 20), (5_000, 500), (100_000, 5_000)];
    for (seed, (tokens, need)) in (1..).zip(cases) {
        let (spec, need) = (day(tokens), units(need));
        let mut world = after_a_pause(seed, day(100_000_000), need);
        world.spec = spec;
        world.run(world.now + SECOND);
        use_up(&mut world, 120, need);
        let used = use_up(&mut world, 30, need);
        assert!((spec.capacity - need * 3..=spec.capacity).contains(&used), "{used} of {spec:?}");
    }
    let mut world = after_a_pause(4, LimitSpec::concurrency(1_000), UNIT);
    world.spec = LimitSpec::concurrency(2);
    world.run(world.now + SECOND);
    (world.request_time, world.most_running) = (SECOND * 100, 0);
    use_up(&mut world, 30, UNIT);
    assert_eq!(world.most_running, 2 * UNIT);
}

#[test]
fn a_request_for_more_than_is_left_of_a_day_does_not_shut_out_smaller_ones() {
    let mut world = after_a_pause(1, day(1_000_000), units(10_000));
    world.request(MS, 2, units(990_000));
    while world.refused.is_empty() {
        world.run(world.now + MS);
    }
    world.request(MS, 2, units(500_000));
    world.run(world.now + SECOND * 2);
    assert_eq!((world.admitted.len(), world.refused.len()), (4, 1));
}

#[test]
fn a_burst_far_from_the_leader_is_admitted() {
    let requests = LimitSpec::new(Limit::RequestsPerMinute, 60, 60);
    for (seed, spec) in seeds(10).zip([requests, LimitSpec::concurrency(60)].into_iter().cycle()) {
        let mut world = after_a_pause(seed, spec, UNIT);
        world.round_trips.insert((0, 2), MS * 200);
        world.request_time = SECOND * 10;
        (0..35).for_each(|number| world.request(SECOND + MS * number, 2, UNIT));
        world.run(world.now + SECOND * 3);
        assert_eq!(world.refused.len(), 0, "seed {seed}: {spec:?}");
    }
}
