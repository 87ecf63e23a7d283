//! The object stores of regions, which have the files and batches of tenants.
//!
//! [`store`] reads and writes objects, [`items`] makes files and jobs of them, and [`account`] bounds each tenant.

pub(crate) mod account;
pub(crate) mod items;
pub(crate) mod store;

use crate::base::config::Config;
use crate::base::metrics::Metrics;
use batch::names::Item;
use client::{Changed, Event, Snapshot};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use store::{Store, Unavailable};
use tokio::sync::broadcast;
use types::destination::{Destination, StoreUrl};
use types::intent::{Region, Resource, ResourceId, Revision};
use types::{Place, RegionName};

pub(crate) struct Stores {
    here: RegionName,
    cluster: String,
    /// It has a directory for each region that names no store. Unless it is shared, only this edge's region uses it.
    directory: PathBuf,
    is_shared: bool,
    metrics: Arc<Metrics>,
    table: Mutex<Table>,
    /// The jobs that this edge has created or cancelled, so that they need not wait for its next look at their store.
    pub(crate) changed: broadcast::Sender<Item>,
}

#[derive(Default)]
struct Table {
    regions: BTreeMap<RegionName, (Place, Option<Arc<Store>>)>,
    revision: Revision,
}

impl Stores {
    pub(crate) fn new(config: &Config, cluster: &str, metrics: Arc<Metrics>) -> Self {
        Self {
            here: config.region.clone(),
            cluster: cluster.to_owned(),
            directory: config.shared_stores.clone().unwrap_or_else(|| config.data.join("stores")),
            is_shared: config.shared_stores.is_some(),
            metrics,
            table: Mutex::default(),
            changed: broadcast::Sender::new(CHANGES_MAX),
        }
    }

    pub(crate) fn follow(&self, snapshot: &Snapshot, changed: Changed<'_>) {
        let mut regions = self.table.lock().regions.clone();
        let mut put = |resource: &Resource| {
            if let Resource::Region(region) = resource {
                let before = regions.remove(&region.name).and_then(|(_, store)| store);
                regions.insert(region.name.clone(), (region.place(), self.store_of(region, before)));
            }
        };
        match changed {
            Changed::Whole => snapshot.resources().for_each(|stored| put(&stored.resource)),
            Changed::These(events) => {
                for event in events {
                    if let Event::Put(stored) = event {
                        put(&stored.resource);
                    }
                }
            }
        }
        regions.retain(|name, _| snapshot.get(&ResourceId::Region(name.clone())).is_some());
        *self.table.lock() = Table { regions, revision: snapshot.position().revision };
    }

    fn store_of(&self, region: &Region, before: Option<Arc<Store>>) -> Option<Arc<Store>> {
        let url = match &region.store {
            Some(url) => url.parse().ok()?,
            None if self.is_shared || region.name == self.here => StoreUrl {
                destination: Destination::Directory(self.directory.join(region.name.as_str())),
                location: None,
            },
            None => return None,
        };
        let before = before.filter(|store| store.url == url);
        Some(
            before.unwrap_or_else(|| {
                Arc::new(Store::new(region.name.clone(), url, &self.cluster, &self.metrics))
            }),
        )
    }

    /// The revision that the tenant table has at least.
    pub(crate) fn revision(&self) -> Revision {
        self.table.lock().revision
    }

    /// `Ok(None)` if there is no such region.
    pub(crate) fn get(&self, region: &RegionName) -> Result<Option<Arc<Store>>, Unavailable> {
        let is_elsewhere =
            || Unavailable(format!("{region} names no store, so only its own edge has its files"));
        self.table
            .lock()
            .regions
            .get(region)
            .map(|(_, store)| store.clone().ok_or_else(is_elsewhere))
            .transpose()
    }

    /// The stores that may have something.
    pub(crate) fn in_use(&self) -> Vec<Arc<Store>> {
        let mut all: Vec<_> =
            self.table.lock().regions.values().filter_map(|(_, store)| store.clone()).collect();
        all.retain(|store| store.exists());
        all
    }

    /// The store for new files of a tenant with these regions.
    pub(crate) fn nearest(&self, allowed: Option<&[RegionName]>) -> Option<Arc<Store>> {
        let table = self.table.lock();
        let (here, _) = table.regions.get(&self.here)?;
        let regions =
            table.regions.iter().filter(|(name, _)| allowed.is_none_or(|allowed| allowed.contains(name)));
        let stores = regions.filter_map(|(name, (place, store))| {
            Some(((*name != self.here, here.kilometres_to(*place) as u64), store.as_ref()?))
        });
        stores.min_by_key(|(distance, _)| *distance).map(|(_, store)| store.clone())
    }
}

const CHANGES_MAX: usize = 256;
