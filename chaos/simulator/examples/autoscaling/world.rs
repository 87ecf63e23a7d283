//! One run of [`simulator::autoscaled`], with the planner or another autoscaler.

use crate::baselines::{Foresight, Rule, resize};
use crate::regions::REGIONS;
use crate::store::{self, GPUS};
use fleet_model::name;
use planner::Planner;
use simulator::autoscaled::{Arrival, EngineSpeed, Scene, Tally, World};
use std::collections::BTreeMap;
use types::UnixMs;
use types::intent::{Scaling, Targets};

#[derive(Debug, Clone, Copy)]
pub struct Settings {
    pub autoscaler: Autoscaler,
    /// Only the planner reads more of it than `hold_seconds`. Each region has the GPUs for half of `max`.
    pub scaling: Scaling,
    /// The slots of one replica.
    pub slots: u32,
    pub speed: EngineSpeed,
    /// What requests are judged by. The planner is told only those of `scaling`.
    pub targets: Option<Targets>,
    pub start_ms: u32,
    pub round_seconds: u32,
    pub seconds: u32,
    /// When the region with the most open requests loses its nodes. Its edge and its clients stay.
    pub loss_second: Option<u32>,
}

/// The baselines have the percentage of the slots that they aim to fill.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Autoscaler {
    Planner,
    Rule(u32),
    Foresight(u32),
}

enum Decider {
    Planner(Planner),
    Rule(Box<Rule>),
    Foresight(Foresight),
}

/// `load` is in the order of arrival.
pub fn simulate(mut load: &[Arrival], settings: Settings) -> Tally {
    let Settings { slots, speed, targets, start_ms, round_seconds, scaling, .. } = settings;
    let mut decider = match settings.autoscaler {
        Autoscaler::Planner => Decider::Planner(Planner::default()),
        Autoscaler::Rule(busy) => Decider::Rule(Box::new(Rule::new(slots, busy))),
        Autoscaler::Foresight(busy) => {
            Decider::Foresight(Foresight::new(load, slots, busy, start_ms + round_seconds * 1000))
        }
    };
    let (store, fleet) = store::with_nodes(scaling.max.div_ceil(2 * GPUS), start_ms);
    let mut world = World::new(Scene {
        store,
        fleet,
        deployment: store::deployment(&name("model"), slots, scaling),
        edges: REGIONS.map(|(region, ..)| name(region)).into(),
        speed,
        speeds: BTreeMap::new(),
        targets,
        wall: UnixMs(0),
    });
    for second in 1..=settings.seconds {
        world.second(&mut load);
        if settings.loss_second == Some(second)
            && let Some(busiest) = world.edges.iter().max_by_key(|edge| edge.demand.open())
        {
            world.lose(&busiest.key.region.clone());
        }
        if second.is_multiple_of(round_seconds) {
            decider.round(&mut world);
        }
    }
    world.tally
}

impl Decider {
    fn round(&mut self, world: &mut World) {
        let targets = match self {
            Self::Planner(planner) => return drop(world.plan(planner)),
            Self::Rule(rule) => rule.targets(&world.edges, world.now_ms),
            Self::Foresight(foresight) => foresight.targets(world.now_ms),
        };
        let Scene { store, fleet, deployment, .. } = &mut world.scene;
        resize(store, fleet, deployment, targets);
        world.follow();
    }
}
