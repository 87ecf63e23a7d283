//! The configuration of a voter of the control plane.

use crate::settings::{Setting, Source};
use crate::voter::Voter;
use crate::{DIAL_MAP, Site};
use ::control_plane::{ApiFile, BadConfig, Config, File, VoterEntry};
use std::net::SocketAddr;
use std::path::PathBuf;
use types::NodeName;
use types::access::Role;
use types::access::join::port;

/// One voter.
#[derive(Debug, Clone)]
pub struct ControlPlane {
    pub site: Site,
    pub name: NodeName,
    pub id: u64,
    pub listen: SocketAddr,
    /// If set, this voter renews the certificates of all roles.
    pub authority: Option<PathBuf>,
    pub certificate_life_seconds: u64,
    /// All voters with their ids, including this one.
    pub voters: Vec<(u64, Voter)>,
}

impl ControlPlane {
    pub fn file(self) -> File {
        let Site { region, admin, identity, data, dial_map } = self.site;
        let entry = |(id, voter): (u64, Voter)| VoterEntry {
            id,
            server_name: voter.server_name(),
            address: voter.address,
            region: voter.region,
        };
        File {
            region,
            name: self.name,
            id: self.id,
            listen: self.listen,
            admin,
            identity,
            data,
            authority: self.authority,
            certificate_life_seconds: self.certificate_life_seconds,
            snapshot_every: SNAPSHOT_EVERY,
            voters: self.voters.into_iter().map(entry).collect(),
            dial_map,
            backup: None,
            // With another port, several voters may share an address.
            api: (self.listen.port() == port(Role::ControlPlane)).then(|| ApiFile::next_to(self.listen)),
        }
    }
}

/// Problems in a file, except for paths, which can only be checked on the voter's host.
pub fn refused(file: File) -> Vec<String> {
    let there = || PathBuf::from("/");
    let file = File { identity: there(), data: there(), authority: None, ..file };
    Config::try_from(file).err().map_or_else(Vec::new, |BadConfig(problems)| problems)
}

pub fn settings() -> Vec<Setting> {
    const BACKUP: &str = r#"{ to = "s3://backups/rhumb", every = "6h", keep = 30, recipients = ["age1…"] }"#;
    let files = &[include_str!("../../control-plane/src/config.rs")];
    let examples = &[
        ("authority", "\"/etc/rhumb/control-plane/authority\""),
        DIAL_MAP,
        ("backup", BACKUP),
        ("api", r#"{ listen = "[::]:7000" }"#),
        ("api.names", r#"["rhumb.example.net"]"#),
        ("api.certificate", r#""/etc/ssl/rhumb/fullchain.pem""#),
        ("api.key", r#""/etc/ssl/rhumb/privkey.pem""#),
    ];
    Source { files, examples }.settings()
}

/// The default of [`File`], written to each file so that it stays when the default changes.
pub const SNAPSHOT_EVERY: u64 = 10_000;
