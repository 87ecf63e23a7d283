//! `GET /traffic` of an edge: the few counters that live views need, where `/metrics` can have megabytes.

use super::Word;
use crate::RegionName;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Counts since the edge has started.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Traffic {
    pub in_flight: u64,
    /// Requests that have ended.
    pub requests: u64,
    /// Rejected or cut off, by anybody's fault.
    pub unserved: u64,
    /// By the fault of capacity, an engine or the edge. The keys are codes such as `no_capacity`.
    pub failures: BTreeMap<Word, u64>,
    /// Rejected by a limit of their tenant.
    pub limited: u64,
    /// Requests that have met the objective for the first token, and those that have not.
    pub in_time: u64,
    pub slow: u64,
    pub completion_tokens: u64,
    /// By the region that they went to.
    pub attempts: BTreeMap<RegionName, Attempts>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Attempts {
    pub sent: u64,
    pub failed: u64,
}

pub const TRAFFIC_PATH: &str = "/traffic";
