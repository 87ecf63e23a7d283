//! What edges report about stores, and what voters make of that.

use crate::intent::{ErasureKey, FormerStore, Revision, RuleName};
use crate::{KeyId, NodeKey, Owner, RegionName, TenantName, UnixMs};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A part of each report of an edge.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct EdgeStores {
    /// It writes to no store that was replaced up to this revision.
    pub revision: Revision,
    /// It is shutting down, so others must watch.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_leaving: bool,
    /// The regions in whose stores it knows of jobs.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub busy: BTreeSet<RegionName>,
    /// The stores that it sweeps.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub swept: Vec<SweptStore>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub damaged_jobs: Vec<DamagedJob>,
}

/// A batch or background response that no edge can run, because its order or its entries cannot be parsed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct DamagedJob {
    /// As its client has it.
    pub id: String,
    pub tenant: TenantName,
    pub region: RegionName,
    /// Where a store of that region has its objects.
    pub directory: String,
}

impl DamagedJob {
    pub const LISTED_MAX: usize = 10;
}

/// A store, as the edge that sweeps it has found it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SweptStore {
    pub region: RegionName,
    /// `None` for the default directory.
    pub url: Option<String>,
    #[serde(flatten)]
    pub content: StoreContent,
    /// The erasures up to this revision have been tried.
    pub tried_through: Revision,
    /// Those that have not ended there, with the items that they have left.
    pub erasing: Vec<(ErasureKey, u64)>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct StoreContent {
    /// Files, batches and background responses at the last sweep; null before the first.
    pub items: Option<u64>,
    /// Data that its owner cannot reach. At most 50, those of unknown owners first.
    pub hidden: Vec<HiddenData>,
    /// How many more owners have such data.
    pub more_hidden: u64,
    /// Why the last sweep or erasure has failed.
    pub problem: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HiddenData {
    pub owner: Owner,
    /// True if the intent has no such tenant. Otherwise the tenant's policy hides the data.
    pub is_unknown: bool,
    pub items: u64,
    /// When the first item is erased.
    pub erased_unix_ms: UnixMs,
}

/// The stores of a cluster, and the erasures of the last week.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Stores {
    pub stores: Vec<StoreState>,
    /// At most 200: those that have not ended, oldest first, and then the latest others.
    pub erasures: Vec<ErasureState>,
    /// Edges of a release that erases without an order or a grace period. At most 10.
    pub older_edges: Vec<NodeKey>,
    /// At most 10.
    pub damaged_jobs: Vec<DamagedJob>,
}

/// The default directory has one of these for each edge that has its own.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StoreState {
    pub region: RegionName,
    /// Null for the default directory.
    pub url: Option<String>,
    /// It gets no new files, and is forgotten once it is empty.
    pub is_former: bool,
    /// The edge that sweeps it; null if none does.
    pub edge: Option<NodeKey>,
    #[serde(flatten)]
    pub content: StoreContent,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ErasureState {
    /// `OWNER/SCOPE/NUMBER`.
    #[schemars(with = "String")]
    pub name: ErasureKey,
    pub ordered_unix_ms: UnixMs,
    /// Null while it runs.
    pub ended_unix_ms: Option<UnixMs>,
    /// The items that are known to be left.
    pub items_left: u64,
    /// The regions of the stores that it waits for.
    pub waits_for: BTreeSet<RegionName>,
}

/// `GET /jobs` of an edge: what a change could cancel or hide. It comes from the memory of that edge.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct EdgeJobs {
    pub running: Vec<RunningJobs>,
    /// Only with `?intent=true`: the tenants that keep files and were changed last.
    pub owners: Vec<FileOwner>,
    /// Only with `?intent=true`: the store that each region names.
    pub stores: BTreeMap<RegionName, String>,
    /// Only with `?intent=true`.
    #[serde(default)]
    pub former_stores: Vec<FormerStore>,
}

/// For how long and where a tenant keeps files.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FileOwner {
    pub owner: Owner,
    pub keep_seconds: u32,
    /// `None`: in all regions.
    pub regions: Option<Vec<RegionName>>,
}

/// The jobs of one key and rule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningJobs {
    pub owner: Owner,
    pub key: KeyId,
    pub rule: Option<RuleName>,
    pub jobs: u64,
}

pub const JOBS_PATH: &str = "/jobs";
