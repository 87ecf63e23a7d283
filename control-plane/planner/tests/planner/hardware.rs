//! Several kinds of hardware in one deployment.

use crate::scalers::{AWS, PODS};
use crate::world::{CHAT, Cloud, START_SECONDS, World, name};
use types::admin::fleet::RegionPlan;
use types::admin::rollouts::HardwareSupply;
use types::intent::{Hardware, ReplicaState};

/// Spot costs a third of the deployment's own hardware. Each kind has a workload or a group.
fn with_spot(scaler: &str, scaling: &str) -> World {
    let mut world = World::new();
    world.cloud("us");
    spot(&mut world).suffix = "s";
    let other = scaler.replace("'gpus'", "'spot'").replace("'chat'", "'spot'");
    world.deploy(&format!(
        "hardware = [{{ name = 'spot' }}]\nscaling = {{ {scaling} }}
         placements = [{{ region = 'us', price_per_hour = '3', scaler = {scaler} }},
                       {{ region = 'us', hardware = 'spot', price_per_hour = '1', scaler = {other} }}]"
    ));
    world
}

fn spot(world: &mut World) -> &mut Cloud {
    world.clouds.entry(name("us/chat~16")).or_default()
}

/// Two nodes with four GPUs for each of the kinds `small` and `large`, which differ as the arguments say.
fn on_agents(small: &str, large: &str, scaling: &str) -> World {
    let mut world = World::with_nodes(&["us"], 4, 4);
    for (node, kind) in [("us/n0", "small"), ("us/n1", "small"), ("us/n2", "large"), ("us/n3", "large")] {
        world.agent(node).inventory.labels.insert("kind".into(), kind.into());
    }
    world.deploy(&format!(
        "hardware = [{{ name = 'small', needs.labels.kind = 'small', {small} }}, {{ name = 'large', needs.labels.kind = 'large', {large} }}]
         placements = [{{ region = 'us', hardware = 'small', price_per_hour = '1' }},
                       {{ region = 'us', hardware = 'large', price_per_hour = '3' }}]
         scaling = {{ {scaling} }}"
    ));
    world
}

/// An empty name is the deployment's own hardware.
fn on<'a>(world: &'a World, kind: &str) -> &'a RegionPlan {
    world.plan().regions.iter().find(|it| it.hardware.as_ref().map_or("", |it| it.as_str()) == kind).unwrap()
}

fn serving(world: &World, kinds: [&str; 2]) -> [u32; 2] {
    kinds.map(|kind| on(world, kind).serving)
}

#[test]
fn a_kind_without_a_price_is_not_free() {
    let mut world = on_agents("slots = 8", "slots = 4", "min = 1, max = 4");
    world.edit(|it| it.placements[1].price_per_hour = None);
    world.run(3 * START_SECONDS + 400);
    assert_eq!(serving(&world, ["small", "large"]), [1, 0]);
}

#[test]
fn the_other_kind_serves_within_one_start_and_the_return_fails_no_request() {
    for (scaler, node_seconds) in [(AWS, 0), (PODS, 0), (PODS, 200)] {
        let mut world = with_spot(scaler, "max = 20");
        spot(&mut world).node_seconds = node_seconds;
        world.load("us", 4);
        world.run(1_500);
        let size = world.serving() as u32;
        assert_eq!(serving(&world, ["spot", ""]), [size, 0], "{}", world.explain());

        spot(&mut world).reclaim();
        world.run(1);
        let took = world.until(200, |world| world.serving() > 0);
        // An instance boots, and then starts its engine.
        let start = if scaler == AWS { 2 * START_SECONDS } else { START_SECONDS };
        eprintln!("{scaler}: the other kind serves after {took} s, of which the start takes {start} s");
        assert!(took <= start + 8, "reports and writes take a few seconds, and this took {took} s");
        world.run(900);
        assert_eq!(on(&world, "").reason, "spot is preferred, but cannot grow");

        // Neither the tries at a cloud that is still empty nor the return hurt anybody.
        let (rejected, broken, created) =
            (world.traffic.rejected, world.traffic.broken, world.cloud("us").created);
        world.always(2_000, |world| world.serving() as u32 >= size);
        spot(&mut world).capacity = None;
        world.always(1_000 + 2 * node_seconds, |world| world.serving() as u32 >= size);
        assert_eq!(serving(&world, ["spot", ""]), [size, 0], "{}", world.explain());
        assert_eq!(
            (world.traffic.rejected, world.traffic.broken, world.cloud("us").created),
            (rejected, broken, created)
        );
        world.rests(600);
    }
}

