//! Runs recorded requests through the planner and routing, for a deployment as it is or as it might be.
//!
//! The fleet was not empty when the recording began. So a run starts with the first minutes of the recording in reverse,
//! which do not count.

use crate::autoscaled::{Arrival, EngineSpeed, Minute, Scene, World};
use fleet_model::{Agent, Fleet, Store};
use planner::Planner;
use std::collections::BTreeMap;
use std::time::Duration;
use types::intent::{Deployment, EngineKind, EngineSettings, Hardware, Needs, Placement, Scaling, Targets};
use types::results::TimeCurve;
use types::{HardwareName, Money, Place, RegionName, UnixMs};

/// One request of a recording.
#[derive(Debug, Clone)]
pub struct Recorded {
    pub started: UnixMs,
    /// That of its edge.
    pub region: RegionName,
    /// Without those that were cached.
    pub prompt_tokens: u32,
    pub output_tokens: u32,
    pub first_token_ms: Option<u64>,
    pub ended_ms: u64,
}

/// What the requests run on.
#[derive(Debug, Clone)]
pub struct Setup {
    /// It must have `scaling`.
    pub deployment: Deployment,
    pub regions: BTreeMap<RegionName, Place>,
    pub speed: EngineSpeed,
    /// How many times as fast each kind of hardware is. `None` is the deployment's own.
    pub speed_factors: BTreeMap<Option<HardwareName>, f64>,
    pub start: Duration,
    /// What requests are judged by.
    pub targets: Option<Targets>,
}

#[derive(Debug, Clone, Copy, PartialEq, serde::Serialize)]
pub struct Replayed {
    pub replica_hours: f64,
    /// Null if a replica has no price.
    pub cost: Option<Money>,
    /// The share of the work that has waited for more than a second, or was rejected.
    pub late_percent: f64,
    pub rejected_percent: f64,
    /// Null without targets.
    pub minutes_within_targets_percent: Option<f64>,
    pub starts: u64,
}

/// `requests` must be in the order of their start, and span less than a month.
pub fn run(requests: &[Recorded], setup: &Setup) -> Replayed {
    let began = requests.first().map_or(UnixMs(0), |first| first.started);
    let edges = Vec::from_iter(setup.regions.keys().take(u8::MAX.into()).cloned());
    let load = arrivals(requests, &edges, began);
    let end_ms = load.last().map_or(WARM_UP_MS, |last| last.at_ms + 1);
    let mut world = World::new(scene(setup, edges, UnixMs(began.0.saturating_sub(WARM_UP_MS.into()))));
    let round_seconds = if end_ms < EACH_SECOND_UNTIL_MS { 1 } else { 5 };
    let (mut planner, mut left) = (Planner::default(), &load[..]);
    let mut paid = Minute::default();
    let first_minute = (WARM_UP_MS / 60_000) as usize;
    for second in 1..=(end_ms + ENDS_WITHIN_MS) / 1_000 {
        world.second(&mut left);
        if second.is_multiple_of(round_seconds) {
            world.plan(&mut planner);
        }
        if second == end_ms.div_ceil(1_000) {
            paid = sum(world.tally.minutes.get(first_minute..).unwrap_or_default());
        }
    }
    let minutes = world.tally.minutes.get(first_minute..).unwrap_or_default();
    let (all, in_use) = (sum(minutes), minutes.iter().filter(|it| it.requests > 0));
    let percent = |part: u64, whole: u64| 100.0 * part as f64 / whole.max(1) as f64;
    let within = |targets| {
        percent(in_use.clone().filter(|it| it.meets(targets)).count() as u64, in_use.clone().count() as u64)
    };
    Replayed {
        replica_hours: paid.replica_seconds as f64 / 3_600.0,
        cost: (paid.unpriced_seconds == 0).then_some(Money(paid.cost_nanos)),
        late_percent: percent(all.late_ms, all.work_ms),
        rejected_percent: percent(all.rejected_ms, all.work_ms),
        minutes_within_targets_percent: setup.targets.map(within),
        starts: paid.starts,
    }
}

/// The median speed of these requests, whatever the load was. `None` if none has taken any time.
pub fn usual_speed(requests: &[Recorded]) -> Option<EngineSpeed> {
    // A response that is no stream has its first token at its end.
    let streams = requests.iter().filter(|it| it.output_tokens > 1);
    let streams =
        streams.filter_map(|it| Some((it, it.first_token_ms.filter(|first| first + 1 < it.ended_ms)?)));
    let each_token = |ms: u64, tokens: u32| 1_000.0 * ms as f64 / f64::from(tokens.max(1));
    let of_streams =
        median(streams.clone().map(|(it, first)| each_token(it.ended_ms - first, it.output_tokens - 1)));
    let micros =
        of_streams.or_else(|| median(requests.iter().map(|it| each_token(it.ended_ms, it.output_tokens))))?;
    // Without streams, the time of the prompt is in that of the tokens.
    let prompt_rate = |(it, first): (&Recorded, u64)| {
        1_000.0 * f64::from(it.prompt_tokens.max(1)) / (first as f64 - micros / 1_000.0).max(0.1)
    };
    Some(EngineSpeed {
        prompt_tokens_per_second: median(streams.map(prompt_rate)).unwrap_or(f64::INFINITY),
        has_prompt_queue: false,
        each_token: TimeCurve { alone_us: micros.round() as u64, per_request_us: 0 },
    })
}

