//! The object stores of regions, which have the files and batches of tenants.
//!
//! [`store`] reads and writes objects, and [`items`] makes files and jobs of them. [`index`] lists those, [`erase`] erases
//! them, and [`account`] bounds each tenant. A [`vector_store`] is an item with a log of its own.

pub(crate) mod account;
mod copies;
pub(crate) mod erase;
mod health;
pub(crate) mod index;
pub(crate) mod items;
mod mount;
pub(crate) mod store;
pub(crate) mod vector_store;

use crate::base::config::Config;
use crate::base::metrics::Metrics;
use batch::duty::{Duty, Knowledge};
use batch::names::{Item, Kind};
use batch::retention::Clocks;
use client::{Changed, Event, FollowerState, Snapshot};
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use store::{Store, Unavailable};
use tokio::sync::{Notify, broadcast, watch};
use types::admin::stores::{DamagedJob, EdgeStores};
use types::briefing::StoreRoster;
use types::destination::{Destination, StoreUrl, is_same_store};
use types::intent::{FormerStore, Region, Resource, ResourceId, Revision, StorageOrders, Stored};
use types::{ClusterVersion, Owner, RegionName, UnixMs};

pub(crate) struct Stores {
    here: RegionName,
    cluster: String,
    /// It has a directory for each region that names no store. Unless it is shared, only this edge's region uses it.
    directory: PathBuf,
    is_shared: bool,
    /// The directory in which each [`mount`] notes that this edge has used it.
    marks: PathBuf,
    metrics: Arc<Metrics>,
    table: Mutex<Table>,
    /// The follower of the tenant table, which also brings the voters' clock.
    pub(crate) follower: OnceLock<watch::Receiver<FollowerState>>,
    /// It stays true when a restore brings an earlier cluster version back, so that the restore erases nothing.
    has_had_orders: AtomicBool,
    /// The last one that a voter has sent, and when.
    roster: Mutex<Option<(StoreRoster, Instant)>>,
    pub(crate) briefed: Notify,
    /// It counts the changes after which stores must be swept again.
    sweeps_due: AtomicU64,
    /// The same for a look for jobs.
    looks_due: AtomicU64,
    /// The jobs that this edge has created or cancelled, so that they need not wait for its next look at their store.
    pub(crate) changed: broadcast::Sender<(Arc<Store>, Item)>,
}

#[derive(Default)]
struct Table {
    regions: BTreeMap<RegionName, Region>,
    former: BTreeMap<ResourceId, FormerStore>,
    orders: StorageOrders,
    /// For each region, its current store and then its former ones.
    stores: BTreeMap<RegionName, Vec<Arc<Store>>>,
    revision: Revision,
}

impl Stores {
    pub(crate) fn new(config: &Config, cluster: &str, metrics: Arc<Metrics>) -> Self {
        Self {
            here: config.region.clone(),
            cluster: cluster.to_owned(),
            directory: config.shared_stores.clone().unwrap_or_else(|| config.data.join("stores")),
            is_shared: config.shared_stores.is_some(),
            marks: config.data.join("used-stores"),
            metrics,
            table: Mutex::default(),
            follower: OnceLock::new(),
            has_had_orders: false.into(),
            roster: Mutex::default(),
            briefed: Notify::new(),
            sweeps_due: AtomicU64::new(0),
            looks_due: AtomicU64::new(0),
            changed: broadcast::Sender::new(CHANGES_MAX),
        }
    }

