//! Converts what edges report about servers without an agent.

use crate::v1;
use std::time::Duration;
use types::{Condition, ServerStatus};

impl From<Vec<ServerStatus>> for v1::ServerStatuses {
    fn from(servers: Vec<ServerStatus>) -> Self {
        let wire = |status: ServerStatus| v1::ServerStatus {
            node: status.node.to_string(),
            state: status.state.to_string(),
            detail: status.detail,
            edge: status.edge,
            engine: status.engine,
            running: status.running,
            queued: status.queued,
            kv_used_percent: status.kv_used_percent,
            prefix_hit_percent: status.prefix_hit_percent,
            losses: status.losses,
        };
        Self { servers: servers.into_iter().map(wire).collect(), is_short: false }
    }
}

/// Skips invalid entries, so that one cannot hide all others.
impl From<v1::ServerStatuses> for Vec<ServerStatus> {
    fn from(wire: v1::ServerStatuses) -> Self {
        let status = |wire: v1::ServerStatus| {
            let state = Condition::ALL.into_iter().find(|state| state.as_str() == wire.state);
            Some(ServerStatus {
                node: wire.node.parse().ok()?,
                // A newer edge may know more kinds of faults.
                state: state.unwrap_or(Condition::Failing),
                detail: wire.detail,
                edge: wire.edge,
                engine: wire.engine,
                running: wire.running,
                queued: wire.queued,
                kv_used_percent: wire.kv_used_percent,
                prefix_hit_percent: wire.prefix_hit_percent,
                losses: wire.losses,
            })
        };
        wire.servers.into_iter().filter_map(status).collect()
    }
}

/// The time between two reports of an edge. It grows with the fleet, so that no edge reports more than a thousand servers
/// a second.
pub fn report_interval(servers: usize) -> Duration {
    Duration::from_millis(servers.max(1000) as u64)
}

/// Enough for the largest number of nodes.
pub const MESSAGE_BYTES_MAX: usize = 16 << 20;
