//! Advances the history once a second, with the queues and replicas that the planner's facts and the load of nodes show.

use super::{Fleet, ROUND_EVERY};
use crate::signal::Signal;
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

impl Fleet {
    pub(crate) async fn keep_recording(self, signal: Signal, stop: CancellationToken) {
        let mut second = tokio::time::interval(ROUND_EVERY);
        second.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while stop.run_until_cancelled(second.tick()).await.is_some() {
            let history = self.history().clone();
            let signal = signal.clone();
            let round = move |facts: &planner::Facts<'_>| {
                let reports = signal.loads();
                let loads =
                    reports.iter().flat_map(|report| report.loads.iter().map(|load| (&report.node, load)));
                history.record(planner::occupancy(facts, loads));
            };
            // The panic has been logged, and the next round may do better.
            let _ = self.with_facts(round).await;
        }
        self.history().flush().await;
    }
}
