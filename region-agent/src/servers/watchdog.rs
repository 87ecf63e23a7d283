//! Tells from an engine's metrics whether it still computes. Its health page does not: vLLM's stays green while the
//! worker hangs. Pure.

use crate::replicas::life::Event;
use stock::Gauges;

#[derive(Debug, Default)]
pub(super) struct Watchdog {
    before: Gauges,
    /// Probes in a row that found no requests.
    idle: u32,
}

impl Watchdog {
    /// Judges one probe. `gauges` is `None` if it got no answer. The engine's own count of requests stands still while
    /// it hangs, so `has_requests` of the agent counts too. Returns `None` if the probe proves nothing.
    pub(super) fn judge(&mut self, gauges: Option<Gauges>, has_requests: bool) -> Option<Event> {
        let Some(gauges) = gauges else { return Some(Event::ProbeMissed) };
        let has_worked = gauges.has_worked_since(&std::mem::replace(&mut self.before, gauges));
        let is_idle = !has_requests && gauges.running.unwrap_or(0) == 0;
        self.idle = if is_idle { self.idle.saturating_add(1) } else { 0 };
        match has_worked {
            Some(false) if !is_idle => Some(Event::ProbeMissed),
            Some(false) if self.idle < IDLE_PROBES => None,
            _ => Some(Event::ProbeAnswered),
        }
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
}
