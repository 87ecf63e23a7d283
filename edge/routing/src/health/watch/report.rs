//! Decides what an edge tells its voter, so that all reports together cover each idle node about twice.

use super::{FEW, ON_DUTY};
use crate::health::Health;
use crate::node::{NodeHealth, NodeState, Sight};
use crate::table::RoutingTable;
use types::briefing::PoolLoad;
use types::fleet::Verdict;
use types::{Monotonic, NodeKey, RegionName};

impl Health {
    /// The nodes that it is on duty for, has used lately or finds fault with, and those that it watches in other regions.
    pub fn to_report(&self, now: Monotonic) -> Vec<NodeKey> {
        let is_few = self.watch.always.len() <= FEW;
        let is_news = |node: &&NodeHealth| match node.sight {
            _ if node.in_flight > 0 || node.is_down() => true,
            Sight::Watched => {
                is_few
                    || node.is_on_duty
                    || !self.watch.is_home(&node.key.region)
                    || node.state() != NodeState::Good
                    || node.serves_only.is_some()
                        && !matches!(node.proof.verdict(now), Verdict::Proven | Verdict::Unproven)
            }
            _ => node.is_vouched_for(),
        };
        self.watched().filter(is_news).map(|node| node.key.clone()).collect()
    }

    /// The further nodes to report: those that it is on duty for and does not watch now, because they were well.
    pub fn remembered(&self) -> impl Iterator<Item = &NodeHealth> {
        let wards = self.watch.wards.iter().filter_map(|slot| self.slot(*slot));
        wards.filter(|node| node.sight == Sight::Unwatched && node.is_vouched_for())
    }

    /// The large regions in which no watched node responds.
    pub fn dark_regions(&self) -> impl Iterator<Item = &RegionName> {
        self.index.regions.iter().filter(|it| it.is_dark && self.watch.has_samples()).map(|it| &it.name)
    }

    /// Whether [`Self::to_report`] may leave nodes out.
    pub fn is_report_partial(&self) -> bool {
        self.watch.always.len() > FEW || self.watch.has_samples()
    }

    /// The load of this edge's region, if other regions cannot see it and this edge is on duty for that.
    pub fn home_loads(&mut self, table: &RoutingTable, now: Monotonic) -> Vec<PoolLoad> {
        let here = self.watch.edge.as_ref().map(|edge| edge.region.clone());
        let here = here.filter(|here| self.watch.is_home_large && self.watch.duty.has(here, 0, ON_DUTY));
        let Some((home, region)) = here.and_then(|here| Some((self.index.region(&here)?, here))) else {
            return Vec::new();
        };
        let mut loads = Vec::new();
        for (model, row) in
            table.models.iter().filter(|(_, row)| table.placed.contains(&(row.version, region.clone())))
        {
            for version in table.versions_of(model, row) {
                self.catch_up(version, now);
                let [nodes, outstanding, queued_tokens] = self.index.pools(version)[home]
                    .sums
                    .known()
                    .map(|sum| sum.try_into().unwrap_or(u32::MAX));
                let (region, model) = (region.clone(), model.clone());
                loads.extend((nodes > 0).then_some(PoolLoad {
                    region,
                    model,
                    version,
                    nodes,
                    outstanding,
                    queued_tokens,
                }));
            }
        }
        loads
    }
}
