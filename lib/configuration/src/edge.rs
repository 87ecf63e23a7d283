//! The configuration of an edge.

use crate::settings::{self, Setting};
use crate::voter::Voter;
use crate::{DIAL_MAP, Site, drain_seconds};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::num::{NonZeroU16, NonZeroU32};
use std::path::{Path, PathBuf};
use types::{DialMap, Network, NodeName, RegionName, TenantName, VoterAddress, field_order};

/// `edge.toml`. Operators read the comments of these fields in the file that `rhumb host config` prints.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(extend("order" = field_order::<Self>()))]
pub struct File {
    /// Region of this edge. It must exist in the control plane.
    pub region: RegionName,
    /// Name of this edge, unique in its region.
    pub name: NodeName,
    /// Address for plain HTTP clients, if a proxy in front of the edge handles TLS.
    pub listen: Option<SocketAddr>,
    /// HTTPS for clients.
    pub tls: Option<TlsFile>,
    /// IP addresses at which clients reach this edge, such as those of its load balancer. The global name leads there.
    /// Default: the public address of its host, or else the address that the cluster dials.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub public_addresses: Vec<IpAddr>,
    /// The port at these addresses, if not the one that the edge listens on.
    pub public_port: Option<NonZeroU16>,
    /// Address for health checks, metrics and explanations of requests, in plain HTTP. Keep it private.
    pub admin: SocketAddr,
    /// Directory with ca.pem, cert.pem and key.pem: this edge's own certificate, for agents and the control plane. The
    /// edge renews it, so it needs write access.
    pub identity: PathBuf,
    /// The voters of the control plane, nearest first.
    pub control_plane: Vec<VoterAddress>,
    /// Directory for the edge's data, such as the last known intent, which it uses if no voter can be reached.
    pub data: PathBuf,
    /// After SIGTERM, how long the edge still accepts connections while /readyz already fails, so that load balancers
    /// and DNS notice. Raise it if clients cannot connect while an edge restarts. 0 to 300.
    #[serde(default = "notice_seconds")]
    pub notice_seconds: u64,
    /// How long running requests may then take to finish. 1 to 3600.
    #[serde(default = "drain_seconds")]
    pub drain_seconds: u64,
    /// If a stream is silent for this long, send a comment, so that proxies do not close the connection. Lower it if
    /// `rhumb_edge_requests_total{outcome="client-gone"}` rises while requests queue. 1 to 600; 600 turns the comments
    /// off.
    #[serde(default = "keep_alive_seconds")]
    pub keep_alive_seconds: u64,
    /// Close connections of clients that are idle for this long. It must be longer than the idle timeout of a load
    /// balancer in front, or that occasionally returns 502; Google's is 600. 1 to 3600.
    #[serde(default = "idle_seconds")]
    pub idle_seconds: u64,
    /// Addresses or networks of TCP load balancers in front of this edge. Connections from there must start with a PROXY
    /// protocol header, version 1 or 2, which names the client.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub proxy_v2_from: Vec<Network>,
    /// Addresses or networks of HTTP load balancers in front of this edge. Their `x-forwarded-for` names the client in
    /// the access log, and their connections are not limited like those of one client.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub forwarded_for_from: Vec<Network>,
    /// Origins of web pages that may call this edge from a browser; "*" allows all. They still need an API key.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cors_origins: Vec<String>,
    /// Unix socket for upgrades without dropped connections: a new edge takes over the listening sockets, then the old
    /// one drains.
    pub handover: Option<PathBuf>,
    /// Admin addresses of the other edges. This edge asks them about requests that it has no record of. Without them,
    /// `rhumb request explain` must ask the edge that served the request. Plain HTTP: use a private network.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_edges: Vec<SocketAddr>,
    /// A first token after more than this is slow: it counts in `rhumb_edge_first_tokens_total{objective="missed"}`, and
    /// its trace is kept. Raise it if prompts are long. Default: 2500.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slow_first_token_ms: Option<NonZeroU32>,
    /// The memory for cached responses, of which one tenant gets at most a quarter. Raise it if
    /// `rhumb_edge_cache_evictions_total` rises. Default: 256.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cache_mib: Option<NonZeroU32>,
    /// A directory that the edges of all regions share, for the files and batches of regions that have no `store`. Without
    /// it, only the edge's own region can do without one, and has them in `data`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shared_stores: Option<PathBuf>,
    /// Up to 100 tenants that get metrics of their own, `rhumb_edge_tenant_*`. `rhumb usage` has all tenants.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub metrics_tenants: BTreeSet<TenantName>,
    /// Send traces to an OpenTelemetry collector. Headers such as its key come from the environment variable
    /// OTEL_EXPORTER_OTLP_HEADERS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub traces: Option<TracesFile>,
    /// Usage records, kept on disk until the control plane's ledger has them.
    #[serde(default)]
    pub usage: UsageFile,
    /// Connect to other IP addresses than the configured ones, for example behind NAT. Ports and names stay the same.
    #[serde(default, skip_serializing_if = "DialMap::is_empty")]
    pub dial_map: DialMap,
    /// Redis server through which the edges of this region share limits. Without it, each edge has its own part. Set it
    /// if some edges reject a tenant's requests (`rhumb_edge_requests_total{outcome="refused"}`) while others still
    /// have credit. The password comes from the environment variable RHUMB_REDIS_PASSWORD.
    pub quota: Option<QuotaFile>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(extend("order" = field_order::<Self>()))]
