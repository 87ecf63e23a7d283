//! This edge's credit: requests reserve what they may use of each limit, and settle what they used.
//!
//! - [`reserve`]: takes what one request needs, and waits for it if it has to.
//! - [`charge`]: how much one request needs of each limit.
//! - [`estimate`]: how many tokens a request will use.
//! - [`waiting`]: a request that waits for credit.
//! - [`subject`]: the limits of each subject of tokens, which this edge counts alone.
//! - [`allowance`]: what is spent of days and months while no voter answers.
//! - [`over_limit`]: the error that the client of a refused request sees.
//! - [`headers`]: the headers that tell clients what is left.
//! - [`store`]: where credit is taken from: this edge's own buckets, or those of its region in `redis`.
//! - [`ask`]: asks the voters of the control plane for credit.
//!
//! This file holds the buckets of all tenants.

mod allowance;
pub(crate) mod ask;
pub(crate) mod charge;
pub(crate) mod estimate;
pub(crate) mod headers;
pub(crate) mod over_limit;
#[cfg(feature = "redis")]
pub(crate) mod redis;
pub(crate) mod reserve;
pub(crate) mod store;
mod subject;
mod waiting;

#[cfg(test)]
mod conformance;

use crate::base::tenant_table::{TenantEntries, TenantEntry};
use ::quota::{Ask, Contact, Share, Subject};
use allowance::SavedAllowances;
use client::{Changed, Event};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use store::Store;
use tokio::sync::Notify;
use types::intent::Resource;
use types::{TenantName, UnixMs};

/// The buckets of all tenants, and the contact with the voters.
pub(crate) struct Quotas {
    contact: Mutex<Contact>,
    tenants: Mutex<Tenants>,
    /// Tenants whose requests wait for credit that was not asked for yet.
    urgent: Mutex<BTreeSet<TenantName>>,
    is_urgent: Notify,
    store: Store,
    /// The file with this edge's share, which it issues while no voter answers.
    share_file: PathBuf,
    allowances: Arc<SavedAllowances>,
}

/// Tenants with a bucket, each in one of the maps.
#[derive(Default)]
struct Tenants {
    active: BTreeMap<TenantName, Arc<TenantEntry>>,
    /// They only have standing credit. They may be many, so they are not visited ten times a second.
    resting: BTreeMap<TenantName, Arc<TenantEntry>>,
    resting_until: Duration,
}

impl Tenants {
    fn wake(&mut self, tenant: &TenantName) -> Option<&Arc<TenantEntry>> {
        self.active.extend(self.resting.remove_entry(tenant));
        self.active.get(tenant)
    }

    fn wake_all(&mut self) {
        self.active.append(&mut self.resting);
    }
}

impl Quotas {
    /// Begins with what the last process of this edge has kept in its data directory.
    pub(crate) fn open(data: &Path, store: Store) -> Self {
        let share_file = data.join(SHARE);
        // Without the file, this edge issues nothing until a voter has assigned it a share.
        let share = std::fs::read_to_string(&share_file).map(|text| share_of(&text)).unwrap_or_default();
        Self {
            contact: Mutex::new(Contact::new(share)),
            tenants: Mutex::default(),
            urgent: Mutex::default(),
            is_urgent: Notify::new(),
            store,
            share_file,
            allowances: Arc::new(SavedAllowances::open(data)),
        }
    }

    pub(crate) fn contact(&self) -> Contact {
        *self.contact.lock()
    }

    /// A request is about to use the tenant's buckets. A tenant that was deleted and created again has new ones.
    fn begin_use(&self, tenant: &TenantName, entry: &Arc<TenantEntry>) {
        let mut tenants = self.tenants.lock();
        if !tenants.active.get(tenant).is_some_and(|known| Arc::ptr_eq(known, entry)) {
            tenants.resting.remove(tenant);
            tenants.active.insert(tenant.clone(), entry.clone());
        }
    }

