//! The configuration of a voter of the control plane.

use crate::settings::{Setting, Source};
use crate::voter::Voter;
use crate::{DIAL_MAP, Site};
use ::control_plane::{ApiFile, BadConfig, Config, File, VoterEntry};
use identity::CERTIFICATE_LIFE;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use types::access::Role;
use types::access::join::port;
use types::{DialMap, NodeName};

/// The file of a voter without a CA. `voters` are all voters with their ids, including this one.
pub fn file(site: Site, name: NodeName, id: u64, listen: SocketAddr, voters: Vec<(u64, Voter)>) -> File {
    let Site { region, admin, identity, data, dial_map } = site;
    let entry = |(id, voter): (u64, Voter)| VoterEntry {
        id,
        server_name: voter.server_name(),
        address: voter.address,
        region: voter.region,
    };
    File {
        region,
        name,
        id,
        listen,
        admin,
        identity,
        data,
        authority: None,
        certificate_life_seconds: CERTIFICATE_LIFE.whole_seconds().unsigned_abs(),
        snapshot_every: SNAPSHOT_EVERY,
        voters: voters.into_iter().map(entry).collect(),
        dial_map,
        backup: None,
        keda_listen: None,
        // With another port, several voters may share an address.
        api: (listen.port() == port(Role::ControlPlane)).then(|| ApiFile::next_to(listen)),
        console: None,
    }
}

/// The file of a voter that has its identity, its data and the CA in one directory.
pub fn file_in(dir: &Path, id: u64, own: &Voter, voters: Vec<(u64, Voter)>) -> File {
    let site = Site {
        region: own.region.clone(),
        admin: (Ipv4Addr::LOCALHOST, ADMIN_PORT).into(),
        identity: dir.join("identity"),
        data: dir.join("data"),
        dial_map: DialMap::default(),
    };
    let listen = (Ipv6Addr::UNSPECIFIED, own.address.port()).into();
    File { authority: Some(dir.join("authority")), ..file(site, own.name.clone(), id, listen, voters) }
}

/// Problems in a file, except for paths, which can only be checked on the voter's host.
pub fn refused(file: File) -> Vec<String> {
    let there = || PathBuf::from("/");
    let file = File { identity: there(), data: there(), authority: None, ..file };
    Config::try_from(file).err().map_or_else(Vec::new, |BadConfig(problems)| problems)
}

pub fn settings() -> Vec<Setting> {
    const BACKUP: &str = r#"{ to = "s3://backups/rhumb", every = "6h", keep = 30, recipients = ["age1…"] }"#;
    const OIDC: &str =
        r#"{ issuer = "https://login.example.net", client_id = "rhumb", operators = ["group:sre"] }"#;
    let files = &[
        include_str!("../../../control-plane/src/config.rs"),
        include_str!("../../../control-plane/console/src/settings.rs"),
    ];
    let examples = &[
        ("authority", "\"/etc/rhumb/control-plane/authority\""),
        ("keda_listen", r#""[::]:7002""#),
        DIAL_MAP,
        ("backup", BACKUP),
        ("api", r#"{ listen = "[::]:7000" }"#),
        ("api.names", r#"["rhumb.example.net"]"#),
        ("api.certificate", r#""/etc/ssl/rhumb/fullchain.pem""#),
        ("api.key", r#""/etc/ssl/rhumb/privkey.pem""#),
        ("console", r#"{ url = "https://rhumb.example.net:7000" }"#),
        ("console.url", r#""https://rhumb.example.net:7000""#),
        ("console.endpoint", r#""https://api.example.net/v1""#),
        ("console.oidc", OIDC),
    ];
    Source { files, examples }.settings()
}

/// The default of [`File`], written to each file so that it stays when the default changes.
const SNAPSHOT_EVERY: u64 = 10_000;
/// As `rhumb config` writes it.
const ADMIN_PORT: u16 = 9103;
