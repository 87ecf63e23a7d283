//! Throws faults and edits at two models. The world checks the limits in each round; here, the planner must recover
//! and then stop writing.

use crate::scalers::{AWS, GROUPS, PODS};
use crate::world::{CHAT, World, name};
use fastrand::Rng;
use std::collections::BTreeMap;
use types::intent::{Fixed, Hardware, Placement};
use types::{ModelName, Money, Priority, UnixMs};

const REGIONS: [&str; 3] = ["us", "eu", "ap"];
const MODELS: [&str; 2] = [CHAT, "code"];
const NODES: usize = 3;
const SETTLED: [&str; 5] = ["serving", "standby", "asleep", "faulty-gpu", "displaced"];

#[test]
fn after_any_faults_and_edits_the_fleet_converges_and_rests() {
    // With this seed, one write drains a lost replica and starts its replacement.
    converges(cluster, &[112]);
}

#[test]
fn so_does_one_with_kinds_of_hardware_shares_and_too_few_gpus() {
    // With 68, the margin for bursts still falls long after the last fault. With 222, two kinds suit the last free GPU.
    // With 285, the budget is lowered while replicas wait for the GPUs of another model.
    converges(mixed_cluster, &[68, 222, 285]);
}

/// The short form runs `hard_seeds` besides the first few.
fn converges(cluster: fn(&mut Rng) -> World, hard_seeds: &[u64]) {
    let seeds = match std::env::var("RHUMB_TEST_SEED") {
        Ok(seed) => vec![seed.parse().unwrap()],
        Err(_) if std::env::var_os("RHUMB_LONG").is_some() => (0..400).collect(),
        Err(_) => (0..8).chain(hard_seeds.iter().copied()).collect(),
    };
    for seed in seeds {
        eprintln!("RHUMB_TEST_SEED={seed}");
        let mut rng = Rng::with_seed(seed);
        let mut world = cluster(&mut rng);
        for _ in 0..60 {
            disturb(&mut world, &mut rng);
            world.run(rng.choice([0, 1, 3, 15, 40, 150]).unwrap());
        }
        calm(&mut world);
        world.run(3_000);
        assert_rests(&mut world);

        assert_converged(&world);
    }
}

fn cluster(rng: &mut Rng) -> World {
    let mut world = World::with_nodes(&REGIONS[..2], NODES, 4);
    world.lag = rng.usize(..=2);
    world.cloud("ap");
    world.put("policy", "name = 'european'\nregions = ['eu']");
    let agents = "{ region = 'us', price_per_hour = '2' }, { region = 'eu', price_per_hour = '3' }";
    let scaler = rng.choice([PODS, GROUPS, AWS]).unwrap();
    let scaling = "scaling = { max = 8, scale_down_seconds = 100, idle_seconds = 200 }";
    world.deploy(&format!(
        "placements = [{agents}, {{ region = 'ap', price_per_hour = '1', scaler = {scaler} }}]\n{scaling}"
    ));
    let nodes = rng.u8(1..=2);
    world.deploy(&format!(
        "model = 'code'\nplacements = [{agents}]\nneeds = {{ gpus = 2, memory_gib = 100, nodes = {nodes} }}\n{scaling}"
    ));
    world
}

/// `chat` has up to three kinds in a region, and competes with `code` and a small model that is always in demand.
fn mixed_cluster(rng: &mut Rng) -> World {
    let mut world = cluster(rng);
    world.traffic.holds_when_full = rng.bool();
    for region in &REGIONS[..2] {
        world.agent(&format!("{region}/n0")).inventory.labels.insert("market".into(), "spot".into());
        world.agent(&format!("{region}/n2")).inventory.gpus.iter_mut().for_each(|gpu| gpu.is_foreign = true);
    }
    world.edit(|deployment| {
        let mut spot = Hardware { slots: Some(rng.u32(2..20)), ..Hardware::named(name("spot")) };
        spot.needs.labels.insert("market".into(), "spot".into());
        let mut shared = Hardware { slots: Some(4), ..Hardware::named(name("shared")) };
        shared.needs.gpu_share_mib = Some(30_000);
        for (region, kind) in [("us", "spot"), ("eu", "spot"), ("us", "shared"), ("ap", "shared")] {
            let price_per_hour = Some(Money(rng.u64(1..4) * Money::UNIT.0));
            let placement = Placement::per_node(name(region), 0);
            deployment.placements.push(Placement { hardware: Some(name(kind)), price_per_hour, ..placement });
        }
        deployment.hardware = vec![spot, shared];
        deployment.scaling.as_mut().unwrap().priority = rng.u32(..2);
    });
    world.deploy("model = 'small'\nneeds = { gpus = 1, gpu_share_mib = 20000 }\nplacements = [{ region = 'us' }]\nscaling.max = 4");
    world.load_of("small", "us", &[], Priority::Standard, 1);
    world
}

