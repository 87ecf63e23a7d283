//! A day of traffic on 24 GPUs, with and without jobs. `RHUMB_PLOT=FILE` also draws it, for the manual.

use fastrand::Rng;
use fleet_model::{Agent, Fleet, Store, Training, name};
use planner::Planner;
use simulator::autoscaled::{Arrival, EngineSpeed, Scene, World};
use std::f64::consts::TAU;
use types::intent::{Needs, Resource};
use types::results::TimeCurve;
use types::{Place, UnixMs};

#[derive(Default)]
struct Day {
    /// For each minute, the seconds of GPUs that replicas and jobs have had.
    gpu_seconds: Vec<[u64; 2]>,
    /// Requests, the time of those that were rejected, and of those that were late.
    served: [u64; 3],
    kept_gpu_seconds: u64,
    preemptions: u32,
}

#[test]
#[expect(clippy::print_stdout, reason = "the manual has these figures")]
fn replicas_serve_the_same_requests_and_jobs_use_most_of_the_rest() {
    let [without, with] = std::thread::scope(|scope| {
        [0, 60].map(|jobs| scope.spawn(move || day(jobs))).map(|it| it.join().unwrap())
    });
    let replicas: u64 = with.gpu_seconds.iter().map(|[replicas, _]| replicas).sum();
    let idle = GPUS * u64::from(SECONDS) - replicas;
    let percent = with.kept_gpu_seconds * 100 / idle;
    println!(
        "seed {SEED}: {:?} and {:?}; {percent} % of {} idle GPU hours, {} preemptions",
        without.served,
        with.served,
        idle / 3600,
        with.preemptions
    );
    assert_eq!(with.served[..2], without.served[..2]);
    assert!(with.served[2] <= without.served[2] * 11 / 10);
    assert!(percent >= 80 && with.preemptions > 0);
    if let Some(file) = std::env::var_os("RHUMB_PLOT") {
        std::fs::write(file, plot(&with)).unwrap();
    }
}

/// Each job takes 1, 2 or 4 GPUs for four hours, starts in a minute, and writes a checkpoint every five.
fn day(jobs: u64) -> Day {
    let mut store = Store::default();
    store.add_region(&name("us"), Place { latitude: 0.0, longitude: 0.0 }, 3);
    for number in 0..jobs {
        let training = Training { start_seconds: 60, checkpoint_seconds: 300, checkpoints: 48 };
        let needs = Needs { gpus: [1, 2, 1, 4][number as usize % 4], ..Needs::default() };
        store.put(Resource::GpuJob(training.job(number, &name("us"), needs).into()));
    }
    let mut fleet = Fleet::default();
    fleet.agents.extend(store.nodes().map(|key| (key.clone(), Agent::new(8, 60_000))));
    let deployment = "model = 'chat'\nneeds.gpus = 1\nengine = { kind = 'vllm', args = ['m'], slots = 4 }
        placements = [{ region = 'us' }]\nscaling = { min = 1, max = 24 }";
    let mut world = World::new(Scene {
        store,
        fleet,
        deployment: toml::from_str(deployment).unwrap(),
        edges: vec![name("us")],
        speed: EngineSpeed {
            prompt_tokens_per_second: 10_000.0,
            has_prompt_queue: true,
            each_token: TimeCurve { alone_us: 50_000, per_request_us: 0 },
        },
        speeds: Default::default(),
        targets: None,
        wall: UnixMs(0),
    });
    let (mut planner, mut rng, mut day) = (Planner::default(), Rng::with_seed(SEED), Day::default());
    let mut standings = Vec::new();
    for second in 0..SECONDS {
        // Lowest at three in the night.
        let per_second = 1.4 - 1.2 * (TAU * (f64::from(second) / f64::from(SECONDS) - 0.125)).cos();
        let count = (0..20).filter(|_| rng.f64() < per_second / 20.0).count();
        let arrival = |_| Arrival {
            at_ms: world.now_ms + rng.u32(..1_000),
            edge: 0,
            prompt_tokens: 500,
            output_tokens: rng.u32(200..600),
        };
        let mut load = Vec::from_iter((0..count).map(arrival));
        load.sort_unstable();
        world.second(&mut &load[..]);
        if second % 5 == 4 {
            standings = world.plan(&mut planner).jobs;
        }
        day.gpu_seconds.resize(second as usize / 60 + 1, [0, 0]);
        for gpu in world.scene.fleet.agents.values().flat_map(|agent| &agent.inventory.gpus) {
            let [replicas, jobs] = &mut day.gpu_seconds[second as usize / 60];
            *replicas += u64::from(gpu.user.is_some());
            *jobs += u64::from(gpu.job.is_some());
        }
    }
    let ended = world.scene.store.all().filter_map(|resource| match resource {
        Resource::GpuJob(job) if !standings.iter().any(|it| it.id == job.id) => Some(job.tally),
        _ => None,
    });
    for tally in ended.chain(standings.iter().map(|it| it.tally)) {
        day.kept_gpu_seconds += tally.kept_gpu_ms / 1000;
        day.preemptions += tally.preemptions;
    }
    for minute in &world.tally.minutes {
        for (sum, more) in day.served.iter_mut().zip([minute.requests, minute.rejected_ms, minute.late_ms]) {
            *sum += more;
        }
    }
    day
}

fn plot(day: &Day) -> String {
    let area = |colour, layers: usize| {
        let point = |(at, minutes): (usize, &[[u64; 2]])| {
            let gpus = minutes.iter().flat_map(|it| &it[..layers]).sum::<u64>() as f64 / 300.0;
            format!("{:.1},{:.0} ", 40.0 + at as f64 * 2.5, 280.0 - gpus * 10.0)
        };
        let points = String::from_iter(day.gpu_seconds.chunks(5).enumerate().map(point));
        format!("<polygon fill='{colour}' points='40,280 {points}757.5,280'/>\n")
    };
    let label = |x, y, text: String| format!("<text x='{x}' y='{y}'>{text}</text>\n");
    let hours = (0..24).step_by(3).map(|hour| label(40 + hour * 30, 298, format!("{hour}:00")));
    let gpus = (0..=24).step_by(8).map(|gpus| label(14, 284 - gpus * 10, gpus.to_string()));
    let legend = [(40, "#1f5fa8", "replicas"), (140, "#f0b454", "jobs"), (220, "#e6e6e6", "idle GPUs")].map(
        |(x, colour, text)| {
            format!(
                "<rect x='{x}' y='12' width='14' height='14' fill='{colour}'/>{}",
                label(x + 20, 24, text.to_owned())
            )
        },
    );
    format!(
        "<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 780 310' font-family='sans-serif' font-size='13'>\n\
         <rect width='780' height='310' fill='#fff'/><rect x='40' y='40' width='717.5' height='240' fill='#e6e6e6'/>\n{}{}{}</svg>\n",
        area("#f0b454", 2),
        area("#1f5fa8", 1),
        String::from_iter(hours.chain(gpus).chain(legend)),
    )
}

const SEED: u64 = 7;
const SECONDS: u32 = 24 * 3600;
const GPUS: u64 = 24;