#[test]
fn a_try_at_the_cheap_kind_cancels_no_start_of_the_other() {
    for changes_leader in [false, true] {
        let mut world = with_spot(AWS, "min = 3, max = 20");
        spot(&mut world).reclaim();
        world.until(400, |world| world.serving() == 3);
        world.run(400);
        world.edit(|it| it.scaling.as_mut().unwrap().min = 6);
        for _ in 0..10 {
            // Each edit is a reason to try again at once.
            world.run(8);
            world.edit(|it| it.scaling.as_mut().unwrap().hold_seconds += 1);
            if changes_leader {
                world.change_leader(false);
            }
        }
        world.until(60, |world| world.serving() == 6);
        assert_eq!(world.cloud("us").created, 6, "with new leaders: {changes_leader}");
    }
}

/// Foresight has the replicas that the planner wants at each second, of the cheapest kind that can be had. It pays for no
/// start, no drain and no overlap.
#[test]
fn a_day_with_reclaims_costs_at_most_a_tenth_more_than_foresight() {
    let mut world = with_spot(AWS, "max = 60");
    let (mut paid, mut foreseen) = (0, 0);
    for minute in 0..24 * 60 {
        let hour = f64::from(minute) / 60.0;
        world.load("us", (8.0 - 5.0 * (hour / 24.0 * std::f64::consts::TAU).cos()).round() as u32);
        match minute {
            180 | 600 | 1_140 => spot(&mut world).reclaim(),
            // Half of what it needs.
            720 => spot(&mut world).capacity = Some(8),
            240 | 840 | 1_170 => spot(&mut world).capacity = None,
            _ => {}
        }
        for _ in 0..60 {
            world.run(1);
            let needed =
                world.plan().wanted as usize - usize::from(on(&world, "spot").reason.contains("is tried"));
            let cheap = needed.min(spot(&mut world).capacity.unwrap_or(usize::MAX));
            foreseen += cheap + 3 * (needed - cheap);
            paid += spot(&mut world).machines.len() + 3 * world.cloud("us").machines.len();
        }
    }
    let ratio = paid as f64 / foreseen as f64;
    eprintln!("{ratio:.3} of foresight");
    assert!(ratio <= 1.1, "{ratio}");
}

#[test]
fn slots_are_counted_and_the_cheapest_slot_comes_first() {
    // A large replica costs three small ones, and does the work of four.
    let mut world = on_agents("slots = 8", "slots = 32", "max = 16");
    world.load("us", 12);
    world.run(1_500);
    assert_eq!(serving(&world, ["small", "large"]), [0, 4], "{}", world.explain());
    assert!(world.plan().reason.contains("slots, margin included"), "{}", world.explain());

    world.edit(|it| it.placements[1].price_per_hour = "5".parse().ok());
    let rejected = world.traffic.rejected;
    world.run(900);
    assert_eq!(serving(&world, ["small", "large"]), [8, 2], "{}", world.explain());
    assert_eq!(world.traffic.rejected, rejected);
    world.rests(600);
}

#[test]
fn at_max_large_replicas_take_the_place_of_small_ones() {
    let mut world = on_agents("slots = 8", "slots = 16", "max = 4");
    world.load("us", 2);
    world.run(900);
    assert_eq!(serving(&world, ["small", "large"]), [3, 0]);
    world.load("us", 5);
    world.run(1_500);
    assert!(world.serving() == 4 && on(&world, "large").serving >= 3, "{}", world.explain());
    assert!(on(&world, "large").reason.contains("would not suffice within `max`"), "{}", world.explain());
    world.rests(600);
}

#[test]
fn a_kind_that_cannot_start_or_loses_its_nodes_is_stood_in_for() {
    let mut world = on_agents("args = ['--crash']", "slots = 8", "min = 2, max = 4");
    world.until(60, |world| world.serving() == 2);
    world.always(1_500, |world| world.serving() == 2);
    assert!(world.starts() < 15, "{}", world.starts());
    world.edit(|it| it.hardware[0].args.clear());
    world.always(300, |world| world.serving() >= 2);
    assert_eq!(serving(&world, ["small", "large"]), [2, 0], "{}", world.explain());

    for node in ["us/n0", "us/n1"] {
        world.agent(node).is_down = true;
    }
    world.run(1);
    assert!(world.until(60, |world| world.serving() == 2) <= START_SECONDS + 20);
}

#[test]
fn kinds_that_fail_do_not_take_turns_ahead_of_one_that_works() {
    for (flaw, max) in [("--hang", 1), ("--hang", 3), ("--crash", 1)] {
        let mut world = World::with_nodes(&["us"], 1, 8);
        let kinds = ["a", "b", "c"];
        let hardware = kinds.map(|it| format!("{{ name = '{it}', args = ['{flaw}'], start_seconds = 60 }}"));
        let placed = kinds.map(|it| format!("{{ region = 'us', hardware = '{it}', price_per_hour = '1' }}"));
        world.deploy(&format!(
            "hardware = [{}]\nplacements = [{}, {{ region = 'us', price_per_hour = '3' }}]\nscaling = {{ min = 1, max = {max} }}",
            hardware.join(","),
            placed.join(",")
        ));
        world.until(3 * 70 + START_SECONDS, |world| world.serving() == 1);
        world.always(1_000, |world| world.serving() == 1);
    }
}

