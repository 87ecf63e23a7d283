//! The configuration of an edge.

use crate::settings::{Setting, Source};
use crate::voter::Voter;
use crate::{DIAL_MAP, DRAIN_SECONDS, Site, VOTER_ADDRESS};
use ::edge::config::{BadConfig, Config, File, KEEP_ALIVE_SECONDS, NOTICE_SECONDS, TlsFile, UsageFile};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use types::NodeName;

/// The file of an edge with the defaults, and without an address for clients. `voters` are nearest first.
pub fn file(site: Site, name: NodeName, voters: &[Voter]) -> File {
    let Site { region, admin, identity, data, dial_map } = site;
    File {
        region,
        name,
        listen: None,
        tls: None,
        public_addresses: Vec::new(),
        public_port: None,
        admin,
        identity,
        control_plane: voters.iter().map(Voter::listed).collect(),
        data,
        notice_seconds: NOTICE_SECONDS,
        drain_seconds: DRAIN_SECONDS,
        keep_alive_seconds: KEEP_ALIVE_SECONDS,
        idle_seconds: ::edge::IDLE_SECONDS,
        proxy_v2_from: Vec::new(),
        forwarded_for_from: Vec::new(),
        cors_origins: Vec::new(),
        slow_first_token_ms: None,
        metrics_tenants: Default::default(),
        traces: None,
        handover: None,
        other_edges: Vec::new(),
        usage: UsageFile::default(),
        dial_map,
        quota: None,
    }
}

/// HTTPS with the certificate for clients that is in `dir`.
pub fn tls(listen: SocketAddr, dir: &Path) -> TlsFile {
    let public = ::identity::files::Paths::in_dir(dir);
    TlsFile { listen, certificate: public.certificate, key: public.key }
}

/// Problems in a file, except for paths, which can only be checked on the edge's host.
pub fn refused(file: File) -> Vec<String> {
    let there = || PathBuf::from("/");
    let tls = file.tls.map(|tls| TlsFile { certificate: there(), key: there(), ..tls });
    let handover = file.handover.map(|_| PathBuf::from("/handover"));
    let file = File { identity: there(), data: there(), tls, handover, ..file };
    Config::try_from(file).err().map_or_else(Vec::new, |BadConfig(problems)| problems)
}

pub fn settings() -> Vec<Setting> {
    let files = &[include_str!("../../../edge/src/config.rs"), VOTER_ADDRESS];
    Source { files, examples: EXAMPLES }.settings()
}

const EXAMPLES: &[(&str, &str)] = &[
    ("listen", "\"[::]:8080\""),
    (
        "tls",
        "{ listen = \"[::]:8443\", certificate = \"/etc/rhumb/edge/public/cert.pem\", \
         key = \"/etc/rhumb/edge/public/key.pem\" }",
    ),
    ("public_addresses", "[\"203.0.113.7\", \"2001:db8::7\"]"),
    ("public_port", "443"),
    ("proxy_v2_from", "[\"10.0.0.9\", \"35.191.0.0/16\"]"),
    ("forwarded_for_from", "[\"10.0.0.0/24\"]"),
    ("cors_origins", "[\"https://app.example.com\"]"),
    ("handover", "\"/run/rhumb/edge.sock\""),
    ("other_edges", "[\"10.1.0.5:9101\"]"),
    ("slow_first_token_ms", "2500"),
    ("metrics_tenants", "[\"acme\"]"),
    ("traces", "{ endpoint = \"http://10.1.0.40:4318\", sample_ratio = 0.01 }"),
    ("traces.protocol", "\"grpc\""),
    ("usage.dir", "\"/var/lib/rhumb/usage\""),
    ("usage.export", "{ url = \"s3://usage/rhumb\" }"),
    ("usage.kafka", "{ brokers = [\"10.1.0.30:9092\"], topic = \"usage\", tls = false }"),
    DIAL_MAP,
    ("quota", "{ redis = \"redis://10.1.0.20:6379\" }"),
];
