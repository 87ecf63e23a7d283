//! Small limits are as good as large ones, at drawn distances and under drawn traffic.

use crate::world::{MS, Process, SECOND, World};
use crate::{is_long, seeds};
use quota::{Credit, LimitSpec, UNIT};
use std::time::Duration;
use types::UnixMs;
use types::intent::{Limit, Limits};

/// Buckets are full by then.
const START: Duration = Duration::from_secs(65);

type Draw = fn(&mut fastrand::Rng) -> LimitSpec;

/// These worlds run for many minutes each.
fn small_seeds(count: u64) -> std::ops::Range<u64> {
    0..if is_long() { count } else { count / 10 }
}

/// Three regions up to 400 ms apart, in every fourth world all that far, with one or two edges each.
fn world(seed: u64, spec: Draw) -> World {
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut world = World::new(seed, 3, if seed % 3 == 2 { 2 } else { 1 }, spec(&mut rng));
    for pair in [(0, 1), (0, 2), (1, 2)] {
        world.round_trips.insert(pair, MS * if seed.is_multiple_of(4) { 400 } else { rng.u32(2..=400) });
    }
    world
}

/// 1 to 59 requests a minute, or the tokens of as many requests.
fn per_minute(rng: &mut fastrand::Rng) -> LimitSpec {
    let most = if rng.bool() { 5 } else { 59 };
    match (rng.u64(1..=most), rng.u32(0..4)) {
        (count, 0) => LimitSpec::new(Limit::TokensPerMinute, count * 300, 60),
        (count, _) => LimitSpec::new(Limit::RequestsPerMinute, count, 60),
    }
}

fn slots(rng: &mut fastrand::Rng) -> LimitSpec {
    let most = if rng.bool() { 3 } else { 20 };
    LimitSpec::concurrency(rng.u64(1..=most))
}

/// What a request needs on average.
fn usual_need(spec: &LimitSpec) -> Credit {
    if spec.capacity > 60 * UNIT { 300 * UNIT } else { UNIT }
}

fn need(world: &mut World) -> Credit {
    match usual_need(&world.spec) {
        UNIT => UNIT,
        usual => world.rng.i64(usual / 2..usual * 3 / 2).min(world.spec.capacity),
    }
}

fn pause(world: &mut World, per_second: f64) -> Duration {
    Duration::from_secs_f64(-world.rng.f64().max(1e-9).ln() / per_second)
}

/// Random requests at up to 90 % of the rate, without those that one bucket at no distance would reject if it were
/// refilled at 95 % of the rate. They go to one edge, or to all.
fn stay_below(world: &mut World, until: Duration) {
    let LimitSpec { per_minute, capacity, .. } = world.spec;
    let rate = per_minute as f64 / 60.0;
    let per_second = rate / usual_need(&world.spec) as f64 * (0.3 + 0.6 * world.rng.f64());
    let edges = world.edges.len();
    let only = world.rng.bool().then(|| world.rng.usize(0..edges));
    let (mut at, mut level) = (START, capacity as f64);
    while at < until {
        let (pause, need) = (pause(world, per_second), need(world));
        (at, level) = (at + pause, (level + pause.as_secs_f64() * rate * 0.95).min(capacity as f64));
        if level >= need as f64 {
            level -= need as f64;
            let edge = only.unwrap_or_else(|| world.rng.usize(0..edges));
            world.request(at - world.now, edge, need);
        }
    }
}

/// As many clients as there are slots. Each sends its next request to any edge as soon as the last one has ended.
fn use_all_slots(world: &mut World) {
    world.request_time = MS * world.rng.u32(50..5_000);
    world.next_request_within = Some(MS * if world.rng.bool() { 1 } else { 2_000 });
    (0..world.spec.capacity / UNIT).for_each(|_| world.request(START - world.now, 0, UNIT));
}

/// Runs until `until`, with a change of leader about once a minute.
fn run_with_handovers(world: &mut World, until: Duration) {
    while world.now < until {
        let next = world.now + MS * world.rng.u32(30_000..90_000);
        world.run(next.min(until));
        // The end may come in the middle of the previous change.
        let Some(leader) = world.leader else { continue };
        let to = (leader + world.rng.usize(1..3)) % 3;
        world.lead(to);
    }
}

