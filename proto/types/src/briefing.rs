//! How edges share the watch over the fleet. Each probes its own region and a few nodes of the others, tells its voter
//! what the rest may need, and gets a [`Briefing`] back. All of it travels as JSON, and none of it is stored.

use crate::crashes::CrashReports;
use crate::results::Speed;
use crate::{ModelName, ModelVersion, NodeKey, NodeName, RegionName, TenantName};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// What an edge has seen on behalf of the others.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Shared {
    /// Only of its own region.
    pub loads: Vec<PoolLoad>,
    /// The metrics pages that it has read itself.
    pub readings: BTreeMap<NodeKey, Reading>,
    /// The other regions in which no node responds to it.
    pub dark: BTreeSet<RegionName>,
    /// The models whose golden prompts it asks.
    pub asks: BTreeSet<ModelName>,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub direct_calls: DirectCalls,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub crashes: CrashReports,
    #[serde(skip_serializing_if = "ReservedUse::is_empty")]
    pub reserved: ReservedUse,
}

/// The requests within reservations, at one edge or at several together.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReservedUse {
    /// Each model that has reservations.
    pub models: BTreeMap<ModelName, ModelUse>,
    /// The replicas of those models that have requests.
    pub nodes: BTreeMap<NodeKey, NodeUse>,
}

/// Requests within reservations, and others.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeUse {
    pub reserved: u32,
    pub unreserved: u32,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ModelUse {
    /// How many of the edges have had any request for the model within a day.
    pub edges: u32,
    /// How many of them hold requests for it that are not of the class `batch`.
    pub waiting_edges: u32,
    /// Only in a briefing: how many of those come before the edge that is told.
    pub rank: u32,
    /// The tenants that have used their reservation there within a day.
    pub tenants: BTreeMap<TenantName, TenantUse>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TenantUse {
    pub open: u32,
    /// Since the edge started.
    pub arrived: u64,
    /// One of them has found no free slot since the last report.
    pub has_missed: bool,
}

impl ReservedUse {
    pub fn is_empty(&self) -> bool {
        self.models.is_empty() && self.nodes.is_empty()
    }
}

/// The models of guards for which clients have their own requests, with each region where those may run.
pub type DirectCalls = BTreeSet<(ModelName, RegionName)>;

pub type Speeds = BTreeMap<ModelName, Vec<Speed>>;

/// What a voter tells one edge each second.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Briefing {
    /// `None` while the voter may not have heard from all edges.
    pub roster: Option<Roster>,
    /// The load of other regions, for the models that the edge has requests for.
    pub loads: Vec<PoolLoad>,
    /// What other edges have read at the servers that it watches.
    pub readings: BTreeMap<NodeKey, Reading>,
    /// The nodes that it remembers as well, and another edge finds fault with.
    pub suspects: Vec<NodeKey>,
    /// The models in its [`Shared::asks`] that have clients at any edge.
    pub in_demand: BTreeSet<ModelName>,
    /// Those of all other edges.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub direct_calls: DirectCalls,
    /// Likewise.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub crashes: CrashReports,
    /// Those of the old version of each rollout.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub speeds: Speeds,
    /// That of all other edges together. Of each tenant, it has only the open requests.
    #[serde(skip_serializing_if = "ReservedUse::is_empty")]
    pub reserved: ReservedUse,
    /// `None` like `roster`, and for an edge that is leaving.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stores: Option<StoreRoster>,
}

/// Who can watch and sweep the stores of regions, and which of those have jobs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StoreRoster {
    /// The position of the edge that is told among those of its region.
    pub rank: usize,
    /// The number of edges in all regions.
    pub edges: usize,
    /// The regions that have one.
    pub regions: BTreeSet<RegionName>,
    /// The regions in whose stores an edge knows of jobs.
    pub busy: BTreeSet<RegionName>,
}

/// Who takes part in the watch. The default is an edge that is alone.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Roster {
    /// The regions that have an edge.
    pub regions: BTreeSet<RegionName>,
    /// The edges in the region of the one that is told.
    pub peers: Vec<NodeName>,
    /// For regions without an edge: those whose edges do not reach it.
    pub cut_off: BTreeMap<RegionName, BTreeSet<RegionName>>,
}

/// The load of one version in one region, summed over its healthy nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolLoad {
    pub region: RegionName,
    pub model: ModelName,
    pub version: ModelVersion,
    pub nodes: u32,
    /// Requests that run or wait.
    pub outstanding: u32,
    /// Prompt tokens that are not prefilled yet.
    pub queued_tokens: u32,
}

/// One reading of an engine's metrics page.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reading {
    /// A `stock::Gauges` as JSON, which voters pass on unread.
    pub gauges: String,
    pub age_ms: u32,
}

/// Every edge watches all agents of a region that has no more than this, and likewise its servers.
pub const WATCHED_WHOLE_MAX: usize = 8;