    /// `changes_retention` is true if some tenant keeps more or less than before.
    pub(crate) fn follow(&self, snapshot: &Snapshot, changed: Changed<'_>, changes_retention: bool) {
        let (mut table, has_moved) = match changed {
            Changed::Whole => {
                // Without the lock, since there may be millions of resources.
                let mut whole = Table::default();
                snapshot.resources().for_each(|stored| _ = whole.put(stored));
                let mut table = self.table.lock();
                whole.stores = std::mem::take(&mut table.stores);
                *table = whole;
                (table, true)
            }
            Changed::These(events) => {
                let mut table = self.table.lock();
                let mut has_moved = false;
                for event in events {
                    has_moved |= match event {
                        Event::Put(stored) => table.put(stored),
                        Event::Delete(id) => table.remove(id),
                    };
                }
                (table, has_moved)
            }
        };
        if has_moved {
            table.stores = self.stores_of(&table);
        }
        table.revision = snapshot.position().revision;
        if has_moved || changes_retention {
            self.sweep_again();
            self.looks_due.fetch_add(1, Relaxed);
        }
    }

    fn stores_of(&self, table: &Table) -> BTreeMap<RegionName, Vec<Arc<Store>>> {
        let current = table.regions.values().map(|region| (&region.name, &region.store));
        let former = table.former.values().rev().map(|former| (&former.region, &former.url));
        // A region may have left its default directory before the cluster remembered that.
        let directories = table.regions.keys().map(|region| (region, &None));
        let mut stores = BTreeMap::<RegionName, Vec<Arc<Store>>>::new();
        for (region, named) in current.chain(former).chain(directories) {
            let of_region = stores.entry(region.clone()).or_default();
            if !of_region.iter().any(|store| is_same_store(store.named.as_deref(), named.as_deref())) {
                let before =
                    table.stores.get(region).into_iter().flatten().find(|store| store.named == *named);
                of_region.extend(before.cloned().or_else(|| self.open(region, named.clone())));
            }
        }
        stores
    }

    fn open(&self, region: &RegionName, named: Option<String>) -> Option<Arc<Store>> {
        let url = match &named {
            Some(url) => url.parse().ok()?,
            None if self.is_shared || *region == self.here => StoreUrl {
                destination: Destination::Directory(self.directory.join(region.as_str())),
                location: None,
            },
            None => return None,
        };
        Some(Arc::new(Store::new(region.clone(), named, url, &self.cluster, &self.marks, &self.metrics)))
    }

    /// The revision that the tenant table has at least.
    pub(crate) fn revision(&self) -> Revision {
        self.table.lock().revision
    }

    /// The revision up to which this edge has missed no change of tenants. It also grows with all other changes.
    pub(crate) fn known_revision(&self) -> Revision {
        self.revision().max(self.follower_state().position.map(|it| it.revision).unwrap_or_default())
    }

    pub(crate) fn follower_state(&self) -> FollowerState {
        self.follower.get().map(|state| *state.borrow()).unwrap_or_default()
    }

    /// Until a voter has told its time, `wall` is the only clock.
    pub(crate) fn clocks(&self, wall: UnixMs) -> Clocks {
        Clocks::new(wall, self.follower_state().voter.map_or(wall, |voter| voter.now()))
    }

    /// True while the cluster cannot store an order to erase. Any change of the intent is taken for one then.
    pub(crate) fn lacks_orders(&self) -> bool {
        let FollowerState { is_current, voter, .. } = self.follower_state();
        if voter.is_some_and(|voter| voter.version >= ClusterVersion::ORDERS_ERASURES) {
            self.has_had_orders.store(true, Relaxed);
        }
        is_current && !self.has_had_orders.load(Relaxed)
    }

    pub(crate) fn grace(&self, region: &RegionName) -> Duration {
        let grace = self.table.lock().regions.get(region).map_or(Region::GRACE, Region::grace);
        if self.lacks_orders() { Duration::ZERO } else { grace }
    }

    pub(crate) fn has_region(&self, region: &RegionName) -> bool {
        self.table.lock().regions.contains_key(region)
    }