#[test]
fn kinds_that_suit_the_same_nodes_do_not_book_a_gpu_twice() {
    let mut world = World::with_nodes(&["us"], 1, 3);
    world.deploy(
        "hardware = [{ name = 'other' }]\nscaling.max = 8
         placements = [{ region = 'us', min = 2 }, { region = 'us', hardware = 'other', min = 2 }]",
    );
    world.run(60);
    assert_eq!(world.serving(), 3);
    world.rests(600);
}

#[test]
fn what_does_not_fit_beside_another_kind_starts_in_another_region_at_once() {
    // In each case, the nodes of `us` have room for one replica of either kind.
    for (nodes, gpus, own, other) in [
        (1, 1, "gpus = 1", "gpus = 1"),
        (1, 1, "gpus = 1", "gpu_share_mib = 50000"),
        (1, 8, "gpus = 1, memory_gib = 300", "memory_gib = 300"),
        (2, 1, "gpus = 1, nodes = 2", "nodes = 1"),
    ] {
        let mut world = World::new();
        for node in 0..nodes {
            world.join(&format!("us/n{node}"), "a", gpus).inventory.memory_gib = 512;
        }
        world.cloud("ap");
        world.deploy(&format!(
            "needs = {{ {own} }}\nhardware = [{{ name = 'other', needs = {{ {other} }} }}]
             scaling = {{ min = 2, max = 2 }}
             placements = [{{ region = 'us', price_per_hour = '2', max = 1 }},
                           {{ region = 'us', hardware = 'other', price_per_hour = '1', max = 1 }},
                           {{ region = 'ap', price_per_hour = '3', scaler = {AWS} }}]"
        ));
        world.until(10, |world| world.round.plans.iter().any(|plan| plan.wanted == 2));
        world.always(600, |world| world.region_plan("ap").wanted == 1);
        assert_eq!((world.serving(), on(&world, "other").serving), (2, 1), "{other}\n{}", world.explain());
        assert_eq!(world.cloud("ap").created, 1);
    }
}

#[test]
fn the_preferred_kind_gets_a_gpu_that_two_kinds_need_for_new_settings() {
    let mut world = World::with_nodes(&["us"], 1, 3);
    world.deploy(
        "hardware = [{ name = 'other' }]\nscaling.max = 3
         placements = [{ region = 'us', min = 1, price_per_hour = '2' },
                       { region = 'us', hardware = 'other', min = 1, price_per_hour = '1' }]",
    );
    world.run(60);
    world.edit(|it| it.engine.args.push("--new".to_owned()));
    world.run(5);
    assert_eq!([on(&world, "other").starting, on(&world, "").starting], [1, 0], "{}", world.explain());
    world.always(300, |world| world.serving() >= 2);
    assert!(world.plan().regions.iter().flat_map(|it| &it.replicas).all(|it| !it.is_outdated));
    world.rests(600);
}

#[test]
fn naming_the_kind_of_a_group_and_taking_the_name_away_replace_nothing() {
    let mut world = World::new();
    world.cloud("us");
    world.deploy(&format!(
        "placements = [{{ region = 'us', scaler = {AWS} }}]\nscaling = {{ min = 2, max = 4 }}"
    ));
    world.until(100, |world| world.serving() == 2);
    for kind in [Some("first"), Some("second"), None] {
        world.edit(|it| {
            it.placements[0].hardware = kind.map(name);
            it.hardware = Vec::from_iter(kind.map(name).map(Hardware::named));
        });
        world.always(400, |world| world.serving() == 2 && world.pools().count() == 1);
    }
    assert_eq!(world.cloud("us").created, 2);
}

#[test]
fn a_kind_that_is_removed_serves_until_the_other_does() {
    let mut world = on_agents("slots = 8", "slots = 8", "min = 3, max = 8");
    world.run(400);
    world.edit(|it| drop((it.hardware.remove(0), it.placements.remove(0))));
    world.always(200, |world| world.serving() >= 3);
    assert_eq!((world.plan().regions.len(), on(&world, "large").serving), (1, 3), "{}", world.explain());
}

#[test]
fn headroom_is_for_the_loss_of_a_region_with_all_its_kinds() {
    let mut world = World::with_nodes(&["us", "eu"], 2, 4);
    world.deploy(
        "hardware = [{ name = 'other' }]\nscaling = { max = 16, headroom = true }
         placements = [{ region = 'us', max = 1 }, { region = 'us', hardware = 'other' }, { region = 'eu' }]",
    );
    world.load("us", 2);
    world.run(900);
    assert_eq!(["us", "eu"].map(|region| world.serving_in(region, CHAT)), [3, 3], "{}", world.explain());
    assert_eq!(world.round.headroom.len(), 2);
}

