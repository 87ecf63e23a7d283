//! Tells from an engine's metrics whether it still computes. Its health page does not: vLLM's stays green while the
//! worker hangs. Pure.

use crate::supervisor::life::Event;
use stock::Gauges;

#[derive(Debug, Default)]
pub(crate) struct Watchdog {
    before: Gauges,
    /// How many more probes must find no requests, before the engine counts as unused.
    idle_probes_left: u32,
}

impl Watchdog {
    /// Judges one probe. `gauges` is `None` if it got no response. The engine's own count of requests stands still
    /// while it hangs, so `has_requests` of the agent counts too. Returns `None` if the probe proves nothing.
    pub(super) fn judge(&mut self, gauges: Option<Gauges>, has_requests: bool) -> Option<Event> {
        let is_idle = !has_requests && gauges.and_then(|gauges| gauges.running).unwrap_or(0) == 0;
        if !is_idle {
            self.idle_probes_left = IDLE_PROBES;
        }
        let Some(gauges) = gauges else { return Some(Event::ProbeMissed) };
        self.idle_probes_left = self.idle_probes_left.saturating_sub(is_idle.into());
        match gauges.has_worked_since(&std::mem::replace(&mut self.before, gauges)) {
            // A restart would load the model that an operator has unloaded.
            _ if gauges.is_asleep => Some(Event::ProbeAnswered),
            Some(false) if !is_idle => Some(Event::ProbeMissed),
            Some(false) if !self.is_unused() => None,
            _ => Some(Event::ProbeAnswered),
        }
    }

    /// Whether the engine has had no request for a while, or none yet.
    pub(super) fn is_unused(&self) -> bool {
        self.idle_probes_left == 0
    }
}

/// Edges give up their trials of a hung engine now and then, and start the next a second later.
const IDLE_PROBES: u32 = 5;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_requests_without_progress_count_against_an_engine() {
        let mut watchdog = Watchdog::default();
        let mut judge = |running: u32, tokens: u32, has_requests| {
            let page =
                format!("vllm:num_requests_running {running}\nvllm:generation_tokens_total {tokens}\n");
            watchdog.judge(Some(Gauges::parse(types::Engine::Vllm, page.as_bytes())), has_requests)
        };
        let (alive, stuck) = (Some(Event::ProbeAnswered), Some(Event::ProbeMissed));
        assert_eq!([judge(1, 10, true), judge(1, 11, true)], [alive, alive]);
        assert_eq!([judge(1, 11, false), judge(0, 11, true)], [stuck, stuck]);
        assert_eq!([(); 5].map(|()| judge(0, 11, false)), [None, None, None, None, alive]);
        assert_eq!(watchdog.judge(None, false), stuck);
        assert_eq!(
            watchdog.judge(Some(Gauges::default()), true),
            alive,
            "without metrics, an answer is enough"
        );
    }

    #[test]
    fn a_frozen_sglang_is_stuck_and_a_sleeping_vllm_is_not() {
        let sleeping = "vllm:generation_tokens_total 7\nvllm:engine_sleep_state{sleep_state=\"awake\"} 0";
        for (engine, page, expected) in [
            (types::Engine::Sglang, "sglang:realtime_tokens_total{mode=\"decode\"} 7", Event::ProbeMissed),
            (types::Engine::Vllm, sleeping, Event::ProbeAnswered),
        ] {
            let (mut watchdog, gauges) = (Watchdog::default(), Gauges::parse(engine, page.as_bytes()));
            assert_eq!([(); 2].map(|()| watchdog.judge(Some(gauges), true))[1], Some(expected), "{engine}");
        }
    }
}