    pub(crate) fn orders(&self) -> MappedMutexGuard<'_, StorageOrders> {
        MutexGuard::map(self.table.lock(), |table| &mut table.orders)
    }

    /// An erasure covers what this owner has stored of this kind there before this revision.
    pub(crate) fn erased_before(&self, owner: &Owner, kind: Kind, region: &RegionName) -> Option<Revision> {
        let orders = self.orders();
        orders.latest_erasure(owner, kind.scope(), region).map(|(erasure, stored)| erasure.revision(stored))
    }

    /// Whether an erasure covers an item that was stored at this revision.
    pub(crate) fn is_erased(&self, item: &Item, stored_at: Revision) -> bool {
        self.erased_before(&item.owner, item.kind, &item.id.region) > Some(stored_at)
    }

    /// The stores in which an item of this region may be, the current one first.
    pub(crate) fn of_region(&self, region: &RegionName) -> Vec<Arc<Store>> {
        let mut stores = self.table.lock().stores.get(region).cloned().unwrap_or_default();
        stores.retain(|store| store.exists());
        stores
    }

    /// The store that counts for an item which was found in this one. It is another if that has a [copy](copies).
    pub(crate) async fn home_of(&self, item: &Item, found: &Arc<Store>) -> Result<Arc<Store>, Unavailable> {
        copies::furthest(&self.of_region(&found.region), found, item).await
    }

    /// The store for the new items of a region. `Ok(None)` if there is no such region.
    pub(crate) fn current(&self, region: &RegionName) -> Result<Option<Arc<Store>>, Unavailable> {
        let table = self.table.lock();
        let is_elsewhere =
            || Unavailable::new(format!("{region} names no store, so only its own edge has its files"));
        table
            .regions
            .get(region)
            .map(|region| table.current(region).cloned().ok_or_else(is_elsewhere))
            .transpose()
    }

    pub(crate) fn is_former(&self, store: &Store) -> bool {
        self.table.lock().regions.get(&store.region).is_none_or(|region| region.store != store.named)
    }

    /// The stores that the intent names, and any other that has a directory.
    pub(crate) fn all(&self) -> Vec<Arc<Store>> {
        let table = self.table.lock();
        let is_named = |store: &Store| {
            table.regions.get(&store.region).is_some_and(|region| region.store == store.named)
                || table
                    .former
                    .values()
                    .any(|former| former.region == store.region && former.url == store.named)
        };
        let all =
            Vec::from_iter(table.stores.values().flatten().map(|store| (store.clone(), is_named(store))));
        drop(table);
        all.into_iter()
            .filter(|(store, is_named)| *is_named || store.exists())
            .map(|(store, _)| store)
            .collect()
    }

    /// The stores that may have something.
    pub(crate) fn in_use(&self) -> Vec<Arc<Store>> {
        let mut all = self.all();
        all.retain(|store| store.exists());
        all
    }

    /// The URL of each region that names a store.
    pub(crate) fn named(&self) -> BTreeMap<RegionName, String> {
        let table = self.table.lock();
        table
            .regions
            .values()
            .filter_map(|region| Some((region.name.clone(), region.store.clone()?)))
            .collect()
    }

    pub(crate) fn regions(&self) -> Vec<RegionName> {
        self.table.lock().regions.keys().cloned().collect()
    }

    pub(crate) fn former(&self) -> Vec<FormerStore> {
        self.table.lock().former.values().cloned().collect()
    }

    /// The store for new files of a tenant with these regions.
    pub(crate) fn nearest(&self, allowed: Option<&[RegionName]>) -> Option<Arc<Store>> {
        let table = self.table.lock();
        let regions = table.by_distance_from(table.regions.get(&self.here)?);
        let mut allowed =
            regions.into_iter().filter(|it| allowed.is_none_or(|allowed| allowed.contains(&it.name)));
        allowed.find_map(|region| table.current(region)).cloned()
    }

    pub(crate) fn brief(&self, roster: StoreRoster) {
        let edges = roster.edges;
        let before = self.roster.lock().replace((roster, Instant::now()));
        // That edge may have had a job of which it has told nobody.
        if before.is_some_and(|(before, _)| before.edges > edges) {
            self.looks_due.fetch_add(1, Relaxed);
        }
        self.briefed.notify_one();
    }

    /// What this edge does for a store, and whether another edge has reported jobs in it.
    pub(crate) fn duty(&self, store: &Store) -> (Duty, bool) {
        if store.named.is_none() && !self.is_shared {
            return (Duty::ALONE, false);
        }
        let state = self.follower_state();
        let roster = self.roster.lock();
        let knowledge = match &*roster {
            Some((roster, at)) if at.elapsed() < ROSTER_LASTS => Knowledge::Current(roster),
            outdated => Knowledge::Outdated(outdated.as_ref().map(|(roster, _)| roster)),
        };
        let table = self.table.lock();
        let regions = match table.regions.get(&store.region) {
            Some(region) => table.by_distance_from(region),
            None => table.regions.values().collect(),
        };
        let nearest = Vec::from_iter(regions.into_iter().map(|region| &region.name));
        let mut duty = Duty::new(&store.region, &self.here, &nearest, knowledge);
        // Voters of earlier releases share out no duties.
        duty.sweeps |= state.is_current && state.voter.is_none();
        (duty, matches!(knowledge, Knowledge::Current(roster) if roster.busy.contains(&store.region)))
    }

    pub(crate) fn sweep_again(&self) {
        self.sweeps_due.fetch_add(1, Relaxed);
    }

    pub(crate) fn sweeps_due(&self) -> u64 {
        self.sweeps_due.load(Relaxed)
    }

    pub(crate) fn looks_due(&self) -> u64 {
        self.looks_due.load(Relaxed)
    }

    pub(crate) fn report(&self, is_leaving: bool) -> EdgeStores {
        let revision = self.known_revision();
        let table = self.table.lock();
        let stores = || table.stores.values().flatten();
        let busy = stores().filter(|store| store.is_busy()).map(|store| store.region.clone());
        let swept = stores().filter_map(|store| store.swept.lock().clone());
        let damaged = stores().flat_map(|store| store.damaged_jobs.iter());
        let damaged = BTreeSet::from_iter(damaged.map(|(job, ())| DamagedJob {
            id: job.public_id(),
            tenant: job.owner.tenant.clone(),
            region: job.id.region.clone(),
            directory: format!("{}/{}/{}", self.cluster, job.id.region, job.directory()),
        }));
        let damaged_jobs = damaged.into_iter().take(DamagedJob::LISTED_MAX).collect();
        EdgeStores { revision, is_leaving, busy: busy.collect(), swept: swept.collect(), damaged_jobs }
    }
}

