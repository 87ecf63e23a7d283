//! What an edge knows about adapters.

use crate::ModelName;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The page has [`AdapterPage`]s. Its query is the last name of the previous one.
pub const ADAPTERS_PATH: &str = "/adapters";
/// The most adapters on a page.
pub const PAGE_ROWS_MAX: usize = 500;

/// Without those that are untried.
pub type AdapterPage = BTreeMap<ModelName, AdapterStatus>;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdapterStatus {
    pub state: AdapterState,
    /// Why it does not work; may be empty.
    pub detail: String,
    /// The time since an edge has seen that.
    pub age_ms: u64,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AdapterState {
    /// An agent is fetching or loading it.
    Loading,
    /// An engine has responded with it.
    Ready,
    /// An agent cannot fetch it, or an engine rejects it.
    Failed,
    Suspended,
    #[default]
    #[serde(other)]
    Untried,
}

crate::text_enum! { AdapterState {
    Loading: "loading",
    Ready: "ready",
    Failed: "failed",
    Suspended: "suspended",
    Untried: "untried",
} }
