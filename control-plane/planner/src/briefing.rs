//! Turns the reports of all edges into a [`Briefing`] for each. What one edge gets grows with its region and its requests,
//! not with the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use types::briefing::{
    Briefing, ModelUse, NodeUse, PoolLoad, Reading, ReservedUse, Roster, Speeds, StoreRoster,
};
use types::crashes::{CrashWitness, WITNESSES_MAX};
use types::fleet::{Demand, ServerView};
use types::{ModelName, NodeKey, NodeName, RegionName, TenantName};

/// Made once a second.
#[derive(Debug, Default)]
pub struct Briefings {
    edges: BTreeMap<NodeKey, Arc<Demand>>,
    staff: BTreeMap<RegionName, Vec<NodeName>>,
    loads: BTreeMap<ModelName, Vec<PoolLoad>>,
    /// The best two by region and server, with the edges that have read them.
    readings: BTreeMap<RegionName, BTreeMap<NodeKey, Vec<(NodeKey, Reading)>>>,
    /// The same for all edges, but for its peers.
    roster: Roster,
    suspects: BTreeSet<NodeKey>,
    in_demand: BTreeSet<ModelName>,
    /// Each with the edges that report it.
    direct_calls: BTreeMap<(ModelName, RegionName), Vec<NodeKey>>,
    /// The same for all edges, but for its rank.
    stores: StoreRoster,
    store_ranks: BTreeMap<NodeKey, usize>,
    /// Each with its age in milliseconds and its edge, the newest first.
    crashes: Vec<(u32, NodeKey, CrashWitness)>,
    speeds: Speeds,
    /// That of all edges together.
    reserved: ReservedUse,
    /// At how many edges each tenant has used its reservation.
    reserving_edges: BTreeMap<(ModelName, TenantName), u32>,
    waiting_edges: BTreeMap<ModelName, BTreeSet<NodeKey>>,
}

impl Briefings {
    /// Takes the report of each edge, and its age.
    pub fn new(reports: impl IntoIterator<Item = (NodeKey, Arc<Demand>, Duration)>) -> Self {
        let (mut all, mut told) = (Self::default(), BTreeSet::new());
        // For each region with edges, the regions that none of them reaches.
        let mut unreached = BTreeMap::new();
        for (edge, demand, age) in reports {
            let Some(shared) = &demand.shared else { continue };
            all.staff.entry(edge.region.clone()).or_default().push(edge.node.clone());
            if !shared.loads.is_empty() && told.insert(edge.region.clone()) {
                for load in shared.loads.iter().filter(|load| load.region == edge.region) {
                    all.loads.entry(load.model.clone()).or_default().push(load.clone());
                }
            }
            for (server, reading) in &shared.readings {
                let age_ms = reading.age_ms.saturating_add(age.as_millis() as u32);
                let of_region = all.readings.entry(server.region.clone()).or_default();
                let best = of_region.entry(server.clone()).or_default();
                best.push((edge.clone(), Reading { age_ms, ..reading.clone() }));
                // The same reader wins each second, so that the others can stop. One in the server's region is on duty.
                best.sort_by_key(|(reader, it)| {
                    (it.age_ms >= READER_LOST_MS, reader.region != server.region)
                });
                best.truncate(2);
            }
            let dark = unreached.entry(edge.region.clone()).or_insert_with(|| shared.dark.clone());
            dark.retain(|region| shared.dark.contains(region));
            let is_bad = |view: &&ServerView| {
                view.verdict.is_some_and(|it| it.is_bad() || !view.is_serving || view.hangs)
            };
            let bad = demand.servers.iter().filter(is_bad).map(|view| &view.node);
            let remote =
                bad.chain(demand.unreachable.iter().flatten()).filter(|node| node.region != edge.region);
            all.suspects.extend(remote.cloned());
            all.in_demand
                .extend(demand.flows.iter().filter(|it| it.has_clients()).map(|it| it.model.clone()));
            for place in &shared.direct_calls {
                all.direct_calls.entry(place.clone()).or_default().push(edge.clone());
            }
            for (age_ms, witness) in &shared.crashes {
                all.crashes.push((
                    age_ms.saturating_add(age.as_millis() as u32),
                    edge.clone(),
                    witness.clone(),
                ));
            }
            all.add_reserved(&edge, &shared.reserved);
            all.edges.insert(edge, demand);
        }
        all.crashes.sort_by_key(|(age_ms, ..)| *age_ms);
        all.crashes.truncate(WITNESSES_MAX);
        all.rank_for_stores();
        all.roster.regions = all.staff.keys().cloned().collect();
        for (from, dark) in unreached {
            for region in dark.difference(&all.roster.regions) {
                all.roster.cut_off.entry(region.clone()).or_default().insert(from.clone());
            }
        }
        all
    }

