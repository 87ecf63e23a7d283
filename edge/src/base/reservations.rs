//! Counts the requests of each tenant within its reservation, together with those that voters tell of other edges.

use parking_lot::Mutex;
use routing::RoutingTable;
use routing::reserved::TOLD_AGE_MAX;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use types::briefing::{ModelUse, TenantUse};
use types::fleet::Flow;
use types::{ModelName, Monotonic, Priority, TenantName};

#[derive(Default)]
pub(crate) struct Reservations {
    own: Mutex<BTreeMap<(ModelName, TenantName), SharedAccount>>,
    others: Mutex<(BTreeMap<ModelName, ModelUse>, Monotonic)>,
}

type SharedAccount = Arc<Mutex<Account>>;

#[derive(Default)]
struct Account {
    used: TenantUse,
    used_at: Monotonic,
}

/// One of the concurrent requests that a tenant has reserved. Dropping it frees it.
pub(crate) struct ReservedSlot {
    account: SharedAccount,
    is_free: AtomicBool,
}

impl Reservations {
    /// `None` if the tenant has no reservation for the model, or uses all of it.
    pub(crate) fn take(
        &self,
        table: &RoutingTable,
        model: &ModelName,
        tenant: &TenantName,
        now: Monotonic,
    ) -> Option<ReservedSlot> {
        let reserved = *table.scaled.get(model)?.reservations.get(tenant)?;
        let elsewhere = {
            let (models, told_at) = &*self.others.lock();
            let used = models.get(model).and_then(|it| it.tenants.get(tenant));
            used.filter(|_| now.since(*told_at) <= TOLD_AGE_MAX).map_or(0, |used| used.open)
        };
        let shared = self.own.lock().entry((model.clone(), tenant.clone())).or_default().clone();
        let mut account = shared.lock();
        if account.used.open.saturating_add(elsewhere) >= reserved {
            return None;
        }
        account.used.open += 1;
        account.used.arrived += 1;
        account.used_at = now;
        drop(account);
        Some(ReservedSlot { account: shared, is_free: false.into() })
    }

    pub(crate) fn briefed(&self, others: BTreeMap<ModelName, ModelUse>, now: Monotonic) {
        *self.others.lock() = (others, now);
    }

    /// Also forgets the reservations that are gone, or have not been used here for a day.
    pub(crate) fn report(
        &self,
        table: &RoutingTable,
        flows: &[Flow],
        now: Monotonic,
    ) -> BTreeMap<ModelName, ModelUse> {
        let reserved = table.scaled.iter().filter(|(_, model)| !model.reservations.is_empty());
        let of_model = |name: &ModelName| {
            let mut own = flows.iter().filter(|flow| flow.model == *name).peekable();
            let edges = own.peek().is_some().into();
            let waiting_edges = own.any(|flow| flow.held > 0 && flow.priority != Priority::Batch).into();
            ModelUse { edges, waiting_edges, ..ModelUse::default() }
        };
        let mut models = BTreeMap::from_iter(reserved.map(|(name, _)| (name.clone(), of_model(name))));
        self.own.lock().retain(|(model, tenant), account| {
            let mut account = account.lock();
            let exists = table.scaled.get(model).is_some_and(|it| it.reservations.contains_key(tenant));
            let is_kept = exists && (account.used.open > 0 || now.since(account.used_at) < UNUSED_MAX);
            if is_kept && let Some(model) = models.get_mut(model) {
                model.tenants.insert(tenant.clone(), account.used);
            }
            account.used.has_missed = false;
            is_kept
        });
        models
    }
}

impl ReservedSlot {
    /// Its request has found no free slot at a replica.
    pub(crate) fn missed(&self) {
        self.account.lock().used.has_missed = true;
    }

    /// Only the first call has an effect.
    pub(crate) fn free(&self) {
        if !self.is_free.swap(true, Relaxed) {
            self.account.lock().used.open -= 1;
        }
    }
}

impl Drop for ReservedSlot {
    fn drop(&mut self) {
        self.free();
    }
}

const UNUSED_MAX: Duration = Duration::from_hours(24);