fn median(values: impl Iterator<Item = f64>) -> Option<f64> {
    let mut values = Vec::from_iter(values.filter(|value| *value > 0.0));
    values.sort_unstable_by(f64::total_cmp);
    values.get(values.len() / 2).copied()
}

fn arrivals(requests: &[Recorded], edges: &[RegionName], began: UnixMs) -> Vec<Arrival> {
    let arrival = |it: &Recorded| Arrival {
        at_ms: (it.started.0 - began.0) as u32,
        edge: edges.iter().position(|region| *region == it.region).unwrap_or(0) as u8,
        prompt_tokens: it.prompt_tokens,
        // What has no output, such as an embedding, takes the time of one token.
        output_tokens: it.output_tokens.max(1),
    };
    let recorded = Vec::from_iter(requests.iter().map(arrival));
    let early = recorded
        .iter()
        .take_while(|it| it.at_ms < WARM_UP_MS)
        .map(|it| Arrival { at_ms: WARM_UP_MS - 1 - it.at_ms, ..*it });
    let mut all = Vec::from_iter(
        early.chain(recorded.iter().map(|it| Arrival { at_ms: WARM_UP_MS + it.at_ms, ..*it })),
    );
    all.sort_unstable();
    all
}

fn scene(setup: &Setup, edges: Vec<RegionName>, wall: UnixMs) -> Scene {
    let deployment = simulated(&setup.deployment);
    let nodes = deployment.scaling.map_or(0, |it| it.max).div_ceil(GPUS_OF_A_NODE) + 1;
    let (mut store, mut fleet) = (Store::default(), Fleet::default());
    for (region, place) in &setup.regions {
        let is_used = deployment.placements.iter().any(|it| it.region == *region);
        store.add_region(region, *place, if is_used { nodes as usize } else { 0 });
    }
    let start_ms = u32::try_from(setup.start.as_millis()).unwrap_or(u32::MAX);
    fleet
        .agents
        .extend(store.nodes().map(|key| (key.clone(), Agent::new(GPUS_OF_A_NODE as usize, start_ms))));
    let speed = |kind: Option<&HardwareName>| {
        let factor = setup.speed_factors.get(&kind.cloned()).copied().unwrap_or(1.0);
        let EngineSpeed {
            prompt_tokens_per_second, each_token: TimeCurve { alone_us, per_request_us }, ..
        } = setup.speed;
        let [alone_us, per_request_us] = [alone_us, per_request_us].map(|us| (us as f64 / factor) as u64);
        EngineSpeed {
            prompt_tokens_per_second: prompt_tokens_per_second * factor,
            each_token: TimeCurve { alone_us, per_request_us },
            ..setup.speed
        }
    };
    let speeds =
        deployment.hardware.iter().map(|kind| (kind.name.clone(), speed(Some(&kind.name)))).collect();
    Scene { store, fleet, deployment, edges, speed: speed(None), speeds, targets: setup.targets, wall }
}

/// Only what decides the number of replicas. Each runs on one GPU under an agent, and all tenants are one.
fn simulated(real: &Deployment) -> Deployment {
    let placement =
        |it: &Placement| Placement { replicas_per_node: 0, tenants: Vec::new(), scaler: None, ..it.clone() };
    Deployment {
        model: real.model.clone(),
        version: None,
        placements: real.placements.iter().map(placement).collect(),
        engine: EngineSettings { slots: real.engine.slots, ..EngineSettings::new(EngineKind::Vllm) },
        needs: Needs { gpus: 1, ..Needs::default() },
        hardware: real
            .hardware
            .iter()
            .map(|it| Hardware { slots: it.slots, ..Hardware::named(it.name.clone()) })
            .collect(),
        scaling: real.scaling.map(|scaling| Scaling { paused: false, fixed: None, ..scaling }),
        schedule: real.schedule.clone(),
        reservations: Vec::new(),
        prefill: None,
    }
}

fn sum(minutes: &[Minute]) -> Minute {
    let mut sum = Minute::default();
    for minute in minutes {
        sum.work_ms += minute.work_ms;
        sum.late_ms += minute.late_ms;
        sum.rejected_ms += minute.rejected_ms;
        sum.replica_seconds += minute.replica_seconds;
        sum.cost_nanos += minute.cost_nanos;
        sum.unpriced_seconds += minute.unpriced_seconds;
        sum.starts += minute.starts;
    }
    sum
}

const WARM_UP_MS: u32 = 30 * 60_000;
/// The last requests count when they have ended.
const ENDS_WITHIN_MS: u32 = 10 * 60_000;
/// Voters plan each second. A longer recording would take too long that way.
const EACH_SECOND_UNTIL_MS: u32 = 3 * 3_600_000;
const GPUS_OF_A_NODE: u32 = 8;
