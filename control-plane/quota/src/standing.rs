//! Standing credit: what an edge keeps for a tenant that has sent requests lately, so that the next ones need not wait.
//!
//! Demand is measured over a second, and an agent pauses for longer between two turns. Standing credit is a small part
//! of the limit, and goes back as soon as the allocator recalls it.

use crate::Credit;
use crate::contact::Contact;
use crate::limit::LimitSpec;
use std::time::Duration;

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Standing {
    pub(crate) credit: Credit,
    largest_need: Credit,
    until: Duration,
}

impl Standing {
    pub(crate) fn needed(&mut self, need: Credit) {
        self.largest_need = self.largest_need.max(need);
    }

    /// `is_used` says that requests have arrived since the last call, or wait.
    pub(crate) fn update(&mut self, is_used: bool, spec: &LimitSpec, contact: &Contact, now: Duration) {
        if is_used {
            self.until = now + KEPT_FOR;
        }
        if now >= self.until || !spec.is_split {
            *self = Self::default();
            return;
        }
        let parts = if spec.is_period() { PERIOD_SHARE_PARTS } else { SHARE_PARTS };
        let most = contact.fraction().apply_to(spec.capacity) / parts;
        // Slots come back only whole.
        let most = if spec.is_concurrency() { most - most % crate::UNIT } else { most };
        self.credit = self.largest_need.saturating_mul(REQUESTS).min(most);
    }
}

/// It is filled up when half is left, which is still enough for the subagents of a coding agent.
const REQUESTS: Credit = 32;
/// Other edges of the region show this credit as used.
const SHARE_PARTS: Credit = 4;
/// What is drawn from the ledger is lost when the edge stops. This keeps it below 1/256 of the limit.
const PERIOD_SHARE_PARTS: Credit = 128;
/// Half of the time after which an allocator forgets what a silent client holds.
const KEPT_FOR: Duration = Duration::from_secs(300);
