//! All that a limit allows can be used, wherever the requests come from.

use crate::seeds;
use crate::world::{MS, Process, SECOND, World};
use quota::{LimitSpec, UNIT};
use std::time::Duration;
use types::UnixMs;
use types::intent::{Limit, Limits, OnStale};

fn requests(per_minute: u64, burst_seconds: u32) -> LimitSpec {
    LimitSpec::new(Limit::RequestsPerMinute, per_minute, burst_seconds)
}

/// Requests at `per_second`, each at the edge that `edge_at` returns.
fn load(
    world: &mut World,
    per_second: u64,
    from: Duration,
    until: Duration,
    edge_at: impl Fn(Duration, u64) -> usize,
) {
    let mut at = from;
    while at < until {
        let pause = -world.rng.f64().max(1e-9).ln() / per_second as f64;
        at += Duration::from_secs_f64(pause);
        let number = world.rng.u64(..);
        world.request(at - world.now, edge_at(at, number), UNIT);
    }
}

fn admitted_between(world: &World, from: Duration, until: Duration) -> u64 {
    world.admitted.iter().filter(|(at, ..)| (from..until).contains(at)).count() as u64
}

#[test]
fn the_admitted_rate_is_the_limit_whatever_the_skew() {
    for (regions, edges) in [(1, 1), (3, 1), (3, 4)] {
        for skew in ["even", "one", "moving"] {
            for per_minute in [600, 6_000] {
                let spec = requests(per_minute, 10);
                let mut world = World::new(1, regions, edges, spec);
                let count = regions * edges;
                let edge_at = |at: Duration, number: u64| match skew {
                    "even" => number as usize % count,
                    "one" => count - 1,
                    _ => (at.as_secs() / 10) as usize * edges % count,
                };
                load(&mut world, per_minute / 60 * 3, SECOND, SECOND * 150, edge_at);
                world.run(SECOND * 150);
                // After the burst.
                let admitted = admitted_between(&world, SECOND * 30, SECOND * 150);
                let ratio = admitted as f64 / (per_minute * 2) as f64;
                println!("{regions}x{edges} {skew} {per_minute}/min: {ratio:.4}");
                assert!((0.99..=1.01).contains(&ratio), "{regions}x{edges} {skew} {per_minute}: {ratio}");
                assert!(world.excess_over(spec.capacity, per_minute as f64) <= 0);
            }
        }
    }
}

#[test]
fn one_request_a_minute_over_twelve_edges_is_one_in_each_minute() {
    for seed in seeds(20) {
        let mut world = World::new(seed, 3, 4, requests(1, 60));
        load(&mut world, 4, SECOND, SECOND * 1_200, |_, number| number as usize % 12);
        world.run(SECOND * 1_200);
        let times: Vec<u128> = world.admitted.iter().map(|(at, ..)| at.as_millis()).collect();
        let gaps: Vec<u128> = times.windows(2).map(|pair| pair[1] - pair[0]).collect();
        assert!(gaps.iter().all(|gap| *gap >= 59_999), "two within a minute; seed {seed}: {gaps:?}");
        assert!(gaps.iter().all(|gap| *gap < 70_000), "seed {seed}: {gaps:?}");
        let in_minute = |minute: u128| times.iter().filter(|time| **time / 60_000 == minute).count();
        let empty: Vec<u128> = (1..20).filter(|minute| in_minute(*minute) == 0).collect();
        assert!(empty.windows(2).all(|pair| pair[0] + 1 < pair[1]), "seed {seed}: empty {empty:?}");
    }
}

#[test]
fn credit_follows_the_requests_within_three_seconds() {
    let mut worst = Duration::ZERO;
    for seed in seeds(50) {
        let mut world = World::new(seed, 3, 3, requests(6_000, 10));
        let edge_at =
            |at: Duration, number: u64| (number % 3) as usize + if at < SECOND * 60 { 0 } else { 6 };
        load(&mut world, 300, SECOND, SECOND * 90, edge_at);
        world.run(SECOND * 90);
        // The time after which each second has what the limit allows.
        let moved = (0..300)
            .map(|tenth| SECOND * 60 + MS * 100 * tenth)
            .rfind(|from| {
                *from + SECOND < SECOND * 85 && admitted_between(&world, *from, *from + SECOND) < 90
            })
            .map_or(Duration::ZERO, |from| from + MS * 100 - SECOND * 60);
        worst = worst.max(moved);
    }
    println!("worst: {worst:?}");
    assert!(worst <= SECOND * 3, "{worst:?}");
}

