//! What the intent and the reports of edges say about stores together. Pure.

use state::State;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use types::admin::stores::{DamagedJob, ErasureState, StoreState, Stores, SweptStore};
use types::destination::is_same_store;
use types::fleet::Demand;
use types::intent::{Change, Erasure, Expect, Kind, Operation, Resource, ResourceId, Stored};
use types::{NodeKey, RegionName, UnixMs};

pub(crate) struct StoreFacts {
    /// Regions, former stores, erasures, adoptions and jobs on idle GPUs.
    resources: Vec<Arc<Stored>>,
    /// The store of each region, and then the former ones. `None` is the default directory.
    stores: Vec<(RegionName, Option<String>, bool)>,
    edges: BTreeMap<NodeKey, Arc<Demand>>,
    /// What `edges` have of each store that they sweep.
    reports: Vec<(NodeKey, SweptStore)>,
}

impl StoreFacts {
    pub(crate) fn from_state(state: &State, edges: BTreeMap<NodeKey, Arc<Demand>>) -> Self {
        let kinds = [Kind::Region, Kind::FormerStore, Kind::Erasure, Kind::Adoption, Kind::GpuJob];
        Self::new(kinds.into_iter().flat_map(|kind| state.by_kind(kind)).cloned().collect(), edges)
    }

    fn new(resources: Vec<Arc<Stored>>, edges: BTreeMap<NodeKey, Arc<Demand>>) -> Self {
        let mut stores = Vec::<(RegionName, Option<String>, bool)>::new();
        // Of several spellings, edges use the current one, or else the latest.
        let (regions, others): (Vec<_>, Vec<_>) =
            resources.iter().partition(|stored| stored.resource.kind() == Kind::Region);
        for stored in regions.into_iter().chain(others.into_iter().rev()) {
            let (region, url, is_former) = match &stored.resource {
                Resource::Region(region) => (&region.name, &region.store, false),
                Resource::FormerStore(former) => (&former.region, &former.url, true),
                _ => continue,
            };
            if !stores
                .iter()
                .any(|(known, at, _)| known == region && is_same_store(at.as_deref(), url.as_deref()))
            {
                stores.push((region.clone(), url.clone(), is_former));
            }
        }
        let mut reports = Vec::new();
        for (edge, demand) in &edges {
            let swept = demand.stores.iter().flat_map(|stores| &stores.swept);
            reports.extend(swept.map(|store| (edge.clone(), store.clone())));
        }
        Self { resources, stores, edges, reports }
    }

    pub(crate) fn for_operators(&self) -> Stores {
        let mut stores = Vec::new();
        for (region, url, is_former) in &self.stores {
            let state = |edge, content| StoreState {
                region: region.clone(),
                url: url.clone(),
                is_former: *is_former,
                edge,
                content,
            };
            let before = stores.len();
            stores.extend(
                self.reports_of(region, url).map(|(edge, it)| state(Some(edge.clone()), it.content.clone())),
            );
            if stores.len() == before {
                stores.push(state(None, Default::default()));
            }
        }
        // An edge also sweeps its default directory if the region has left that before cluster version 24.
        for (edge, SweptStore { region, url, content, .. }) in &self.reports {
            if content.items > Some(0)
                && !self.stores.iter().any(|(known, at, _)| known == region && at == url)
            {
                let (region, url, content) = (region.clone(), url.clone(), content.clone());
                stores.push(StoreState { region, url, is_former: true, edge: Some(edge.clone()), content });
            }
        }
        let mut erasures = Vec::from_iter(self.erasures());
        erasures.sort_by_key(|(it, stored)| (it.ended_unix_ms.map(std::cmp::Reverse), stored.revision));
        let erasures =
            erasures.into_iter().take(ERASURES_SHOWN_MAX).map(|(it, stored)| self.state_of(it, stored));
        let older =
            self.edges.iter().filter(|(_, demand)| demand.stores.is_none()).map(|(edge, _)| edge.clone());
        let reports = self.edges.values().filter_map(|demand| demand.stores.as_ref());
        let damaged = BTreeSet::from_iter(reports.flat_map(|report| &report.damaged_jobs));
        Stores {
            stores,
            erasures: erasures.collect(),
            older_edges: older.take(EDGES_SHOWN_MAX).collect(),
            damaged_jobs: damaged.into_iter().take(DamagedJob::LISTED_MAX).cloned().collect(),
        }
    }

