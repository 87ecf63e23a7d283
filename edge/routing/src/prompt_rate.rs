//! Measures how fast a server computes prompts. Stock engines do not report that, and a prefill server may have other
//! GPUs or flags than its decode servers.

use std::ops::Range;
use std::time::Duration;
use types::Monotonic;

/// The tokens of recent long prompts, and the time for which the server was busy with them.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct PromptRate {
    tokens: u64,
    busy: Duration,
    last_done: Monotonic,
}

impl PromptRate {
    /// `time` lasts from the request to its first token. The part of it behind the previous prompt does not count.
    pub(crate) fn add(&mut self, tokens: u64, time: Range<Monotonic>) {
        if tokens < TOKENS_MIN {
            return;
        }
        if time.end.since(self.last_done) >= KEPT_FOR {
            *self = Self::default();
        }
        self.tokens = (self.tokens - self.tokens / u64::from(PROMPTS)).saturating_add(tokens);
        self.busy = self.busy - self.busy / PROMPTS + time.end.since(time.start.max(self.last_done));
        self.last_done = self.last_done.max(time.end);
    }

    /// `None` without a recent prompt.
    pub(crate) fn tokens_per_s(&self, now: Monotonic) -> Option<u64> {
        if self.tokens == 0 || now.since(self.last_done) >= KEPT_FOR {
            return None;
        }
        let busy_us = (self.busy.as_micros() as u64).max(1);
        Some((self.tokens.saturating_mul(1_000_000) / busy_us).max(1))
    }
}

/// The shortest prompt that counts. The time of shorter ones is mostly overhead.
const TOKENS_MIN: u64 = 512;
/// The rate is the mean of about this many prompts.
const PROMPTS: u32 = 8;
/// How long a rate holds. A server that was found slow may get no prompt that would correct it.
const KEPT_FOR: Duration = Duration::from_secs(300);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::at_ms;

    #[test]
    fn a_queue_does_not_make_a_server_look_slow_and_an_old_rate_is_forgotten() {
        let mut rate = PromptRate::default();
        rate.add(10, at_ms(0)..at_ms(500));
        for done in [1_000, 2_000, 3_000] {
            rate.add(6_400, at_ms(0)..at_ms(done));
        }
        assert_eq!([3_000, 303_000].map(|ms| rate.tokens_per_s(at_ms(ms))), [Some(6_400), None]);
        rate.add(1_000, at_ms(400_000)..at_ms(401_000));
        assert_eq!(rate.tokens_per_s(at_ms(401_000)), Some(1_000));
    }
}
