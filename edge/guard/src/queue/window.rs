//! Bounds how much text an edge has at a guard's model.
//!
//! Nobody knows how much a model can take. So the window grows while verdicts are quick, and halves when one is slow, like
//! that of TCP.

use std::time::Duration;

#[derive(Debug)]
pub(super) struct Window {
    /// Beyond [`BYTES_MIN`].
    extra: usize,
    /// What a call takes without a queue, as far as that is known.
    fastest: Duration,
}

impl Default for Window {
    fn default() -> Self {
        Self { extra: 2 * BYTES_MIN, fastest: Duration::MAX }
    }
}

impl Window {
    pub(super) fn bytes(&self) -> usize {
        BYTES_MIN + self.extra
    }

    /// Learns from a call that has ended. `took` is `None` if it has got no response.
    pub(super) fn adapt(
        &mut self,
        bytes: usize,
        in_flight: usize,
        took: Option<Duration>,
        timeout: Duration,
    ) {
        let whole = self.bytes();
        // A window that is not used says nothing about a larger one.
        let is_used = in_flight + bytes > whole / 2;
        if let Some(took) = took {
            // A model that is slow for the smallest window has become slow, or has moved away.
            let drift = if self.extra == 0 { timeout / 16 } else { Duration::ZERO };
            self.fastest = self.fastest.saturating_add(drift).min(took).min(timeout * 3 / 4);
        }
        let spare = timeout.saturating_sub(self.fastest);
        self.extra = match took.map(|took| took - self.fastest).filter(|queued| *queued <= spare / 2) {
            None => self.extra / 2,
            Some(_) if !is_used => self.extra,
            Some(queued) if queued > spare / 8 => self.extra + bytes * bytes / whole.max(bytes),
            Some(_) => self.extra + bytes,
        }
        // The bytes of a direct call need not be text.
        .min(2 * whole)
        .min(BYTES_MAX);
    }
}

/// One piece of a classifier, or some short texts.
const BYTES_MIN: usize = 1024;
const BYTES_MAX: usize = 4 << 20;