    /// Returns the standing credit of limits that may have changed. Otherwise only the next request would notice.
    pub(crate) fn follow(&self, changed: Changed<'_>) {
        let Changed::These(events) = changed else {
            self.tenants.lock().wake_all();
            return self.tenants().iter().for_each(|(tenant, _)| self.mark_limits_stale(tenant, |_| true));
        };
        for event in events {
            let Event::Put(stored) = event else { continue };
            match &stored.resource {
                Resource::Tenant(tenant) => self.mark_limits_stale(&tenant.name, |_| true),
                Resource::Key(key) => self.mark_limits_stale(&key.tenant, |of| *of == Subject::Key(key.id)),
                _ => {}
            }
        }
    }

    fn mark_limits_stale(&self, tenant: &TenantName, is_changed: impl Fn(&Subject) -> bool) {
        let Some(entry) = self.tenants.lock().wake(tenant).cloned() else { return };
        for ((subject, _), bucket) in entry.quota().buckets().iter_mut() {
            if is_changed(subject) {
                bucket.local.mark_limit_stale();
            }
        }
        self.ask_soon(tenant);
    }

    /// A request of the tenant waits for credit, which has to be asked for at once.
    fn ask_soon(&self, tenant: &TenantName) {
        self.urgent.lock().insert(tenant.clone());
        self.is_urgent.notify_one();
    }

    /// What to ask for tenants whose requests wait.
    fn urgent_asks(&self, now: Duration, wall: UnixMs) -> Vec<Ask> {
        let urgent = std::mem::take(&mut *self.urgent.lock());
        let entries: Vec<_> = {
            let active = &self.tenants.lock().active;
            urgent
                .into_iter()
                .filter_map(|tenant| active.get(&tenant).cloned().map(|entry| (tenant, entry)))
                .collect()
        };
        let contact = self.contact();
        entries.iter().flat_map(|(tenant, entry)| entry.quota().asks(tenant, &contact, now, wall)).collect()
    }

    /// What to ask for all buckets and to return from them.
    fn asks(&self, now: Duration, wall: UnixMs) -> Vec<Ask> {
        {
            let mut tenants = self.tenants.lock();
            if tenants.resting_until <= now {
                tenants.resting_until = now + RESTS_FOR;
                tenants.wake_all();
            }
        }
        // Not under the lock, which each request with a limit needs.
        let (tenants, contact) = (self.tenants().into_iter(), self.contact());
        let asks =
            tenants.flat_map(|(tenant, entry)| entry.quota().asks(&tenant, &contact, now, wall)).collect();
        let Tenants { active, resting, .. } = &mut *self.tenants.lock();
        // This map and the table of tenants hold one reference each. Others belong to running requests, which may still
        // give credit back. A deleted tenant is not in the table.
        let is_listed = |entry: &Arc<TenantEntry>| Arc::strong_count(entry) > 1;
        let unused = active.extract_if(.., |_, entry| {
            !is_listed(entry) || Arc::strong_count(entry) == 2 && entry.quota().is_resting()
        });
        resting.extend(unused.filter(|(_, entry)| is_listed(entry) && !entry.quota().buckets().is_empty()));
        asks
    }

    /// Where requests take credit from.
    pub(crate) fn store(&self) -> &Store {
        &self.store
    }

    /// Tenants with a bucket in use.
    pub(crate) fn tenants(&self) -> TenantEntries {
        self.tenants.lock().active.iter().map(|(tenant, entry)| (tenant.clone(), entry.clone())).collect()
    }

    fn save_share(&self, Share { millionths, voters }: Share) {
        if let Err(error) = disk::write_unsynced(&self.share_file, format!("{millionths} {voters}")) {
            tracing::warn!(path = %self.share_file.display(), %error, "cannot save this edge's share of limits; after a restart it uses the old one");
        }
    }
}

/// Parses the file of the share: its millionths, and the number of voters if that was known.
fn share_of(text: &str) -> Share {
    let mut numbers = text.split_whitespace().map(|number| number.parse().unwrap_or(0));
    Share { millionths: numbers.next().unwrap_or(0), voters: numbers.next().unwrap_or(0) }
}

/// The file with this edge's share of each limit.
const SHARE: &str = "quota-share";
/// The environment variable with the password of the Redis server.
pub(crate) const REDIS_PASSWORD: &str = "RHUMB_REDIS_PASSWORD";
/// Standing credit goes back this much later than it could.
const RESTS_FOR: Duration = Duration::from_secs(10);