#[test]
fn the_loss_of_a_region_refuses_nothing_below_seven_tenths_of_the_limit() {
    for lost in 0..3 {
        for seed in seeds(30) {
            let mut world = World::new(seed, 3, 3, requests(6_000, 60));
            // All requests come to the region that is lost, or they are even.
            let is_even = seed % 2 == 0;
            let edge_at = |at: Duration, number: u64| {
                let before = if is_even { number as usize % 9 } else { lost * 3 + number as usize % 3 };
                if at < SECOND * 90 || before / 3 != lost { before } else { (before + 3) % 9 }
            };
            load(&mut world, 70, SECOND, SECOND * 150, edge_at);
            world.run(SECOND * 90);
            for process in world.inside(lost) {
                world.kill(process);
            }
            world.run(SECOND * 96);
            // Elections of this world have no bound, and buckets bridge only a usual one.
            if world.leader.is_none() {
                continue;
            }
            world.run(SECOND * 150);
            // Buckets are empty at first.
            let refused = world.refused.iter().filter(|(at, _)| *at > SECOND * 60).collect::<Vec<_>>();
            assert!(refused.is_empty(), "region {lost}, seed {seed}: {} {:?}", refused.len(), refused[0]);
        }
    }
}

/// The edge of the dead voter asks a distant one, whose own edge is back for more a millisecond after each rejection.
#[test]
fn under_a_flood_distant_edges_get_credit_too() {
    // A limit that is split, of which five sixths are left, and a small one.
    for (seed, (burst_seconds, left)) in seeds(30).zip([(6, 250), (1, 300)].into_iter().cycle()) {
        let spec = requests(600, burst_seconds);
        let mut world = World::new(seed, 3, 1, spec);
        load(&mut world, 1_500, SECOND, SECOND * 60, |_, number| number as usize % 3);
        world.run(SECOND * 10);
        world.kill(Process::Voter(world.leader.unwrap()));
        world.run(SECOND * 60);
        let admitted = [0, 1, 2].map(|edge| {
            world.admitted.iter().filter(|(at, by, _)| *by == edge && *at >= SECOND * 30).count()
        });
        assert!(admitted.iter().all(|count| *count >= 45), "seed {seed}: {admitted:?}");
        assert!(admitted.iter().sum::<usize>() >= left - 5, "seed {seed}: {admitted:?}");
        let (bucket, per_minute) = world.allowance(UNIT);
        assert!(world.excess_over(bucket, per_minute) <= 0, "seed {seed}");
    }
}

#[test]
fn edges_alone_continue_with_their_shares() {
    let mut world = World::new(3, 3, 3, requests(6_000, 60));
    load(&mut world, 40, SECOND, SECOND * 400, |_, number| number as usize % 9);
    world.run(SECOND * 70);
    for voter in 0..3 {
        world.kill(Process::Voter(voter));
    }
    world.run(SECOND * 400);
    // The shares are half of the limit, fifty a second in all, and forty are asked for.
    assert!(world.refused.iter().all(|(at, _)| *at < SECOND * 20), "{:?}", world.refused.last());
}

/// Three regions get twice the limit of a hundred a second, evenly, and their voters are dead from 70 s on. Returns the
/// fraction of the limit that was admitted from 80 s to 130 s.
fn usable_without_voters(on_stale: OnStale, change: impl Fn(&mut World)) -> (World, f64) {
    let mut world = World::new(3, 3, 3, requests(6_000, 10));
    world.on_stale = on_stale;
    load(&mut world, 200, SECOND, SECOND * 200, |_, number| number as usize % 9);
    world.run(SECOND * 70);
    (0..3).for_each(|voter| world.kill(Process::Voter(voter)));
    change(&mut world);
    world.run(SECOND * 130);
    let admitted = admitted_between(&world, SECOND * 80, SECOND * 130);
    (world, admitted as f64 / 5_000.0)
}

#[test]
fn with_hold_all_of_a_limit_is_usable_while_there_can_be_no_leader() {
    let (mut world, held) = usable_without_voters(OnStale::Hold, |_| {});
    assert!((0.99..=1.01).contains(&held), "{held}");
    // The voters come back while all edges ask for credit.
    (0..3).for_each(|voter| world.start(Process::Voter(voter)));
    world.run(SECOND * 200);
    let allowed = world.allowance(UNIT);
    assert!(world.excess_over(allowed.0, allowed.1) <= 0, "{allowed:?}");
    let seconds: Vec<u64> =
        (130..200).map(|at| admitted_between(&world, SECOND * at, SECOND * (at + 1))).collect();
    println!("each second after their return: {seconds:?}");
    assert!(seconds[10..].iter().sum::<u64>() >= 5_940, "{seconds:?}");

    let (_, floor) = usable_without_voters(OnStale::Floor, |_| {});
    assert!((0.49..=0.51).contains(&floor), "{floor}");
    // Hosts that are gone, or a cut: no connection is refused.
    let (_, silent) = usable_without_voters(OnStale::Hold, |world| {
        for edge in 0..9 {
            (0..3).for_each(|voter| assert!(world.cut.insert((Process::Voter(voter), Process::Edge(edge)))));
        }
    });
    assert!((0.49..=0.51).contains(&silent), "{silent}");
    // A single voter that lives cannot lead, and must not keep the edges from their shares.
    let (_, one_lives) = usable_without_voters(OnStale::Hold, |world| world.start(Process::Voter(1)));
    assert!((0.99..=1.01).contains(&one_lives), "{one_lives}");
}

