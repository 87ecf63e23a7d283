//! Bounds how much text one tenant has at a guard's model.
//!
//! Nobody knows how much a model can take. So a share grows while verdicts are quick, and halves when one is slow, like
//! TCP's window. A tenant that floods the guard then waits at the edge, and the calls of others stay within their time.

use std::time::Duration;

#[derive(Debug)]
pub struct Share {
    /// Without [`BYTES_MIN`].
    window: usize,
    in_flight: usize,
    /// What a call takes without a queue, as far as that is known.
    fastest: Duration,
}

/// The part of a share that one call takes.
#[derive(Debug)]
#[must_use = "a part that is not given back is lost to its tenant"]
pub struct Part(usize);

impl Default for Share {
    fn default() -> Self {
        Self { window: 2 * BYTES_MIN, in_flight: 0, fastest: Duration::MAX }
    }
}

impl Share {
    /// `None` if the call must wait for an earlier one.
    pub fn take(&mut self, bytes: usize) -> Option<Part> {
        let bytes = bytes.max(CALL_BYTES_MIN);
        let fits = self.in_flight == 0 || self.in_flight + bytes <= BYTES_MIN + self.window;
        fits.then(|| {
            self.in_flight += bytes;
            Part(bytes)
        })
    }

    /// `took` is `None` for a call that was given up, on which the model may still be working.
    pub fn give_back(&mut self, Part(bytes): Part, took: Option<Duration>, timeout: Duration) {
        let whole = BYTES_MIN + self.window;
        // A share that is not used says nothing about a larger one.
        let is_used = self.in_flight + bytes > whole / 2;
        self.in_flight -= bytes;
        if let Some(took) = took {
            // A model that is slow for the smallest share has become slow, or has moved away.
            let drift = if self.window == 0 { timeout / 16 } else { Duration::ZERO };
            self.fastest = self.fastest.saturating_add(drift).min(took).min(timeout * 3 / 4);
        }
        let spare = timeout.saturating_sub(self.fastest);
        self.window = match took.map(|took| took - self.fastest).filter(|queued| *queued <= spare / 2) {
            None => self.window / 2,
            Some(_) if !is_used => self.window,
            Some(queued) if queued > spare / 8 => self.window + bytes * bytes / whole.max(bytes),
            Some(_) => self.window + bytes,
        }
        .min(BYTES_MAX);
    }
}

/// One piece of a classifier, or some short texts.
const BYTES_MIN: usize = 1024;
const BYTES_MAX: usize = 4 << 20;
/// What a call costs besides its text.
const CALL_BYTES_MIN: usize = 128;

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::VecDeque;

    /// The longest wait and the calls in flight at the end, for a flood at a model that answers in order.
    fn flood(round_trip: Duration, each: Duration) -> (Duration, usize) {
        let (mut share, mut calls, timeout) = (Share::default(), VecDeque::new(), Duration::from_secs(2));
        let (mut now, mut busy_until, mut longest) = (Duration::ZERO, Duration::ZERO, Duration::ZERO);
        for _ in 0..5000 {
            while let Some(part) = share.take(1024) {
                busy_until = busy_until.max(now) + each;
                calls.push_back((part, now, busy_until + round_trip));
            }
            let (part, sent, answered) = calls.pop_front().unwrap();
            (now, longest) = (answered, longest.max(answered - sent));
            share.give_back(part, Some(answered - sent), timeout);
        }
        (longest, calls.len() + 1)
    }

    #[test]
    fn a_flood_keeps_a_model_busy_and_within_its_timeout() {
        for each in [1, 20, 500].map(Duration::from_millis) {
            let (longest, _) = flood(Duration::ZERO, each);
            assert!(
                longest > Duration::from_millis(250) && longest <= Duration::from_millis(2000),
                "{each:?}: {longest:?}"
            );
        }
        assert!(
            flood(Duration::from_millis(1100), Duration::from_millis(1)).1 > 50,
            "distance is no overload"
        );
    }
}