fn disturb(world: &mut World, rng: &mut Rng) {
    let region = rng.choice(REGIONS).unwrap();
    let node = format!("{}/n{}", REGIONS[rng.usize(..2)], rng.usize(..NODES));
    let is_on = rng.u8(..3) == 0;
    match rng.u8(..22) {
        0..=4 => {
            let regions: &[&str] = if rng.u8(..4) == 0 { &["eu"] } else { &[] };
            let priority = rng.choice([Priority::Standard, Priority::Batch]).unwrap();
            world.load_of(rng.choice(MODELS).unwrap(), region, regions, priority, rng.u32(..3));
        }
        5..=9 => edit(world, rng),
        10 => world.agent(&node).is_down = is_on,
        11 => world.agent(&node).is_silent = is_on,
        12 => world.agent(&node).hangs = is_on,
        13 => world.agent(&node).crash_engines(),
        14 => world.agent(&node).inventory.gpus[rng.usize(..4)].fault = Some("XID 48".to_owned()),
        15 => world.agents_in(region).for_each(|agent| agent.is_down = is_on),
        16 => {
            let scope = if rng.bool() { region } else { &node };
            if is_on {
                world.put("drain", &format!("scope = '{scope}'"));
            } else {
                world.delete(&format!("drain/{scope}"));
            }
        }
        17 => world.traffic.edge(region).is_silent = is_on,
        18 => world.change_leader(rng.bool()),
        19 => world.loses_writes = is_on,
        20 => world.cloud("ap").is_unreachable = is_on,
        _ => world.cloud("ap").capacity = is_on.then_some(1),
    }
}

fn edit(world: &mut World, rng: &mut Rng) {
    let until_unix_ms = UnixMs(world.wall_ms + 200_000);
    world.edit(|deployment| {
        let (scaling, at) = (deployment.scaling.as_mut().unwrap(), rng.usize(..deployment.placements.len()));
        match rng.u8(..10) {
            0 => scaling.max = rng.u32(3..10),
            1 => scaling.min = rng.u32(..=3),
            2 => scaling.warm = rng.u32(..=2),
            3 => scaling.budget_per_hour = rng.bool().then(|| Money(rng.u64(1..20) * Money::UNIT.0)),
            4 => scaling.fixed = Some(Fixed { replicas: rng.u32(..10), until_unix_ms }),
            5 => (scaling.paused, scaling.headroom) = (rng.u8(..4) == 0, rng.bool()),
            6 => deployment.placements[at].max = rng.bool().then(|| rng.u32(..4)),
            7 if deployment.placements.len() >= 3 => drop(deployment.placements.remove(at)),
            _ => deployment.engine.args = vec![rng.choice(["--a", "--b", "--crash"]).unwrap().to_owned()],
        }
    });
}

/// Ends the faults that pass. Drains, faulty GPUs, limits and the load stay.
fn calm(world: &mut World) {
    for agent in world.fleet.agents.values_mut() {
        (agent.is_down, agent.is_silent, agent.hangs) = (false, false, false);
    }
    world.traffic.edges.values_mut().for_each(|edge| edge.is_silent = false);
    world.loses_writes = false;
    let cloud = world.cloud("ap");
    (cloud.is_unreachable, cloud.capacity) = (false, None);
    world.edit(|deployment| {
        deployment.scaling.as_mut().unwrap().paused = false;
        deployment.engine.args.retain(|arg| arg != "--crash");
    });
}

/// The planner changes a model's pools only if it wants other numbers for that model, and that ends. The margin for
/// bursts follows a mean over twelve times `scale_down_seconds`, so it can take hours to forget a queue.
fn assert_rests(world: &mut World) {
    for _ in 0..3 {
        let began = world.second;
        let writes = world.writes;
        let before = wanted_by_model(world);
        world.run(700);
        if world.writes == writes {
            return;
        }
        let after = wanted_by_model(world);
        for (model, _) in world.written_at.iter().filter(|(_, second)| **second > began) {
            assert_ne!(before[model], after[model], "{model} changes for no reason\n{}", world.explain());
        }
    }
    panic!("it keeps writing\n{}", world.explain());
}

/// The number for each region and kind of hardware.
fn wanted_by_model(world: &World) -> BTreeMap<ModelName, Vec<u32>> {
    let mut wanted = BTreeMap::<ModelName, Vec<u32>>::new();
    for plan in &world.round.plans {
        wanted.entry(plan.model.clone()).or_default().extend(plan.regions.iter().map(|site| site.wanted));
    }
    wanted
}

fn assert_converged(world: &World) {
    for plan in &world.round.plans {
        let deployment = world.deployment(plan.model.as_str()).unwrap();
        let scaling = deployment.scaling.unwrap();
        let require = |holds: bool, what: &str| assert!(holds, "{}: {what}\n{}", plan.model, world.explain());
        let replicas = || plan.regions.iter().flat_map(|region| &region.replicas);
        let serving: u32 = plan.regions.iter().map(|region| region.serving).sum();
        require(serving >= plan.wanted || plan.limit.is_some(), "too few serve, and no limit is named");
        require(serving <= plan.wanted || replicas().any(|it| it.state == "faulty-gpu"), "too many serve");
        require(replicas().count() as u32 <= scaling.max, "over max");
        require(scaling.budget_per_hour.is_none_or(|it| plan.cost_per_hour <= Some(it)), "over the budget");
        require(replicas().all(|it| SETTLED.contains(&it.state.as_str())), "a replica is in between");
        require(replicas().all(|it| !it.is_outdated) || plan.limit.is_some(), "a replica is outdated");
        for region in &plan.regions {
            let max = deployment
                .placement_on(&region.region, region.hardware.as_ref())
                .map(|Placement { max, .. }| max.unwrap_or(u32::MAX));
            require(max.is_some_and(|max| region.replicas.len() as u32 <= max), "outside its placements");
        }
    }
}
