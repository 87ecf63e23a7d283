//! The buckets of one tenant: this edge's credit of each limit.

use ::quota::{Ask, Contact, LimitId, LimitSpec, LocalBucket, Subject, Window};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::Notify;
use types::intent::Limit;
use types::{TenantName, UnixMs};

/// The buckets of one tenant.
#[derive(Debug, Default)]
pub(crate) struct TenantQuota {
    /// Boxed, because a tree node has room for eleven, and most tenants have two.
    buckets: Mutex<BTreeMap<Scope, Box<Bucket>>>,
    /// Notified when the response to an ask arrives.
    pub(crate) answered: Notify,
}

/// One of a tenant's limits.
pub(crate) type Scope = (Subject, Limit);

#[derive(Debug, Clone)]
pub(crate) struct Bucket {
    pub(crate) local: LocalBucket,
    /// The limit as the last request knew it.
    pub(crate) spec: LimitSpec,
}

impl TenantQuota {
    /// What to ask for the tenant's buckets and to return from them. Drops buckets that are not in use.
    pub(crate) fn asks(
        &self,
        tenant: &TenantName,
        contact: &Contact,
        now: Duration,
        wall: UnixMs,
    ) -> Vec<Ask> {
        let mut asks = Vec::new();
        self.buckets().retain(|(subject, limit), bucket| {
            // Allocators could not tell credit of yesterday from credit of today.
            let window = Window::for_limit(*limit, wall).map(Window::kind);
            if window.is_some_and(|window| window != bucket.spec.kind) {
                return false;
            }
            let id = LimitId { tenant: tenant.clone(), subject: subject.clone(), limit: *limit };
            asks.extend(bucket.local.ask(&id, &bucket.spec, contact, now));
            !bucket.local.is_idle()
        });
        asks
    }

    pub(crate) fn is_resting(&self) -> bool {
        self.buckets().values().all(|bucket| bucket.local.is_resting())
    }

    pub(crate) fn buckets(&self) -> MutexGuard<'_, BTreeMap<Scope, Box<Bucket>>> {
        self.buckets.lock()
    }
}