impl Table {
    /// Returns whether it changes the stores, or who owns what is in them.
    fn put(&mut self, stored: &Arc<Stored>) -> bool {
        self.orders.put(stored);
        match &stored.resource {
            Resource::Region(region) => {
                let before = self.regions.insert(region.name.clone(), region.clone());
                before.is_none_or(|before| before.store != region.store)
            }
            Resource::FormerStore(former) => {
                self.former.insert(stored.resource.id(), former.clone());
                true
            }
            resource => matches!(resource, Resource::Adoption(_)),
        }
    }

    fn remove(&mut self, id: &ResourceId) -> bool {
        self.orders.remove(id);
        match id {
            ResourceId::Region(name) => self.regions.remove(name).is_some(),
            ResourceId::FormerStore(..) => self.former.remove(id).is_some(),
            _ => matches!(id, ResourceId::Adoption(_)),
        }
    }

    fn current(&self, region: &Region) -> Option<&Arc<Store>> {
        self.stores.get(&region.name)?.iter().find(|store| store.named == region.store)
    }

    /// All regions, beginning with this one.
    fn by_distance_from(&self, from: &Region) -> Vec<&Region> {
        let mut regions = Vec::from_iter(self.regions.values());
        regions
            .sort_by_cached_key(|it| (it.name != from.name, from.place().kilometres_to(it.place()) as u64));
        regions
    }
}

const CHANGES_MAX: usize = 256;
/// Voters send one each second.
const ROSTER_LASTS: Duration = Duration::from_secs(3);