fn assert_not_exceeded(world: &World, seed: u64) {
    let LimitSpec { capacity, per_minute, .. } = world.spec;
    let excess = if world.spec.is_concurrency() {
        world.most_running - capacity
    } else {
        world.excess_over(capacity, (per_minute / UNIT) as f64)
    };
    assert!(excess <= 0, "seed {seed}: {excess} beyond {:?}", world.spec);
    assert!(world.waits.iter().all(|wait| *wait <= SECOND), "seed {seed}");
}

#[test]
fn demand_below_a_small_limit_is_admitted_everywhere_and_over_changes_of_leader() {
    let sixty = |_: &mut fastrand::Rng| LimitSpec::new(Limit::RequestsPerMinute, 60, 60);
    for (name, spec, count) in
        [("per minute", per_minute as Draw, 200), ("slots", slots, 100), ("60", sixty, 20)]
    {
        for changes_leader in [false, true] {
            let (mut refused, mut all) = (0, 0);
            for seed in small_seeds(count) {
                let mut world = world(seed, spec);
                let until = START + SECOND * 240;
                if world.spec.is_concurrency() {
                    use_all_slots(&mut world);
                } else {
                    stay_below(&mut world, until);
                }
                if changes_leader {
                    run_with_handovers(&mut world, until);
                } else {
                    world.run(until);
                }
                assert_not_exceeded(&world, seed);
                // A change of leader costs a bucket the refills of a second or two.
                let allowed = world.waits.len() / 100 + usize::from(changes_leader);
                assert!(
                    world.spec.is_split || world.refused.len() <= allowed,
                    "{name}, seed {seed}: {:?}",
                    world.refused
                );
                (refused, all) = (refused + world.refused.len(), all + world.waits.len());
            }
            println!("{name}, changes of leader: {changes_leader}: {refused} of {all} refused");
            assert!(refused * 100 <= all, "{name}: {refused} of {all}");
        }
    }
}

/// One edge gets 2 to 10 times what the limit allows, and each other edge 1/16 to all of that. Returns for each edge
/// how many requests it admitted, and how many are its share.
fn flood(world: &mut World, allowed_per_second: f64, time: Duration) -> Vec<(f64, f64)> {
    let (settled, edges) = (START * 2, world.edges.len());
    let flood = (allowed_per_second * (2.0 + 8.0 * world.rng.f64())).max(0.5);
    let flooded = world.rng.usize(0..edges);
    let (mut sent, mut admitted) = (vec![0.0; edges], vec![0.0; edges]);
    for (edge, sent) in sent.iter_mut().enumerate() {
        let per_second = flood / if edge == flooded { 1.0 } else { f64::from(world.rng.u32(1..=16)) };
        let mut at = START + pause(world, per_second);
        while at < settled + time {
            let need = need(world);
            world.request(at, edge, need);
            *sent += if at >= settled { need as f64 } else { 0.0 };
            at += pause(world, per_second);
        }
    }
    world.run(settled + time);
    for (_, edge, need) in world.admitted.iter().filter(|(at, ..)| *at >= settled) {
        admitted[*edge] += *need as f64 / usual_need(&world.spec) as f64;
    }
    let ratio = admitted.iter().sum::<f64>() / sent.iter().sum::<f64>();
    admitted.into_iter().zip(sent).map(|(admitted, sent)| (admitted, sent * ratio)).collect()
}

#[test]
fn above_a_small_limit_each_edge_gets_its_share_of_the_demand() {
    for (name, spec) in [("per minute", per_minute as Draw), ("slots", slots)] {
        let (mut worst, mut least_used) = (0.0_f64, 1.0_f64);
        for seed in small_seeds(60) {
            let mut world = world(seed, spec);
            world.request_time = MS * world.rng.u32(500..5_000);
            let (allowed_per_second, count) = match world.spec {
                spec if spec.is_rate() => (spec.per_minute as f64 / usual_need(&spec) as f64 / 60.0, 600.0),
                // Who waits when a slot becomes free is a matter of luck, which takes longer to even out.
                spec => ((spec.capacity / UNIT) as f64 / world.request_time.as_secs_f64(), 2_000.0),
            };
            let seconds_max = if is_long() || !world.spec.is_rate() { 7_200.0 } else { 600.0 };
            let seconds = f64::min(count / allowed_per_second, seconds_max);
            let edges = flood(&mut world, allowed_per_second, Duration::from_secs_f64(seconds));
            assert_not_exceeded(&world, seed);
            for (admitted, share) in &edges {
                // Requests are admitted whole.
                assert!((admitted - share).abs() <= share / 5.0 + 2.0, "{name}, seed {seed}: {edges:.0?}");
                worst = worst.max(if *share >= 20.0 { (admitted / share - 1.0).abs() } else { 0.0 });
            }
            let used =
                edges.iter().map(|(admitted, _)| admitted).sum::<f64>() / (seconds * allowed_per_second);
            least_used = least_used.min(used);
            assert!(used > if world.spec.is_rate() { 0.8 } else { 0.5 }, "{name}, seed {seed}: {used}");
        }
        println!(
            "{name}: shares are off by {worst:.3} at most, {least_used:.3} of the limit is used at least"
        );
    }
}

