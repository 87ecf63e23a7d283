//! Converts what a voter knows of an edge.

use crate::bad::{BadMessage, parse};
use crate::v1;
use std::collections::BTreeSet;
use std::time::Duration;
use types::ClusterVersion;
use types::intent::{Kind, Revision};
use types::roll_up::EdgeId;

/// One subscription of an edge to the intent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EdgeStatus {
    pub edge: EdgeId,
    /// Empty if the voter only knows the edge from its usage.
    pub kinds: BTreeSet<Kind>,
    /// The edge uses all changes of these kinds up to this revision.
    pub revision: Revision,
    pub is_connected: bool,
    /// It keeps its former state.
    pub has_rejected: bool,
    /// Since the edge was last heard.
    pub silent: Duration,
    /// It ignores the fields of newer versions.
    pub newest_version: ClusterVersion,
}

impl From<&EdgeStatus> for v1::EdgeStatus {
    fn from(status: &EdgeStatus) -> Self {
        Self {
            region: status.edge.region.to_string(),
            name: status.edge.name.to_string(),
            kinds: status.kinds.iter().map(ToString::to_string).collect(),
            revision: status.revision.0,
            connected: status.is_connected,
            rejected: status.has_rejected,
            silent_ms: u64::try_from(status.silent.as_millis()).unwrap_or(u64::MAX),
            newest_version: status.newest_version.number(),
        }
    }
}

impl TryFrom<v1::EdgeStatus> for EdgeStatus {
    type Error = BadMessage;

    fn try_from(wire: v1::EdgeStatus) -> Result<Self, BadMessage> {
        // A voter of a newer release may know more kinds.
        let known = Kind::ALL.into_iter().filter(|kind| wire.kinds.iter().any(|name| name == kind.as_str()));
        Ok(Self {
            edge: EdgeId { region: parse("region", &wire.region)?, name: parse("name", &wire.name)? },
            kinds: known.collect(),
            revision: Revision(wire.revision),
            is_connected: wire.connected,
            has_rejected: wire.rejected,
            silent: Duration::from_millis(wire.silent_ms),
            newest_version: ClusterVersion::from_subscriber(wire.newest_version),
        })
    }
}
