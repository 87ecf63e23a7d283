//! Asks the voters of the control plane for credit.

use super::Quotas;
use crate::base::clock::Clock;
use crate::base::metrics::Metrics;
use ::quota::drawn::{Drawn, DrawnPage};
use ::quota::{Ask, LimitId, Message, Share};
use quota_client::AllocatorClient;
use std::sync::Arc;
use std::time::Instant;

/// An edge as a client of the voters.
pub(crate) struct EdgeClient {
    pub(crate) quotas: Arc<Quotas>,
    pub(crate) clock: Clock,
    pub(crate) metrics: Arc<Metrics>,
}

impl AllocatorClient for EdgeClient {
    fn asks(&self) -> Vec<Ask> {
        let asks = self.quotas.asks(self.clock.uptime(), self.clock.wall());
        let active = self.quotas.tenants.lock().active.len();
        self.metrics.quota_tenants.set(i64::try_from(active).unwrap_or(i64::MAX));
        asks
    }

    fn is_idle(&self) -> bool {
        self.quotas.tenants.lock().active.is_empty()
    }

    fn urgent_asks(&self) -> Vec<Ask> {
        self.quotas.urgent_asks(self.clock.uptime(), self.clock.wall())
    }

    async fn is_urgent(&self) {
        self.quotas.is_urgent.notified().await;
    }

    fn granted(&self, Message { grants, round_trip, .. }: Message, share: Option<Share>) {
        let now = self.clock.uptime();
        let changed = {
            let mut contact = self.quotas.contact.lock();
            let before = contact.share();
            contact.received(share, now);
            contact.set_round_trip(round_trip, now);
            (contact.share() != before).then_some(contact.share())
        };
        if let Some(share) = changed {
            // This writes a few bytes, and only when edges come or go.
            self.quotas.save_share(share);
        }
        for grant in grants {
            let entry = self.quotas.tenants.lock().wake(&grant.limit.tenant).cloned();
            // The tenant was deleted, so its credit is lost.
            let Some(entry) = entry else { continue };
            let scope = (grant.limit.subject.clone(), grant.limit.limit);
            let quota = entry.quota();
            if let Some(bucket) = quota.buckets().get_mut(&scope) {
                let spec = bucket.spec;
                bucket.local.granted(&grant, &spec, now);
            }
            quota.answered.notify_waiters();
            if grant.recall.is_some() {
                // Another edge waits for credit that may be idle here.
                self.quotas.ask_soon(&grant.limit.tenant);
            }
        }
    }

    fn drawn(&self, page: DrawnPage) {
        self.quotas.allowances.receive(page);
    }

    fn next_payment(&self) -> Vec<(LimitId, Drawn)> {
        if self.quotas.contact().is_connected(self.clock.uptime()) {
            self.quotas.allowances.next_payment()
        } else {
            Vec::new()
        }
    }

    fn paid(&self, payment: &[(LimitId, Drawn)]) {
        self.quotas.allowances.paid(payment, self.clock.wall());
    }

    fn payment_rejected(&self) {
        self.quotas.allowances.payment_rejected();
    }

    fn lost(&self) {
        let mut tenants = self.quotas.tenants.lock();
        tenants.wake_all();
        for entry in tenants.active.values() {
            entry.quota().buckets().values_mut().for_each(|bucket| bucket.local.connection_changed());
        }
    }

    fn voters_to_probe(&self) -> Option<u32> {
        let contact = self.quotas.contact();
        let is_alone = !contact.is_connected(self.clock.uptime());
        Some(contact.share().voters).filter(|voters| is_alone && *voters > 0)
    }

    fn no_leader_until(&self, until: Instant) {
        let now = self.clock.uptime();
        let until = now + until.saturating_duration_since(Instant::now());
        self.quotas.contact.lock().set_no_leader_until(until, now);
    }
}
