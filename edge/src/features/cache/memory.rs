//! The memory of the response cache, and the requests that are computing an entry for it.
//!
//! moka bounds the whole. Each tenant also has a queue of its keys, by which it gets a bound of its own, and by which its
//! entries are erased when their time is over or the tenant changes.

use crate::base::metrics::Metrics;
use crate::base::tenant_table::Stamp;
use batch::names::Item;
use cache::Key;
use moka::notification::RemovalCause;
use moka::policy::EvictionPolicy;
use moka::sync::Cache;
use parking_lot::Mutex;
use prometheus::{IntCounter, IntGauge};
use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use tokio::sync::watch;
use types::{Monotonic, TenantName};

pub(crate) struct ResponseCache {
    entries: Cache<Key, Arc<Cached>>,
    shares: Mutex<HashMap<Owner, Share>>,
    share_bytes_max: u64,
    flights: Mutex<HashMap<Key, Landing>>,
    evictions: IntCounter,
    bytes: IntGauge,
}

pub(crate) type Owner = (TenantName, Stamp);
/// It closes with its flight. If it says true before, the request has got its response.
pub(crate) type Landing = watch::Receiver<bool>;

pub(crate) struct Cached {
    pub(crate) content: Content,
    /// The job among whose results it is, and which it must not outlive.
    pub(crate) job: Option<Arc<Item>>,
    pub(crate) stored: Monotonic,
}

pub(crate) enum Content {
    Chat { entry: cache::chat::Entry, tokens: u64, adjusted: String },
    Vector(cache::embeddings::Vector),
}

/// The entries of one tenant, oldest first.
#[derive(Default)]
struct Share {
    entries: VecDeque<Queued>,
    bytes: u64,
}

struct Queued {
    key: Key,
    bytes: u32,
    stored: Monotonic,
    ends: Monotonic,
}

/// The request that equal ones wait for.
pub(crate) struct Flight<'a> {
    cache: &'a ResponseCache,
    key: Key,
    landed: watch::Sender<bool>,
}

impl ResponseCache {
    pub(crate) fn new(bytes_max: u64, metrics: &Metrics) -> Self {
        let evictions = metrics.cache_evictions.clone();
        let entries = Cache::builder()
            .max_capacity(bytes_max)
            .weigher(|_, cached: &Arc<Cached>| cached.bytes())
            .eviction_policy(EvictionPolicy::lru())
            .eviction_listener(move |_, _, cause| evictions.inc_by((cause == RemovalCause::Size).into()));
        Self {
            entries: entries.build(),
            shares: Mutex::default(),
            share_bytes_max: bytes_max / 4,
            flights: Mutex::default(),
            evictions: metrics.cache_evictions.clone(),
            bytes: metrics.cache_bytes.clone(),
        }
    }

    pub(crate) fn get(&self, key: &Key) -> Option<Arc<Cached>> {
        self.entries.get(key)
    }

    pub(crate) fn put(&self, owner: &Owner, key: Key, cached: Arc<Cached>, ends: Monotonic) {
        let (bytes, stored) = (cached.bytes(), cached.stored);
        self.entries.insert(key, cached);
        let oldest = {
            let mut shares = self.shares.lock();
            let share = shares.entry(owner.clone()).or_default();
            share.entries.push_back(Queued { key, bytes, stored, ends });
            share.bytes += u64::from(bytes);
            share.take_while(|share_bytes, _| share_bytes > self.share_bytes_max)
        };
        self.evictions.inc_by(self.erase(&oldest));
    }

    /// Spares the entries that have been computed again since. Returns how many it has erased.
    fn erase(&self, queued: &[Queued]) -> u64 {
        let is_same = |it: &&Queued| self.get(&it.key).is_some_and(|cached| cached.stored == it.stored);
        queued.iter().filter(is_same).map(|it| self.entries.remove(&it.key).is_some()).map(u64::from).sum()
    }