/// A rollout has just begun. Its version has workloads or groups of its own, and `on_spot` prepares the cheap one.
fn rolling_out(scaler: &str, settings: &str, on_spot: fn(&mut Cloud)) -> World {
    let mut world = with_spot(scaler, "min = 1, max = 8");
    spot(&mut world).reclaim();
    world.run(400);
    let (from, to) =
        (world.deployment(CHAT).unwrap().served_version(), types::ModelVersion::from_digest([2; 32]));
    world.put(
        "version",
        &format!(
            "version = '{to}'\nmodel = 'chat'\nengine = {{ kind = 'vllm', args = ['new'], target = 'next' }}"
        ),
    );
    world.clouds.entry(name("us/chat~1")).or_default().suffix = "n";
    let cheap = world.clouds.entry(name("us/chat~17")).or_default();
    cheap.suffix = "t";
    on_spot(cheap);
    let versions = format!("from = '{from}'\nto = '{to}'\nstate = 'running'\nsettings = {{ {settings} }}");
    world.put("rollout", &format!("model = 'chat'\nregions = ['us']\nstarted_unix_ms = 1\n{versions}"));
    world.load("us", 1);
    world
}

/// What a rollout sees of its version on the cheap kind, once the other one serves it.
fn new_on_spot(world: &World) -> Option<&HardwareSupply> {
    let new = world.round.supply.iter().find(|it| it.version == types::ModelVersion::from_digest([2; 32]))?;
    new.hardware.last().filter(|_| new.hardware[0].serving > 0)
}

#[test]
fn a_rollout_never_waits_for_a_cloud_without_capacity() {
    for scaler in [AWS, PODS] {
        let mut world = rolling_out(scaler, "steps = [25], start_seconds = 120", Cloud::reclaim);
        world.run(100);
        world.always(2_000, |world| new_on_spot(world).is_some_and(|spot| spot.is_unavailable));
    }
}

#[test]
fn a_rollout_leaves_out_no_kind_whose_nodes_come_late_or_whose_pods_crash() {
    let is_tried = |world: &World| new_on_spot(world).is_none_or(|spot| !spot.is_unavailable);
    let mut world = rolling_out(PODS, "steps = [25]", |cloud| cloud.node_seconds = 200);
    world.always(300, is_tried);
    assert_eq!(new_on_spot(&world).unwrap().serving, 1, "{}", world.explain());

    let mut world = rolling_out(PODS, "steps = [25]", |cloud| cloud.crashes = true);
    world.always(2_500, is_tried);
    assert!(new_on_spot(&world).unwrap().problem.as_ref().unwrap().contains("CrashLoopBackOff"));
}

#[test]
fn a_rollout_gets_a_replica_on_each_kind_and_its_size_on_any() {
    let mut world = on_agents("slots = 8", "slots = 32", "min = 4, max = 16");
    world.edit(|it| it.placements[1].price_per_hour = "9".parse().ok());
    world.run(400);
    let (from, to) =
        (world.deployment(CHAT).unwrap().served_version(), types::ModelVersion::from_digest([2; 32]));
    world.put(
        "version",
        &format!("version = '{to}'\nmodel = 'chat'\nengine = {{ kind = 'vllm', args = ['org/new'] }}"),
    );
    let rollout = format!(
        "model = 'chat'\nregions = ['us']\nstarted_unix_ms = 1\nfrom = '{from}'\nto = '{to}'\nstate = 'running'"
    );
    world.put("rollout", &format!("{rollout}\nsettings.steps = [25]"));
    world.run(60);
    let new = world.round.supply.iter().find(|it| it.version == to).unwrap();
    assert_eq!(
        Vec::from_iter(new.hardware.iter().map(|it| (it.label(), it.serving, it.size))),
        [("large", 1, 4), ("small", 1, 1)]
    );

    world.put(
        "rollout",
        &format!("{}\nstage = 1\nsettings.steps = [25]", rollout.replace("running", "promoted")),
    );
    world.edit(|it| (it.version, it.engine.args) = (Some(to), vec!["org/new".to_owned()]));
    world.run(1_200);
    let replicas =
        Vec::from_iter(world.pools().flat_map(|pool| pool.replicas.iter().map(move |it| (pool, it))));
    assert_eq!(replicas.len(), 4, "{}", world.explain());
    for (pool, replica) in replicas {
        assert_eq!((pool.spec(replica).unwrap().version, replica.state), (to, ReplicaState::Active));
        assert_eq!(pool.hardware, Some(name("small")));
    }
}
