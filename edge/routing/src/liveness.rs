//! Decides whether a server without an agent hangs.
//!
//! Its web server may answer probes while its engine is stuck, and may be too busy for probes while the engine works. So
//! only output counts: a server hangs if it has had work but made no token for much longer than its prompts usually take.
//! That is a suspicion, not a proof. The server keeps the requests that it has, gets a single trial now and then, and is
//! well again with its next token. A request that it refuses at once was no work.

use std::time::Duration;
use types::Monotonic;

#[derive(Debug, Clone, Default)]
pub(crate) struct Liveness {
    /// How long its responses usually take to begin.
    usual: Duration,
    /// Its metrics tell whether the engine computes.
    shows_steps: bool,
    silence: Silence,
}

/// What has happened since the last token.
#[derive(Debug, Clone, Default)]
struct Silence {
    /// The time during which the server had work.
    length: Duration,
    /// The last observation, if the server had work then.
    busy_at: Option<Monotonic>,
    /// The requests of this edge that it had then, and has not refused since.
    unrefused: u32,
    /// Its metrics showed requests then.
    was_running: bool,
    /// The prompt tokens that it had to compute at first. Later requests must not extend its time.
    prompt_tokens: Option<u64>,
    requests: u32,
    trials: u32,
    /// A probe was overdue at the last observation.
    is_mute: bool,
    /// Set while the server hangs.
    next_trial: Option<Monotonic>,
}

/// What an edge has seen of a server in the last second.
#[derive(Debug, Clone, Copy, Default)]
pub struct Observation {
    /// Some response to this edge has advanced.
    pub has_output: bool,
    /// Whether the engine has computed anything for any client; `None` if its metrics do not tell.
    pub has_worked: Option<bool>,
    /// A probe is overdue.
    pub is_probe_late: bool,
    /// The engine's own numbers, if it reports them.
    pub running: Option<u32>,
    pub waiting: Option<u32>,
    pub kv_free_tokens: Option<u64>,
    /// If another process has read these numbers: how long ago, and how many of the requests were not this edge's.
    pub relayed: Option<(Duration, u32)>,
    /// How long the engine is known to have had work and computed nothing, by an earlier reading of another process.
    pub still_for: Duration,
}

impl Observation {
    /// The requests of other edges and clients, beside this edge's `in_flight`.
    pub(crate) fn others(&self, in_flight: u32) -> u32 {
        let all = self.running.unwrap_or(0).saturating_add(self.waiting.unwrap_or(0));
        self.relayed.map_or(all.saturating_sub(in_flight), |(_, others)| others)
    }
}

impl Silence {
    /// Whether the server had work at the last observation that it has not refused since.
    fn has_kept_work(&self) -> bool {
        self.unrefused > 0 || self.was_running
    }
}

impl Liveness {
    /// When the server may get its next request; `None` if it does not hang.
    pub(crate) fn next_trial(&self) -> Option<Monotonic> {
        self.silence.next_trial
    }

    /// Whether it sends neither tokens nor the response to a probe. That is the first sign of a hang.
    pub(crate) fn is_mute(&self) -> bool {
        self.silence.is_mute
    }

    /// Whether its own metrics show the hang. Without them, it may be writing a tool call.
    pub(crate) fn is_hang_shown(&self) -> bool {
        self.shows_steps && self.silence.next_trial.is_some()
    }

    /// How long a request waits at a server that hangs, before a second attempt starts. Without metrics, the server may
    /// only be slower than was known, so each trial gets more time to show that.
    pub(crate) fn trial_time(&self) -> Duration {
        let doublings = if self.shows_steps { 0 } else { self.silence.trials.min(DOUBLINGS_MAX) };
        self.usual + TRIAL_TIME * (1 << doublings)
    }

    pub(crate) fn request_sent(&mut self, now: Monotonic) {
        self.silence.requests = self.silence.requests.saturating_add(1);
        if self.silence.next_trial.is_some_and(|at| at <= now) {
            self.silence.trials = self.silence.trials.saturating_add(1);
            self.silence.next_trial = Some(now + TRIAL_PAUSE + 2 * self.trial_time());
        }
    }

