//! What a zone is built from. Names are absolute, in lower case and without the final dot.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use crate::key::Key;

/// The SOA record is generated. It names the first NS record as the primary server, or else the origin.
#[derive(Clone, Debug)]
pub struct ZoneData {
    pub origin: String,
    pub serial: u32,
    /// How long resolvers remember that a name or type does not exist.
    pub negative_ttl_seconds: u32,
    /// Duplicates count once. Records of one name and type all get the lowest of their TTLs.
    pub records: Vec<Record>,
    pub steered: Vec<Steered>,
    /// Empty for an unsigned zone. Each key signs everything, so during a rollover the DS record of any will do.
    pub keys: Vec<Arc<Key>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub name: String,
    pub ttl_seconds: u32,
    pub data: RecordData,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecordData {
    A(Ipv4Addr),
    Aaaa(Ipv6Addr),
    /// Only at the origin: zones do not delegate.
    Ns(String),
    /// It is split into strings of 255 bytes.
    Txt(String),
    Caa {
        flags: u8,
        tag: String,
        value: String,
    },
    Https {
        priority: u16,
        /// `.` stands for the name of the record.
        target: String,
        alpn: Vec<String>,
        port: Option<u16>,
    },
}

/// A name whose addresses depend on the client's area.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Steered {
    pub name: String,
    pub ttl_seconds: u32,
    /// At least one variant for each area, or no areas if the name has no such addresses. An area beyond the last gets
    /// the variants of the first.
    pub v4: Vec<Vec<Variant>>,
    pub v6: Vec<Vec<Variant>>,
}

/// One possible response. Each query draws a variant by weight, or evenly if all weights are 0.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Variant {
    pub weight: u32,
    pub addresses: Vec<IpAddr>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadZone {
    #[error("{name:?} is not a valid name: {reason}")]
    Name { name: String, reason: &'static str },
    #[error("{name} is outside the zone {origin}")]
    Outside { name: String, origin: String },
    #[error("invalid records for {name}: {reason}")]
    Records { name: String, reason: &'static str },
    #[error("cannot sign: the system's random number generator failed")]
    Signing,
}
