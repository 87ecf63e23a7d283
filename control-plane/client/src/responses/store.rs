//! The kept responses in one process, within bounds for each tenant and for all. Pure.
//!
//! This is no cache from a library, because those evict and invalidate eventually. Here an erased response is gone, and
//! a tenant that keeps much cannot push out those of a tenant that keeps little.

use super::{Items, ItemsId, MESSAGE_BYTES_MAX};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;
use types::intent::{ErasureScope, StorageOrders};
use types::{Owner, RegionName, RequestId, UnixMs};

/// Times are since any start.
pub struct Store {
    bounds: Bounds,
    queues: BTreeMap<QueueId, Queue>,
    by_size: BTreeSet<(usize, QueueId)>,
    bytes: usize,
}

/// One list of items in the store, with its owner and age, as it is sent to a voter that has lost its own.
pub struct StoredItems {
    pub owner: Owner,
    pub items: Items,
    pub age: Duration,
}

#[derive(Debug, Clone, Copy)]
struct Bounds {
    inputs: usize,
    outputs: usize,
    total: usize,
}

/// The owner, and whether these are its inputs. Each input repeats all turns before it, and must not push out the small
/// outputs, which clients refer to for much longer.
type QueueId = (Owner, bool);

#[derive(Default)]
struct Queue {
    oldest_first: VecDeque<RequestId>,
    lists: BTreeMap<RequestId, (Duration, Bytes)>,
    bytes: usize,
    /// How long its lists stay. That is longer than the policy says during a grace period.
    kept_for: Duration,
    /// What the policy has said since it became less than that, and since when.
    narrowed: Option<(Duration, Duration)>,
}

/// What the intent says about the responses of one owner.
#[derive(Debug, Clone, Copy, Default)]
pub struct Retention {
    /// Zero if it may have none.
    pub keep: Duration,
    /// How long what a change hides stays.
    pub grace: Duration,
    /// The time since an operator last ordered their erasure.
    pub ordered_ago: Option<Duration>,
}

impl Retention {
    /// `keep` is what the policy of the owner allows in this region.
    pub fn new(
        owner: &Owner,
        region: &RegionName,
        keep: Option<Duration>,
        rules: &RetentionRules<'_>,
    ) -> Self {
        let order = rules.orders.latest_erasure(owner, ErasureScope::Responses, region);
        let ago = |ordered: UnixMs| Duration::from_millis(rules.wall.0.saturating_sub(ordered.0));
        let ordered_ago = order.map(|(_, stored)| ago(stored.created_unix_ms));
        Self { keep: keep.unwrap_or_default(), grace: rules.grace, ordered_ago }
    }
}

/// What all owners have in common at one sweep.
pub struct RetentionRules<'a> {
    pub orders: &'a StorageOrders,
    pub grace: Duration,
    pub wall: UnixMs,
}

impl Default for Store {
    fn default() -> Self {
        Self::within(Bounds { inputs: 128 << 20, outputs: 64 << 20, total: 512 << 20 })
    }
}