#[test]
fn without_a_leader_one_of_three_edges_can_use_a_third_with_hold_and_a_sixth_with_floor() {
    for (on_stale, per_second) in [(OnStale::Hold, 4), (OnStale::Floor, 2)] {
        for first_dead in [0, 1] {
            let mut world = World::new(3, 3, 1, requests(720, 10));
            world.on_stale = on_stale;
            load(&mut world, 24, SECOND, SECOND * 100, |_, _| 0);
            world.run(SECOND * 30);
            (first_dead..3).for_each(|voter| world.kill(Process::Voter(voter)));
            world.run(SECOND * 100);
            let admitted = admitted_between(&world, SECOND * 50, SECOND * 100);
            assert!(admitted.abs_diff(per_second * 50) <= 2, "{on_stale:?}, {first_dead} alive: {admitted}");
        }
    }
}

#[test]
fn a_region_behind_a_cut_has_its_share_of_small_limits() {
    let mut world = World::new(4, 3, 3, requests(48, 60));
    load(&mut world, 2, SECOND, SECOND * 150, |_, number| 6 + number as usize % 3);
    world.run(SECOND * 30);
    // No connection is refused, and the region's voter lives.
    world.cut_region(2);
    world.run(SECOND * 150);
    // A sixth of the limit is eight a minute.
    let admitted = admitted_between(&world, SECOND * 60, SECOND * 150);
    assert!((10..=14).contains(&admitted), "{admitted}");
}

#[test]
fn slots_are_used_wherever_requests_come_and_never_twice() {
    for slots in [1, 7, 60, 300] {
        for skew in ["even", "one", "moving"] {
            let mut world = World::new(slots, 3, 3, LimitSpec::concurrency(slots));
            world.request_time = SECOND * 2;
            let edge_at = |at: Duration, number: u64| match skew {
                "even" => number as usize % 9,
                "one" => 4,
                _ => (at.as_secs() / 10) as usize * 3 % 9 + number as usize % 3,
            };
            // Three times as many as there are slots.
            load(&mut world, (slots * 3 / 2).max(2), SECOND * 5, SECOND * 65, edge_at);
            world.run(SECOND * 65);
            let admitted = admitted_between(&world, SECOND * 15, SECOND * 65);
            let possible = slots * 50 / 2;
            let ratio = admitted as f64 / possible as f64;
            println!("{slots} slots, {skew}: {ratio:.3} of what is possible");
            assert!(world.most_running <= UNIT * slots as i64, "{slots} {skew}: {}", world.most_running);
            assert!(ratio > if slots < 60 { 0.4 } else { 0.8 }, "{slots} {skew}: {ratio}");
        }
    }
}

#[test]
fn slots_stay_taken_while_leaders_change() {
    for slots in [10, 300] {
        let mut world = World::new(slots, 3, 3, LimitSpec::concurrency(slots));
        // Longer than the test.
        world.request_time = SECOND * 1_000;
        load(&mut world, slots, SECOND * 5, SECOND * 20, |_, number| number as usize % 3);
        world.run(SECOND * 20);
        assert!(world.running > UNIT * slots as i64 * 9 / 10, "{} of {slots}", world.running / UNIT);
        // Nothing changes for so long that no process would report anything.
        world.depose(0);
        load(&mut world, slots, SECOND * 30, SECOND * 40, |_, number| 3 + number as usize % 3);
        world.run(SECOND * 50);
        assert!(world.running <= UNIT * slots as i64, "{} of {slots}", world.running / UNIT);
    }
}

#[test]
fn requests_are_admitted_one_after_the_other_while_the_bucket_lasts() {
    for seed in seeds(200) {
        let mut world = World::new(seed, 3, 1, requests(60, 10));
        for number in 0..9_u32 {
            world.request(SECOND * 30 + MS * (25 * number), 0, UNIT);
        }
        world.run(SECOND * 40);
        assert_eq!(world.refused, [], "seed {seed}");
    }
}

