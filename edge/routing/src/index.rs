//! Keeps one pool of nodes for each region and model version up to date.

use crate::geography;
use crate::node::{NodeHealth, NodeState};
use crate::pool::{Member, Membership, Pool};
use crate::signals::Readiness;
use crate::table::RoutingTable;
use std::collections::{BTreeMap, BTreeSet};
use types::{ModelVersion, Monotonic, RegionName};

#[derive(Debug, Default)]
pub(crate) struct Index {
    pub(crate) regions: Vec<Region>,
    versions: BTreeMap<ModelVersion, Vec<Pool>>,
    /// The regions where operators want each version to run.
    placed: BTreeSet<(ModelVersion, RegionName)>,
    /// The entries of `placed` where the planner wants no replica now.
    idle: BTreeSet<(ModelVersion, RegionName)>,
    /// When the next signal of a node becomes too old, by time. Each node appears at most once.
    expiries: BTreeSet<(Monotonic, u32)>,
    expires: BTreeMap<u32, Monotonic>,
}

#[derive(Debug)]
pub(crate) struct Region {
    pub(crate) name: RegionName,
    /// The shortest possible round trip from each region, by distance.
    pub(crate) rtt_us: Vec<u64>,
    slots: Vec<u32>,
}

/// Regions whose nodes are being collected from a routing table.
pub(crate) struct Lists {
    regions: Vec<Region>,
    at: BTreeMap<RegionName, usize>,
}

impl Lists {
    /// Returns the region's number and the node's index in it.
    pub(crate) fn add(&mut self, region: &RegionName, slot: u32) -> (usize, usize) {
        let next = self.regions.len();
        let number = *self.at.entry(region.clone()).or_insert(next);
        if number == next {
            self.regions.push(Region { name: region.clone(), rtt_us: Vec::new(), slots: Vec::new() });
        }
        let slots = &mut self.regions[number].slots;
        slots.push(slot);
        (number, slots.len() - 1)
    }
}

impl Index {
    pub(crate) fn list_regions(&self, table: &RoutingTable) -> Lists {
        let names = table.regions.keys().cloned();
        let at = names.clone().zip(0..).collect();
        let regions = names.map(|name| Region { name, rtt_us: Vec::new(), slots: Vec::new() }).collect();
        Lists { regions, at }
    }

    /// Takes over new lists of nodes. Drops the pools of versions that no model uses any more; they are rebuilt on
    /// demand.
    pub(crate) fn listed(&mut self, lists: Lists, table: &RoutingTable, nodes: &[Option<NodeHealth>]) {
        let before: Vec<RegionName> = self.regions.drain(..).map(|region| region.name).collect();
        self.regions = lists.regions;
        self.placed.clone_from(&table.placed);
        self.idle.clone_from(&table.idle);
        let names: Vec<RegionName> = self.regions.iter().map(|region| region.name.clone()).collect();
        for region in &mut self.regions {
            region.rtt_us = names.iter().map(|from| geography::rtt_us(table, from, &region.name)).collect();
        }
        let others =
            table.traffic.iter().filter_map(|(name, it)| Some(it.others(table.models.get(name)?.version)));
        let deployed = table.models.values().flat_map(|model| [Some(model.version), model.former]).flatten();
        let in_use: BTreeSet<ModelVersion> = deployed.chain(others.flatten()).collect();
        let kept =
            std::mem::take(&mut self.versions).into_iter().filter(|(version, _)| in_use.contains(version));
        for (version, pools) in kept.collect::<Vec<_>>() {
            let mut known: BTreeMap<RegionName, Pool> = before.iter().cloned().zip(pools).collect();
            let pools = self.regions.iter().map(|region| {
                let pool = known.remove(&region.name).unwrap_or_default();
                let mut listed = region.slots.iter().filter_map(|slot| nodes.get(*slot as usize)?.as_ref());
                let place = (version, region.name.clone());
                let in_use = listed.any(|node| !node.drained);
                pool.relisted(region.slots.len(), in_use, self.placed.contains(&place))
                    .idle(self.idle.contains(&place))
            });
            self.versions.insert(version, pools.collect());
            // The next decision removes signals that have become too old.
            self.fill(version, nodes, Monotonic::default());
        }
        self.expires.clear();
        self.expiries.clear();
        let slots: Vec<u32> = self.regions.iter().flat_map(|region| region.slots.iter().copied()).collect();
        for slot in slots {
            // Checked again at the next decision, which knows the time.
            self.schedule(slot, Monotonic::default());
        }
    }

