//! Lets the requests of an untried adapter take turns, so that a burst of them cannot crash all engines at once.
//! `routing::adapter_states` has the rule.

use super::Attempts;
use crate::Edge;
use crate::base::refusal::Refusal;
use routing::Adapter;
use std::time::{Duration, Instant};
use telemetry::dependency::Service;
use types::admin::adapters::AdapterState;

/// Ends when it is dropped.
pub(super) struct AdapterTurn<'a> {
    edge: &'a Edge,
    adapter: &'a Adapter,
}

impl<'a> Attempts<'a> {
    pub(super) async fn wait_for_adapter_turn(&mut self, adapter: &'a Adapter) -> Result<(), Refusal> {
        let edge = self.edge;
        self.adapter_turn = None;
        // After a restart all adapters look untried, and most of them work.
        let is_new = adapter.age(edge.clock.wall()) < edge.clock.uptime() + Adapter::NEW_FOR;
        let began = Instant::now();
        let mut is_reported = false;
        while !edge.adapter_states.lock().has_begun(&adapter.name) {
            self.check_suspension()?;
            let crashes = {
                let log = &edge.quarantine.lock().log;
                if log.has_served(&adapter.name) { 0 } else { log.adapter_crashes(&adapter.tenant) }
            };
            if crashes == 0 && (!is_new || began.elapsed() > WAIT_MAX) {
                break;
            }
            if edge.adapter_states.lock().take_turn(adapter, crashes) {
                self.adapter_turn = Some(AdapterTurn { edge, adapter });
                break;
            }
            if began.elapsed() > 2 * WAIT_MAX {
                return Err(Refusal::Starting { retry_after: super::ADAPTER_RETRY_AFTER });
            }
            if !is_reported && began.elapsed() > ADAPTER_OVERDUE_AFTER {
                is_reported = true;
                report_if_loading(edge, adapter);
            }
            tokio::time::sleep(ASK_EVERY).await;
        }
        Ok(())
    }

    pub(super) fn adapter_answered(&mut self, adapter: &Adapter) {
        if !self.admitted.origin.is_edge() {
            self.edge.adapter_states.lock().note_begun(&adapter.name);
        }
        self.adapter_turn = None;
    }
}

impl Drop for AdapterTurn<'_> {
    fn drop(&mut self) {
        self.edge.adapter_states.lock().end_turn(&self.adapter.name);
    }
}

/// Only one request is at the agent, and a finding needs several that wait in vain.
fn report_if_loading(edge: &Edge, Adapter { name, tenant, .. }: &Adapter) {
    let status = edge.adapter_states.lock().status(name, edge.clock.now());
    if status.state == AdapterState::Loading {
        edge.telemetry.lock().dependencies.failed(
            Service::AdapterLoads,
            name.as_str(),
            tenant,
            &status.detail,
        );
    }
}

/// A request that has waited this long for its adapter counts towards a finding.
pub(super) const ADAPTER_OVERDUE_AFTER: Duration = Duration::from_secs(5);
/// A crash shows within this time, and a response that is not streamed may take minutes.
const WAIT_MAX: Duration = Duration::from_secs(10);
const ASK_EVERY: Duration = Duration::from_millis(20);
