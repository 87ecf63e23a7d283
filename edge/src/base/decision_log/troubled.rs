//! Keeps the requests that were in trouble, which the ring of a busy edge loses before an operator has seen the alert.
//!
//! Each tenant and error code has a queue of its own, and the longest one gives way. So a tenant that floods, or a
//! scanner that tries keys, only pushes out its own requests.

use super::Decision;
use crate::base::outcome::Cause;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Instant;
use types::TenantName;

#[derive(Debug, Default)]
pub(super) struct Troubled {
    /// None is empty.
    queues: BTreeMap<Kind, VecDeque<Arc<Decision>>>,
    /// The last gives way next. An outage rejects the requests of many tenants, and none of them may scan all queues.
    ranks: BTreeSet<Rank>,
    count: usize,
}

type Kind = (Option<TenantName>, Option<Cause>);
/// The length of a queue, and the start of its oldest request.
type Rank = (usize, Reverse<Instant>, Kind);

impl Troubled {
    pub(super) fn keep(&mut self, decision: Arc<Decision>, cause: Option<Cause>) {
        self.change((decision.tenant.clone(), cause), |queue| queue.push_back(decision));
        if self.count < TROUBLED_MAX {
            self.count += 1;
        } else if let Some((.., longest)) = self.ranks.last().cloned() {
            self.change(longest, |queue| drop(queue.pop_front()));
        }
    }

    fn change(&mut self, kind: Kind, change: impl FnOnce(&mut VecDeque<Arc<Decision>>)) {
        let rank = |queue: &VecDeque<Arc<Decision>>| {
            Some((queue.len(), Reverse(queue.front()?.began), kind.clone()))
        };
        let queue = self.queues.entry(kind.clone()).or_default();
        rank(queue).map(|before| self.ranks.remove(&before));
        change(queue);
        match rank(queue) {
            Some(after) => drop(self.ranks.insert(after)),
            None => drop(self.queues.remove(&kind)),
        }
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Arc<Decision>> {
        self.queues.values().flatten()
    }
}

/// With the most steps, they hold less than two thirds of [`super::STEPS_MAX`].
pub(super) const TROUBLED_MAX: usize = 1_000;