    pub(crate) fn knows(&self, version: ModelVersion) -> bool {
        self.versions.contains_key(&version)
    }

    /// Versions come from the operators' intent, so there are few. Unknown versions in load reports create no pools.
    pub(crate) fn add_version(
        &mut self,
        version: ModelVersion,
        nodes: &[Option<NodeHealth>],
        now: Monotonic,
    ) {
        if self.versions.len() >= VERSIONS_MAX {
            self.versions.clear();
        }
        let pools = self.regions.iter().map(|region| {
            let place = (version, region.name.clone());
            Pool::new(region.slots.len(), self.placed.contains(&place)).idle(self.idle.contains(&place))
        });
        let pools = pools.collect();
        self.versions.insert(version, pools);
        self.fill(version, nodes, now);
    }

    fn fill(&mut self, version: ModelVersion, nodes: &[Option<NodeHealth>], now: Monotonic) {
        let Some(pools) = self.versions.get_mut(&version) else { return };
        for (region, pool) in self.regions.iter().zip(pools) {
            for slot in &region.slots {
                if let Some(node) = nodes.get(*slot as usize).and_then(Option::as_ref) {
                    pool.set(node.position, membership(*slot, node, version, now));
                }
            }
            pool.note_ready();
        }
    }

    /// The pools of a version, one for each region.
    pub(crate) fn pools(&self, version: ModelVersion) -> &[Pool] {
        self.versions.get(&version).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn pools_mut(&mut self, version: ModelVersion) -> &mut [Pool] {
        self.versions.get_mut(&version).map_or(&mut [], Vec::as_mut_slice)
    }

    pub(crate) fn region(&self, name: &RegionName) -> Option<usize> {
        self.regions.iter().position(|region| region.name == *name)
    }

    pub(crate) fn refresh(&mut self, slot: u32, node: &NodeHealth, now: Monotonic) {
        for (version, pools) in &mut self.versions {
            refresh(pools, slot, node, *version, now);
        }
        self.expect(slot, node, now);
    }

    pub(crate) fn refresh_version(
        &mut self,
        slot: u32,
        node: &NodeHealth,
        version: ModelVersion,
        now: Monotonic,
    ) {
        if let Some(pools) = self.versions.get_mut(&version) {
            refresh(pools, slot, node, version, now);
        }
        self.expect(slot, node, now);
    }

    fn expect(&mut self, slot: u32, node: &NodeHealth, now: Monotonic) {
        if !self.expires.contains_key(&slot)
            && let Some(until) = node.expires(now)
        {
            self.schedule(slot, until);
        }
    }

    fn schedule(&mut self, slot: u32, until: Monotonic) {
        self.expires.insert(slot, until);
        self.expiries.insert((until, slot));
    }

    /// Returns a node with a signal that has become too old.
    pub(crate) fn next_expired(&mut self, now: Monotonic) -> Option<u32> {
        let (_, slot) = *self.expiries.first().filter(|(until, _)| *until < now)?;
        self.expiries.pop_first();
        self.expires.remove(&slot);
        Some(slot)
    }
}

fn refresh(pools: &mut [Pool], slot: u32, node: &NodeHealth, version: ModelVersion, now: Monotonic) {
    if node.kind.is_none() {
        return;
    }
    if let Some(pool) = pools.get_mut(node.region) {
        pool.set(node.position, membership(slot, node, version, now));
        // A drained node is not an outage.
        if !node.drained {
            pool.note_loss(now);
        }
    }
}

fn membership(slot: u32, node: &NodeHealth, version: ModelVersion, now: Monotonic) -> Membership {
    let readiness = node.readiness(version, now);
    if node.drained || matches!(readiness, Readiness::NotReady | Readiness::Draining) {
        return Membership::Excluded;
    }
    if node.is_full(version, now) {
        return if node.state() == NodeState::Good { Membership::Full } else { Membership::Excluded };
    }
    Membership::Member(Member {
        slot,
        position: node.position as u32,
        hash: node.hash,
        state: node.state(),
        family: node.family(version),
        is_ready: readiness == Readiness::Ready,
        is_proven: node.proof.is_proven(),
        has_room: node.has_room_for_batch(now),
        slow_since: node.slow_since,
        rtt_us: node.rtt_us,
        load: node.load(version, now),
    })
}

/// Far more versions than operators deploy at the same time.
const VERSIONS_MAX: usize = 1024;
