//! Decides whether a server without an agent hangs.
//!
//! Its web server may answer probes while its engine is stuck, and may be too busy for probes while the engine works. So
//! only output counts: a server hangs if it has had work but made no token for much longer than its prompts usually take.
//! That is a suspicion, not a proof. The server keeps the requests that it has, gets a single trial now and then, and is
//! well again with its next token. A request that it refuses within the grace period was no work.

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
    /// Its metrics showed requests then.
    was_running: bool,
    oldest: Option<OldestRequests>,
    /// The prompt tokens that it had to compute at first. Later requests must not extend its time.
    prompt_tokens: Option<u64>,
    requests: u32,
    trials: u32,
    /// A probe was overdue at the last observation.
    is_mute: bool,
    /// Set while the server hangs.
    next_trial: Option<Monotonic>,
}

/// The requests that a server had at one observation. While they wait, nobody knows whether they are work or will be
/// refused, so their time counts as silence and may be taken back. Then the next observation chooses new ones.
#[derive(Debug, Clone, Copy)]
struct OldestRequests {
    observed: Monotonic,
    waiting: u32,
    /// The part of the silence that stays if they are refused.
    certain: Duration,
}

/// The error with which a server has answered a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ErrorResponse {
    RateLimit,
    Other,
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
    /// Records the end of a request, and takes time back if it was refused and the last of the oldest.
    fn request_ended(&mut self, sent: Monotonic, is_refused: bool, now: Monotonic) {
        let Some(oldest) = self.oldest.as_mut().filter(|oldest| sent <= oldest.observed) else { return };
        oldest.waiting = oldest.waiting.saturating_sub(1);
        if !is_refused {
            oldest.certain = self.length + now.since(self.busy_at.unwrap_or(now));
        }
        let Some(oldest) = self.oldest.take_if(|oldest| oldest.waiting == 0) else { return };
        if is_refused && !self.was_running {
            self.length = oldest.certain;
            self.busy_at = None;
            self.prompt_tokens.take_if(|_| oldest.certain.is_zero());
        }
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

    /// Records the end of any request. A late `error` is no refusal: it may be the timeout of a proxy, whose engine hangs.
    pub(crate) fn request_ended(&mut self, sent: Monotonic, error: Option<ErrorResponse>, now: Monotonic) {
        let refusal = error.filter(|_| now.since(sent) < GRACE);
        let silence = &mut self.silence;
        silence.requests = silence.requests.saturating_sub(refusal.is_some().into());
        silence.request_ended(sent, refusal.is_some(), now);
        // Its limit explains the silence. Other errors do not, or one tenant's invalid requests could hide a hang.
        if refusal == Some(ErrorResponse::RateLimit) && silence.busy_at.is_none() {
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
        let busy_at = silence.busy_at.take();
        silence.was_running = self.shows_steps && seen.running > Some(0);
        if in_flight == 0 && !silence.was_running {
            silence.oldest = None;
            return;
        }
        silence.busy_at = Some(now);
        silence.length += now.since(busy_at.unwrap_or(now));
        if !seen.has_output {
            silence.length = silence.length.max(seen.still_for.min(BACKDATED_MAX));
        }
        // The engine's own requests are work, whatever becomes of this edge's.
        let earlier = silence.oldest.filter(|_| !silence.was_running);
        let present = OldestRequests { observed: now, waiting: in_flight, certain: silence.length };
        silence.oldest = earlier.or((in_flight > 0).then_some(present));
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

    /// Requests that come at a steady pace, and all end alike. Times are in tenths of a second.
    #[derive(Debug, Clone, Copy)]
    struct Traffic {
        every: u32,
        ends_after: u32,
        error: Option<ErrorResponse>,
    }

    const ERRORS: [ErrorResponse; 2] = [ErrorResponse::RateLimit, ErrorResponse::Other];
    const START: u64 = 10;

    fn refused(ends_after: u32, error: ErrorResponse) -> Traffic {
        Traffic { every: 4, ends_after, error: Some(error) }
    }

    fn abandoned(every: u32, ends_after: u32) -> Traffic {
        Traffic { every, ends_after, error: None }
    }

    /// The seconds of a minute at which a server without any output counts as hung.
    fn hung_seconds(mut liveness: Liveness, seen: Observation, traffic: &[Traffic]) -> Vec<u32> {
        let time = |tenths: u32| at(START) + Duration::from_millis(100) * tenths;
        let mut in_flight: Vec<(u32, Traffic)> = Vec::new();
        let mut hung = Vec::new();
        for now in 0..600 {
            for (sent, kind) in in_flight.extract_if(.., |(sent, kind)| *sent + kind.ends_after == now) {
                liveness.request_ended(time(sent), kind.error, time(now));
            }
            for kind in traffic.iter().filter(|kind| now % kind.every == 0) {
                liveness.request_sent(time(now));
                in_flight.push((now, *kind));
            }
            if now % 10 == 0 {
                liveness.observe(&seen, in_flight.len() as u32, 0, time(now));
                hung.extend(liveness.next_trial().map(|_| now / 10));
            }
        }
        hung
    }

    #[test]
    fn refused_requests_are_no_work_and_hide_no_hang() {
        let quiet = Observation::default();
        let idle = Observation { has_worked: Some(false), running: Some(0), ..quiet };
        let still = Observation { running: Some(3), ..idle };
        for (error, tenths) in ERRORS.into_iter().flat_map(|error| [1, 6, 12, 25, 38].map(|it| (error, it))) {
            let refusals = refused(tenths, error);
            for (what, seen, others, expected) in [
                ("it refuses all", quiet, None, None),
                ("its engine is idle", idle, None, None),
                ("other requests wait", quiet, Some(abandoned(20, 1000)), Some(4)),
                ("requests of others wait", still, None, Some(4)),
            ] {
                let traffic = Vec::from_iter(others.into_iter().chain([refusals]));
                let hung = hung_seconds(Liveness::default(), seen, &traffic);
                let expected = Vec::from_iter(expected.unwrap_or(60)..60);
                assert_eq!(hung, expected, "{what}, {refusals:?}");
            }
        }
    }

    #[test]
    fn clients_that_leave_show_a_hang_unless_a_rate_limit_explains_it() {
        let hung = |traffic: &[Traffic]| hung_seconds(Liveness::default(), Observation::default(), traffic);
        for tenths in [6, 25] {
            let (limited, invalid) = (refused(tenths, ERRORS[0]), refused(tenths, ERRORS[1]));
            assert_eq!(hung(&[abandoned(70, 5), limited]), [0; 0]);
            assert_eq!(hung(&[abandoned(4, 5), invalid]).last(), Some(&59));
        }
    }

    #[test]
    fn of_all_errors_only_a_prompt_rate_limit_ends_a_hang() {
        let mut hung = Liveness::default();
        for second in 0..6 {
            hung.observe(&Observation::default(), 2, 0, at(second));
        }
        hung.observe(&Observation::default(), 0, 0, at(6));
        let seconds = |traffic| hung_seconds(hung.clone(), Observation::default(), &[traffic]).len();
        assert_eq!(seconds(refused(25, ErrorResponse::RateLimit)), 3);
        assert_eq!(seconds(refused(25, ErrorResponse::Other)), 60);
        assert_eq!(seconds(refused(50, ErrorResponse::RateLimit)), 60);
    }

    #[test]
    fn a_long_prompt_gets_its_time_after_a_short_one_was_refused() {
        let mut liveness = Liveness::default();
        liveness.observe(&Observation::default(), 1, 10, at(0));
        liveness.request_ended(at(0), Some(ErrorResponse::Other), at(1));
        assert_eq!(hangs_at(liveness, Observation::default(), 2, 60_000), Some(65));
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
