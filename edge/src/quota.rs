//! This edge's credit: requests reserve what they may use of each limit, and settle what they used.
//!
//! - [`reserve`]: takes what one request needs, and waits for it if it has to.
//! - [`charge`]: how much one request needs of each limit.
//! - [`estimate`]: how many tokens a request will use.
//! - [`waiting`]: a request that waits for credit.
//! - [`over_limit`]: the error that the client of a refused request sees.
//! - [`headers`]: the headers that tell clients what is left.
//! - [`store`]: where credit is taken from: this edge's own buckets, or those of its region in `redis`.
//! - [`buckets`]: the buckets of one tenant.
//! - [`ask`]: asks the voters of the control plane for credit.
//!
//! This file holds the buckets of all tenants.

pub(crate) mod ask;
pub(crate) mod buckets;
pub(crate) mod charge;
pub(crate) mod estimate;
pub(crate) mod headers;
pub(crate) mod over_limit;
#[cfg(feature = "redis")]
pub(crate) mod redis;
pub(crate) mod reserve;
pub(crate) mod store;
mod waiting;

#[cfg(test)]
mod conformance;

use crate::tenant_table::{TenantEntries, TenantEntry};
use ::quota::{Ask, Contact, Share};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use store::Store;
use tokio::sync::Notify;
use types::{TenantName, UnixMs};

/// The buckets of all tenants, and the contact with the voters.
pub(crate) struct Quotas {
    contact: Mutex<Contact>,
    /// Tenants with a bucket in use.
    active: Mutex<BTreeMap<TenantName, Arc<TenantEntry>>>,
    /// Tenants whose requests wait for credit that was not asked for yet.
    urgent: Mutex<BTreeSet<TenantName>>,
    is_urgent: Notify,
    store: Store,
    /// The file with this edge's share, which it issues while no voter answers.
    share_file: PathBuf,
}

impl Quotas {
    /// Begins with the share that the last process of this edge kept.
    pub(crate) fn open(share_file: PathBuf, store: Store) -> Self {
        // Without the file, this edge issues nothing until a voter has assigned it a share.
        let share = std::fs::read_to_string(&share_file).map(|text| share_of(&text)).unwrap_or_default();
        Self {
            contact: Mutex::new(Contact::new(share)),
            active: Mutex::default(),
            urgent: Mutex::default(),
            is_urgent: Notify::new(),
            store,
            share_file,
        }
    }

    pub(crate) fn contact(&self) -> Contact {
        *self.contact.lock()
    }

    /// A request is about to use the tenant's buckets. A tenant that was deleted and created again has new ones.
    fn begin_use(&self, tenant: &TenantName, entry: &Arc<TenantEntry>) {
        let mut active = self.active.lock();
        if !active.get(tenant).is_some_and(|known| Arc::ptr_eq(known, entry)) {
            active.insert(tenant.clone(), entry.clone());
        }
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
            let active = self.active.lock();
            urgent
                .into_iter()
                .filter_map(|tenant| active.get(&tenant).cloned().map(|entry| (tenant, entry)))
                .collect()
        };
        entries.iter().flat_map(|(tenant, entry)| entry.quota().asks(tenant, now, wall)).collect()
    }

    /// What to ask for all buckets and to return from them.
    fn asks(&self, now: Duration, wall: UnixMs) -> Vec<Ask> {
        // Not under the lock, which each request with a limit needs.
        let tenants = self.tenants().into_iter();
        let asks = tenants.flat_map(|(tenant, entry)| entry.quota().asks(&tenant, now, wall)).collect();
        self.active.lock().retain(|_, entry| {
            // This map and the table of tenants hold one reference each. Others belong to running requests, which may
            // still give credit back. A deleted tenant is not in the table.
            let holders = Arc::strong_count(entry);
            holders > 2 || (holders == 2 && !entry.quota().buckets().is_empty())
        });
        asks
    }

    /// Where requests take credit from.
    pub(crate) fn store(&self) -> &Store {
        &self.store
    }

    /// Tenants with a bucket in use.
    pub(crate) fn tenants(&self) -> TenantEntries {
        self.active.lock().iter().map(|(tenant, entry)| (tenant.clone(), entry.clone())).collect()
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
