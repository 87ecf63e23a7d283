//! Keeps the requests that were in trouble, which the ring of a busy edge loses before an operator has seen the alert.
//!
//! Each tenant and error code has a queue of its own, and the longest one gives way. So a tenant that floods, or a
//! scanner that tries keys, only pushes out its own requests.

use super::Decision;
use crate::outcome::Cause;
use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use types::TenantName;

#[derive(Debug, Default)]
pub(super) struct Troubled {
    /// None is empty.
    queues: BTreeMap<Kind, VecDeque<Arc<Decision>>>,
    count: usize,
}

type Kind = (Option<TenantName>, Option<Cause>);

impl Troubled {
    pub(super) fn keep(&mut self, decision: Arc<Decision>, cause: Option<Cause>) {
        self.queues.entry((decision.tenant.clone(), cause)).or_default().push_back(decision);
        if self.count < TROUBLED_MAX {
            self.count += 1;
            return;
        }
        let queues = self.queues.iter_mut();
        let longest =
            queues.max_by_key(|(_, queue)| (queue.len(), Reverse(queue.front().map(|it| it.began))));
        let Some((kind, queue)) = longest else { return };
        queue.pop_front();
        if let Some(emptied) = queue.is_empty().then(|| kind.clone()) {
            self.queues.remove(&emptied);
        }
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Arc<Decision>> {
        self.queues.values().flatten()
    }
}

/// With the most steps, they hold less than two thirds of [`super::STEPS_MAX`].
pub(super) const TROUBLED_MAX: usize = 1_000;
