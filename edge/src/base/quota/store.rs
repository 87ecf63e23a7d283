//! Takes credit for requests from a store: this edge's own buckets, or those that its region shares.

use super::charge::Charge;
#[cfg(feature = "redis")]
use super::redis::Redis;
use crate::base::tenant_table::buckets::{Bucket, Scope, TenantQuota};
use ::quota::{Contact, LimitSpec, LocalBucket, Request, Shortage};
use std::collections::BTreeMap;
use std::time::Duration;
use types::TenantName;

/// Takes credit for requests. A store may lose credit, but never creates any, so each unit is spent once.
pub(crate) trait QuotaStore: Sync {
    /// Takes what all charges of a claim need, or nothing. `None` means that it took all.
    fn take(&self, claim: &mut Claim<'_>, at: Conditions) -> impl Future<Output = Option<Denied>> + Send;
}

/// The position of a charge for which there was too little credit, and why.
pub(crate) type Denied = (usize, Shortage);

/// What is known when a request takes credit.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Conditions {
    pub(crate) contact: Contact,
    pub(crate) now: Duration,
    /// How long the request may still wait.
    #[cfg_attr(not(feature = "redis"), expect(dead_code, reason = "only Redis makes requests wait"))]
    pub(crate) left: Duration,
}

/// What one request needs of all limits that apply to it.
pub(crate) struct Claim<'a> {
    pub(crate) tenant: &'a TenantName,
    pub(crate) quota: &'a TenantQuota,
    pub(crate) charges: Vec<Charge>,
    /// The limits do not apply while no voter answers.
    pub(crate) fails_open: bool,
    pub(crate) arrived: Duration,
}

/// The stores that an edge can use.
pub(crate) enum Store {
    Embedded(Embedded),
    #[cfg(feature = "redis")]
    Redis(std::sync::Arc<Redis>),
}

/// The buckets of this edge.
#[derive(Debug)]
pub(crate) struct Embedded;

impl QuotaStore for Embedded {
    async fn take(&self, claim: &mut Claim<'_>, at: Conditions) -> Option<Denied> {
        claim.take_locally(LocalBucket::take, at)
    }
}

impl QuotaStore for Store {
    async fn take(&self, claim: &mut Claim<'_>, at: Conditions) -> Option<Denied> {
        match self {
            Self::Embedded(store) => store.take(claim, at).await,
            #[cfg(feature = "redis")]
            Self::Redis(store) => store.take(claim, at).await,
        }
    }
}

/// A way to take credit from a bucket.
pub(crate) type Take = fn(&mut LocalBucket, Request, &LimitSpec, &Contact, Duration) -> Result<(), Shortage>;

impl Claim<'_> {
    /// Takes the credit from this edge's own buckets.
    pub(crate) fn take_locally(&mut self, take: Take, at: Conditions) -> Option<Denied> {
        let Conditions { contact, now, .. } = at;
        let fails_open = self.fails_open && !contact.is_connected(now);
        let mut buckets = self.quota.buckets();
        for at in 0..self.charges.len() {
            let charge = &mut self.charges[at];
            let bucket = buckets.entry(charge.scope.clone()).or_insert_with(|| charge.new_bucket());
            bucket.local.follow(&bucket.spec, &charge.spec);
            bucket.spec = charge.spec;
            match take(&mut bucket.local, charge.request(self.arrived), &charge.spec, &contact, now) {
                Ok(()) => charge.is_waived = false,
                Err(Shortage::RetryAfter(_)) if fails_open => charge.is_waived = true,
                Err(shortage) => {
                    give_back(&mut buckets, &self.charges[..at]);
                    return Some((at, shortage));
                }
            }
        }
        None
    }

    /// Gives back what the first `count` charges took from buckets that the region does not share.
    #[cfg(feature = "redis")]
    pub(crate) fn give_back_unshared(&self, count: usize) {
        let unshared = self.charges[..count].iter().filter(|charge| !charge.spec.can_be_shared());
        give_back(&mut self.quota.buckets(), unshared);
    }
}

fn give_back<'a>(buckets: &mut BTreeMap<Scope, Box<Bucket>>, charges: impl IntoIterator<Item = &'a Charge>) {
    for charge in charges.into_iter().filter(|charge| !charge.is_waived) {
        if let Some(bucket) = buckets.get_mut(&charge.scope) {
            bucket.local.settle(charge.need, 0, &charge.spec);
        }
    }
}
