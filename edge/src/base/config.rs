//! The configuration of an edge: `File` is the file as written, `Config` has been checked.

use crate::base::network::balancers::Balancers;
use crate::base::quota::REDIS_PASSWORD;
use crate::steps::request::cors::is_origin;
use client::VoterAddress;
use outbound::Destination;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;
use types::{DialMap, NodeName, RegionName, TenantName};
use usage::Topic;

pub use configuration::edge::{
    ExportFile, File, IDLE_SECONDS, KafkaFile, OtlpProtocol, TlsFile, TracesFile, UsageFile, WhenFull,
};

#[derive(Debug, Clone)]
pub struct Config {
    pub region: RegionName,
    pub name: NodeName,
    pub listen: Option<SocketAddr>,
    pub tls: Option<TlsFile>,
    /// Where clients reach it. 0.0.0.0 stands for the address of its host.
    pub public_addresses: Vec<SocketAddr>,
    pub admin: SocketAddr,
    pub identity: PathBuf,
    pub control_plane: Vec<VoterAddress>,
    pub data: PathBuf,
    pub notice: Duration,
    pub drain: Duration,
    pub keep_alive: Duration,
    pub idle: Duration,
    pub balancers: Balancers,
    pub cors_origins: Vec<String>,
    pub handover: Option<PathBuf>,
    pub other_edges: Vec<SocketAddr>,
    pub slow_first_token: Duration,
    pub cache_bytes: u64,
    pub shared_stores: Option<PathBuf>,
    pub metrics_tenants: Vec<TenantName>,
    pub traces: Option<TracesFile>,
    pub usage_dir: PathBuf,
    pub usage: usage::Options,
    pub when_full: WhenFull,
    /// Where usage records are exported to as files.
    pub export: Option<Destination>,
    /// Where usage records are sent to as messages.
    pub kafka: Option<Topic>,
    pub dial_map: DialMap,
    /// The address of the Redis server that holds quota credit. `None` = each edge has its own.
    pub redis: Option<String>,
}

/// A setting that needs a feature which this program was built without.
#[derive(Debug, thiserror::Error)]
#[error("{setting}: this build of rhumb does not support {what}; build it with `--features {feature}`")]
pub struct NotBuilt {
    setting: &'static str,
    what: &'static str,
    feature: &'static str,
}

/// All problems of a configuration file, one line each.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.join("\n"))]
pub struct BadConfig(pub Vec<String>);

impl TryFrom<File> for Config {
    type Error = BadConfig;

