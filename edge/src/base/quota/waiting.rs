//! A request that waits for credit.

use super::charge::Charge;
use crate::base::tenant_table::TenantEntry;
use crate::base::tenant_table::buckets::Scope;
use ::quota::Request;
use std::sync::Arc;
use std::time::Duration;

/// Registers a request as waiting at buckets, until it has taken credit from all of them: idle credit would be
/// returned. Dropping it ends the registration, because the client may disconnect meanwhile.
pub(super) struct Waiting {
    entry: Arc<TenantEntry>,
    arrived: Duration,
    needs: Vec<(Scope, Request)>,
}

impl Waiting {
    pub(super) fn new(entry: Arc<TenantEntry>, arrived: Duration) -> Self {
        Self { entry, arrived, needs: Vec::new() }
    }

    /// Registers the request at the bucket of the charge at `short`, at new ones, and at those of small limits: these
    /// have no credit either, and so it waits for all of them at once. Returns whether the first bucket has enough by now,
    /// because a request that gives credit back notifies only those that are registered.
    pub(super) fn register(&mut self, charges: &[Charge], short: usize) -> bool {
        let mut has_enough = false;
        let mut buckets = self.entry.quota().buckets();
        for (at, charge) in charges.iter().enumerate() {
            let bucket = buckets.entry(charge.scope.clone()).or_insert_with(|| charge.new_bucket());
            let is_needed = at == short || !charge.spec.is_split || bucket.local.is_new();
            if is_needed && !self.needs.iter().any(|(scope, _)| *scope == charge.scope) {
                let request = bucket.local.add_waiting(charge.request(self.arrived), &charge.spec);
                self.needs.push((charge.scope.clone(), request));
                has_enough |= at == short && bucket.local.can_serve_waiting();
            }
        }
        has_enough
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        let quota = self.entry.quota();
        let mut is_next_served = false;
        for (scope, request) in &self.needs {
            if let Some(bucket) = quota.buckets().get_mut(scope) {
                bucket.local.remove_waiting(*request);
                // Credit of a small limit may have been kept for this request.
                is_next_served |= !bucket.spec.is_split && bucket.local.can_serve_waiting();
            }
        }
        if is_next_served {
            quota.answered.notify_waiters();
        }
    }
}
