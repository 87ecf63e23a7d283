//! Names the edges that do not use a change yet, after commands that take away or restrict what a customer may do.
//!
//! An edge without a connection to the control plane goes on with what it knows, so it may still accept a revoked key.

use crate::commands::cluster::Cluster;
use crate::say::say;
use client::operator::EdgeStatus;
use serde::Serialize;
use std::time::Duration;
use types::intent::{Kind, Revision};
use types::roll_up::EdgeId;

/// What `--json` prints of a change: its own fields, and the edges that do not use it yet.
#[derive(Debug, Serialize)]
pub struct Confirmed<T> {
    #[serde(flatten)]
    pub change: T,
    pub unconfirmed_edges: Vec<Unconfirmed>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Unconfirmed {
    edge: EdgeId,
    connected: bool,
    /// The edge has rejected the change and keeps its former state.
    rejected: bool,
    /// Since it was last heard.
    silent_seconds: u64,
}

/// Waits a moment for all connected edges, and names those that do not use the change. `later`: what they do once they
/// are connected.
pub fn named(cluster: &Cluster, revision: Revision, kinds: &[Kind], later: &str) -> Vec<Unconfirmed> {
    let edges: Vec<_> = cluster.unconfirmed(revision, kinds).iter().map(Unconfirmed::from).collect();
    for edge in edges.iter().take(SHOWN_MAX) {
        say!("{}", edge.shown(later));
    }
    if edges.len() > SHOWN_MAX {
        say!("{} more edges have not confirmed it; `--json` lists all", edges.len() - SHOWN_MAX);
    }
    edges
}

impl From<&EdgeStatus> for Unconfirmed {
    fn from(status: &EdgeStatus) -> Self {
        Self {
            edge: status.edge.clone(),
            connected: status.is_connected,
            rejected: status.has_rejected,
            silent_seconds: status.silent.as_secs(),
        }
    }
}

impl Unconfirmed {
    fn shown(&self, later: &str) -> String {
        let Self { edge, rejected, silent_seconds, .. } = self;
        if *rejected {
            return format!(
                "{edge} has rejected it and keeps its former state; the log of the edge says why"
            );
        }
        let silent = match silent_seconds {
            0..120 => format!("{silent_seconds} s"),
            120..7_200 => format!("{} min", silent_seconds / 60),
            _ => format!("{} h", silent_seconds / 3_600),
        };
        format!("{edge} has not confirmed it; last heard {silent} ago; {later}")
    }
}

pub const REJECTS_KEY: &str = "it rejects the key once it is connected again";
pub const FOLLOWS: &str = "it follows once it is connected again";
/// Edges confirm a change within the round trip to their voter. All of them have this long.
pub const WAIT_MAX: Duration = Duration::from_secs(2);
const SHOWN_MAX: usize = 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_edge_is_named_with_the_time_since_it_was_heard() {
        let edge = |silent_seconds, rejected| Unconfirmed {
            edge: "ap-south/e1".parse().unwrap(),
            connected: false,
            rejected,
            silent_seconds,
        };
        let expected = "ap-south/e1 has not confirmed it; last heard 40 s ago; \
                        it rejects the key once it is connected again";
        assert_eq!(edge(40, false).shown(REJECTS_KEY), expected);
        assert!(edge(150, false).shown(FOLLOWS).contains("last heard 2 min ago; it follows"));
        assert!(edge(7_200, false).shown(FOLLOWS).contains("last heard 2 h ago"));
        assert!(edge(0, true).shown(FOLLOWS).contains("has rejected it"));
    }

    #[test]
    fn json_of_a_change_keeps_its_fields() {
        let change = serde_json::json!({ "id": "key/a", "revision": 7 });
        let json = serde_json::to_value(Confirmed { change, unconfirmed_edges: vec![] }).unwrap();
        assert_eq!(json, serde_json::json!({ "id": "key/a", "revision": 7, "unconfirmed_edges": [] }));
    }
}
