//! The planner learns from traffic what replicas can do within latency targets.
//!
//! A token takes 20 ms, and 1 ms more for each other request. So 21 requests at once meet a target of 40 ms.

use fastrand::Rng;
use fleet_model::{Agent, Fleet, Store, name};
use planner::Planner;
use simulator::autoscaled::{Arrival, EngineSpeed, Scene, World};
use std::ops::Range;
use types::admin::fleet::ModelPlan;
use types::intent::Deployment;
use types::results::TimeCurve;
use types::{Place, UnixMs};

struct Run {
    world: World,
    planner: Planner,
    rng: Rng,
    /// The prompt tokens of each request.
    prompt: fn(&mut Rng) -> u32,
    per_second: u32,
    plan: Option<ModelPlan>,
}

impl Run {
    /// `more` are further fields of the deployment.
    fn new(targets: &str, more: &str) -> Self {
        let text = format!(
            "model = 'chat'\nneeds.gpus = 1\nengine = {{ kind = 'vllm', args = ['m'], slots = 128 }}
             scaling = {{ min = 1, max = 40, {targets} }}\n{more}"
        );
        let deployment: Deployment = toml::from_str(&text).unwrap();
        let mut store = Store::default();
        store.add_region(&name("us"), Place { latitude: 0.0, longitude: 0.0 }, 6);
        let mut fleet = Fleet::default();
        fleet.agents.extend(store.nodes().map(|key| (key.clone(), Agent::new(8, 30_000))));
        let world = World::new(Scene {
            store,
            fleet,
            targets: deployment.scaling.unwrap().targets,
            deployment,
            edges: vec![name("us")],
            speed: speed(20_000, 1_000),
            speeds: [("fast", speed(10_000, 400)), ("slow", speed(45_000, 1_000))]
                .map(|(kind, it)| (name(kind), it))
                .into(),
            wall: UnixMs(0),
        });
        let prompt = |rng: &mut Rng| rng.u32(100..1_000);
        Self {
            world,
            planner: Planner::default(),
            rng: Rng::with_seed(SEED),
            prompt,
            per_second: 15,
            plan: None,
        }
    }

    fn minutes(&mut self, minutes: u32) -> &mut Self {
        for second in 0..60 * minutes {
            let now_ms = self.world.now_ms;
            // Each of many clients sends a request now and then.
            let count = (0..10 * self.per_second).filter(|_| self.rng.u8(..10) == 0).count();
            let mut load = Vec::from_iter((0..count).map(|_| Arrival {
                at_ms: now_ms + self.rng.u32(..1_000),
                edge: 0,
                prompt_tokens: (self.prompt)(&mut self.rng),
                output_tokens: self.rng.u32(50..350),
            }));
            load.sort_unstable();
            self.world.second(&mut &load[..]);
            if second % 2 == 1 {
                self.plan = self.world.plan(&mut self.planner).plans.pop();
            }
        }
        self
    }

    fn plan(&self) -> &ModelPlan {
        self.plan.as_ref().unwrap()
    }

    fn met_minutes(&self, minutes: Range<usize>) -> usize {
        self.world.tally.minutes[minutes]
            .iter()
            .filter(|it| it.meets(self.world.scene.targets.unwrap()))
            .count()
    }

    fn replica_minutes(&self) -> u64 {
        self.world.tally.minutes.iter().map(|minute| minute.replica_seconds).sum::<u64>() / 60
    }

    /// For each minute: slots, replicas, and the percent that have missed.
    fn timeline(&self) -> String {
        let minutes = self.world.tally.minutes.iter().map(|it| {
            let missed = 100 * it.first_token_missed.max(it.each_token_missed) / it.requests.max(1);
            format!("{}/{}/{missed} ", it.slots, it.replica_seconds / 60)
        });
        let kinds = self.plan().targets.iter().map(|it| format!("\n{it} {:?}", it.problems));
        minutes.chain(kinds).collect()
    }

    fn problems(&self) -> String {
        self.plan().targets[0].problems.join("\n")
    }

    fn serving_on(&self, kind: &str) -> u32 {
        let regions = self.plan().regions.iter();
        regions
            .filter(|it| it.hardware.as_ref().map_or("", |it| it.as_str()) == kind)
            .map(|it| it.serving)
            .sum()
    }
}