    fn try_from(file: File) -> Result<Self, BadConfig> {
        let mut problems = Vec::new();
        if file.listen.is_none() && file.tls.is_none() {
            problems.push("listen or tls: set at least one, so that clients can reach this edge".to_owned());
        }
        let tls = file.tls.as_ref().map(|tls| tls.listen);
        if file.listen.zip(tls).is_some_and(|(listen, tls)| collide(listen, tls)) {
            problems.push("listen and tls.listen: plain HTTP and HTTPS need different addresses".to_owned());
        }
        for (field, address) in [("listen", file.listen), ("tls.listen", tls)] {
            if address.is_some_and(|address| collide(address, file.admin)) {
                problems.push(format!("admin: {} is already used by {field}", file.admin));
            }
        }
        let is_public = |address: &IpAddr| !address.is_unspecified() && !address.is_multicast();
        if file.public_addresses.len() > PUBLIC_MAX || !file.public_addresses.iter().all(is_public) {
            problems.push(format!("public_addresses: must list at most {PUBLIC_MAX} addresses of hosts"));
        }
        let port =
            file.public_port.map(u16::from).or(tls.or(file.listen).map(|own| own.port())).unwrap_or_default();
        let host_address = file.public_addresses.is_empty().then_some(IpAddr::from(Ipv4Addr::UNSPECIFIED));
        let public_addresses =
            file.public_addresses.iter().chain(&host_address).map(|ip| (*ip, port).into()).collect();
        if file.notice_seconds > NOTICE_SECONDS_MAX {
            problems.push(format!("notice_seconds: must be at most {NOTICE_SECONDS_MAX}"));
        }
        if !(1..=DRAIN_SECONDS_MAX).contains(&file.drain_seconds) {
            problems.push(format!("drain_seconds: must be from 1 to {DRAIN_SECONDS_MAX}"));
        }
        if !(1..=KEEP_ALIVE_SECONDS_MAX).contains(&file.keep_alive_seconds) {
            problems.push(format!("keep_alive_seconds: must be from 1 to {KEEP_ALIVE_SECONDS_MAX}"));
        }
        if !(1..=MEMBERS_MAX).contains(&file.control_plane.len()) {
            problems.push(format!("control_plane: must list from 1 to {MEMBERS_MAX} voters"));
        }
        for (at, voter) in file.control_plane.iter().enumerate() {
            if voter.server_name.is_empty() {
                problems.push(format!("control_plane[{at}].server_name: must not be empty"));
            }
        }
        if !(1..=IDLE_SECONDS_MAX).contains(&file.idle_seconds) {
            problems.push(format!("idle_seconds: must be from 1 to {IDLE_SECONDS_MAX}"));
        }
        for (field, networks) in
            [("proxy_v2_from", &file.proxy_v2_from), ("forwarded_for_from", &file.forwarded_for_from)]
        {
            if networks.len() > BALANCERS_MAX {
                problems.push(format!("{field}: must list at most {BALANCERS_MAX} addresses"));
            }
            for (at, network) in networks.iter().enumerate().filter(|(at, one)| networks[..*at].contains(one))
            {
                problems.push(format!("{field}[{at}]: {network} is listed twice"));
            }
        }
        for (at, origin) in file.cors_origins.iter().enumerate().filter(|(_, origin)| !is_origin(origin)) {
            let form = "write it as browsers do: https://app.example.com, in lower case, without a path or a slash at the end";
            problems.push(format!("cors_origins[{at}]: {origin:?} is not an origin; {form}"));
        }
        let handover_problems = file.handover.iter().flat_map(|path| daemon::handover::problems_of(path));
        problems.extend(handover_problems.map(|problem| format!("handover: {problem}")));
        if file.other_edges.len() > OTHER_EDGES_MAX {
            problems.push(format!("other_edges: must list at most {OTHER_EDGES_MAX} addresses"));
        }
        for (at, address) in file.other_edges.iter().enumerate() {
            if *address == file.admin {
                problems.push(format!("other_edges[{at}]: {address} is this edge's own admin address"));
            }
            if file.other_edges[..at].contains(address) {
                problems.push(format!("other_edges[{at}]: {address} is listed twice"));
            }
        }
        if file.metrics_tenants.len() > METRICS_TENANTS_MAX {
            problems.push(format!("metrics_tenants: must list at most {METRICS_TENANTS_MAX} tenants"));
        }
        if file.traces.as_ref().is_some_and(|traces| !(0.0..=1.0).contains(&traces.sample_ratio)) {
            problems.push("traces.sample_ratio: must be from 0 to 1".to_owned());
        }
        let redis = file.quota.map(|quota| quota.redis);
        if let Some(Err(problem)) = redis.as_deref().map(check_redis) {
            problems.push(format!("quota.redis: {problem}"));
        }
        if file.data.exists() && !file.data.is_dir() {
            problems.push(format!("data: {} is not a directory", file.data.display()));
        }
        if !(SPOOL_BYTES_MIN..=SPOOL_BYTES_MAX).contains(&file.usage.spool_bytes) {
            problems.push(format!("usage.spool_bytes: must be from {SPOOL_BYTES_MIN} to {SPOOL_BYTES_MAX}"));
        }
        let usage_dir = file.usage.dir.unwrap_or_else(|| file.data.join("usage"));
        if usage_dir.exists() && !usage_dir.is_dir() && !file.data.is_file() {
            problems.push(format!("usage.dir: {} is not a directory", usage_dir.display()));
        }
        let export = match file.usage.export.map(|export| export.url.parse::<Destination>()).transpose() {
            Ok(export) => export,
            Err(problem) => {
                problems.push(format!("usage.export.url: {problem}"));
                None
            }
        };
        if let Some(Destination::Directory(directory)) = &export
            && directory.exists()
            && !directory.is_dir()
        {
            problems.push(format!("usage.export.url: {} is not a directory", directory.display()));
        }
        let kafka = file.usage.kafka.map(|kafka| topic_of(kafka, &mut problems));
        let mut paths = vec![("identity", &file.identity)];
        if let Some(tls) = &file.tls {
            paths.extend([("tls.certificate", &tls.certificate), ("tls.key", &tls.key)]);
        }
        for (field, path) in paths {
            if let Err(error) = path.metadata() {
                problems.push(format!("{field}: {}: {error}", path.display()));
            }
        }
        if !problems.is_empty() {
            return Err(BadConfig(problems));
        }
        Ok(Self {
            region: file.region,
            name: file.name,
            listen: file.listen,
            tls: file.tls,
            public_addresses,
            admin: file.admin,
            identity: file.identity,
            control_plane: file.control_plane,
            data: file.data,
            notice: Duration::from_secs(file.notice_seconds),
            drain: Duration::from_secs(file.drain_seconds),
            keep_alive: Duration::from_secs(file.keep_alive_seconds),
            idle: Duration::from_secs(file.idle_seconds),
            balancers: Balancers {
                proxy_protocol: file.proxy_v2_from,
                forwarded_for: file.forwarded_for_from,
            },
            cors_origins: file.cors_origins,
            slow_first_token: file
                .slow_first_token_ms
                .map_or(SLOW_FIRST_TOKEN, |ms| Duration::from_millis(ms.get().into())),
            shared_stores: file.shared_stores,
            cache_bytes: file.cache_mib.map_or(CACHE_MIB, |mib| mib.get().into()) << 20,
            metrics_tenants: file.metrics_tenants.into_iter().collect(),
            traces: file.traces,
            handover: file.handover,
            other_edges: file.other_edges,
            usage_dir,
            usage: usage_options(file.usage.spool_bytes),
            when_full: file.usage.when_full,
            export,
            kafka,
            dial_map: file.dial_map,
            redis,
        })
    }
}

