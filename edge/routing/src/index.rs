//! Keeps one pool of nodes for each region and model version up to date.

use crate::geography;
use crate::node::{NodeHealth, NodeState, Sight};
use crate::pool::{Member, Membership, Pool};
use crate::sample::{Moves, Sample};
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
    /// For each version, the sampled nodes that should serve it, in the order in which this edge chooses them.
    offers: BTreeMap<ModelVersion, Vec<u32>>,
    /// The nodes that are in no pools but those of the versions that they list.
    listed: BTreeSet<u32>,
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
    pub(crate) sentinels: Sample,
    /// The shortest round trip to a watched node.
    pub(crate) measured_us: Option<u64>,
    /// No watched node responds.
    pub(crate) is_dark: bool,
}

impl Region {
    fn new(name: RegionName) -> Self {
        let (rtt_us, slots, sentinels, measured_us, is_dark) = Default::default();
        Self { name, rtt_us, slots, sentinels, measured_us, is_dark }
    }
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
            self.regions.push(Region::new(region.clone()));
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
        let regions = names.map(Region::new).collect();
        Lists { regions, at }
    }

    /// Takes over new lists of nodes. Drops the pools of versions that no model uses any more; they are rebuilt on
    /// demand.
    pub(crate) fn listed(
        &mut self,
        lists: Lists,
        offers: BTreeMap<ModelVersion, Vec<u32>>,
        table: &RoutingTable,
        nodes: &[Option<NodeHealth>],
        watched: &[u32],
    ) {
        let mut before = Vec::new();
        for Region { name, sentinels, measured_us, is_dark, .. } in
            std::mem::replace(&mut self.regions, lists.regions)
        {
            if let Some(region) = lists.at.get(&name).map(|at| &mut self.regions[*at]) {
                (region.sentinels, region.measured_us, region.is_dark) = (sentinels, measured_us, is_dark);
            }
            before.push(name);
        }
        self.offers = offers;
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
        let is_kept =
            |version: &ModelVersion| in_use.contains(version) || in_use.contains(&version.for_prefill());
        let kept = std::mem::take(&mut self.versions).into_iter().filter(|(version, _)| is_kept(version));
        for (version, pools) in kept.collect::<Vec<_>>() {
            let mut known: BTreeMap<RegionName, Pool> = before.iter().cloned().zip(pools).collect();
            let pools = self.regions.iter().map(|region| {
                let pool = known.remove(&region.name).unwrap_or_default();
                let mut listed = region.slots.iter().filter_map(|slot| nodes.get(*slot as usize)?.as_ref());
                let place = (version, region.name.clone());
                let in_use = listed.any(|node| !node.drained);
                pool.relisted(in_use, self.placed.contains(&place)).idle(self.idle.contains(&place))
            });
            self.versions.insert(version, pools.collect());
            // The next decision removes signals that have become too old.
            self.fill(version, nodes, watched, Monotonic::default());
        }
        self.expires.clear();
        self.expiries.clear();
        self.listed.clear();
        for slot in watched {
            // Checked again at the next decision, which knows the time.
            self.schedule(*slot, Monotonic::default());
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
        watched: &[u32],
        now: Monotonic,
    ) {
        if self.versions.len() >= VERSIONS_MAX {
            self.versions.clear();
        }
        let pools = self.regions.iter().map(|region| {
            let place = (version, region.name.clone());
            Pool::new(self.placed.contains(&place)).idle(self.idle.contains(&place))
        });
        let pools = pools.collect();
        self.versions.insert(version, pools);
        self.fill(version, nodes, watched, now);
    }

    fn fill(&mut self, version: ModelVersion, nodes: &[Option<NodeHealth>], watched: &[u32], now: Monotonic) {
        let Some(pools) = self.versions.get_mut(&version) else { return };
        let listed = |slot: u32| nodes.get(slot as usize)?.as_ref().filter(|node| node.kind.is_some());
        let mut offers = vec![Vec::new(); pools.len()];
        for slot in self.offers.get(&version).into_iter().flatten() {
            listed(*slot).into_iter().for_each(|node| offers[node.region].push(*slot));
        }
        for (region, (pool, offers)) in pools.iter_mut().zip(offers).enumerate() {
            let stays = |node: &NodeHealth| {
                node.is_sampled && node.sight != Sight::Unwatched && node.region == region && !node.drained
            };
            pool.sample.relist(&offers, |slot| listed(slot).is_some_and(stays));
        }
        for (slot, node) in watched.iter().filter_map(|slot| Some((*slot, listed(*slot)?))) {
            let pool = &mut pools[node.region];
            if !node.is_sampled || pool.sample.chosen().contains(&slot) {
                pool.set(node.position, membership(slot, node, version, now));
            }
        }
        pools.iter_mut().for_each(Pool::note_ready);
    }

    /// Narrows the samples of all pools, and returns what has moved.
    pub(crate) fn narrow(
        &mut self,
        nodes: &[Option<NodeHealth>],
        now: Monotonic,
    ) -> Vec<(ModelVersion, Moves)> {
        let pools =
            self.versions.iter_mut().flat_map(|(version, pools)| pools.iter_mut().map(|it| (*version, it)));
        pools.filter_map(|(version, pool)| Some((version, pool.narrow(nodes, now)?))).collect()
    }

    /// The nodes in the samples of all pools.
    pub(crate) fn chosen(&self) -> impl Iterator<Item = &u32> {
        self.versions.values().flatten().flat_map(|pool| pool.sample.chosen())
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
        // A node that lists what it serves changes only those pools, once it has been taken out of all others.
        let lists = node.has_listed_versions(now);
        if lists && !self.listed.insert(slot) {
            for version in node.listed_versions() {
                self.versions
                    .get_mut(&version)
                    .into_iter()
                    .for_each(|it| refresh(it, slot, node, version, now));
            }
        } else {
            if !lists {
                self.listed.remove(&slot);
            }
            self.versions.iter_mut().for_each(|(version, pools)| refresh(pools, slot, node, *version, now));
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
        if node.is_unseen() {
            self.listed.remove(&slot);
        }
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
        if node.is_sampled && !pool.sample.chosen().contains(&slot) {
            return pool.set(node.position, Membership::Excluded);
        }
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
        hardware: node.hardware,
        is_ready: readiness == Readiness::Ready,
        is_proven: node.proof.is_proven(),
        is_unverified: node.is_unverified(),
        lacks: node.lacks(version, now),
        slow_since: node.slow_since,
        rtt_us: node.rtt_us,
        load: node.load(version, now),
        own: node.in_flight,
    })
}

/// Far more versions than operators deploy at the same time.
const VERSIONS_MAX: usize = 1024;
