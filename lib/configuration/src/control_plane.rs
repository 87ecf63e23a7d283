//! The configuration of a voter of the control plane.

use crate::console::ConsoleFile;
use crate::settings::{self, Setting};
use crate::voter::Voter;
use crate::{DIAL_MAP, Site};
use identity::CERTIFICATE_LIFE;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use types::access::Role;
use types::access::join::port;
use types::{DialMap, HostPort, NodeName, RegionName, field_order};

/// `control-plane.toml`. Operators read the comments of these fields in the file that `rhumb host config` prints.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(extend("order" = field_order::<Self>()))]
pub struct File {
    /// Region of this voter.
    pub region: RegionName,
    /// Name of this voter, unique in its region and the same as in its certificate.
    pub name: NodeName,
    /// Number of this voter, at least 1. Never give it to another voter, even if this one's disk is lost.
    pub id: u64,
    /// Address for gRPC with mutual TLS, from voters, edges, agents and operators. `[::]` means all IPv4 and IPv6
    /// addresses. The port must match this voter's entry in `members`.
    pub listen: SocketAddr,
    /// Address for health checks and metrics, in plain HTTP. Keep it private.
    pub admin: SocketAddr,
    /// Directory with ca.pem, cert.pem and key.pem: this voter's own certificate. The voter renews it, so it needs
    /// write access.
    pub identity: PathBuf,
    /// Directory for the voter's log and state. A voter that loses it cannot rejoin under the same id.
    pub data: PathBuf,
    /// Directory with ca.pem and ca-key.pem. Voters that have it renew the certificates of all roles. If none has it,
    /// all certificates expire and the roles stop talking to each other. If the directory is empty, this voter copies
    /// both files from another one.
    #[serde(default)]
    pub authority: Option<PathBuf>,
    /// Lifetime of the certificates that this voter signs, from 10 seconds to 30 days.
    #[serde(default = "certificate_life_seconds")]
    pub certificate_life_seconds: u64,
    /// Take a snapshot and shorten the log after this many entries. A snapshot of intent that takes more than 0.1 s
    /// postpones the next one by 50 times the excess.
    #[serde(default = "snapshot_every")]
    pub snapshot_every: u64,
    /// Address at which KEDA asks for the number of replicas, in plain gRPC. Keep it private. Releases before cluster
    /// version 7 reject this setting.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keda_listen: Option<SocketAddr>,
    /// Voters that this one asks for the others when it starts for the first time, and itself. To create a control
    /// plane, list all its voters, and the same on each. Later changes are made with `rhumb cluster voter`; of them, this file
    /// only needs a new address of this voter itself.
    #[serde(rename = "members")]
    pub voters: Vec<VoterEntry>,
    /// Connect to other IP addresses than the configured ones, for example behind NAT. Ports and names stay the same.
    #[serde(default, skip_serializing_if = "DialMap::is_empty")]
    pub dial_map: DialMap,
    /// Take encrypted backups of the control plane, with the CA. The leader takes them, so all voters
    /// need this. Alert on the metric `rhumb_control_plane_backup_age_seconds`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupFile>,
    /// Serve the admin API, with which programs manage tenants, keys and other resources: JSON over HTTPS, with tokens
    /// from `rhumb access api-token create`. The console is at the same address. Releases before cluster version 6 reject this
    /// setting.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api: Option<ApiFile>,
    /// Settings of the web console. It works without them, with the links that `rhumb console` prints. Releases without
    /// that command reject this setting.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub console: Option<ConsoleFile>,
}

/// `[api]`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(extend("order" = field_order::<Self>()))]
pub struct ApiFile {
    /// Address for HTTPS. Open it only to your own programs.
    pub listen: SocketAddr,
    /// The cluster's CA issues the certificate, for this voter's address in `members`. List other host names and IP
    /// addresses that clients use, such as that of a load balancer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub names: Vec<String>,
    /// PEM file with a certificate chain of your own, in place of that one. It is reloaded when it changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate: Option<PathBuf>,
    /// PEM file with the private key of `certificate`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<PathBuf>,
}

/// `[backup]`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(extend("order" = field_order::<Self>()))]
pub struct BackupFile {
    /// `file:///DIR`, or `BUCKET/PREFIX` in `s3://`, `gs://` or `az://`, with the credentials of the environment or instance.
    pub to: String,
    /// Time between two backups, from 10m to 30d.
    #[serde(default = "backup_every")]
    pub every: String,
    /// Number of backups to keep. Older ones are deleted.
    #[serde(default = "backups_kept")]
    pub keep: usize,
    /// Public keys from `age-keygen`. Keep the private keys elsewhere: each of them can restore the cluster.
    pub recipients: Vec<String>,
}

/// One voter, as this one reaches it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(extend("order" = field_order::<Self>()))]
pub struct VoterEntry {
    /// Number of the voter, never reused.
    pub id: u64,
    /// Region of the voter.
    pub region: RegionName,
    /// IP address or host name of the voter, and its port.
    pub address: HostPort,
    /// Host name in its certificate.
    pub server_name: String,
}

impl ApiFile {
    pub const PORT: u16 = 7000;

    /// On the same interfaces as the voter's own port.
    pub fn next_to(listen: SocketAddr) -> Self {
        Self { listen: (listen.ip(), Self::PORT).into(), names: Vec::new(), certificate: None, key: None }
    }
}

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
        certificate_life_seconds: certificate_life_seconds(),
        snapshot_every: snapshot_every(),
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

pub fn settings() -> Vec<Setting> {
    const BACKUP: &str = r#"{ to = "s3://backups/rhumb", every = "6h", keep = 30, recipients = ["age1…"] }"#;
    const OIDC: &str =
        r#"{ issuer = "https://login.example.net", client_id = "rhumb", operators = ["group:sre"] }"#;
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
    settings::from_schema::<File>(examples)
}

fn certificate_life_seconds() -> u64 {
    CERTIFICATE_LIFE.whole_seconds().unsigned_abs()
}

fn snapshot_every() -> u64 {
    10_000
}

fn backup_every() -> String {
    "6h".to_owned()
}

fn backups_kept() -> usize {
    30
}

/// As `rhumb host config` writes it.
const ADMIN_PORT: u16 = 9103;