impl Config {
    /// Settings that need another build of this program. They are no errors in the file, because other builds accept
    /// them.
    pub(crate) fn not_built(&self) -> impl Iterator<Item = NotBuilt> {
        let wanted = [
            (self.redis.is_some() && !cfg!(feature = "redis"), "quota.redis", "Redis", "redis"),
            (self.export.is_some() && !cfg!(feature = "export"), "usage.export", "Parquet", "export"),
            (self.kafka.is_some() && !cfg!(feature = "kafka"), "usage.kafka", "Kafka", "kafka"),
        ];
        let missing = wanted.into_iter().filter(|(is_missing, ..)| *is_missing);
        missing.map(|(_, setting, what, feature)| NotBuilt { setting, what, feature })
    }
}

/// Checks only the form of the address. The edge waits for a server that is not running yet.
fn check_redis(address: &str) -> Result<(), String> {
    match has_password(address) {
        // The library's error may repeat the address, which may contain a password.
        None => Err("must be redis://host:port/number, rediss:// for TLS, or unix:///path".to_owned()),
        Some(true) => {
            Err(format!("must not contain a password; set the environment variable {REDIS_PASSWORD}"))
        }
        Some(false) => Ok(()),
    }
}

/// Returns `None` if this is not the address of a Redis server.
#[cfg(feature = "redis")]
fn has_password(address: &str) -> Option<bool> {
    let client = redis::Client::open(address).ok()?;
    Some(client.get_connection_info().redis_settings().password().is_some())
}

/// A simpler check for builds without the Redis library.
#[cfg(not(feature = "redis"))]
fn has_password(address: &str) -> Option<bool> {
    let (scheme, rest) = address.split_once("://")?;
    let user = rest.split_once('@').map_or("", |(user, _)| user);
    let schemes = ["redis", "rediss", "unix", "redis+unix", "valkey", "valkeys", "valkey+unix"];
    schemes.contains(&scheme).then(|| user.contains(':') || rest.contains("pass="))
}

fn topic_of(file: KafkaFile, problems: &mut Vec<String>) -> Topic {
    let KafkaFile { brokers, topic: name, tls } = file;
    if !(1..=MEMBERS_MAX).contains(&brokers.len()) {
        problems.push(format!("usage.kafka.brokers: must list from 1 to {MEMBERS_MAX} brokers"));
    }
    for (at, broker) in brokers.iter().enumerate() {
        let parts =
            broker.rsplit_once(':').map(|(host, port)| (host.is_empty(), port.parse::<u16>().is_ok()));
        if parts != Some((false, true)) {
            problems.push(format!("usage.kafka.brokers[{at}]: {broker:?} is not host:port"));
        }
    }
    let is_named = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    if !(1..=TOPIC_BYTES_MAX).contains(&name.len()) || !name.bytes().all(is_named) {
        problems.push(format!("usage.kafka.topic: {name:?} is not a valid topic name"));
    }
    Topic { brokers, name, tls }
}

/// Whether two listeners use the same port of the same address. Port 0 means a free port, so it never collides.
fn collide(a: SocketAddr, b: SocketAddr) -> bool {
    let is_everywhere = |address: SocketAddr| address.ip().is_unspecified();
    a.port() == b.port() && a.port() != 0 && (a.ip() == b.ip() || is_everywhere(a) || is_everywhere(b))
}

/// A small log uses small files, because disk space is freed one file at a time.
fn usage_options(bytes_max: u64) -> usage::Options {
    let options = usage::Options::default();
    let segment_bytes = (bytes_max / SEGMENTS_MIN).min(options.segment_bytes);
    usage::Options { bytes_max, segment_bytes, ..options }
}

