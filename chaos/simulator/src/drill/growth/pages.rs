//! Counts how often edges read the metrics pages of one region's engines, with all edges of a world.
//!
//! It is the worst case. The engines have no agent, and each edge waits for a response without a stream at every engine
//! that it watches, so only the page shows it progress. Other regions have no nodes here, which keeps the edges small.

use super::Scale;
use crate::name;
use fastrand::Rng;
use fleet_model::Store;
use planner::Briefings;
use routing::Health;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use stock::Gauges;
use stock::readings::{Readings, Relayed, Source, Stake};
use types::briefing::{Reading, Shared};
use types::fleet::{Demand, ServerView};
use types::{Engine, Monotonic, NodeKey, Place, RegionName};

struct Edge {
    key: NodeKey,
    health: Health,
    /// When in each second it has its turn.
    phase: Duration,
    readings: BTreeMap<NodeKey, Readings>,
}

/// The reads a second of the page that has the most.
pub(super) fn reads_per_second(Scale { regions, edges, .. }: Scale, seed: u64) -> f64 {
    let (mut rng, mut store) = (Rng::with_seed(seed), Store::default());
    let regions: Vec<RegionName> = (0..regions).map(|at| name(&format!("r{at}"))).collect();
    for (at, region) in regions.iter().enumerate() {
        store.add_region(
            region,
            Place { latitude: 0.0, longitude: at as f64 },
            if at == 0 { ENGINES } else { 0 },
        );
    }
    let table = routing::from_intent::build(store.resources.values(), &regions[0]).expect("it is valid");
    let edge = |at: usize| {
        let key = NodeKey { region: regions[at % regions.len()].clone(), node: name(&format!("e{at}")) };
        let mut health = Health::new(key.clone(), rng.u64(..));
        health.follow(&table);
        Edge { key, health, phase: Duration::from_millis(rng.u64(..1_000)), readings: BTreeMap::new() }
    };
    let mut edges: Vec<Edge> = (0..edges).map(edge).collect();
    let (mut briefings, mut reads) = (Briefings::default(), BTreeMap::<NodeKey, u32>::new());
    for second in 0..WARM_UP + MEASURED {
        let reports = edges.iter_mut().map(|edge| {
            let (briefing, arrived) =
                (briefings.for_edge(&edge.key), Monotonic::default() + Duration::from_secs(second.into()));
            edge.health.briefed(&briefing, &table, arrived);
            let (servers, readings) = edge.observe(&briefing.readings, arrived);
            for engine in readings.keys().filter(|_| second >= WARM_UP) {
                *reads.entry(engine.clone()).or_default() += 1;
            }
            let shared = Some(Shared { readings, ..Shared::default() });
            let age = Duration::from_secs(1).saturating_sub(edge.phase);
            (edge.key.clone(), Arc::new(Demand { servers, shared, ..Demand::default() }), age)
        });
        briefings = Briefings::new(Vec::from_iter(reports));
    }
    f64::from(reads.into_values().max().unwrap_or(0)) / f64::from(MEASURED)
}

impl Edge {
    /// One turn at each watched engine. Returns those, and what it has read itself.
    fn observe(
        &mut self,
        told: &BTreeMap<NodeKey, Reading>,
        arrived: Monotonic,
    ) -> (Vec<ServerView>, BTreeMap<NodeKey, Reading>) {
        let now = arrived + self.phase;
        self.health.tend(now);
        let tokens = now.since(Monotonic::default()).as_millis();
        let page = format!("vllm:num_requests_running 1\nvllm:generation_tokens_total {tokens}\n");
        let own = Relayed { gauges: Gauges::parse(Engine::Vllm, page.as_bytes()), at: now };
        let (mut views, mut read) = (Vec::new(), BTreeMap::new());
        for node in self.health.watched() {
            let (key, stake) =
                (node.key(), if node.is_read_on_duty(true) { Stake::Duty } else { Stake::Silence });
            let relayed = told.get(key).and_then(|reading| Relayed::new(reading, arrived));
            let readings = self.readings.entry(key.clone()).or_default();
            match readings.source(relayed, stake, now) {
                Source::Own => {
                    readings.record(Some(own));
                    read.extend(own.gauges.to_reading(Duration::ZERO).map(|reading| (key.clone(), reading)));
                }
                Source::Relayed => readings.record(relayed),
                Source::Wait | Source::Nobody => {}
            }
            let view = json!({"node": key, "is_serving": true, "is_drained": false, "in_flight": 1});
            views.push(serde_json::from_value(view).expect("it has all required fields"));
        }
        (views, read)
    }
}

/// Each has its own readers, so more would show nothing new.
const ENGINES: usize = 40;
/// In seconds. At first, no edge knows of the others.
const WARM_UP: u32 = 6;
const MEASURED: u32 = 10;
