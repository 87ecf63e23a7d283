//! Carries the watch over to a new routing table.

use super::{ON_DUTY, WatchedNodes};
use crate::duty::Duty;
use crate::hash::mix;
use crate::health::Health;
use crate::node::{NodeHealth, Sight};
use crate::table::RoutingTable;
use std::collections::BTreeMap;
use types::ModelVersion;
use types::briefing::WATCHED_WHOLE_MAX;
use types::intent::ReplicaState;

impl Health {
    /// Decides which nodes are always watched. Returns for each version the others that should serve it.
    pub(crate) fn sort_out(&mut self, table: &RoutingTable) -> BTreeMap<ModelVersion, Vec<u32>> {
        let group = |node: &NodeHealth| (node.region, node.serves_only.is_some());
        let mut sizes: BTreeMap<_, usize> = BTreeMap::new();
        let listed = self.nodes.iter().flatten().filter(|node| node.kind.is_some());
        listed.for_each(|node| *sizes.entry(group(node)).or_default() += 1);
        let (expected, mut offers) = (self.expected(table), BTreeMap::<_, Vec<_>>::new());
        let watch = &mut self.watch;
        (watch.always, watch.sampled, watch.is_home_large) = Default::default();
        watch.has_news = true;
        for ((slot, node), expected) in (0..).zip(&mut self.nodes).zip(expected) {
            let Some(node) = node.as_mut().filter(|node| node.kind.is_some()) else { continue };
            let (is_large, is_home) =
                (sizes[&group(node)] > WATCHED_WHOLE_MAX, watch.is_home(&node.key.region));
            watch.is_home_large |= is_large && is_home;
            node.should_serve = !expected.is_empty();
            node.set_sampled(is_large && !is_home);
            if !node.is_sampled {
                watch.always.push(slot);
                continue;
            }
            watch.sampled.extend((node.sight != Sight::Unwatched).then_some(slot));
            for version in expected {
                offers.entry(version).or_default().push((mix(node.hash, self.salt), slot));
            }
        }
        offers.into_iter().map(|(version, offered)| (version, in_order(offered))).collect()
    }

    /// The versions that the node in each slot should serve now. An edge goes by that before it has asked.
    fn expected(&self, table: &RoutingTable) -> Vec<Vec<ModelVersion>> {
        let by_table = |node: &NodeHealth| {
            let models = table.per_node.get(&node.key.region).into_iter().flatten();
            let per_node = models.filter_map(|name| Some(table.versions_of(name, table.models.get(name)?)));
            node.serves_only.clone().unwrap_or_else(|| per_node.flatten().collect())
        };
        let usable = |slot: usize| self.nodes[slot].as_ref().filter(|node| !node.drained);
        let mut expected =
            Vec::from_iter((0..self.nodes.len()).map(|slot| usable(slot).map(by_table).unwrap_or_default()));
        for (name, scaled) in &table.scaled {
            let deployed =
                table.models.get(name).into_iter().flat_map(|it| [Some(it.version), it.former]).flatten();
            let others = scaled.others.iter().map(|(version, pools)| (*version, pools));
            for (version, pools) in deployed.map(|version| (version, &scaled.pools)).chain(others) {
                for replica in pools.values().flat_map(|pool| &pool.replicas) {
                    let slot = self.find(&replica.node).map(|slot| slot as usize);
                    let Some((slot, node)) = slot.and_then(|slot| Some((slot, usable(slot)?))) else {
                        continue;
                    };
                    match (replica.state == ReplicaState::Active, &node.serves_only) {
                        (true, None) => expected[slot].push(version),
                        (false, Some(_)) => expected[slot].clear(),
                        _ => {}
                    }
                }
            }
        }
        expected
    }

    /// The rest, once the index has its new regions.
    pub(crate) fn post_sentinels(&mut self, table: &RoutingTable) {
        let mut candidates = vec![Vec::new(); self.index.regions.len()];
        let nodes = (0..).zip(&self.nodes).filter_map(|(slot, node)| Some((slot, node.as_ref()?)));
        let mut has_samples = false;
        for (slot, node) in nodes.filter(|(_, node)| node.is_sampled && node.kind.is_some()) {
            has_samples = true;
            // A hosted server says nothing that its agent does not.
            candidates[node.region].extend(node.host.is_none().then(|| (mix(node.hash, self.salt), slot)));
        }
        for (region, candidates) in self.index.regions.iter_mut().zip(candidates) {
            let candidates = in_order(candidates);
            region
                .sentinels
                .relist(&candidates, |slot| self.watch.sampled.contains(&slot) && candidates.contains(&slot));
        }
        let remote = self.index.regions.iter().enumerate().filter(|(_, it)| !self.watch.is_home(&it.name));
        self.watch.order = remote.map(|(at, _)| at).filter(|_| has_samples).collect();
        self.order_regions();
        self.assign_duties(table);
    }

    pub(super) fn assign_duties(&mut self, table: &RoutingTable) {
        let WatchedNodes { edge, roster, duty, wards, .. } = &mut self.watch;
        let Some(edge) = edge else { return };
        *duty = Duty::new(edge, roster.as_ref(), table);
        wards.clear();
        for (slot, node) in (0..).zip(&mut self.nodes) {
            let Some(node) = node.as_mut().filter(|node| node.kind.is_some()) else { continue };
            node.is_on_duty = duty.has(&node.key.region, node.hash, ON_DUTY);
            node.was_well &= node.is_on_duty;
            wards.extend((node.is_on_duty && node.is_sampled).then_some(slot));
        }
    }
}

fn in_order(mut ranked: Vec<(u64, u32)>) -> Vec<u32> {
    ranked.sort_unstable();
    // An agent may run several replicas of a version.
    ranked.dedup();
    ranked.into_iter().map(|(_, slot)| slot).collect()
}