fn speed(alone_us: u64, per_request_us: u64) -> EngineSpeed {
    let each_token = TimeCurve { alone_us, per_request_us };
    EngineSpeed { prompt_tokens_per_second: 10_000.0, has_prompt_queue: true, each_token }
}

#[test]
fn the_slots_are_learned_and_survive_a_quiet_night_and_a_new_leader() {
    let mut run = Run::new("targets.each_token_ms = 40", ONE_KIND);
    run.minutes(40);
    let slots = run.plan().slots;
    assert!((18..=24).contains(&slots) && run.met_minutes(15..39) >= 22, "{}", run.timeline());

    run.per_second = 0;
    run.minutes(60);
    run.planner = Planner::default();
    assert!(run.minutes(1).plan().slots.abs_diff(slots) <= 1, "{}", run.timeline());
}

#[test]
fn the_slots_follow_a_mix_of_requests_that_changes() {
    let mut run = Run::new("targets.first_token_ms = 1000", ONE_KIND);
    run.per_second = 8;
    run.prompt = |rng| rng.u32(100..2_000);
    let before = run.minutes(30).plan().slots;
    run.prompt = |rng| rng.u32(1_000..6_000);
    let during = run.minutes(45).plan().slots;
    assert!(2 * during < before && run.met_minutes(55..74) >= 17, "{before} {during} {}", run.timeline());
    run.prompt = |rng| rng.u32(100..2_000);
    let after = run.minutes(60).plan().slots;
    assert!(after > 2 * during && run.met_minutes(80..134) >= 50, "{during} {after} {}", run.timeline());
}

#[test]
fn a_target_that_an_idle_replica_misses_buys_nothing() {
    let usual = Run::new("", ONE_KIND).minutes(20).replica_minutes();
    for (target, words) in [
        ("each_token_ms = 1", "1 ms for each token"),
        ("each_token_ms = 18", "18 ms for each token"),
        ("first_token_ms = 1", "1 ms for the first token"),
    ] {
        let mut run = Run::new(&format!("targets.{target}"), ONE_KIND);
        assert_eq!(run.minutes(20).replica_minutes(), usual, "{target}: {}", run.timeline());
        assert_eq!(run.problems(), format!("even an idle replica misses the target of {words}"));
    }
}

#[test]
fn prompts_that_are_too_long_for_the_target_buy_nothing() {
    let [usual, with_target] = ["", "targets.first_token_ms = 1000"].map(|targets| {
        let mut run = Run::new(targets, ONE_KIND);
        // They are so few that no other request waits behind one.
        run.world.scene.speed.has_prompt_queue = false;
        run.prompt = |rng| if rng.u8(..8) == 0 { 20_000 } else { 200 };
        run.minutes(20);
        run
    });
    assert_eq!(with_target.replica_minutes(), usual.replica_minutes());
    let problems = with_target.problems();
    assert!(problems.contains("prompts of more than 7") && problems.contains("the tenant all"), "{problems}");
}

/// Within the target, `fast` runs 76 requests, and `slow` none.
#[test]
fn the_kind_whose_work_costs_least_is_found_and_kept() {
    for (kind, price, expected) in [("fast", 2, "fast"), ("fast", 6, ""), ("slow", 0, "")] {
        let placements = format!(
            "hardware = [{{ name = '{kind}' }}]
             placements = [{{ region = 'us', price_per_hour = '1' }},
                           {{ region = 'us', hardware = '{kind}', price_per_hour = '{price}.5' }}]"
        );
        let mut run = Run::new("targets.each_token_ms = 40", &placements);
        run.per_second = 30;
        run.minutes(70);
        for _ in 0..2 {
            run.minutes(10);
            assert_eq!(
                run.serving_on(expected),
                run.serving_on("") + run.serving_on(kind),
                "{kind} for {price}.5: {}",
                run.timeline()
            );
            run.planner = Planner::default();
        }
        assert!(run.met_minutes(70..89) >= 17, "{kind}: {}", run.timeline());
    }
}

const ONE_KIND: &str = "placements = [{ region = 'us' }]";
const SEED: u64 = 5;