impl Store {
    fn within(bounds: Bounds) -> Self {
        Self { bounds, queues: BTreeMap::new(), by_size: BTreeSet::new(), bytes: 0 }
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns how many lists had to go before their time.
    pub fn put(&mut self, owner: &Owner, (id, json): &Items, now: Duration) -> u64 {
        // A copy, because the original may be a small part of a large buffer.
        self.put_unshared(owner, (*id, Bytes::copy_from_slice(json)), now)
    }

    /// The same for items that fill their buffer.
    pub fn put_unshared(&mut self, owner: &Owner, (id, json): Items, now: Duration) -> u64 {
        let own = (owner.clone(), id.is_input);
        let max = if id.is_input { self.bounds.inputs } else { self.bounds.outputs };
        let mut evicted = 0;
        self.change(&own, |queue| {
            queue.push(id.response, now, json);
            while queue.bytes > max {
                queue.pop();
                evicted += 1;
            }
        });
        while let Some((_, largest)) = self.by_size.last().filter(|_| self.bytes > self.bounds.total).cloned()
        {
            self.change(&largest, Queue::pop);
            evicted += 1;
        }
        evicted
    }

    /// The items among `ids` that are younger than `keep`, as far as they fit into one message.
    pub fn get(&self, owner: &Owner, ids: &[ItemsId], keep: Duration, now: Duration) -> Vec<Items> {
        let find = |id: &ItemsId| {
            let (since, json) = self.queues.get(&(owner.clone(), id.is_input))?.lists.get(&id.response)?;
            (now < *since + keep).then(|| (*id, json.clone()))
        };
        let mut bytes = 0;
        let fits = |(_, json): &Items| {
            bytes += size_of(json);
            bytes <= MESSAGE_BYTES_MAX
        };
        ids.iter().filter_map(find).take_while(fits).collect()
    }

    /// All lists of the owners that are `wanted`, with their ages.
    pub fn all(&self, wanted: impl Fn(&Owner) -> bool, now: Duration) -> Vec<StoredItems> {
        let mut all = Vec::new();
        for ((owner, is_input), queue) in self.queues.iter().filter(|((owner, _), _)| wanted(owner)) {
            all.extend(queue.lists.iter().map(|(response, (since, json))| StoredItems {
                owner: owner.clone(),
                items: (ItemsId { response: *response, is_input: *is_input }, json.clone()),
                age: now.saturating_sub(*since),
            }));
        }
        all
    }

    /// Erases what has expired, what an order covers, and what has been hidden for the grace period.
    pub fn sweep(&mut self, retention: impl Fn(&Owner) -> Retention, now: Duration) {
        let is_due = |queue: &Queue, age_max| {
            queue.oldest_first.front().is_some_and(|id| queue.lists[id].0.saturating_add(age_max) <= now)
        };
        let due = self.queues.iter_mut().filter_map(|(id, queue)| {
            let age_max = queue.follow(retention(&id.0), now);
            is_due(queue, age_max).then(|| (id.clone(), age_max))
        });
        for (id, age_max) in due.collect::<Vec<_>>() {
            self.change(&id, |queue| {
                while is_due(queue, age_max) {
                    queue.pop();
                }
            });
        }
    }

    /// Changes a queue, and keeps the sums right.
    fn change(&mut self, id: &QueueId, change: impl FnOnce(&mut Queue)) {
        let mut queue = self.queues.remove(id).unwrap_or_default();
        self.by_size.remove(&(queue.bytes, id.clone()));
        self.bytes -= queue.bytes;
        change(&mut queue);
        if queue.bytes > 0 {
            self.bytes += queue.bytes;
            self.by_size.insert((queue.bytes, id.clone()));
            self.queues.insert(id.clone(), queue);
        }
    }
}

impl Queue {
    /// Returns the age from which its lists are erased.
    fn follow(&mut self, Retention { keep, grace, ordered_ago }: Retention, now: Duration) -> Duration {
        // A policy that has changed before the first sweep is not known.
        if self.kept_for.is_zero() && keep.is_zero() {
            self.kept_for = grace;
        }
        let since = self.narrowed.filter(|(to, _)| *to == keep).map_or(now, |(_, since)| since);
        if keep >= self.kept_for || since + grace <= now {
            self.kept_for = keep;
        }
        self.narrowed = (keep < self.kept_for).then_some((keep, since));
        // While nothing new is allowed, the order also covers what was on its way.
        let slack = if keep.is_zero() { ORDER_SLACK } else { Duration::ZERO };
        ordered_ago.map_or(self.kept_for, |ago| self.kept_for.min(ago.saturating_sub(slack)))
    }

    /// A voter with two addresses gets each list twice.
    fn push(&mut self, id: RequestId, now: Duration, json: Bytes) {
        if !self.lists.contains_key(&id) {
            self.bytes += size_of(&json);
            self.lists.insert(id, (now, json));
            let at = self.oldest_first.partition_point(|other| self.lists[other].0 <= now);
            self.oldest_first.insert(at, id);
        }
    }