    /// Records that a response began `after` its request. A whole response begins when it is complete.
    pub(crate) fn response_begun(&mut self, after: Duration) {
        // Metrics show the tokens of whole responses, and those of other requests while this one is queued.
        let silent = if self.shows_steps { after.min(self.silence.length) } else { after };
        self.usual = silent.max(self.usual - self.usual / DECAY_RESPONSES);
        self.silence = Silence::default();
    }

    /// Records that the server has answered a request with an error. A late one may be the timeout of a proxy, whose
    /// engine hangs.
    pub(crate) fn request_refused(&mut self, sent: Monotonic, is_rate_limit: bool, now: Monotonic) {
        if now.since(sent) >= GRACE {
            return;
        }
        let silence = &mut self.silence;
        silence.requests = silence.requests.saturating_sub(1);
        if silence.busy_at.is_some_and(|observed| sent <= observed) {
            silence.unrefused = silence.unrefused.saturating_sub(1);
        }
        // Its limit explains the silence. Other errors do not, or one tenant's invalid requests could hide a hang.
        if is_rate_limit && !silence.has_kept_work() {
            self.silence = Silence::default();
        }
    }

    /// `in_flight` and `prompt_tokens` are this edge's requests there, and the prompts of those without a response.
    pub(crate) fn observe(&mut self, seen: &Observation, in_flight: u32, prompt_tokens: u64, now: Monotonic) {
        self.shows_steps = seen.has_worked.is_some();
        if seen.has_output || seen.has_worked == Some(true) {
            // A relayed reading says nothing about the time since, or a hang would be found that much later.
            let age = seen.relayed.filter(|_| !seen.has_output && in_flight > 0).map(|(age, _)| age);
            self.silence =
                Silence { length: age.unwrap_or_default().min(BACKDATED_MAX), ..Silence::default() };
        }
        let silence = &mut self.silence;
        silence.is_mute = seen.is_probe_late && !seen.has_output;
        let busy_at = silence.busy_at.take().filter(|_| silence.has_kept_work());
        silence.unrefused = in_flight;
        silence.was_running = self.shows_steps && seen.running > Some(0);
        if !silence.has_kept_work() {
            return;
        }
        silence.busy_at = Some(now);
        silence.length += now.since(busy_at.unwrap_or(now));
        if !seen.has_output {
            silence.length = silence.length.max(seen.still_for.min(BACKDATED_MAX));
        }
        let tokens = *silence.prompt_tokens.get_or_insert(prompt_tokens);
        let prefill = Duration::from_millis(tokens.saturating_mul(PREFILL_MS_PER_TOKEN)).min(PREFILL_MAX);
        // A single request may just be a long one.
        let is_confirmed = silence.requests.max(in_flight) > 1 || self.shows_steps || seen.is_probe_late;
        if is_confirmed && silence.length >= self.usual.max(prefill) + GRACE {
            silence.next_trial.get_or_insert(now + TRIAL_PAUSE);
        }
    }
}

