//! Times rounds of the planner with a large fleet.

use crate::agents::Agents;
use crate::edge::Edge;
use crate::store::Store;
use crate::{REGIONS, clock, name};
use planner::{Facts, Intent, Planner};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;
use types::fleet::{Demand, Flow, Phase};
use types::intent::Scaling;
use types::{ModelName, UnixMs};

#[derive(Debug, Clone, Copy, serde::Serialize)]
pub struct Timed {
    /// After the round.
    pub replicas: usize,
    pub started: usize,
    pub intent_ms: f64,
    pub round_ms: f64,
}

/// Each model has requests in all regions. The first round places all replicas, and the last a tenth more.
pub fn time(nodes: u32, models: u32, replicas_per_model: u32, rounds: u32) -> Vec<Timed> {
    let mut store = Store::new(nodes / REGIONS.len() as u32);
    let models: Vec<ModelName> = (0..models).map(|number| name(&format!("model-{number}"))).collect();
    let (mut agents, mut planner) = (Agents::new(&store, 0), Planner::default());
    let round = |number: u32| {
        let now_ms = number * 1000;
        if number == 1 || number == rounds {
            let min = replicas_per_model + if number == 1 { 0 } else { replicas_per_model / 10 };
            models.iter().for_each(|model| {
                drop(store.deploy(model, SLOTS, Scaling { min, ..Scaling::up_to(2 * min) }))
            });
        }
        // Requests take a second, and keep half of the slots busy.
        let open = replicas_per_model * SLOTS / 2 / REGIONS.len() as u32;
        let flow = |model: &ModelName| {
            let arrived = u64::from(open * number);
            Flow { arrived, served: arrived, open, ..Edge::new(0, model).flow }
        };
        let flows = models.iter().map(flow).collect();
        let demand = Arc::new(Demand { boot: 1, uptime_ms: now_ms.into(), flows, servers: Vec::new() });
        let edges =
            &(0..REGIONS.len()).map(|at| (Edge::new(at, &name("model")).key, demand.clone())).collect();
        let (nodes, scalers) = (agents.report(), &BTreeMap::new());

        let began = Instant::now();
        let intent = &Intent::new(store.revision, store.resources.values());
        let indexed = Instant::now();
        let round =
            planner.round(&Facts { intent, nodes, edges, scalers, now: clock(now_ms), wall: UnixMs(0) });
        let [intent_ms, round_ms] = [indexed - began, indexed.elapsed()].map(|it| it.as_secs_f64() * 1000.0);

        round.changes.into_iter().for_each(|changes| store.apply(changes));
        let mut started = 0;
        agents.follow(&store, now_ms, |_, is_start| started += usize::from(is_start));
        agents.replicas.values_mut().for_each(|it| {
            it.running = u32::from(it.phase == Phase::Starting || it.phase == Phase::Serving) * SLOTS / 2
        });
        agents.advance(now_ms);
        Timed { replicas: agents.replicas.len(), started, intent_ms, round_ms }
    };
    (1..=rounds).map(round).collect()
}

const SLOTS: u32 = 16;
