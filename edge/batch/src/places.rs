//! The places of an edge. A batch with one sends many lines at once, and any other sends one at a time.
//!
//! A place bounds memory and the queues of the edge. So a batch gives it up while its lines cannot run, and after its turn
//! if others wait: those of the tenant with the fewest places come first. Times are since any start.

use crate::names::Item;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use types::{StoredId, TenantName};

#[derive(Debug, Default)]
pub struct Places {
    /// With their tenants, and since when they have had a place.
    held: BTreeMap<StoredId, (TenantName, Duration)>,
    waiting: VecDeque<(StoredId, TenantName)>,
}

impl Places {
    pub fn has(&self, batch: &Item) -> bool {
        self.held.contains_key(&batch.id)
    }

    /// A batch can use a place. It calls this every second.
    pub fn want(&mut self, Item { id, owner, .. }: &Item, now: Duration) {
        match self.held.get_mut(id) {
            Some((_, since)) if now < *since + TURN => return,
            // It gets the place back unless another has a better claim.
            Some(_) => drop(self.held.remove(id)),
            None if self.waiting.iter().any(|(waiting, _)| waiting == id) => return,
            None => {}
        }
        self.waiting.push_back((id.clone(), owner.tenant.clone()));
        self.assign(now);
    }

    /// A batch waits for something else, or has ended.
    pub fn leave(&mut self, Item { id, .. }: &Item, now: Duration) {
        match self.held.remove(id) {
            Some(_) => self.assign(now),
            None => self.waiting.retain(|(waiting, _)| waiting != id),
        }
    }

    fn assign(&mut self, now: Duration) {
        while self.held.len() < PLACES {
            let mut counts = BTreeMap::<_, usize>::new();
            for (tenant, _) in self.held.values() {
                *counts.entry(tenant).or_default() += 1;
            }
            let claims =
                self.waiting.iter().map(|(_, tenant)| counts.get(tenant).copied().unwrap_or(0)).zip(0..);
            let best = claims.filter(|(count, _)| *count < TENANT_PLACES).min();
            let Some((id, tenant)) = best.and_then(|(_, at)| self.waiting.remove(at)) else { return };
            self.held.insert(id, (tenant, now));
        }
    }
}

const PLACES: usize = 64;
const TENANT_PLACES: usize = 8;
const TURN: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::names::Kind;
    use types::UnixMs;

    fn batch(tenant: u8, number: u8) -> Item {
        let id = StoredId::new("us".parse().unwrap(), UnixMs(tenant.into()), [number; 10]);
        Item { owner: format!("t{tenant}.1").parse().unwrap(), subject: None, kind: Kind::Job, id }
    }

    #[test]
    fn tenants_get_equal_time_however_many_batches_they_have_and_each_batch_gets_a_turn() {
        let crowd = (0..8).flat_map(|tenant| (0..20).map(move |number| batch(tenant, number)));
        let batches = Vec::from_iter(crowd.chain((0..8).map(|number| batch(8, number))).chain([batch(9, 0)]));
        let mut places = Places::default();
        let mut seconds = vec![0u32; batches.len()];
        for second in 0..600 {
            batches.iter().for_each(|batch| places.want(batch, Duration::from_secs(second)));
            assert_eq!(places.held.len(), PLACES);
            seconds.iter_mut().zip(&batches).for_each(|(sum, batch)| *sum += u32::from(places.has(batch)));
        }
        assert!(seconds.iter().all(|sum| *sum > 0) && seconds[168] >= 590, "{seconds:?}");
        let by_tenant = Vec::from_iter(seconds[..168].chunks(20).map(|tenant| tenant.iter().sum::<u32>()));
        assert!(by_tenant.iter().all(|sum| sum.abs_diff(7 * 600) < 300), "{by_tenant:?}");
    }

    #[test]
    fn a_place_passes_on_as_soon_as_its_batch_waits() {
        let mut places = Places::default();
        (0..9).for_each(|number| places.want(&batch(0, number), Duration::ZERO));
        assert!(!places.has(&batch(0, 8)));
        places.leave(&batch(0, 3), Duration::ZERO);
        assert!(places.has(&batch(0, 8)) && !places.has(&batch(0, 3)));
    }
}
