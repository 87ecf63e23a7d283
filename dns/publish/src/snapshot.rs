//! What is published. The names of the fields are the JSON of the webhook, and so a contract.

use serde::Serialize;
use std::net::IpAddr;
use types::{Place, RegionName};

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Snapshot {
    pub domain: String,
    pub ttl_seconds: u32,
    pub names: Vec<Name>,
    pub regions: Vec<Region>,
    pub edges: Vec<Edge>,
}

/// The domain itself, or a residency name below it, such as `eu.api.example.com`.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Name {
    /// Absolute, without the final dot.
    pub name: String,
    /// The only regions that it may ever lead to.
    pub regions: Vec<RegionName>,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Region {
    pub name: RegionName,
    pub place: Place,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Edge {
    pub region: RegionName,
    pub address: IpAddr,
    pub port: u16,
    pub is_tls: bool,
    /// From 0 to 100. An edge with 0 is drained or weighted out.
    pub weight: u32,
    pub is_healthy: bool,
}