#[test]
fn a_leader_that_is_lost_leaves_small_limits_as_they_were() {
    for seed in seeds(100) {
        let mut world = world(seed, per_minute);
        let need = usual_need(&world.spec);
        let (count, is_used) = (world.spec.capacity / need, seed % 5 > 1);
        // The leader's edge uses the burst up, or tries to, around the time of the loss.
        let used_at = START + MS * world.rng.u32(500..750);
        (0..count).filter(|_| is_used).for_each(|_| world.request(used_at, 0, need));
        world.run(START + MS * 700);
        if world.rng.bool() {
            world.inside(0).into_iter().for_each(|process| world.kill(process));
        } else {
            world.cut_region(0);
        }
        while world.leader.is_none_or(|leader| leader == 0) {
            world.run(world.now + SECOND);
        }
        let edge = world.edges.len() - 1;
        (0..count).for_each(|_| world.request(SECOND * 3, edge, need));
        world.run(world.now + SECOND * 5);
        assert_not_exceeded(&world, seed);
        let admitted = world.admitted.len() as i64;
        assert!(is_used || admitted >= count * 3 / 4, "seed {seed}: {admitted} of {count}");
    }
}

#[test]
fn an_edge_whose_voter_is_dead_can_use_small_limits_and_days() {
    let day = |_: &mut fastrand::Rng| {
        let limits = Limits { tokens_per_day: Some(90_000), ..Limits::NONE };
        LimitSpec::from_limits(&limits, Limit::TokensPerDay, UnixMs(0)).unwrap()
    };
    for (name, spec) in [("per minute", per_minute as Draw), ("slots", slots), ("days", day)] {
        let (mut refused, mut all) = (0, 0);
        for seed in small_seeds(60) {
            let mut world = world(seed, spec);
            world.run(SECOND * 10);
            world.kill(Process::Voter(1));
            let orphan = world.edges.len() / 3;
            match world.spec {
                spec if spec.is_rate() => stay_below(&mut world, START * 2),
                spec if spec.is_concurrency() => use_all_slots(&mut world),
                _ => (0..150).for_each(|at| world.request(START + MS * 300 * at, orphan, 300 * UNIT)),
            }
            world.run(START * 2);
            assert_not_exceeded(&world, seed);
            (refused, all) = (refused + world.refused.len(), all + world.waits.len());
        }
        println!("{name}: {refused} of {all} refused");
        assert!(refused * 100 <= all, "{name}: {refused} of {all}");
    }
}

#[test]
fn the_first_request_for_many_slots_is_admitted_far_from_the_leader() {
    for changes_leader in [false, true] {
        let mut world = world(0, |_| LimitSpec::concurrency(200));
        world.run(START);
        world.lead(usize::from(changes_leader));
        world.request(MS * 700, 1, UNIT);
        world.run(START + SECOND * 2);
        assert_eq!(world.admitted.len(), 1, "change of leader: {changes_leader}");
    }
}

#[test]
fn a_request_waits_two_round_trips_at_most_and_not_at_all_without_voters() {
    for (round_trip, longest) in [(20, 300), (250, 500), (700, 1_000)] {
        let mut world = World::new(1, 2, 1, LimitSpec::concurrency(1));
        world.round_trips.insert((0, 1), MS * round_trip);
        world.request_time = SECOND * 1_000;
        (10..20).for_each(|at| world.request(SECOND * at, at as usize % 2, UNIT));
        (25..30).for_each(|at| world.request(SECOND * at, at as usize % 2, UNIT));
        world.run(SECOND * 22);
        (0..2).for_each(|voter| world.kill(Process::Voter(voter)));
        world.run(SECOND * 32);
        let waits = world.waits;
        let expected = MS * longest * 9 / 10..=MS * (longest + 5);
        assert!(waits[1..10].iter().all(|wait| expected.contains(wait)), "{round_trip} ms: {waits:?}");
        assert_eq!(waits[10..], [Duration::ZERO; 5]);
    }
}
