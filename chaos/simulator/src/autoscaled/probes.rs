//! What the probes of edges find.

use super::{World, clock};
use fleet_model::Process;
use routing::{Observation, Test};
use std::time::Duration;
use types::fleet::Phase;
use types::intent::NodeKind;
use types::{LoadFrame, LoadState};

impl World {
    /// To be called every second. Each replica is tested and its metrics are read, as a real edge does.
    pub(super) fn probe(&mut self, edge: usize) {
        let health = &mut self.edges[edge].health;
        let now = clock(self.now_ms);
        // A response that says the same as the last one only has to come before that one is too old.
        let is_due = self.now_ms % 4_000 == 1_000;
        // Routing takes the round trip to another region from its distance.
        let rtt = Duration::from_micros(500);
        if is_due {
            for (key, _) in self.scene.fleet.agents.iter().filter(|(_, agent)| !agent.is_down) {
                health.probe_answered(key, &[], rtt, now);
            }
        }
        for Process { key, since_ms, load, .. } in
            self.scene.fleet.processes().filter(|it| it.phase == Phase::Serving)
        {
            if is_due || u64::from(self.now_ms) < since_ms + 2_000 {
                let slots = self.table.nodes.get(key).map_or(0, |node| match &node.kind {
                    NodeKind::OpenAi(server) => server.slots,
                    NodeKind::Agent(_) => 0,
                });
                let frame = LoadFrame { state: LoadState::Serving, replicas: 1, slots, ..Default::default() };
                health.probe_answered(key, &[(self.requests.version, frame)], rtt, now);
            }
            if health.node(key).is_some_and(|node| !node.proof.has_worked()) {
                health.tested(key, Test::Passed, now);
            }
            let seen = Observation {
                has_worked: Some(true),
                running: Some(load.running),
                waiting: Some(load.queued),
                ..Observation::default()
            };
            health.server_observed(key, &seen, now);
        }
    }
}
