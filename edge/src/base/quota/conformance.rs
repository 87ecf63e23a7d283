//! What every store must do, tested the same way for each, and how edges cope with a faulty Redis server.
//!
//! `RHUMB_LONG=1 cargo nextest run -P long -p rhumb-edge --features redis conformance --no-capture` prints how much is admitted when three times
//! the limit is asked for: with either store, up to 3 regions and 12 edges, 99.97 to 100.03 % of the limit.

#![allow(clippy::print_stdout, reason = "figures for those who ask with --no-capture")]

#[cfg(feature = "redis")]
mod faults;
#[cfg(feature = "redis")]
mod figures;
#[cfg(feature = "redis")]
mod server;
mod world;

use crate::base::quota::store::{Embedded, Store};
use ::quota::{LimitSpec, UNIT, units};
use std::any::Any;
use std::cell::Cell;
use std::time::Duration;
use types::intent::Limit;
use world::{Needs, SECOND, World};

/// Where edges take credit from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Embedded,
    #[cfg(feature = "redis")]
    Redis,
}

const KINDS: &[Kind] = &[
    Kind::Embedded,
    #[cfg(feature = "redis")]
    Kind::Redis,
];

/// How requests are spread over edges.
#[derive(Clone, Copy, Debug)]
enum Skew {
    Even,
    One,
    Moving,
}

fn requests(per_minute: u64, burst_seconds: u32) -> (Limit, LimitSpec) {
    (Limit::RequestsPerMinute, LimitSpec::new(Limit::RequestsPerMinute, per_minute, burst_seconds))
}

fn tokens(per_minute: u64, burst_seconds: u32) -> (Limit, LimitSpec) {
    (Limit::TokensPerMinute, LimitSpec::new(Limit::TokensPerMinute, per_minute, burst_seconds))
}

/// A world and its Redis servers, one for each region, which run as long as the second value lives.
async fn world(
    kind: Kind,
    seed: u64,
    voters: usize,
    edges: usize,
    limits: &[(Limit, LimitSpec)],
) -> (World, Box<dyn Any>) {
    match kind {
        Kind::Embedded => {
            let world = World::new(seed, voters, edges, limits, &|_| Store::Embedded(Embedded));
            (world, Box::new(()))
        }
        #[cfg(feature = "redis")]
        Kind::Redis => {
            let held_clock = server::hold_clock();
            let servers: Vec<_> = (0..voters).map(|_| server::Server::start(&[])).collect();
            let world = World::new(seed, voters, edges, limits, &|voter| servers[voter].store());
            for redis in world.redis() {
                assert!(redis.connect_if_lost().await);
            }
            (world, Box::new((servers, held_clock)))
        }
    }
}

/// Requests at `per_second`, spread over edges as `skew` says.
fn load(
    world: &mut World,
    per_second: u64,
    (from, until): (Duration, Duration),
    (skew, edges): (Skew, usize),
    needs: impl Fn(&mut fastrand::Rng) -> Needs,
) {
    let mut at = from;
    while at < until {
        at += Duration::from_secs_f64(-world.rng.f64().max(1e-9).ln() / per_second as f64);
        let edge = match skew {
            Skew::Even => world.rng.usize(0..edges),
            Skew::One => edges - 1,
            Skew::Moving => (at.as_secs() / 10) as usize * 5 % edges,
        };
        let needs = needs(&mut world.rng);
        world.request(at.saturating_sub(world.now), edge, needs);
    }
}

fn one(_: &mut fastrand::Rng) -> Needs {
    vec![(UNIT, UNIT)]
}

/// One row of the table: the admitted rate after the burst over the limit, and the excess over a bucket.
async fn admitted(
    kind: Kind,
    (voters, edges): (usize, usize),
    skew: Skew,
    per_minute: u64,
    seconds: u32,
) -> (f64, f64) {
    let limit = requests(per_minute, 10);
    let (mut world, _servers) = world(kind, 1, voters, edges, &[limit]).await;
    let until = SECOND * seconds;
    load(&mut world, per_minute / 60 * 3, (SECOND, until), (skew, voters * edges), one);
    world.run(until).await;
    (world.ratio(0, SECOND * 20, until), world.beyond(0, limit.1.capacity).max(0.0))
}

fn is_long() -> bool {
    std::env::var_os("RHUMB_LONG").is_some()
}

