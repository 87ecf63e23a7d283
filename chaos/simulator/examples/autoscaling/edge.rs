//! One edge: the real code of [`routing`], what its probes tell it, and what it reports to the planner.

use crate::regions::{REGIONS, clock};
use fleet_model::{Fleet, Process, name};
use routing::{Health, Observation};
use std::collections::VecDeque;
use std::time::Duration;
use types::fleet::{Demand, Flow, Phase};
use types::{LoadFrame, LoadState, ModelName, ModelVersion, NodeKey, Priority};

pub(crate) struct Edge {
    pub(crate) key: NodeKey,
    pub(crate) health: Health,
    /// The numbers of the requests that wait here, the oldest first.
    pub(crate) held: VecDeque<usize>,
    pub(crate) flow: Flow,
    open_at_ms: u32,
}

impl Edge {
    pub(crate) fn new(region: usize, model: &ModelName) -> Self {
        Self {
            key: name(&format!("{}/edge", REGIONS[region].0)),
            health: Health::default(),
            held: VecDeque::new(),
            flow: fleet_model::flow(model.clone(), None, Priority::Standard),
            open_at_ms: 0,
        }
    }

    /// To be called every second. Each replica's metrics are read, as a real edge does.
    pub(crate) fn probe(&mut self, fleet: &Fleet, version: ModelVersion, slots: u32, now_ms: u32) {
        let frames =
            [(version, LoadFrame { state: LoadState::Serving, replicas: 1, slots, ..Default::default() })];
        let now = clock(now_ms);
        // A response that says the same as the last one only has to come before that one is too old.
        let is_due = now_ms % 4_000 == 1_000;
        // Routing takes the round trip to another region from its distance.
        let rtt = Duration::from_micros(500);
        for (key, _) in fleet.agents.iter().filter(|(_, agent)| is_due && !agent.is_down) {
            self.health.probe_answered(key, &[], rtt, now);
        }
        for Process { key, since_ms, load, .. } in fleet.processes().filter(|it| it.phase == Phase::Serving) {
            if is_due || u64::from(now_ms) < since_ms + 2_000 {
                self.health.probe_answered(key, &frames, rtt, now);
            }
            let (running, waiting) = (Some(load.running), Some(load.queued));
            let seen = Observation { has_worked: Some(true), running, waiting, ..Observation::default() };
            self.health.server_observed(key, &seen, now);
        }
        if self.flow.open > 0 {
            self.open_at_ms = now_ms;
        }
    }

    pub(crate) fn report(&self, now_ms: u32) -> Demand {
        let (held, idle_ms) = (self.held.len() as u32, (now_ms - self.open_at_ms).into());
        let flows =
            Vec::from_iter((self.flow.arrived > 0).then(|| Flow { held, idle_ms, ..self.flow.clone() }));
        Demand { boot: 1, uptime_ms: now_ms.into(), flows, ..Demand::default() }
    }
}