    /// Returns what to wait for if another request is computing this entry.
    pub(crate) fn lead(&self, key: Key) -> Result<Flight<'_>, Landing> {
        match self.flights.lock().entry(key) {
            Entry::Occupied(flight) => Err(flight.get().clone()),
            Entry::Vacant(place) => {
                let (landed, landing) = watch::channel(false);
                place.insert(landing);
                Ok(Flight { cache: self, key, landed })
            }
        }
    }

    /// Erases what has expired, and all entries of owners that are no longer current. Blocks.
    pub(crate) fn sweep(&self, is_current: impl Fn(&Owner) -> bool, now: Monotonic) {
        let owners = Vec::from_iter(self.shares.lock().keys().cloned());
        let queued: usize = self.shares.lock().values().map(|share| share.entries.len()).sum();
        // The keys that moka has dropped would otherwise stay queued for days.
        let is_bloated = queued as u64 > 2 * self.entries.entry_count() + QUEUED_SLACK;
        for owner in owners {
            let (is_current, mut shares) = (is_current(&owner), self.shares.lock());
            let Some(share) = shares.get_mut(&owner) else { continue };
            let gone = share.take_while(|_, ends| !is_current || ends <= now);
            if is_bloated {
                share.entries.retain(|it| self.entries.contains_key(&it.key));
                share.bytes = share.entries.iter().map(|it| u64::from(it.bytes)).sum();
            }
            if share.entries.is_empty() {
                shares.remove(&owner);
            }
            drop(shares);
            self.erase(&gone);
        }
        self.entries.run_pending_tasks();
        self.bytes.set(self.entries.weighted_size().cast_signed());
    }
}

impl Cached {
    fn bytes(&self) -> u32 {
        let bytes = match &self.content {
            Content::Chat { entry, adjusted, .. } => entry.bytes() + adjusted.len(),
            Content::Vector(vector) => vector.bytes(),
        };
        u32::try_from(bytes + OVERHEAD_BYTES).unwrap_or(u32::MAX)
    }
}

impl Share {
    /// Takes the oldest keys out. The condition gets the size of the share, and the end of its oldest entry.
    fn take_while(&mut self, condition: impl Fn(u64, Monotonic) -> bool) -> Vec<Queued> {
        let mut taken = Vec::new();
        while let Some(oldest) = self.entries.pop_front_if(|it| condition(self.bytes, it.ends)) {
            self.bytes -= u64::from(oldest.bytes);
            taken.push(oldest);
        }
        taken
    }
}

impl Flight<'_> {
    /// Says that the response is complete. If it is not in the cache now, those of the waiting requests would not be either.
    pub(crate) fn land(self) {
        self.landed.send_replace(true);
    }
}

impl Drop for Flight<'_> {
    fn drop(&mut self) {
        self.cache.flights.lock().remove(&self.key);
    }
}

/// What moka, the queue and the allocator need for each entry.
const OVERHEAD_BYTES: usize = 512;
const QUEUED_SLACK: u64 = 100_000;

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use types::intent::Revision;

    #[test]
    fn a_tenant_displaces_only_its_own_entries_and_loses_them_when_it_changes() {
        let (cache, at) = (ResponseCache::new(40_000, &Metrics::new(&[])), |seconds| {
            Monotonic::default() + Duration::from_secs(seconds)
        });
        let [small, large] = ["small", "large"].map(|name| (name.parse().unwrap(), [Revision(1); 2]));
        let put = |owner: &Owner, number: u8, seconds: u64| {
            let mut recording = cache::chat::Recording::default();
            recording.add(br#"{"choices":[{"message":{},"finish_reason":"stop"}]}"#);
            let entry = recording.finish(1, 1).unwrap();
            let adjusted = "a".repeat(1000 - OVERHEAD_BYTES - entry.bytes());
            let cached = Cached {
                content: Content::Chat { entry, tokens: 2, adjusted },
                job: None,
                stored: at(seconds),
            };
            cache.put(owner, [number; 32], Arc::new(cached), at(seconds + u64::from(number)));
        };
        let kept = || Vec::from_iter((0..=255).filter(|number| cache.get(&[*number; 32]).is_some()));
        put(&small, 255, 0);
        (1..=200).for_each(|number| put(&large, number, 0));
        assert_eq!(kept(), Vec::from_iter((191..=200).chain([255])));
        put(&large, 195, 197);
        cache.sweep(|_| true, at(198));
        assert_eq!(kept(), [195, 199, 200, 255]);
        cache.sweep(|owner| *owner == small, at(198));
        assert_eq!((kept(), cache.bytes.get()), (vec![255], 1000));
    }
}
