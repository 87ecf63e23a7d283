//! The configuration of an edge.

use crate::settings::{Setting, Source};
use crate::voter::Voter;
use crate::{DIAL_MAP, Site, VOTER_ADDRESS};
use ::edge::config::{
    BadConfig, Config, ExportFile, File, KEEP_ALIVE_SECONDS, QuotaFile, TlsFile, UsageFile,
};
use std::net::SocketAddr;
use std::path::PathBuf;
use types::NodeName;

/// One edge.
#[derive(Debug, Clone)]
pub struct Edge {
    pub site: Site,
    pub name: NodeName,
    /// Address for plain HTTP.
    pub plain: Option<SocketAddr>,
    pub https: Option<Https>,
    /// Nearest first.
    pub voters: Vec<Voter>,
    pub notice_seconds: u64,
    pub drain_seconds: u64,
    pub proxy_v2_from: Vec<::edge::Network>,
    pub handover: Option<PathBuf>,
    /// Admin addresses of the other edges.
    pub other_edges: Vec<SocketAddr>,
    /// The address of a Redis server.
    pub redis: Option<String>,
    /// Where raw usage records go.
    pub usage_export: Option<String>,
}

#[derive(Debug, Clone)]
pub struct Https {
    pub listen: SocketAddr,
    /// Directory of the certificate for clients.
    pub certificate: PathBuf,
}

impl Edge {
    pub fn file(self) -> File {
        let Site { region, admin, identity, data, dial_map } = self.site;
        File {
            region,
            name: self.name,
            listen: self.plain,
            tls: self.https.map(|Https { listen, certificate }| {
                let public = ::identity::files::Paths::in_dir(&certificate);
                TlsFile { listen, certificate: public.certificate, key: public.key }
            }),
            admin,
            identity,
            control_plane: self.voters.iter().map(Voter::listed).collect(),
            data,
            notice_seconds: self.notice_seconds,
            drain_seconds: self.drain_seconds,
            keep_alive_seconds: KEEP_ALIVE_SECONDS,
            idle_seconds: ::edge::IDLE_SECONDS,
            proxy_v2_from: self.proxy_v2_from,
            forwarded_for_from: Vec::new(),
            cors_origins: Vec::new(),
            handover: self.handover,
            other_edges: self.other_edges,
            usage: UsageFile {
                export: self.usage_export.map(|url| ExportFile { url }),
                ..UsageFile::default()
            },
            dial_map,
            quota: self.redis.map(|redis| QuotaFile { redis }),
        }
    }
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
    let files = &[include_str!("../../edge/src/config.rs"), VOTER_ADDRESS];
    Source { files, examples: EXAMPLES }.settings()
}

const EXAMPLES: &[(&str, &str)] = &[
    ("listen", "\"[::]:8080\""),
    (
        "tls",
        "{ listen = \"[::]:8443\", certificate = \"/etc/rhumb/edge/public/cert.pem\", \
         key = \"/etc/rhumb/edge/public/key.pem\" }",
    ),
    ("proxy_v2_from", "[\"10.0.0.9\", \"35.191.0.0/16\"]"),
    ("forwarded_for_from", "[\"10.0.0.0/24\"]"),
    ("cors_origins", "[\"https://app.example.com\"]"),
    ("handover", "\"/run/rhumb/edge.sock\""),
    ("other_edges", "[\"10.1.0.5:9101\"]"),
    ("usage.dir", "\"/var/lib/rhumb/usage\""),
    ("usage.export", "{ url = \"s3://usage/rhumb\" }"),
    ("usage.kafka", "{ brokers = [\"10.1.0.30:9092\"], topic = \"usage\", tls = false }"),
    DIAL_MAP,
    ("quota", "{ redis = \"redis://10.1.0.20:6379\" }"),
];