#[tokio::test(start_paused = true)]
async fn the_admitted_rate_is_the_limit_whatever_the_skew() {
    let (seconds, rates): (u32, &[u64]) = if is_long() { (320, &[600, 6_000]) } else { (50, &[1_800]) };
    let shapes: &[_] = if is_long() { &[(1, 1), (1, 3), (3, 1), (3, 4), (1, 12)] } else { &[(1, 3), (3, 4)] };
    println!(
        "| store | regions × edges | requests fall | limit per minute | admitted / limit | beyond the bucket |"
    );
    println!("|---|---|---|---|---|---|");
    let mut wrong = Vec::new();
    for kind in KINDS.iter().copied() {
        for &(voters, edges) in shapes {
            for skew in [Skew::Even, Skew::One, Skew::Moving] {
                for per_minute in rates {
                    let (ratio, beyond) = admitted(kind, (voters, edges), skew, *per_minute, seconds).await;
                    let row = format!(
                        "| {kind:?} | {voters} × {edges} | {skew:?} | {per_minute} | {ratio:.4} | {beyond:.2} |"
                    );
                    println!("{row}");
                    if !(0.99..=1.01).contains(&ratio) || beyond > 0.0 {
                        wrong.push(row);
                    }
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// All credit that is unspent during a pause counts, once.
#[tokio::test(start_paused = true)]
async fn after_a_pause_one_bucket_is_admitted_and_no_more() {
    for kind in KINDS.iter().copied() {
        for (voters, edges) in [(1, 12), (3, 4)] {
            for pause in [3, 1, 20].into_iter().take(if is_long() { 3 } else { 1 }) {
                let limit = requests(6_000, 10);
                let (mut world, _servers) = world(kind, 2, voters, edges, &[limit]).await;
                let again = 21 + pause;
                load(&mut world, 70, (SECOND, SECOND * 20), (Skew::Moving, 12), one);
                load(&mut world, 1_000, (SECOND * again, SECOND * (again + 6)), (Skew::Even, 12), one);
                world.run(SECOND * 20).await;
                let refused = world.refused.iter().filter(|at| **at > SECOND * 5).count();
                assert_eq!(refused, 0, "{kind:?}, {voters} voters: refused below the limit");
                world.run(SECOND * (again + 6)).await;
                let (used, beyond) =
                    (world.ratio(0, SECOND * again, SECOND * (again + 6)), world.beyond(0, limit.1.capacity));
                println!("{kind:?}, {voters} voters, {pause} s: {used:.2} of the limit, {beyond:.1} beyond");
                assert!(beyond <= 0.0, "{kind:?}, {voters} voters, {pause} s: {beyond} beyond");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_limit_of_one_a_minute_admits_one_in_each_minute() {
    for kind in KINDS.iter().copied() {
        let (mut world, _servers) = world(kind, 3, 1, 12, &[requests(1, 60)]).await;
        load(&mut world, 4, (SECOND, SECOND * 600), (Skew::Even, 12), one);
        world.run(SECOND * 600).await;
        let times: Vec<Duration> = world.admitted.iter().map(|(at, ..)| *at).collect();
        assert!(times.windows(2).all(|pair| pair[1] - pair[0] >= SECOND * 59), "{kind:?}: {times:?}");
        assert!((9..=11).contains(&times.len()), "{kind:?}: {times:?}");
    }
}

/// Requests reserve a thousand tokens and use fewer or more.
#[tokio::test(start_paused = true)]
async fn used_tokens_count_not_reserved_ones() {
    for kind in KINDS.iter().copied() {
        for used in [400, 1_600] {
            let limits = [requests(60_000, 10), tokens(600_000, 10)];
            let (mut world, _servers) = world(kind, 5, 1, 3, &limits).await;
            let needs = move |_: &mut fastrand::Rng| vec![(UNIT, UNIT), (units(1_000), units(used))];
            load(&mut world, 60, (SECOND, SECOND * 60), (Skew::Even, 3), needs);
            world.run(SECOND * 60).await;
            let ratio = world.ratio(1, SECOND * 20, SECOND * 60);
            println!("{kind:?}, {used} used of 1000 reserved: {ratio:.4}");
            assert!((0.98..=1.01).contains(&ratio), "{kind:?} {used}: {ratio}");
            // Each edge may have reserved credit on the way for the duration of a request, and owe what was used beyond
            // it.
            let on_the_way = units(used.saturating_sub(1_000)) * 20;
            assert!(
                world.beyond(1, limits[1].1.capacity + on_the_way) <= 0.0,
                "{}",
                world.beyond(1, limits[1].1.capacity)
            );
        }
    }
}

/// The second limit refuses many requests. The first must lose no credit to them.
#[tokio::test(start_paused = true)]
async fn a_request_that_one_limit_refuses_costs_the_others_nothing() {
    for kind in KINDS.iter().copied() {
        let limits = [requests(6_000, 10), tokens(600_000, 1)];
        let (mut world, _servers) = world(kind, 7, 1, 3, &limits).await;
        // One of ten requests needs no tokens, and the others need more than there are.
        let asked = Cell::new(0);
        let needs = |rng: &mut fastrand::Rng| {
            let tokens = if rng.u32(0..10) == 0 { 0 } else { units(1_000) };
            asked.set(asked.get() + usize::from(tokens == 0));
            vec![(UNIT, UNIT), (tokens, tokens)]
        };
        load(&mut world, 300, (SECOND, SECOND * 40), (Skew::Even, 3), needs);
        world.run(SECOND * 40).await;
        // All requests without tokens are admitted: thirty a second, of the hundred that the first limit allows.
        let free = world.admitted.iter().filter(|(_, _, used)| used[1] == 0).count();
        assert_eq!(free, asked.get(), "{kind:?}");
        assert!((0.98..=1.01).contains(&world.ratio(1, SECOND * 10, SECOND * 40)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_limit_that_is_deleted_and_created_again_has_new_credit() {
    for kind in KINDS.iter().copied() {
        let (mut world, _servers) = world(kind, 9, 1, 3, &[requests(6_000, 10)]).await;
        load(&mut world, 300, (SECOND, SECOND * 30), (Skew::Even, 3), one);
        world.run(SECOND * 12).await;
        world.deleted = true;
        world.run(SECOND * 20).await;
        let last = world.admitted.last().map(|(at, ..)| *at);
        assert!(last < Some(SECOND * 14), "{kind:?}: {last:?}");
        world.deleted = false;
        world.run(SECOND * 30).await;
        assert!(world.ratio(0, SECOND * 24, SECOND * 30) >= 0.99, "{kind:?}");
        assert!(world.beyond(0, world.limits[0].1.capacity) <= 0.0);
    }
}

/// Each of these limits is asked for at the leader, far away, and no edge keeps credit of them.
#[tokio::test(start_paused = true)]
async fn small_limits_together_admit_what_each_allows() {
    let slots = (Limit::ConcurrentRequests, LimitSpec::concurrency(5));
    let limits = [requests(30, 60), slots, tokens(15_000, 60)];
    for kind in KINDS.iter().copied() {
        let (mut world, _servers) = world(kind, 11, 3, 2, &limits).await;
        // Three at a time, each of them before the response to the one before.
        for request in 0..60 {
            let needs = vec![(UNIT, UNIT), (UNIT, 0), (units(500), units(400))];
            let at = SECOND * 10 + SECOND * 7 * (request / 3) + SECOND / 40 * (request % 3);
            world.request(at, 2 + request as usize / 2 % 4, needs);
        }
        world.run(SECOND * 150).await;
        assert_eq!((world.admitted.len(), world.refused), (60, vec![]), "{kind:?}");
    }
}

/// The debt is larger than any bucket.
#[tokio::test(start_paused = true)]
async fn requests_that_use_more_than_a_bucket_do_not_block_others_for_ever() {
    for (per_minute, every) in [(2_000, 3), (60_000, 1)] {
        let limits = [tokens(per_minute, 60)];
        let (mut world, _) = world(Kind::Embedded, 13, 3, 1, &limits).await;
        let until = SECOND * 1_800;
        for request in 1..until.as_secs() / every {
            let needs = vec![(units(300), units(per_minute * 13 / 10))];
            world.request(SECOND * u32::try_from(request * every).unwrap(), 2, needs);
        }
        world.run(until).await;
        let ratio = world.ratio(0, SECOND * 300, until);
        println!("{per_minute} a minute: {ratio:.3}");
        assert!((0.85..=1.1).contains(&ratio), "{per_minute}: {ratio}");
    }
}