    pub fn with_speeds(self, speeds: Speeds) -> Self {
        Self { speeds, ..self }
    }

    fn add_reserved(&mut self, edge: &NodeKey, used: &ReservedUse) {
        for (name, model) in &used.models {
            let sum = self.reserved.models.entry(name.clone()).or_default();
            sum.edges = sum.edges.saturating_add(model.edges);
            if model.waiting_edges > 0 {
                self.waiting_edges.entry(name.clone()).or_default().insert(edge.clone());
            }
            for (tenant, used) in &model.tenants {
                let open = &mut sum.tenants.entry(tenant.clone()).or_default().open;
                *open = open.saturating_add(used.open);
                *self.reserving_edges.entry((name.clone(), tenant.clone())).or_default() += 1;
            }
        }
        for (node, running) in &used.nodes {
            let sum = self.reserved.nodes.entry(node.clone()).or_default();
            sum.reserved = sum.reserved.saturating_add(running.reserved);
            sum.unreserved = sum.unreserved.saturating_add(running.unreserved);
        }
    }

    fn reserved_by_others(&self, edge: &NodeKey, own: &ReservedUse) -> ReservedUse {
        let mut others = self.reserved.clone();
        for (name, ModelUse { edges, tenants, .. }) in &own.models {
            let Some(model) = others.models.get_mut(name) else { continue };
            model.edges = model.edges.saturating_sub(*edges);
            let waiting = self.waiting_edges.get(name).into_iter().flatten();
            model.waiting_edges = waiting.clone().filter(|it| *it != edge).count() as u32;
            model.rank = waiting.filter(|it| *it < edge).count() as u32;
            for (tenant, used) in tenants {
                if self.reserving_edges.get(&(name.clone(), tenant.clone())) == Some(&1) {
                    model.tenants.remove(tenant);
                } else if let Some(sum) = model.tenants.get_mut(tenant) {
                    sum.open = sum.open.saturating_sub(used.open);
                }
            }
        }
        for (node, running) in &own.nodes {
            let Some(sum) = others.nodes.get_mut(node) else { continue };
            sum.reserved = sum.reserved.saturating_sub(running.reserved);
            sum.unreserved = sum.unreserved.saturating_sub(running.unreserved);
        }
        others.nodes.retain(|_, running| *running != NodeUse::default());
        others
    }

    /// Ranks follow the names of edges, so all voters tell the same.
    fn rank_for_stores(&mut self) {
        let mut counts = BTreeMap::<&RegionName, usize>::new();
        for (edge, demand) in &self.edges {
            let Some(stores) = &demand.stores else { continue };
            self.stores.busy.extend(stores.busy.iter().cloned());
            if !stores.is_leaving {
                let count = counts.entry(&edge.region).or_default();
                self.store_ranks.insert(edge.clone(), *count);
                *count += 1;
            }
        }
        self.stores.edges = self.store_ranks.len();
        self.stores.regions = counts.into_keys().cloned().collect();
    }

    pub fn for_edge(&self, edge: &NodeKey) -> Briefing {
        let Some(demand) = self.edges.get(edge) else { return Briefing::default() };
        let peers = self.staff.get(&edge.region).cloned().unwrap_or_default();
        let in_use = demand.flows.iter().filter(|flow| flow.idle_ms < IN_USE_MS).map(|flow| &flow.model);
        let loads =
            BTreeSet::from_iter(in_use).into_iter().filter_map(|model| self.loads.get(model)).flatten();
        let remote = demand.servers.iter().filter(|view| view.node.region != edge.region);
        let remote =
            remote.filter_map(|view| self.readings.get(&view.node.region)?.get_key_value(&view.node));
        let readings = self.readings.get(&edge.region).into_iter().flatten().chain(remote);
        let remembered = demand.servers.iter().filter(|view| view.is_remembered).map(|view| &view.node);
        let asks = demand.shared.iter().flat_map(|shared| &shared.asks);
        let of_others = self.direct_calls.iter().filter(|(_, edges)| edges.iter().any(|it| it != edge));
        let crashes = self.crashes.iter().filter(|(_, reporter, _)| reporter != edge);
        Briefing {
            crashes: crashes.map(|(age_ms, _, witness)| (*age_ms, witness.clone())).collect(),
            speeds: self.speeds.clone(),
            reserved: demand
                .shared
                .as_ref()
                .map(|own| self.reserved_by_others(edge, &own.reserved))
                .unwrap_or_default(),
            direct_calls: of_others.map(|(place, _)| place.clone()).collect(),
            roster: Some(Roster { peers, ..self.roster.clone() }),
            stores: self.store_ranks.get(edge).map(|rank| StoreRoster { rank: *rank, ..self.stores.clone() }),
            suspects: remembered.filter(|node| self.suspects.contains(*node)).cloned().collect(),
            in_demand: asks.filter(|model| self.in_demand.contains(*model)).cloned().collect(),
            loads: loads.filter(|load| load.region != edge.region).cloned().collect(),
            readings: readings
                .filter_map(|(server, best)| Some((server.clone(), to_tell(edge, server, best)?.clone())))
                .collect(),
        }
    }
}

