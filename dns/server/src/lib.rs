//! Answers DNS queries from zones that are encoded and signed ahead.
//!
//! The caller describes a zone as plain [`ZoneData`], builds a [`Zone`] from it, and swaps a new [`Catalog`] of zones
//! into the running [`Server`]. A query is checked in place and answered by copying bytes, so it costs no allocation
//! and no signature. Health and geography stay with the caller: this package sees only areas and weights.

mod catalog;
mod counters;
mod data;
mod key;
mod limits;
mod name;
mod query;
mod response;
mod server;
mod signatures;
mod wire;
mod zone;

pub use catalog::{Catalog, Locate};
pub use counters::{Counters, Counts};
pub use data::{BadZone, Record, RecordData, Steered, Variant, ZoneData};
pub use key::{BadKey, DNSKEY_TTL_SECONDS, Key};
pub use limits::Limits;
pub use response::{Code, Outcome, Transport, respond};
pub use server::{ListenError, Server};
pub use signatures::Signatures;
pub use zone::Zone;