/// Observations come once a second, so a hang is found after about five.
const GRACE: Duration = Duration::from_millis(3_900);
/// Less than the grace, so that only a later reading can show a hang.
const BACKDATED_MAX: Duration = Duration::from_secs(3);
/// A large model on one accelerator.
const PREFILL_MS_PER_TOKEN: u64 = 1;
const PREFILL_MAX: Duration = Duration::from_secs(120);
/// The weight of a slow response halves within 14 responses.
const DECAY_RESPONSES: u32 = 20;
const TRIAL_PAUSE: Duration = Duration::from_secs(10);
const TRIAL_TIME: Duration = Duration::from_secs(1);
/// Up to a minute.
const DOUBLINGS_MAX: u32 = 6;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::at;

    /// The second at which a server that is observed like this each second counts as hung, within two minutes.
    fn hangs_at(
        mut liveness: Liveness,
        seen: Observation,
        in_flight: u32,
        prompt_tokens: u64,
    ) -> Option<u64> {
        (1..120).find(|second| {
            liveness.observe(&seen, in_flight, prompt_tokens * second, at(*second));
            liveness.next_trial().is_some()
        })
    }

    #[test]
    fn only_work_without_output_is_a_hang() {
        let quiet = Observation::default();
        let stuck = Observation { has_worked: Some(false), ..quiet };
        for (what, seen, in_flight, tokens, expected) in [
            ("idle", stuck, 0, 0, None),
            ("two requests", quiet, 2, 50, Some(5)),
            ("one long request", quiet, 1, 50, None),
            ("one request and no probes", Observation { is_probe_late: true, ..quiet }, 1, 50, Some(5)),
            ("one request and no steps", stuck, 1, 50, Some(5)),
            ("requests of others", Observation { running: Some(3), ..stuck }, 0, 0, Some(5)),
            ("queued behind others", Observation { has_worked: Some(true), ..quiet }, 9, 50, None),
            ("other streams advance", Observation { has_output: true, ..stuck }, 9, 50, None),
            ("it stood still before", Observation { still_for: GRACE, ..stuck }, 1, 50, Some(2)),
            ("a long prompt", stuck, 2, 60_000, Some(65)),
        ] {
            assert_eq!(hangs_at(Liveness::default(), seen, in_flight, tokens), expected, "{what}");
        }
    }

    /// Whether a server counts as hung after a minute in which it refuses a request each second. Each of them is in
    /// flight at an observation, beside `stuck` others.
    fn hangs_while_refusing(
        mut liveness: Liveness,
        seen: Observation,
        stuck: u32,
        is_rate_limit: bool,
    ) -> bool {
        let moment = Duration::from_millis(100);
        for second in 10..70 {
            liveness.request_sent(at(second));
            liveness.observe(&seen, stuck + 1, 0, at(second) + moment);
            liveness.request_refused(at(second), is_rate_limit, at(second) + 2 * moment);
        }
        liveness.next_trial().is_some()
    }

    #[test]
    fn refused_requests_are_no_work_and_hide_no_hang() {
        let quiet = Observation::default();
        let idle = Observation { has_worked: Some(false), running: Some(0), ..quiet };
        let still = Observation { running: Some(3), ..idle };
        for (what, seen, stuck, expected) in [
            ("it refuses all", quiet, 0, false),
            ("its engine is idle", idle, 0, false),
            ("other requests wait", quiet, 2, true),
            ("requests of others wait", still, 0, true),
        ] {
            for is_rate_limit in [false, true] {
                let hangs = hangs_while_refusing(Liveness::default(), seen, stuck, is_rate_limit);
                assert_eq!(hangs, expected, "{what}, rate limit: {is_rate_limit}");
            }
        }
    }

    #[test]
    fn of_all_errors_only_a_prompt_rate_limit_ends_a_hang() {
        let mut hung = Liveness::default();
        for second in 0..6 {
            hung.observe(&Observation::default(), 2, 0, at(second));
        }
        hung.observe(&Observation::default(), 0, 0, at(6));
        assert!(hangs_while_refusing(hung.clone(), Observation::default(), 0, false));
        assert!(!hangs_while_refusing(hung.clone(), Observation::default(), 0, true));
        hung.request_refused(at(0), true, at(7));
        assert!(hung.next_trial().is_some());
    }

    #[test]
    fn a_slow_server_gets_longer_trials_until_it_has_shown_its_pace() {
        let (mut liveness, pace) = (Liveness::default(), Duration::from_secs(30));
        (0..6).for_each(|second| liveness.observe(&Observation::default(), 2, 0, at(second)));
        (0..5).for_each(|_| liveness.request_sent(liveness.next_trial().unwrap()));
        assert!(liveness.trial_time() > pace);
        liveness.response_begun(pace);
        assert_eq!(hangs_at(liveness, Observation::default(), 2, 0), Some(35));
    }
}