    /// Ends the erasures that wait for no store, and removes the orders that no edge can need any more.
    pub(crate) fn changes_of_orders(&self, now: UnixMs) -> Vec<Change> {
        let change = |stored: &Arc<Stored>| {
            let operation = match &stored.resource {
                Resource::Adoption(_) if stored.created_unix_ms + ADOPTION_KEPT < now => {
                    Operation::Delete(stored.resource.id())
                }
                Resource::Erasure(erasure) => match erasure.ended_unix_ms {
                    Some(ended) if ended + ERASURE_KEPT < now => Operation::Delete(stored.resource.id()),
                    None if self.state_of(erasure, stored).waits_for.is_empty() => {
                        let ordered = Some(erasure.revision(stored));
                        let ended = Erasure { ordered, ended_unix_ms: Some(now), ..Erasure::clone(erasure) };
                        Operation::Put(Resource::Erasure(ended.into()))
                    }
                    Some(_) | None => return None,
                },
                _ => return None,
            };
            Some(Change { expect: Expect::Revision(stored.revision), operation })
        };
        self.resources.iter().filter_map(change).collect()
    }

    /// The former stores that are in use again or have a later spelling, or that are empty while each of the `known` edges
    /// has heard of their end. An edge that is cut off goes on writing to the store that it knows.
    pub(crate) fn needless_stores(&self, known: impl Fn() -> Vec<NodeKey>) -> Vec<ResourceId> {
        let is_needless = |stored: &&Arc<Stored>| {
            let Resource::FormerStore(former) = &stored.resource else { return false };
            if !self.stores.contains(&(former.region.clone(), former.url.clone(), true)) {
                return true;
            }
            let reports = Vec::from_iter(self.reports_of(&former.region, &former.url));
            let is_empty =
                reports.iter().all(|(_, it)| it.content.items == Some(0) && it.content.problem.is_none());
            let has_heard = |edge: &NodeKey| {
                let stores = self.edges.get(edge).and_then(|demand| demand.stores.as_ref());
                stores.is_some_and(|stores| stores.revision >= former.replaced)
            };
            // No edge counts the files of a job without a tenant.
            let may_use_it = |job: &Arc<Stored>| {
                matches!(&job.resource, Resource::GpuJob(job)
                    if *job.region() == former.region && job.id.created() < stored.created_unix_ms + HEARD_WITHIN)
            };
            let is_empty = is_empty && !self.resources.iter().any(may_use_it);
            is_empty && (former.url.is_none() || !reports.is_empty()) && known().iter().all(has_heard)
        };
        self.resources.iter().filter(is_needless).map(|stored| stored.resource.id()).collect()
    }

    fn state_of(&self, erasure: &Erasure, stored: &Stored) -> ErasureState {
        let mut state = ErasureState {
            name: erasure.name.clone(),
            ordered_unix_ms: stored.created_unix_ms,
            ended_unix_ms: erasure.ended_unix_ms,
            items_left: 0,
            waits_for: BTreeSet::new(),
        };
        let is_concerned =
            |region: &RegionName| erasure.ended_unix_ms.is_none() && erasure.concerns_store(region);
        for (_, report) in self.reports.iter().filter(|(_, report)| is_concerned(&report.region)) {
            let left = report.erasing.iter().find(|(name, _)| *name == erasure.name);
            state.items_left += left.map_or(0, |(_, items)| *items);
            if left.is_some() || report.tried_through < erasure.revision(stored) {
                state.waits_for.insert(report.region.clone());
            }
        }
        for (region, url, _) in self.stores.iter().filter(|(region, ..)| is_concerned(region)) {
            // The default directory of a region is lost with the last edge there.
            let has_edge =
                || self.edges.iter().any(|(edge, it)| edge.region == *region && it.stores.is_some());
            if self.reports_of(region, url).next().is_none() && (url.is_some() || has_edge()) {
                state.waits_for.insert(region.clone());
            }
        }
        state
    }

