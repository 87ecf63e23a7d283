//! Turns the counters of edges into rates. Demand is counted there, because agents see only what reached them: a full
//! region, or one without replicas, would look calm.

use crate::facts::{Facts, Model};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use types::fleet::{Demand, Flow};
use types::{ModelName, Monotonic, NodeKey, RegionName};

#[derive(Debug, Default)]
pub(crate) struct Meter(BTreeMap<NodeKey, Edge>);

#[derive(Debug)]
struct Edge {
    last: Arc<Demand>,
    heard: Monotonic,
    /// Arrived and served per second, for each flow of the last report. `None` until a second report has come.
    rates: Option<Vec<(f64, f64)>>,
}

pub(crate) struct Arrivals<'a> {
    by_model: BTreeMap<&'a ModelName, Vec<Sample<'a>>>,
    /// The requests that each server has completed since the last round.
    pub(crate) completed: BTreeMap<NodeKey, u64>,
    /// False if an edge has just fallen silent or begun to report, or if none reports.
    pub(crate) is_complete: bool,
}

/// The flows of one model.
#[derive(Clone, Copy)]
pub(crate) struct ModelArrivals<'a> {
    pub(crate) samples: &'a [Sample<'a>],
    pub(crate) is_complete: bool,
}

/// One flow at one edge.
#[derive(Clone, Copy)]
pub(crate) struct Sample<'a> {
    pub(crate) origin: &'a RegionName,
    pub(crate) flow: &'a Flow,
    pub(crate) arrived_per_second: f64,
    pub(crate) served_per_second: f64,
}

impl Meter {
    pub(crate) fn read(&mut self, facts: &Facts<'_>) -> Arrivals<'_> {
        let mut completed = BTreeMap::new();
        for (name, report) in facts.edges {
            let before = self.0.remove(name).filter(|edge| edge.last.boot == report.boot);
            let edge = match before {
                Some(edge) if report.uptime_ms <= edge.last.uptime_ms => edge,
                before => {
                    let rates = rates(before.as_ref().map(|edge| &*edge.last), report);
                    before.iter().for_each(|edge| add_completed(&edge.last, report, &mut completed));
                    Edge { last: report.clone(), heard: facts.now, rates }
                }
            };
            self.0.insert(name.clone(), edge);
        }
        self.0.retain(|_, edge| facts.now.since(edge.heard) < SILENCE_MAX);
        let mut by_model: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (name, edge) in &self.0 {
            let origin = &name.region;
            for (flow, rates) in edge.last.flows.iter().zip(edge.rates.iter().flatten()) {
                let (arrived_per_second, served_per_second) = *rates;
                let sample = Sample { origin, flow, arrived_per_second, served_per_second };
                by_model.entry(&flow.model).or_default().push(sample);
            }
        }
        let is_known =
            |(name, edge): (&NodeKey, &Edge)| edge.rates.is_some() && facts.edges.contains_key(name);
        let is_complete = !self.0.is_empty() && self.0.iter().all(is_known);
        Arrivals { by_model, completed, is_complete }
    }
}

impl Arrivals<'_> {
    pub(crate) fn samples(&self, name: &ModelName, model: &Model) -> Vec<Sample<'_>> {
        let samples = self.by_model.get(name).into_iter().flatten();
        samples.filter(|sample| model.has(sample.flow.version)).copied().collect()
    }
}

/// Both reports usually list the same servers in the same order.
fn add_completed(before: &Demand, now: &Demand, sums: &mut BTreeMap<NodeKey, u64>) {
    for (at, view) in now.servers.iter().enumerate().filter(|(_, view)| view.completed > 0) {
        let same = before.servers.get(at).filter(|it| it.node == view.node);
        let earlier = same.or_else(|| before.servers.iter().find(|it| it.node == view.node));
        if let more @ 1.. = view.completed.saturating_sub(earlier.map_or(view.completed, |it| it.completed)) {
            let sum = sums.entry(view.node.clone()).or_default();
            *sum = sum.saturating_add(more);
        }
    }
}

/// Without an earlier report, only an edge that has just started tells them: a mean of days says nothing about now.
fn rates(before: Option<&Demand>, now: &Demand) -> Option<Vec<(f64, f64)>> {
    if before.is_none() && now.uptime_ms > JUST_STARTED_MS {
        return None;
    }
    let key = |flow: &Flow| (flow.model.clone(), flow.version, flow.regions.clone(), flow.priority);
    let earlier: BTreeMap<_, _> =
        before.iter().flat_map(|it| &it.flows).map(|flow| (key(flow), flow)).collect();
    let elapsed_ms = now.uptime_ms.saturating_sub(before.map_or(0, |before| before.uptime_ms));
    let rate = |count: u64, before: u64| {
        (count.saturating_sub(before) as f64 * 1000.0 / elapsed_ms.max(INTERVAL_MS_MIN) as f64).min(RATE_MAX)
    };
    let rates = |flow: &Flow| {
        let (arrived, served) = earlier.get(&key(flow)).map_or((0, 0), |it| (it.arrived, it.served));
        (rate(flow.arrived, arrived), rate(flow.served, served))
    };
    Some(now.flows.iter().map(rates).collect())
}

/// A silent edge is taken to have the same load for this long. By then its clients have moved to other edges, or the
/// queues at the engines show that they have not.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// Edges report once a second. A shorter interval would make a burst of a single request.
const INTERVAL_MS_MIN: u64 = 500;
const JUST_STARTED_MS: u64 = 15_000;
/// More than any edge can receive.
const RATE_MAX: f64 = 1e6;
