//! What edges tell each other of the requests within reservations, for each node.

use super::{Changed, Health};
use crate::reserved::OtherEdges;
use crate::table::RoutingTable;
use std::collections::BTreeMap;
use types::briefing::ReservedUse;
use types::{Monotonic, NodeKey};

impl Health {
    /// Those of this edge.
    pub fn reserved_at_nodes(&self) -> BTreeMap<NodeKey, u32> {
        let nodes = self.nodes.iter().flatten().filter(|node| node.reserved.own > 0);
        nodes.map(|node| (node.key.clone(), node.reserved.own)).collect()
    }

    pub(super) fn told_reserved(&mut self, others: &ReservedUse, table: &RoutingTable, now: Monotonic) {
        for (name, used) in &others.models {
            for key in table.scaled.get(name).into_iter().flat_map(|model| &model.nodes_with_reservations) {
                let reserved = others.nodes.get(key).copied().unwrap_or(0);
                let others =
                    OtherEdges { reserved, count: used.edges, use_reservations: !used.tenants.is_empty() };
                self.change(key, now, |node| {
                    node.reserved.told(others, now);
                    Changed::Node
                });
            }
        }
    }
}