    fn erasures(&self) -> impl Iterator<Item = (&Erasure, &Stored)> {
        self.resources.iter().filter_map(|stored| match &stored.resource {
            Resource::Erasure(erasure) => Some((&**erasure, &**stored)),
            _ => None,
        })
    }

    fn reports_of<'a>(
        &'a self,
        region: &'a RegionName,
        url: &'a Option<String>,
    ) -> impl Iterator<Item = &'a (NodeKey, SweptStore)> {
        self.reports.iter().filter(move |(_, report)| report.region == *region && report.url == *url)
    }
}

/// An edge that has been away for up to this long still finds the order.
const ERASURE_KEPT: Duration = Duration::from_hours(7 * 24);
/// An edge may begin a job in a store for this long after the region has left that.
const HEARD_WITHIN: Duration = Duration::from_mins(1);
/// Longer than any tenant may keep files.
const ADOPTION_KEPT: Duration = Duration::from_hours(370 * 24);
const ERASURES_SHOWN_MAX: usize = 200;
const EDGES_SHOWN_MAX: usize = 10;

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, from_value, json};
    use types::intent::Revision;

    fn facts(revision: u64, swept: &[Value]) -> StoreFacts {
        let resources = [
            json!({"region": {"name": "us", "latitude_e6": 0, "longitude_e6": 0, "store": "s3://new"}}),
            json!({"formerstore": {"region": "us", "replaced": 7, "url": "s3://old"}}),
            json!({"erasure": {"name": "a.1/all/1"}}),
        ];
        let stored = |resource| Stored {
            resource: from_value(resource).unwrap(),
            revision: Revision(7),
            created_unix_ms: UnixMs(0),
        };
        let demand = from_value(json!({"stores": {"revision": revision, "swept": swept}})).unwrap();
        StoreFacts::new(
            resources.map(stored).map(Arc::new).into(),
            [("us/e1".parse().unwrap(), Arc::new(demand))].into(),
        )
    }

    fn swept(url: &str, items: u64, tried_through: u64, erasing: Value) -> Value {
        json!({"region": "us", "url": url, "items": items, "tried_through": tried_through, "erasing": erasing})
    }

    #[test]
    fn an_erasure_ends_only_when_the_former_store_has_reported_too() {
        let ends = |former: &[Value]| {
            let reports = [&[swept("s3://new", 0, 7, json!([]))], former].concat();
            !facts(7, &reports).changes_of_orders(UnixMs(1)).is_empty()
        };
        assert!(!ends(&[]) && !ends(&[swept("s3://old", 1, 6, json!([]))]));
        assert!(!ends(&[swept("s3://old", 1, 7, json!([["a.1/all/1", 1]]))]));
        assert!(ends(&[swept("s3://old", 1, 7, json!([]))]));
    }

    #[test]
    fn a_former_store_stays_until_it_is_empty_and_no_edge_can_write_to_it() {
        let is_needless = |revision, items, known: &[&str]| {
            let known = || known.iter().map(|edge| edge.parse().unwrap()).collect();
            !facts(revision, &[swept("s3://old", items, 7, json!([]))]).needless_stores(known).is_empty()
        };
        assert!(is_needless(7, 0, &["us/e1"]));
        assert!(!is_needless(7, 1, &["us/e1"]) && !is_needless(6, 0, &["us/e1"]));
        assert!(!is_needless(7, 0, &["us/e1", "eu/away"]));
        assert!(facts(7, &[]).needless_stores(Vec::new).is_empty());
    }
}
