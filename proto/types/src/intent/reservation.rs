//! Capacity that a deployment keeps for one tenant.

use crate::TenantName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Reserved capacity. The planner keeps its slots in the regions that the tenant may use, and edges keep others out of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Reservation {
    pub tenant: TenantName,
    /// Concurrent requests, at all edges together. Further ones are served like those of any tenant.
    pub requests: u32,
}

impl Reservation {
    /// The most that one deployment may have.
    pub const ENTRIES_MAX: usize = 256;
    pub const REQUESTS_MAX: u32 = 1_000_000;
}