#[test]
fn a_daily_limit_is_used_up_and_not_exceeded_wherever_requests_come() {
    for (tokens, need) in [(500, 85), (50_000, 400), (2_000_000, 900)] {
        let limits = Limits { tokens_per_day: Some(tokens), ..Limits::default() };
        let spec = LimitSpec::from_limits(&limits, Limit::TokensPerDay, UnixMs(1_795_237_200_000)).unwrap();
        for pause in [30, 400] {
            let mut world = World::new(tokens + pause, 3, 3, spec);
            let requests = tokens / need * 2 + 20;
            for number in 0..requests {
                let edge = world.rng.usize(0..9);
                world.request(SECOND * 5 + MS * (pause * number) as u32, edge, UNIT * need as i64);
            }
            world.run(SECOND * 10 + MS * (pause * requests) as u32);
            let used: i64 = world.admitted.iter().map(|(.., need)| need).sum();
            let ratio = used as f64 / spec.capacity as f64;
            println!(
                "{tokens} a day, {need} each {pause} ms: {ratio:.3} of it, {} drawn",
                world.drawn.values().sum::<i64>() / UNIT
            );
            assert!(used <= spec.capacity && ratio > 0.8, "{tokens} {need} {pause}: {ratio}");
        }
    }
}

#[test]
fn a_day_that_begins_at_different_times_on_different_clocks_adds_no_credit() {
    let limits = Limits { tokens_per_day: Some(200_000), ..Limits::default() };
    let spec = LimitSpec::from_limits(&limits, Limit::TokensPerDay, UnixMs(1_795_237_200_000)).unwrap();
    for seed in seeds(20) {
        let mut world = World::new(seed, 3, 3, spec);
        world.midnight = Some(SECOND * 60);
        // More than twice each day's amount, in the minute before midnight and in the minute after it.
        for number in 0..750 {
            let edge = world.rng.usize(0..9);
            world.request(SECOND * 2 + MS * (155 * number), edge, UNIT * 1_200);
        }
        world.run(SECOND * 130);
        let used: i64 = world.admitted.iter().map(|(.., need)| need).sum();
        let ratio = used as f64 / (2 * spec.capacity) as f64;
        // Credit of a day that is over is lost: here some seconds of a demand that uses a day up in one minute.
        assert!((0.7..=1.0).contains(&ratio), "seed {seed}: {ratio} of two days, drawn {:?}", world.drawn);
    }
}

/// Clients plan with the number in `x-ratelimit-remaining-tokens`.
#[test]
fn one_request_may_take_all_that_clients_are_told_is_left() {
    let tokens = LimitSpec::new(Limit::TokensPerMinute, 60_000, 60);
    for (seed, percent) in (0..).zip([20, 40, 60, 80, 85, 99, 100]) {
        for edge in 0..3 {
            let mut world = World::new(seed, 3, 1, tokens);
            world.run(SECOND * 90);
            let need = tokens.capacity / 100 * percent;
            world.request(MS, edge, need);
            // The rest is there at once too, wherever it is asked for, and nothing beyond it.
            for number in 0..200_u32 {
                world.request(SECOND / 2 + MS * number, number as usize % 3, tokens.capacity / 100);
            }
            world.run(SECOND * 92);
            assert_eq!(world.admitted.first().map(|first| first.2), Some(need), "{percent} % at edge {edge}");
            let used: i64 = world.admitted.iter().map(|(.., need)| need).sum();
            assert!(used > tokens.capacity * 95 / 100, "{percent} % at edge {edge}: {used}");
            assert!(world.excess_over(tokens.capacity, 60_000.0) <= 0, "{percent} % at edge {edge}: {used}");
        }
    }
}

#[test]
fn a_large_request_is_admitted_after_the_time_that_it_was_told() {
    let tokens = LimitSpec::new(Limit::TokensPerMinute, 60_000, 60);
    for (seed, used) in (0..).zip([10, 30, 50, 90]) {
        for percent in [30, 60, 95] {
            let mut world = World::new(seed, 3, 1, tokens);
            world.run(SECOND * 90);
            world.request(MS, 0, tokens.capacity / 100 * used);
            let need = tokens.capacity / 100 * percent;
            world.request(SECOND, 1, need);
            world.run(SECOND * 92);
            let missing = (used + percent - 100) as f64 * 0.6;
            let mut waited = 0.0;
            while world.admitted.len() < 2 {
                let (left, wait) = world.told.expect("a refusal says when to retry");
                assert!(left.is_none_or(|left| left < need), "{used} % used, {percent} %: {left:?}");
                waited += wait.as_secs_f64();
                let now = world.now;
                world.request(wait, 1, need);
                world.run(now + wait + SECOND / 2);
                assert!(
                    waited < missing.max(0.0) + 6.0,
                    "{used} % used, {percent} %: {waited} s, not {missing}"
                );
            }
            assert!(world.excess_over(tokens.capacity, 60_000.0) <= 0, "{used} % used, {percent} %");
        }
    }
}
