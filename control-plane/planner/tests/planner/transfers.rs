//! GPUs go to the model that clients wait for.

use crate::world::{CHAT, START_SECONDS, World};
use fastrand::Rng;
use types::fleet::Phase;
use types::intent::Deployment;
use types::{ClusterVersion, ModelVersion, Money, Priority};

const OTHER: &str = "other";

type Edit = fn(&mut World);

fn deploy(world: &mut World, model: &str, scaling: &str) {
    world.traffic.holds_when_full = true;
    world.deploy(&format!(
        "model = '{model}'\nplacements = [{{ region = 'us' }}]\nscaling = {{ max = 12, {scaling} }}"
    ));
}

fn load(world: &mut World, model: &str, per_second: u32) {
    world.load_of(model, "us", &[], Priority::Standard, per_second);
}

/// `chat` rests on standby. `other` has all GPUs, from a peak that has just ended, and now gets `per_second` requests.
fn crowded(gpus: usize, scaling: &str, per_second: u32) -> World {
    let mut world = World::with_nodes(&["us"], 1, gpus);
    deploy(&mut world, CHAT, "min = 0");
    world.run(60);
    deploy(&mut world, OTHER, &format!("scale_down_seconds = 300, {scaling}"));
    load(&mut world, OTHER, gpus as u32);
    world.run(400);
    load(&mut world, OTHER, per_second);
    world.run(200);
    assert_eq!(world.serving_in("us", OTHER), gpus, "{}", world.explain());
    world.traffic.rejected_models.clear();
    world
}

fn rejected(world: &World, model: &str) -> usize {
    world.traffic.rejected_models.iter().filter(|it| it.as_str() == model).count()
}

/// Whether one request for `chat` is served.
fn is_served(world: &mut World) -> bool {
    load(world, CHAT, 1);
    world.run(1);
    load(world, CHAT, 0);
    let before = rejected(world, CHAT);
    world.run(60);
    assert_eq!(world.traffic.broken, 0);
    world.serving() > 0 && rejected(world, CHAT) == before
}

#[test]
fn a_model_at_zero_takes_an_idle_replica_and_both_plans_say_so() {
    let mut world = crowded(1, "min = 0", 0);
    assert!(is_served(&mut world), "{}", world.explain());
    for plan in &world.round.plans {
        assert_eq!(
            Vec::from_iter(plan.transfers.iter().map(ToString::to_string)),
            ["other gave way to chat on us/n0"]
        );
        assert!(plan.limit.is_none() && plan.regions[0].problems.is_empty(), "{}", world.explain());
    }
    // It has no standby now, and its next request must still be worth a wait.
    load(&mut world, OTHER, 1);
    world.until(40, |world| world.serving_in("us", OTHER) == 1);
    assert_eq!(rejected(&world, OTHER), 0);
}

#[test]
fn what_a_model_must_keep_is_never_taken() {
    assert!(is_served(&mut crowded(3, "min = 2", 1)));
    assert!(!is_served(&mut crowded(3, "min = 3", 1)), "its `min`");
    assert!(!is_served(&mut crowded(3, "min = 0", 2)), "what its load needs");
    assert!(!is_served(&mut crowded(3, "priority = 1", 0)), "a higher priority");

    let edits: [(&str, Edit); 5] = [
        ("a pause", |world| deploy(world, OTHER, "paused = true")),
        ("a freeze", |world| world.put("freeze", "until_unix_ms = 1900000000000")),
        ("voters that could not store it", |world| world.cluster_version = ClusterVersion::new(29)),
        ("the taker's `max`", |world| world.edit(|it| it.scaling.as_mut().unwrap().max = 0)),
        ("a rollout", |world| {
            let (from, to) =
                (ModelVersion::for_servers(&OTHER.parse().unwrap()), ModelVersion::from_digest([2; 32]));
            let versions = format!("from = '{from}'\nto = '{to}'\nstate = 'running'\nsettings.steps = [25]");
            world.put(
                "rollout",
                &format!("model = 'other'\nregions = ['us']\nstarted_unix_ms = 1\n{versions}"),
            );
        }),
    ];
    for (what, edit) in edits {
        let mut world = crowded(3, "min = 0", 1);
        edit(&mut world);
        assert!(!is_served(&mut world) && world.serving_in("us", OTHER) == 3, "{what}");
    }
}