pub struct TracesFile {
    /// URL of an OTLP receiver.
    pub endpoint: String,
    /// "grpc" or "http/protobuf". Default: "grpc" for port 4317, otherwise "http/protobuf".
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub protocol: Option<OtlpProtocol>,
    /// The share of ordinary requests to trace, from 0 to 1. Failures, retries, resumes and slow requests always are.
    /// Lower it if `rhumb_edge_traces_total{outcome="dropped"}` rises.
    #[serde(default = "sample_ratio")]
    pub sample_ratio: f64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum OtlpProtocol {
    #[serde(rename = "grpc")]
    Grpc,
    #[serde(rename = "http/protobuf", alias = "http")]
    Http,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(extend("order" = field_order::<Self>()))]
pub struct QuotaFile {
    /// A server in this region, the same for all its edges. rediss:// uses TLS.
    pub redis: String,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(extend("order" = field_order::<Self>()))]
pub struct TlsFile {
    /// `[::]` means all IPv4 and IPv6 addresses.
    pub listen: SocketAddr,
    /// Certificate chain for the host names that clients use, in PEM, leaf first.
    pub certificate: PathBuf,
    /// Private key in PEM. Only the edge should be able to read it.
    pub key: PathBuf,
}

/// The usage log, which keeps usage records until the ledger has received them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(extend("order" = field_order::<Self>()))]
pub struct UsageFile {
    /// Directory for the records. Set it to use a separate disk. Default: `usage` in the data directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dir: Option<PathBuf>,
    /// Maximum size on disk. A request takes about half a kilobyte. Raise it to survive longer outages of the control
    /// plane; `rhumb_edge_usage_bytes` shows the current size.
    #[serde(default = "spool_bytes")]
    pub spool_bytes: u64,
    /// If the directory is full (`rhumb_edge_usage_full`): "count" still serves requests and only counts them in sums
    /// by key, version and hour; "refuse" rejects them with status 503.
    #[serde(default)]
    pub when_full: WhenFull,
    /// Export the records as hourly Parquet files to file:///DIR, or to BUCKET/PREFIX in s3://, gs:// or az://.
    /// Without it, only sums are kept. Credentials are those of the environment, or else the instance's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub export: Option<ExportFile>,
    /// Send the records to Kafka within a second or two. Needs a build with `--features kafka`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kafka: Option<KafkaFile>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(extend("order" = field_order::<Self>()))]
pub struct ExportFile {
    /// The same for all edges.
    pub url: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(extend("order" = field_order::<Self>()))]
pub struct KafkaFile {
    /// `host:port` of some brokers, to find the others.
    pub brokers: Vec<String>,
    /// The topic must exist.
    pub topic: String,
    /// Use TLS; this host must trust the brokers' certificates.
    #[serde(default)]
    pub tls: bool,
}

/// What happens to a request if the usage log has no room for its record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum WhenFull {
    /// It is served, and counted only in sums by key, version and hour.
    #[default]
    Count,
    Refuse,
}

impl Default for UsageFile {
    fn default() -> Self {
        Self {
            dir: None,
            spool_bytes: spool_bytes(),
            when_full: WhenFull::default(),
            export: None,
            kafka: None,
        }
    }
}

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
        notice_seconds: notice_seconds(),
        drain_seconds: drain_seconds(),
        keep_alive_seconds: keep_alive_seconds(),
        idle_seconds: IDLE_SECONDS,
        proxy_v2_from: Vec::new(),
        forwarded_for_from: Vec::new(),
        cors_origins: Vec::new(),
        slow_first_token_ms: None,
        cache_mib: None,
        shared_stores: None,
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

pub fn settings() -> Vec<Setting> {
    settings::from_schema::<File>(EXAMPLES)
}

/// Most load balancers check every two or three seconds, and act after the second failed check.
fn notice_seconds() -> u64 {
    5
}

/// Load balancers, proxies, browsers and mobile networks close connections after 30 to 60 s of silence. The first
/// comment also fixes the status of the response, and most responses begin sooner than this.
fn keep_alive_seconds() -> u64 {
    10
}

fn idle_seconds() -> u64 {
    IDLE_SECONDS
}

fn sample_ratio() -> f64 {
    0.01
}

/// Enough for two million records, or one day at 20 requests per second while records cannot be shipped.
fn spool_bytes() -> u64 {
    1 << 30
}

pub const IDLE_SECONDS: u64 = 620;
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
    ("cache_mib", "256"),
    ("shared_stores", "\"/mnt/rhumb-stores\""),
    ("metrics_tenants", "[\"acme\"]"),
    ("traces", "{ endpoint = \"http://10.1.0.40:4318\", sample_ratio = 0.01 }"),
    ("traces.protocol", "\"grpc\""),
    ("usage.dir", "\"/var/lib/rhumb/usage\""),
    ("usage.export", "{ url = \"s3://usage/rhumb\" }"),
    ("usage.kafka", "{ brokers = [\"10.1.0.30:9092\"], topic = \"usage\", tls = false }"),
    DIAL_MAP,
    ("quota", "{ redis = \"redis://10.1.0.20:6379\" }"),
];