    fn pop(&mut self) {
        if let Some((_, json)) = self.oldest_first.pop_front().and_then(|id| self.lists.remove(&id)) {
            self.bytes -= size_of(&json);
        }
    }
}

fn size_of(json: &Bytes) -> usize {
    json.len() + ENTRY_BYTES
}

/// An order reaches all processes within this time, and their clocks differ by less.
const ORDER_SLACK: Duration = Duration::from_secs(2);
/// What a list costs besides its text, so that tiny ones are bounded too.
const ENTRY_BYTES: usize = 200;

#[cfg(test)]
mod tests {
    use super::*;
    use types::UnixMs;

    const HOUR: Duration = Duration::from_secs(3600);

    fn owner(tenant: &str) -> Owner {
        Owner { tenant: tenant.parse().unwrap(), created: UnixMs(1) }
    }

    fn id(number: u8, is_input: bool) -> ItemsId {
        ItemsId { response: RequestId::from_random([number; 16]), is_input }
    }

    /// Each list counts as 1,000 bytes.
    fn put(store: &mut Store, tenant: &str, numbers: std::ops::Range<u8>, is_input: bool) -> u64 {
        let json = Bytes::from(vec![b' '; 1000 - ENTRY_BYTES]);
        numbers
            .map(|number| store.put(&owner(tenant), &(id(number, is_input), json.clone()), Duration::ZERO))
            .sum()
    }

    fn outputs(store: &Store, owner: &Owner, now: Duration) -> Vec<u8> {
        (0..20).filter(|number| !store.get(owner, &[id(*number, false)], HOUR, now).is_empty()).collect()
    }

    #[test]
    fn a_tenant_pushes_out_only_its_own_oldest_responses() {
        let mut store = Store::within(Bounds { inputs: 5000, outputs: 5000, total: 9000 });
        assert_eq!(put(&mut store, "small", 0..2, false), 0);
        assert_eq!(put(&mut store, "large", 0..8, false), 3);
        assert_eq!(outputs(&store, &owner("large"), Duration::ZERO), [3, 4, 5, 6, 7]);
        put(&mut store, "large", 0..20, true);
        assert_eq!((outputs(&store, &owner("small"), Duration::ZERO), store.bytes()), (vec![0, 1], 9000));
    }

    #[test]
    fn responses_end_with_their_time_or_their_tenant() {
        let mut store = Store::default();
        for tenant in ["stays", "goes", "goes"] {
            put(&mut store, tenant, 0..1, false);
        }
        let successor = Owner { created: UnixMs(2), ..owner("stays") };
        assert!(
            outputs(&store, &successor, Duration::ZERO).is_empty()
                && outputs(&store, &owner("stays"), HOUR).is_empty()
        );
        let keep = |owner: &Owner| Retention {
            keep: if owner.tenant.as_str() == "stays" { HOUR } else { Duration::ZERO },
            ..Retention::default()
        };
        store.sweep(keep, Duration::ZERO);
        assert_eq!((outputs(&store, &owner("stays"), HOUR / 2), store.bytes()), (vec![0], 1000));
        store.sweep(keep, HOUR);
        assert!(store.bytes() == 0 && store.queues.is_empty() && store.by_size.is_empty());
    }

    #[test]
    fn hidden_responses_stay_for_the_grace_period_unless_they_expire_or_an_order_covers_them() {
        // The hour in which the list is erased, if its tenant keeps it for ten and loses that in the second.
        let erased_in = |grace: u32, undone_in: u32, ordered_in: Option<u32>| {
            let mut store = Store::default();
            let id = ItemsId { response: RequestId::from_random([0; 16]), is_input: false };
            store.put(&owner("acme"), &(id, Bytes::new()), Duration::ZERO);
            (1..).find(|hour| {
                let keep = if (2..undone_in).contains(hour) { Duration::ZERO } else { 10 * HOUR };
                let ordered_ago = ordered_in.and_then(|at| hour.checked_sub(at)).map(|hours| hours * HOUR);
                store.sweep(|_| Retention { keep, grace: grace * HOUR, ordered_ago }, *hour * HOUR);
                store.bytes() == 0
            })
        };
        assert_eq!(
            [erased_in(3, 99, None), erased_in(3, 5, None), erased_in(72, 99, None)],
            [5, 10, 10].map(Some)
        );
        assert_eq!([erased_in(3, 99, Some(2)), erased_in(3, 3, Some(3))], [2, 3].map(Some));
    }
}
