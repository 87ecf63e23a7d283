//! Engines, agents, edges and clients that misbehave, drawn from a seed and combined with rollouts, budgets, drains and
//! lost regions. The test names no case: [`promises`] checks what must hold in all of them.
//!
//! Time passes in seconds. [`world`] runs the planner and the judge, and [`requests`] sends traffic through each edge.

mod promises;
mod requests;
mod world;

use fastrand::Rng;
use fleet_model::name;
use requests::Prompt;
use types::fleet::{Inventory, Occupancy, Phase};
use world::{Flaw, REGIONS, World};

#[test]
fn no_promise_breaks_while_parts_lie() {
    let seeds = match std::env::var("RHUMB_TEST_SEED") {
        Ok(seed) => vec![seed.parse().unwrap()],
        Err(_) => (0..if std::env::var_os("RHUMB_LONG").is_some() { 1_000 } else { 20 }).collect(),
    };
    let broken =
        Vec::from_iter(seeds.into_iter().filter(|seed| std::panic::catch_unwind(|| run(*seed)).is_err()));
    assert!(broken.is_empty(), "repeat with RHUMB_TEST_SEED: {broken:?}");
}

fn run(seed: u64) {
    let mut rng = Rng::with_seed(seed);
    let mut world = World::new(seed, &mut rng);
    world.run(60);
    for _ in 0..rng.u8(2..=8) {
        disturb(&mut world, &mut rng);
        world.run(rng.choice([0, 2, 15, 60, 150]).unwrap());
    }
    world.calm();
    world.settle();
}

fn disturb(world: &mut World, rng: &mut Rng) {
    let (at, flaws) = (
        rng.usize(..REGIONS.len()),
        [Flaw::Fails, Flaw::FailsSome, Flaw::Stalls, Flaw::Slow, Flaw::NeverStops],
    );
    let (region, flaw) = (REGIONS[at], rng.choice(flaws).filter(|_| rng.u8(..3) > 0));
    let node = name(&format!("{region}/n{}", rng.usize(..2)));
    let what = match rng.u8(..18) {
        0..=2 => world.start_rollout(flaw),
        3 => world.deploy_version(flaw.and(Some(Flaw::Fails))),
        4 => world.spoil_new_version(rng.choice([Flaw::Fails, Flaw::Stalls]).unwrap()),
        5 => world.spoil_replica(rng, [Flaw::Fails, Flaw::Stalls][at]),
        6 => world.kill_replica(rng),
        7..=9 => {
            let prompt = rng.choice([Prompt::TooLong, Prompt::Provoking, Prompt::Fatal]).unwrap();
            world.edges[at].nuisance = Some(prompt);
            format!("a tenant in {region} repeats a prompt: {prompt:?}")
        }
        10 | 11 if world.fleet.agents.values().all(|agent| agent.tamper.is_none()) => {
            let (what, lie) = rng.choice(LIES).unwrap();
            world.fleet.agents.get_mut(&node).unwrap().tamper = Some(lie);
            format!("{node} claims {what}")
        }
        12 => {
            world.unreachable.insert(node.clone());
            format!("no edge reaches {node}")
        }
        13 if world.edges.iter().all(|edge| !edge.is_cut_off) => {
            world.edges[at].is_cut_off = true;
            format!("the edge in {region} reaches nobody")
        }
        14 => world.drain(&if rng.bool() { region.to_owned() } else { node.to_string() }),
        15 => {
            let agents = world.fleet.agents.iter_mut().filter(|(key, _)| key.region.as_str() == region);
            agents.for_each(|(_, agent)| agent.is_down = true);
            format!("{region} is lost")
        }
        16 => world.spoil_replica(rng, Flaw::FailsSome),
        // Most peers must be well, or there is nothing to compare with.
        17 if !world.flawed_replicas.values().any(|it| *it == Flaw::Slow) => {
            world.spoil_replica(rng, Flaw::Slow)
        }
        _ => return,
    };
    world.note(what);
}

type Lie = fn(&mut Inventory);

const LIES: [(&str, Lie); 5] = [
    ("huge queues", |it| {
        it.replicas.iter_mut().for_each(|it| it.load = Occupancy { running: 9_000, queued: 9_000 });
    }),
    ("one slot", |it| it.replicas.iter_mut().for_each(|it| it.load = Occupancy { running: 1, queued: 50 })),
    ("no load", |it| it.replicas.iter_mut().for_each(|it| it.load = Occupancy::default())),
    ("that its starts are done", |it| {
        it.replicas
            .iter_mut()
            .filter(|it| it.phase == Phase::Starting)
            .for_each(|it| it.phase = Phase::Serving);
    }),
    ("that its engines have failed", |it| {
        it.replicas
            .iter_mut()
            .filter(|it| it.phase == Phase::Serving)
            .for_each(|it| it.phase = Phase::Failed);
    }),
];