#[test]
fn a_guard_keeps_its_last_replica_however_long_its_tenants_pause() {
    for (gpus, expected) in [(1, false), (2, true)] {
        let mut world = crowded(gpus, "min = 0", 0);
        world.put("guard", "name = 'safety'\nmodel = 'other'");
        assert_eq!(is_served(&mut world), expected, "{}", world.explain());
        assert_eq!(world.serving_in("us", OTHER), 1);
    }
}

#[test]
fn headroom_is_never_taken() {
    for headroom in [false, true] {
        let mut world = World::with_nodes(&["us", "eu"], 1, 1);
        let placements = "placements = [{ region = 'us' }, { region = 'eu' }]";
        world.deploy(&format!(
            "model = 'other'\n{placements}\nscaling = {{ max = 2, headroom = {headroom} }}"
        ));
        load(&mut world, OTHER, 1);
        world.run(400);
        deploy(&mut world, CHAT, "priority = 9");
        assert_eq!(is_served(&mut world), !headroom, "{}", world.explain());
    }
}

#[test]
fn a_higher_priority_takes_all_but_the_last_replica_with_traffic() {
    let mut world = crowded(4, "min = 0", 4);
    deploy(&mut world, CHAT, "priority = 1");
    load(&mut world, CHAT, 6);
    world.until(120, |world| world.serving() == 3);
    world.always(900, |world| world.serving() == 3 && world.serving_in("us", OTHER) == 1);
    assert_eq!(world.traffic.broken, 0);
}

#[test]
fn a_replica_that_warms_up_gives_way_first() {
    let mut world = World::with_nodes(&["us"], 1, 2);
    deploy(&mut world, OTHER, "min = 0");
    load(&mut world, OTHER, 1);
    world.edit_model(OTHER, |it| it.scaling.as_mut().unwrap().max = 1);
    world.run(100);
    load(&mut world, OTHER, 0);
    world.run(100);
    deploy(&mut world, "warming", "warm = 1");
    world.run(2);
    deploy(&mut world, CHAT, "min = 0");
    assert!(is_served(&mut world) && world.serving_in("us", OTHER) == 1, "{}", world.explain());
    assert_eq!(world.plan().transfers[0].from.as_str(), "warming");
}

#[test]
fn a_large_replica_takes_several_on_the_nodes_of_one_zone_also_under_a_new_leader() {
    let mut world = World::with_nodes(&["us"], 4, 2);
    for number in 0..8 {
        let model = format!("small{number}");
        deploy(&mut world, &model, "min = 1");
        world.run(30);
        world.edit_model(&model, |it| it.scaling.as_mut().unwrap().min = 0);
    }
    world.deploy("placements = [{ region = 'us' }]\nneeds = { gpus = 2, nodes = 2 }\nscaling.max = 1");
    world.run(40);
    load(&mut world, CHAT, 1);
    world.until(10, |world| !world.plan().transfers.is_empty());
    world.change_leader(true);
    world.until(40, |world| world.serving() == 1);
    let left: usize = (0..8).map(|number| world.serving_in("us", &format!("small{number}"))).sum();
    assert_eq!((left, rejected(&world, CHAT)), (4, 0), "{}", world.explain());
}

/// Returns when a replica of the other model gives way, and has streams of 2,000 s.
fn wait_behind_long_streams(world: &mut World) {
    world.traffic.request_seconds = Some(2_000);
    load(world, OTHER, 3);
    world.run(1);
    load(world, OTHER, 0);
    world.traffic.request_seconds = None;
    load(world, CHAT, 1);
    world.until(10, |world| world.plan().transfers.iter().any(|it| it.is_draining));
}

#[test]
fn a_long_stream_is_not_cut_and_holds_up_nobody_for_long() {
    let mut world = crowded(3, "min = 0", 0);
    wait_behind_long_streams(&mut world);
    world.always(1_500, |world| world.traffic.broken == 0 && world.serving_in("us", OTHER) > 0);
    world.until(700, |world| world.serving() > 0);
}

