//! The configuration files of all roles, for the sandbox and for production hosts. They differ only in addresses
//! and paths. Each role checks its own file, so this package needs none of them.
//!
//! In reading order: [`Site`] holds what all roles share; [`voter`] the voters of the control plane; [`edge`],
//! [`region_agent`], [`dns`] and [`control_plane`], with its [`console`], the file of each role; [`settings`] the comment
//! for each setting; [`annotated`] writes a file as commented TOML; [`read()`] reads one.

pub mod annotated;
pub mod console;
pub mod control_plane;
pub mod dns;
pub mod edge;
mod read;
pub mod region_agent;
pub mod settings;
pub mod voter;

pub use read::{parse, read};

use std::net::SocketAddr;
use std::path::PathBuf;
use types::{DialMap, RegionName};

/// Settings that all roles have.
#[derive(Debug, Clone)]
pub struct Site {
    pub region: RegionName,
    pub admin: SocketAddr,
    pub identity: PathBuf,
    pub data: PathBuf,
    pub dial_map: DialMap,
}

fn drain_seconds() -> u64 {
    30
}

const DIAL_MAP: (&str, &str) = ("dial_map", "{ \"10.0.0.4\" = \"192.168.0.4\" }");

#[cfg(test)]
mod tests;
