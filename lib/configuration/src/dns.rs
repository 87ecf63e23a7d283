//! The configuration of a name server.

use crate::settings::{Setting, Source};
use crate::voter::Voter;
use crate::{DIAL_MAP, Site, VOTER_ADDRESS};
use ::dns::config::{BadConfig, Config, File, responses_per_second};
use std::net::SocketAddr;
use std::path::PathBuf;
use types::NodeName;

/// The file of a name server with the defaults. `voters` are nearest first.
pub fn file(site: Site, name: NodeName, listen: Vec<SocketAddr>, voters: &[Voter]) -> File {
    let Site { region, admin, identity, data, dial_map } = site;
    File {
        region,
        name,
        listen,
        public_addresses: Vec::new(),
        admin,
        identity,
        control_plane: voters.iter().map(Voter::listed).collect(),
        data,
        geo_database: None,
        responses_per_second: responses_per_second(),
        dial_map,
    }
}

/// Problems in a file, except for paths, which can only be checked on its host.
pub fn refused(file: File) -> Vec<String> {
    let file = File { identity: PathBuf::from("/"), data: PathBuf::from("/"), ..file };
    Config::try_from(file).err().map_or_else(Vec::new, |BadConfig(problems)| problems)
}

pub fn settings() -> Vec<Setting> {
    Source { files: &[include_str!("../../../dns/src/config.rs"), VOTER_ADDRESS], examples: EXAMPLES }
        .settings()
}

const EXAMPLES: &[(&str, &str)] = &[
    ("public_addresses", "[\"203.0.113.53\", \"2001:db8::53\"]"),
    ("geo_database", "\"/var/lib/GeoIP/GeoLite2-City.mmdb\""),
    DIAL_MAP,
];
