//! Times rounds of the planner with a large fleet.

use crate::regions::{REGIONS, edge_key};
use crate::store::{self, deployment};
use fleet_model::name;
use planner::{Facts, Intent, Planner};
use simulator::autoscaled::clock;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;
use types::fleet::{Demand, Flow, Phase};
use types::intent::Scaling;
use types::{ModelName, Priority, UnixMs};

#[derive(Debug, Clone, Copy, serde::Serialize)]
pub struct Timed {
    /// After the round.
    pub replicas: usize,
    pub started: usize,
    pub intent_ms: f64,
    pub round_ms: f64,
}

/// Each model has requests in all regions. The first round places all replicas. In the last but one, one model grows,
/// and in the last all do.
pub fn time(nodes: u32, models: u32, replicas_per_model: u32, rounds: u32) -> Vec<Timed> {
    let (mut store, mut fleet) = store::with_nodes(nodes / REGIONS.len() as u32, 0);
    let models: Vec<ModelName> = (0..models).map(|number| name(&format!("model-{number}"))).collect();
    let mut planner = Planner::default();
    let round = |number: u32| {
        let now_ms = number * 1000;
        let (changed, min) = match rounds - number {
            _ if number == 1 => (models.len(), replicas_per_model),
            1 => (1, replicas_per_model * 11 / 10),
            0 => (models.len(), replicas_per_model * 12 / 10),
            _ => (0, 0),
        };
        for model in models.iter().take(changed) {
            store.deploy(deployment(model, SLOTS, Scaling { min, ..Scaling::up_to(2 * min) }));
        }
        // Requests take a second, and keep half of the slots busy.
        let open = replicas_per_model * SLOTS / 2 / REGIONS.len() as u32;
        let flow = |model: &ModelName| {
            let arrived = u64::from(open * number);
            Flow {
                arrived,
                served: arrived,
                open,
                ..fleet_model::flow(model.clone(), None, Priority::Standard)
            }
        };
        let flows = models.iter().map(flow).collect();
        let demand = Arc::new(Demand { boot: 1, uptime_ms: now_ms.into(), flows, ..Demand::default() });
        let edges = &(0..REGIONS.len()).map(|at| (edge_key(at), demand.clone())).collect();
        let (nodes, scalers) = (&fleet.reports(), &BTreeMap::new());

        let began = Instant::now();
        let intent = &Intent::new(store.revision, store.resources.values());
        let indexed = Instant::now();
        let round =
            planner.round(&Facts { intent, nodes, edges, scalers, now: clock(now_ms), wall: UnixMs(0) });
        let [intent_ms, round_ms] = [indexed - began, indexed.elapsed()].map(|it| it.as_secs_f64() * 1000.0);

        round.changes.iter().for_each(|changes| store.apply(changes));
        let started =
            fleet.step(&store, now_ms.into()).iter().filter(|turn| turn.from == Phase::Stopped).count();
        let serving = fleet.processes_mut().filter(|replica| replica.phase == Phase::Serving);
        serving.for_each(|replica| replica.load.running = SLOTS / 2);
        Timed { replicas: fleet.processes().count(), started, intent_ms, round_ms }
    };
    (1..=rounds).map(round).collect()
}

const SLOTS: u32 = 16;