/// No model lets a request wait longer for its first event, so this value turns comments off.
const KEEP_ALIVE_SECONDS_MAX: u64 = 600;
const SLOW_FIRST_TOKEN: Duration = Duration::from_millis(2_500);
pub const CACHE_MIB: u64 = 256;
const METRICS_TENANTS_MAX: usize = 100;
const PUBLIC_MAX: usize = 8;
/// DNS answers are not cached for longer.
const NOTICE_SECONDS_MAX: u64 = 300;
/// Room for the log's own reserve and some hundred records.
const SPOOL_BYTES_MIN: u64 = 1 << 20;
/// Room for about a thousand million records.
const SPOOL_BYTES_MAX: u64 = 1 << 39;
const SEGMENTS_MIN: u64 = 16;
/// Longer than the longest response.
const DRAIN_SECONDS_MAX: u64 = 3600;
/// More than any control plane has voters. The edge tries them in order until one answers.
const MEMBERS_MAX: usize = 16;
/// The limit of Kafka.
const TOPIC_BYTES_MAX: usize = 249;
const IDLE_SECONDS_MAX: u64 = 3600;
/// More than any edge has load balancers. The list is searched for every connection.
const BALANCERS_MAX: usize = 64;
/// A few in each of a dozen regions. All are asked at once.
pub(crate) const OTHER_EDGES_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_problems_are_reported_at_once() {
        let mut file: File = toml::from_str(
            r#"
            region = "us-east"
            name = "e1"
            admin = "127.0.0.1:1"
            identity = "/nowhere/identity"
            control_plane = []
            data = "/dev/null"
            notice_seconds = 301
            drain_seconds = 0
            handover = "/nowhere/handover"
            keep_alive_seconds = 601
            usage = { spool_bytes = 1000, export = { url = "s3://X" }, kafka = { brokers = ["k"], topic = "" } }
            quota = { redis = "redis://:secret@127.0.0.1" }
            "#,
        )
        .unwrap();
        file.proxy_v2_from = (0..64).map(|n| std::net::IpAddr::from([192, 0, 2, n]).into()).collect();
        file.proxy_v2_from.push("::ffff:192.0.2.1".parse().unwrap());
        file.other_edges = (1..=64).map(|port| SocketAddr::from(([127, 0, 0, 1], port))).collect();
        file.other_edges.push(file.other_edges[1]);
        let BadConfig(problems) = Config::try_from(file).unwrap_err();
        assert!(!problems.join("").contains("secret"), "{problems:?}");
        let fields: Vec<&str> = problems.iter().map(|line| line.split(':').next().unwrap()).collect();
        let expected = [
            "listen or tls",
            "notice_seconds",
            "drain_seconds",
            "keep_alive_seconds",
            "control_plane",
            "proxy_v2_from",
            "proxy_v2_from[64]",
            "handover",
            "other_edges",
            "other_edges[0]",
            "other_edges[64]",
            "quota.redis",
            "data",
            "usage.spool_bytes",
            "usage.export.url",
            "usage.kafka.brokers[0]",
            "usage.kafka.topic",
            "identity",
        ];
        assert_eq!(fields, expected);
    }

    #[test]
    fn missing_features_are_named() {
        let file: File = toml::from_str(
            r#"
            region = "us-east"
            name = "e1"
            listen = "127.0.0.1:1"
            admin = "127.0.0.1:2"
            identity = "/"
            control_plane = [{ address = "127.0.0.1:3", server_name = "c1" }]
            data = "/"
            usage = { export = { url = "s3://raw" }, kafka = { brokers = ["k:9092"], topic = "usage" } }
            quota = { redis = "redis://user@127.0.0.1" }
            "#,
        )
        .unwrap();
        let config = Config::try_from(file).unwrap();
        let errors: Vec<String> = config.not_built().map(|missing| missing.to_string()).collect();
        let features = [
            ("redis", cfg!(feature = "redis")),
            ("export", cfg!(feature = "export")),
            ("kafka", cfg!(feature = "kafka")),
        ];
        let missing = features.iter().filter(|(_, is_built)| !is_built);
        let flags: Vec<String> = missing.map(|(feature, _)| format!("`--features {feature}`")).collect();
        assert!(errors.len() == flags.len(), "{errors:?}");
        assert!(errors.iter().zip(&flags).all(|(error, flag)| error.ends_with(flag)), "{errors:?}");
    }

    #[test]
    fn listeners_on_the_same_port_collide() {
        let at = |text: &str| text.parse::<SocketAddr>().unwrap();
        assert!(collide(at("127.0.0.1:8443"), at("[::]:8443")));
        assert!(collide(at("10.0.0.1:9101"), at("10.0.0.1:9101")));
        assert!(!collide(at("10.0.0.1:9101"), at("10.0.0.2:9101")));
        assert!(!collide(at("0.0.0.0:0"), at("0.0.0.0:0")), "each gets a port of its own");
    }

    #[test]
    fn unknown_fields_are_refused() {
        assert!(toml::from_str::<File>("region = \"us-east\"\nlistne = \"127.0.0.1:1\"").is_err());
    }
}
