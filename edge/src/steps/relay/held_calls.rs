//! Limits how long tool calls wait for the end of their response, and how much memory they take meanwhile.

use crate::steps::response::resume_buffer::{ResumeBuffer, ResumeState};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

pub(super) struct HeldCalls {
    since: Instant,
    /// Their share of the resume buffer. `None` if that is needed for what makes streams resumable at all.
    reserved: Option<ResumeState>,
    bytes: usize,
}

impl HeldCalls {
    pub(super) fn new(buffer: &Arc<ResumeBuffer>) -> Self {
        let reserved = if buffer.has_room() { buffer.keep(0).ok() } else { None };
        Self { since: Instant::now(), reserved, bytes: 0 }
    }

    /// Whether they may go on waiting, now that they have this size.
    pub(super) fn may_grow_to(&mut self, bytes: usize) -> bool {
        let more = bytes.saturating_sub(self.bytes);
        self.bytes += more;
        let is_within_limits = bytes <= BYTES_MAX && self.since.elapsed() < TIME_MAX;
        is_within_limits && self.reserved.as_mut().is_some_and(|reserved| reserved.hold(more).is_ok())
    }
}

/// Some clients give up on a stream without events after a few minutes, in spite of keep-alives.
const TIME_MAX: Duration = Duration::from_secs(60);
/// The chunks of about ten thousand tokens, which few engines generate in that time.
const BYTES_MAX: usize = 4 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn calls_wait_only_within_their_limits_and_give_their_memory_back() {
        let buffer = ResumeBuffer::new(2 * BYTES_MAX);
        let mut large = HeldCalls::new(&buffer);
        assert!(large.may_grow_to(BYTES_MAX));
        assert!(!HeldCalls::new(&buffer).may_grow_to(1), "half of the buffer is in use");
        assert!(!large.may_grow_to(BYTES_MAX + 1));
        drop(large);
        let mut slow = HeldCalls::new(&buffer);
        assert!(slow.may_grow_to(1));
        tokio::time::advance(TIME_MAX).await;
        assert!(!slow.may_grow_to(1));
    }
}
