//! A tenant that pauses waits no longer than a busy one, and keeps no credit from its other requests.

use crate::seeds;
use crate::world::{MS, SECOND, World};
use quota::{Credit, LimitSpec, UNIT, units};
use types::intent::{Limit, Limits};
use types::{Money, UnixMs};

fn period(limit: Limit, limits: Limits) -> LimitSpec {
    LimitSpec::of(&limits, limit, UnixMs(1_795_237_200_000)).unwrap()
}

/// Each kind of limit, with the need of a usual request.
fn limits() -> [(LimitSpec, Credit); 5] {
    [
        (LimitSpec::new(Limit::RequestsPerMinute, 600, 60), UNIT),
        (LimitSpec::new(Limit::TokensPerMinute, 1_000_000, 60), units(2_000)),
        (LimitSpec::concurrency(300), UNIT),
        (
            period(Limit::TokensPerDay, Limits { tokens_per_day: Some(50_000_000), ..Limits::NONE }),
            units(2_000),
        ),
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