/// The winner may have read the page only on suspicion, so it hears of a second reader that may be on duty.
fn to_tell<'a>(edge: &NodeKey, server: &NodeKey, best: &'a [(NodeKey, Reading)]) -> Option<&'a Reading> {
    match best {
        [(winner, reading), ..] if winner != edge => Some(reading),
        [_, (second, reading)] if second.region == server.region => Some(reading),
        _ => None,
    }
}

/// As long as an edge keeps the nodes of an unused model.
const IN_USE_MS: u64 = 60_000;
/// A reading is up to a second old when it is reported, and a report comes each second.
const READER_LOST_MS: u32 = 2_500;

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn what_other_edges_find_reaches_the_one_on_duty() {
        let view = |node, is_remembered: bool| json!({"node": node, "is_serving": is_remembered, "is_drained": false, "in_flight": 0, "verdict": "proven", "is_remembered": is_remembered});
        let flow = json!({"model": "used", "priority": "standard", "arrived": 1, "served": 1, "open": 0, "held": 0, "idle_ms": 0});
        let reports = [
            (
                "ap/e1",
                json!({"flows": [flow], "servers": [view("eu/dead", false)], "shared": {"dark": ["eu", "us"]}}),
            ),
            (
                "us/e1",
                json!({"servers": [view("eu/dead", true), view("eu/well", true)], "shared": {"asks": ["used", "idle"]}}),
            ),
            ("us/e2", json!({"shared": {"dark": ["eu"]}})),
        ];
        let reports = reports.map(|(edge, json)| {
            (edge.parse().unwrap(), Arc::new(serde_json::from_value(json).unwrap()), Duration::ZERO)
        });
        let told = serde_json::to_value(Briefings::new(reports).for_edge(&"us/e1".parse().unwrap())).unwrap();
        let expected = [json!(["eu/dead"]), json!(["used"]), json!({"eu": ["ap"]})];
        assert_eq!([&told["suspects"], &told["in_demand"], &told["roster"]["cut_off"]], expected.each_ref());
    }

    #[test]
    fn an_edge_hears_of_what_it_uses_and_never_from_itself() {
        let version = types::ModelVersion::from_digest([1; 32]);
        let load = |region, model| json!({"region": region, "model": model, "version": version, "nodes": 9, "outstanding": 1, "queued_tokens": 0});
        let reading = |by| json!({"gauges": by, "age_ms": 100});
        let flow = json!({"model": "used", "regions": null, "priority": "standard", "arrived": 1, "served": 1, "open": 0, "held": 0, "idle_ms": 0});
        let view =
            json!({"node": "eu/s1", "is_serving": true, "is_drained": false, "in_flight": 1, "queued": null});
        let reports = |first_age_ms| {
            [
                ("ap/e1", 0, json!({"flows": [flow], "servers": [view], "shared": {"readings": {"eu/s1": reading("far")}}})),
                ("eu/e1", first_age_ms, json!({"shared": {"loads": [load("eu", "used"), load("eu", "unused"), load("us", "used")], "readings": {"eu/s1": reading("first"), "eu/s2": reading("first")}}})),
                ("eu/e2", 0, json!({"shared": {"loads": [load("eu", "used")], "readings": {"eu/s1": reading("second")}}})),
                ("us/older", 0, json!({})),
            ]
            .map(|(edge, age, json)| (edge.parse().unwrap(), Arc::new(serde_json::from_value(json).unwrap()), Duration::from_millis(age)))
        };
        let heard =
            |first_age_ms, edge: &str| Briefings::new(reports(first_age_ms)).for_edge(&edge.parse().unwrap());
        let readers = |briefing: Briefing| {
            Vec::from_iter(briefing.readings.into_values().map(|it| (it.gauges, it.age_ms)))
        };
        let far = heard(500, "ap/e1");
        assert_eq!((far.loads.len(), far.roster.as_ref().unwrap().regions.len()), (1, 2));
        assert_eq!(readers(far), [("first".into(), 600)]);
        assert_eq!(readers(heard(0, "eu/e1")), [("second".into(), 100)]);
        assert_eq!(readers(heard(0, "eu/e2")).len(), 2);
        assert_eq!(readers(heard(3_000, "ap/e1")), [("second".into(), 100)], "the first reader is lost");
    }
}
