//! How the calls to each store have gone, for the voters.

use super::Stores;
use super::store::Store;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use telemetry::dependency::{Service, Tries};
use telemetry::tally::Tally;
use types::TenantName;

#[derive(Default)]
pub(super) struct StoreHealth {
    /// Since the last report.
    tries: Tries,
    why: String,
    /// When the first and the last call since the last success have failed.
    failing: Option<(Instant, Instant)>,
}

impl StoreHealth {
    pub(super) fn worked(&mut self) {
        self.tries.good += 1;
        self.failing = None;
    }

    /// Returns true if the call before had worked.
    pub(super) fn failed(&mut self, why: &str) -> bool {
        let now = Instant::now();
        self.tries.bad += 1;
        why.clone_into(&mut self.why);
        let first = self.failing.map_or(now, |(first, _)| first);
        self.failing.replace((first, now)).is_none()
    }
}

impl Stores {
    pub(crate) fn report_health(&self, tally: &Mutex<Tally>) {
        let stores = Vec::from_iter(self.table.lock().stores.values().flatten().cloned());
        for store in stores {
            let mut health = store.health.lock();
            let mut tries = std::mem::take(&mut health.tries);
            let mut waiting = Vec::new();
            if let Some((first, last)) = health.failing
                && last.elapsed() < FAILURE_STANDS_FOR
            {
                tries.bad = tries.bad.max(1);
                waiting = tenants_with_jobs(&store, first);
            }
            if tries != Tries::default() {
                let why = if tries.bad > 0 { health.why.as_str() } else { "" };
                tally.lock().dependencies.add(
                    Service::StoreResponds,
                    store.region.as_str(),
                    tries,
                    &waiting,
                    why,
                );
            }
        }
    }
}

/// Those whose jobs this edge was running when the store began to fail.
fn tenants_with_jobs(store: &Store, failed: Instant) -> Vec<TenantName> {
    let running =
        store.written.iter().filter(|(_, at)| failed.saturating_duration_since(*at) < FAILURE_STANDS_FOR);
    BTreeSet::from_iter(running.map(|(job, _)| job.owner.tenant.clone())).into_iter().collect()
}

/// Longer than the next call to a store that hangs takes to fail.
const FAILURE_STANDS_FOR: Duration = Duration::from_secs(15);
