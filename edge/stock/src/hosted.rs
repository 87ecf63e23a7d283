//! What an agent tells edges about the servers that it hosts, so that one probe covers a host.
//!
//! If anything has changed or is overdue, an edge asks the server itself.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use types::NodeName;
use types::briefing::Reading;

/// A server that is missing has not been started yet.
pub type Servers = BTreeMap<NodeName, Hosted>;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Hosted {
    /// A [`types::Condition`].
    pub state: String,
    pub detail: String,
    /// Changes with its list of models and with its process. `None` if the agent cannot read that list.
    pub listing: Option<u64>,
    /// For how long the agent has been waiting for the list.
    pub waiting_ms: u32,
    pub reading: Option<Reading>,
    /// The requests that run or wait there now. The reading is up to a second old, and the agent has counted since.
    pub outstanding: u32,
}

/// The detail of a server that is missing.
pub const NOT_STARTED: &str = "its agent has not started it yet";
/// The detail for a request that should be sent to the same server again.
pub const LOADS_ADAPTER: &str = "it is loading the adapter";
/// The start of the detail for a request whose adapter the engine has rejected, or the agent cannot fetch.
pub const CANNOT_LOAD_ADAPTER: &str = "it cannot load the adapter";
/// What follows that if the files are at fault, so that trying again will not help.
pub const ADAPTER_IS_UNUSABLE: &str = "it is unusable";
/// It is in that detail if the engine itself has rejected the call, or left it unanswered.
pub const ENGINE_RESPONDS: &str = "its engine responds to";
/// It is in that detail in the second case. The engine may still finish the load.
pub const TOO_LATE: &str = "too late: it has";
/// What follows it if the adapter may have crashed the engine.
pub const ENDED_WHILE_LOADING: &str = "its engine has ended while loading it";