#[test]
fn a_model_that_waits_for_long_streams_moves_to_a_gpu_that_becomes_free() {
    let mut world = crowded(3, "min = 0", 0);
    world.edit(|it| it.scaling.as_mut().unwrap().max = 1);
    world.edit_model(OTHER, |it| it.scaling.as_mut().unwrap().max = 3);
    wait_behind_long_streams(&mut world);
    world.join("us/n1", "a", 1);
    world.until(START_SECONDS + 10, |world| world.serving() == 1);
    assert_eq!(world.traffic.broken, 0);
}

#[test]
fn a_lowered_limit_ends_a_replica_that_waits_for_gpus_and_not_the_one_that_serves() {
    let edits: [fn(&mut Deployment); 3] = [
        |it| it.scaling.as_mut().unwrap().max = 1,
        |it| it.scaling.as_mut().unwrap().budget_per_hour = Some(Money::UNIT),
        |it| it.placements[0].max = Some(1),
    ];
    for edit in edits {
        let mut world = crowded(3, "min = 0", 0);
        world.edit(|it| {
            it.placements[0].price_per_hour = Some(Money::UNIT);
            it.scaling.as_mut().unwrap().priority = 1;
        });
        assert!(is_served(&mut world));
        world.edit_model(OTHER, |it| it.scaling.as_mut().unwrap().max = 2);
        world.traffic.request_seconds = Some(2_000);
        load(&mut world, OTHER, 3);
        world.run(1);
        load(&mut world, OTHER, 0);
        world.traffic.request_seconds = None;
        load(&mut world, CHAT, 4);
        world.until(60, |world| world.plan().transfers.iter().any(|it| it.is_draining));

        world.edit(edit);
        world.join("us/n1", "a", 1);
        world.always(START_SECONDS + 20, |world| world.serving() == 1);
        assert_eq!(world.nodes("us"), ["n0"], "{}", world.explain());
    }
}

#[test]
fn a_kind_of_hardware_on_trial_takes_the_gpu_of_only_one_replica() {
    let mut world = crowded(6, "min = 0", 6);
    world.deploy(
        "hardware = [{ name = 'absent', needs.labels.kind = 'absent' }]\nscaling = { max = 1, priority = 1 }
         placements = [{ region = 'us' }, { region = 'us', hardware = 'absent' }]",
    );
    load(&mut world, CHAT, 6);
    world.until(120, |world| world.serving() == 1);
    world.edit(|it| it.engine.args.push("--crash".to_owned()));
    world.edit(|it| it.scaling.as_mut().unwrap().max = 12);
    world.run(600);
    world.always(1_200, |world| world.plan().regions.iter().all(|site| site.starting <= 1));
}

#[test]
fn the_gpu_of_an_engine_that_starts_again_is_not_taken() {
    let mut world = crowded(1, "min = 1, priority = 9", 0);
    world.agent("us/n0").tamper = Some(|it| {
        it.gpus[0].user = None;
        for replica in it.replicas.iter_mut().filter(|it| it.phase == Phase::Serving) {
            (replica.phase, replica.detail) = (Phase::Starting, "it exited with status 1".to_owned());
        }
    });
    load(&mut world, CHAT, 1);
    world.always(25, |world| {
        world.pool("us").replicas.iter().all(|it| it.gpus_from.is_empty()) && world.starts() == 2
    });
}

#[test]
fn a_tenant_that_wakes_model_after_model_takes_nothing_that_a_busy_model_needs() {
    let mut world = World::with_nodes(&["us"], 1, 6);
    deploy(&mut world, OTHER, "min = 0");
    load(&mut world, OTHER, 3);
    let models = Vec::from_iter((0..10).map(|number| format!("m{number}")));
    world.run(400);
    models.iter().for_each(|model| deploy(&mut world, model, "min = 0"));
    world.traffic.rejected_models.clear();
    let starts = world.starts();
    for model in models.iter().cycle().take(300) {
        load(&mut world, model, 1);
        world.run(1);
        load(&mut world, model, 0);
        world.always(5, |world| world.serving_in("us", OTHER) >= 4);
    }
    assert_eq!((rejected(&world, OTHER), world.traffic.broken), (0, 0));
    assert!(u64::from(world.starts() - starts) <= 2 * 1_800 / (2 * START_SECONDS) + 10);
}

