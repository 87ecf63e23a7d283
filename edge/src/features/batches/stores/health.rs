//! How the calls to each store have gone, for the voters.

use super::Stores;
use super::store::Store;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use telemetry::dependency::{Service, Tries};
use telemetry::tally::Tally;
use tokio::time::timeout;
use types::TenantName;

#[derive(Default)]
pub(super) struct StoreHealth {
    /// Since the last report.
    tries: Tries,
    why: String,
    /// When the first and the last call since the last success have failed.
    failing: Option<(Instant, Instant)>,
    /// The tenants of the overdue calls since the last success.
    waiting: BTreeSet<TenantName>,
}

impl StoreHealth {
    pub(super) fn worked(&mut self) {
        self.tries.good += 1;
        self.failing = None;
        self.waiting.clear();
    }

    pub(super) fn failed(&mut self, why: &str) {
        let now = Instant::now();
        self.tries.bad += 1;
        // The reason of a bucket follows a long URL, which only the log needs.
        why.split_once("s - ").map_or(why, |(_, reason)| reason).clone_into(&mut self.why);
        let first = self.failing.map_or(now, |(first, _)| first);
        if self.failing.replace((first, now)).is_none() {
            tracing::warn!(why, "cannot use a store; its batches wait");
        }
    }
}

impl Store {
    /// Counts a call about the object or directory `name` as failed once it is overdue, and lets it go on. Its deadline
    /// may be far away, and its client may leave before that.
    pub(super) async fn watch<T>(&self, name: &str, mut call: impl Future<Output = T> + Unpin) -> T {
        if let Ok(done) = timeout(OVERDUE_AFTER, &mut call).await {
            return done;
        }
        self.note_overdue(name);
        call.await
    }

    fn note_overdue(&self, name: &str) {
        let mut health = self.health.lock();
        health.failed(&format!(
            "the store of {}: no response within {} s",
            self.region,
            OVERDUE_AFTER.as_secs()
        ));
        if health.waiting.len() < WAITING_MAX {
            health.waiting.extend(batch::names::owner_in(name).map(|owner| owner.tenant));
        }
    }
}

impl Stores {
    pub(crate) fn report_health(&self, tally: &Mutex<Tally>) {
        let stores = Vec::from_iter(self.table.lock().stores.values().flatten().cloned());
        for store in stores {
            let mut health = store.health.lock();
            let mut tries = std::mem::take(&mut health.tries);
            let mut waiting = Vec::new();
            // Calls to a failing store become rare, so their failure stands for a while. A single one may be chance.
            if let Some((first, last)) = health.failing
                && first < last
                && last.elapsed() < FAILURE_STANDS_FOR
            {
                tries.bad = tries.bad.max(1);
                waiting.extend(&tenants_with_jobs(&store, first) | &health.waiting);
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
fn tenants_with_jobs(store: &Store, failed: Instant) -> BTreeSet<TenantName> {
    let running =
        store.written.iter().filter(|(_, at)| failed.saturating_duration_since(*at) < FAILURE_STANDS_FOR);
    running.map(|(job, _)| job.owner.tenant.clone()).collect()
}

/// Longer than the next call to a store that hangs takes to fail.
const FAILURE_STANDS_FOR: Duration = Duration::from_secs(15);
const OVERDUE_AFTER: Duration = Duration::from_secs(5);
const WAITING_MAX: usize = 100;
