//! What edges tell each other of their requests at replicas with reserved slots.

use super::{Changed, Health};
use crate::reserved::OtherEdges;
use crate::table::RoutingTable;
use std::collections::BTreeMap;
use types::briefing::{NodeUse, ReservedUse};
use types::{Monotonic, NodeKey};

impl Health {
    /// Those of this edge.
    pub fn reserved_at_nodes(&self, table: &RoutingTable) -> BTreeMap<NodeKey, NodeUse> {
        let used = |key: &NodeKey| {
            let node = self.node(key).filter(|node| node.in_flight > 0)?;
            let reserved = node.reserved.own;
            Some((key.clone(), NodeUse { reserved, unreserved: node.in_flight.saturating_sub(reserved) }))
        };
        table.scaled.values().flat_map(|model| &model.nodes_with_reservations).filter_map(used).collect()
    }

    pub(super) fn told_reserved(&mut self, others: &ReservedUse, table: &RoutingTable, now: Monotonic) {
        for (name, used) in &others.models {
            for key in table.scaled.get(name).into_iter().flat_map(|model| &model.nodes_with_reservations) {
                self.change(key, now, |node| {
                    let edges = u64::from(used.waiting_edges) + 1;
                    let others = OtherEdges {
                        running: others.nodes.get(key).copied().unwrap_or_default(),
                        count: used.edges,
                        waiting: used.waiting_edges,
                        // Another edge comes first at each node.
                        rank: ((u64::from(used.rank) + node.hash % edges) % edges) as u32,
                        use_reservations: !used.tenants.is_empty(),
                    };
                    node.reserved.told(others, now);
                    Changed::Node
                });
            }
        }
    }
}