/// Each model has one peak of up to three replicas in a cycle, and single requests in between. At times all of them together
/// need more than there is.
#[test]
fn twenty_models_on_twelve_gpus() {
    const MODELS: usize = 20;
    let cycle: u64 = if std::env::var_os("RHUMB_LONG").is_some() { 86_400 } else { 5_400 };
    let seed = std::env::var("RHUMB_TEST_SEED").map_or(1, |seed| seed.parse().unwrap());
    eprintln!("RHUMB_TEST_SEED={seed}");
    let mut rng = Rng::with_seed(seed);
    let mut world = World::with_nodes(&["us"], 3, 4);
    let models = Vec::from_iter((0..MODELS).map(|number| format!("m{number:02}")));
    let peaks = Vec::from_iter((0..MODELS).map(|_| (rng.f64(), 0.5 + 2.5 * rng.f64())));
    models.iter().for_each(|model| deploy(&mut world, model, "min = 0"));
    world.run(400);

    let mut owners = vec![(String::new(), 0, false); 12];
    let (mut last_request, mut could_have_since) = ([0; MODELS], [None; MODELS]);
    let (mut requests, mut avoidable, mut changes, mut cancelled) = (0, 0, 0, 0);
    for second in 0..cycle {
        // In replicas, since one request a second keeps one busy.
        let rate = |at: usize, ago: u64| {
            let distance =
                ((second.saturating_sub(ago) as f64 / cycle as f64 - peaks[at].0).abs() - 0.5).abs();
            0.002 + peaks[at].1 * (1.0 - ((0.5 - distance) / 0.11).powi(2)).max(0.0)
        };
        for (at, model) in models.iter().enumerate() {
            let count = (0..16).filter(|_| rng.f64() < rate(at, 0) / 16.0).count() as u32;
            load(&mut world, model, count);
            requests += count;
            if count > 0 {
                last_request[at] = world.second;
            }
        }
        let before = world.traffic.rejected_models.len();
        world.run(1);

        let mut has_spare = false;
        let gpus = world
            .fleet
            .agents
            .values()
            .flat_map(|agent| agent.inventory.gpus.iter().map(move |gpu| (agent, gpu)));
        for ((agent, gpu), (owner, since, was_taken)) in gpus.zip(&mut owners) {
            let Some(process) = gpu.user.as_ref().and_then(|user| agent.processes.get(user)) else {
                continue;
            };
            let model = process.order.model.as_str();
            if model != owner {
                // A start on a free GPU may be cancelled as ever, and the GPU is then free again.
                let is_quick = world.second - *since < 2 * START_SECONDS && !owner.is_empty();
                assert!(
                    !(is_quick && (*was_taken || process.order.is_heir)),
                    "{owner} to {model}\n{}",
                    world.explain()
                );
                (*owner, *since, *was_taken) = (model.to_owned(), world.second, process.order.is_heir);
                changes += u32::from(*was_taken);
                cancelled += u32::from(is_quick);
            }
            let at = models.iter().position(|it| it == model).unwrap();
            let others = world.serving_in("us", model).saturating_sub(1) as f64;
            let is_unused =
                world.second - last_request[at] > 60 || rate(at, 0).max(rate(at, 300)) < 0.5 * others;
            has_spare |= is_unused && world.second - *since > 2 * START_SECONDS;
        }
        // A 503 was avoidable if a GPU could be spared throughout a drain and a start, and the model waited all that time.
        for (at, model) in models.iter().enumerate() {
            let waits = world.round.plans[at].waiting > 0 || world.traffic.held(model) > 0;
            let is_at_zero = world.serving_in("us", model) == 0;
            could_have_since[at] =
                (has_spare && (waits || is_at_zero)).then(|| could_have_since[at].unwrap_or(world.second));
            if could_have_since[at].is_some_and(|since| world.second - since > START_SECONDS + 20) {
                avoidable +=
                    world.traffic.rejected_models[before..].iter().filter(|it| it.as_str() == model).count();
            }
        }
    }
    eprintln!(
        "{requests} requests, {} rejected, {avoidable} of those avoidably; {changes} GPUs taken; {cancelled} free ones used twice in two starts",
        world.traffic.rejected
    );
    assert_eq!((avoidable, world.traffic.broken), (0, 0));
}
