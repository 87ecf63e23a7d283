use super::edge::{ExportFile, KafkaFile, QuotaFile};
use super::settings::Setting;
use super::voter::{Voter, VoterOption};
use super::*;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fmt::Debug;
use std::net::IpAddr;

#[test]
fn every_setting_has_a_comment() {
    fn visit(settings: &[Setting], prefix: &str, paths: &mut Vec<String>) {
        for Setting { name, comment, inside, .. } in settings {
            assert!(!comment.is_empty(), "{prefix}{name}");
            paths.push(format!("{prefix}{name}"));
            visit(inside, &format!("{prefix}{name}."), paths);
        }
    }
    let mut paths = Vec::new();
    for settings in [edge::settings(), dns::settings(), region_agent::settings(), control_plane::settings()] {
        visit(&settings, "", &mut paths);
    }
    let has = |path: &str| paths.iter().any(|it| it == path);
    let nested =
        ["tls.key", "usage.kafka.topic", "control_plane.address", "members.id", "console.oidc.issuer"];
    assert_eq!(nested.map(has), [true; 5]);
    assert!(!has("console.oidc.client_secret"), "it is only read to be rejected");
}

fn at(text: &str) -> SocketAddr {
    text.parse().unwrap()
}

fn site(dial_map: DialMap) -> Site {
    Site {
        region: "us-east".parse().unwrap(),
        admin: at("127.0.0.1:9100"),
        identity: "/etc/\"odd\"\n[x]\n# '''".into(),
        data: "/d".into(),
        dial_map,
    }
}

fn voters() -> Vec<Voter> {
    let typed = |text: &str| text.parse::<VoterOption>().unwrap().voter;
    ["us-east/c1=10.0.0.4:7001", "eu-west/c1=[fd00::4]:7001", "ap-south/c1=10.2.0.4:7001"].map(typed).to_vec()
}

fn dial_map() -> DialMap {
    let ip = |text: &str| text.parse::<IpAddr>().unwrap();
    DialMap::new([(ip("10.0.0.4"), ip("192.168.0.4")), (ip("fd00::4"), ip("::1"))])
}

fn edges() -> [edge::File; 2] {
    let file = |dial_map| edge::file(site(dial_map), "e1".parse().unwrap(), &voters());
    let mut most = edge::File {
        listen: Some(at("[::]:8080")),
        tls: Some(edge::tls(at("[::]:8443"), "/p".as_ref())),
        public_addresses: vec!["203.0.113.7".parse().unwrap()],
        public_port: 443.try_into().ok(),
        proxy_v2_from: vec!["10.0.0.9".parse().unwrap(), "fd00::9".parse().unwrap()],
        forwarded_for_from: vec!["10.0.0.0/24".parse().unwrap()],
        cors_origins: vec!["*".to_owned()],
        handover: Some("/handover".into()),
        slow_first_token_ms: 900.try_into().ok(),
        shared_stores: Some("/stores".into()),
        cache_mib: 64.try_into().ok(),
        metrics_tenants: ["acme".parse().unwrap()].into(),
        traces: toml::from_str("endpoint = 'http://collector:4317'\nprotocol = 'grpc'").ok(),
        other_edges: vec![at("10.1.0.5:9101"), at("[fd00::5]:9101")],
        quota: Some(QuotaFile { redis: "rediss://10.1.0.20:6379/1".to_owned() }),
        ..file(dial_map())
    };
    let topic =
        KafkaFile { brokers: vec!["10.1.0.30:9092".to_owned()], topic: "usage".to_owned(), tls: true };
    (most.usage.kafka, most.usage.dir) = (Some(topic), Some("/usage".into()));
    most.usage.export = Some(ExportFile { url: "s3://usage/a \"b\"".to_owned() });
    [file(DialMap::default()), most]
}

fn agents() -> [region_agent::File; 2] {
    let file = |dial_map| {
        let (zone, node) = ("a".parse().unwrap(), "n1".parse().unwrap());
        region_agent::file(site(dial_map), zone, node, at("[::]:7443"), "/l".into(), &voters())
    };
    let most = region_agent::File {
        handover: Some("/run/rhumb/region-agent.sock".into()),
        program: Some("/usr/bin/rhumb".into()),
        weights: Some("/mnt/nvme/rhumb".into()),
        weights_gib: Some(2000),
        dcgm_names: true,
        programs: [("trl".parse().unwrap(), vec!["trl".to_owned()])].into(),
        job_idle_seconds: Some(300),
        job_upload_mib_per_second: Some(50),
        labels: [("fabric".to_owned(), "infiniband".to_owned())].into(),
        ..file(dial_map())
    };
    [file(DialMap::default()), most]
}

fn control_planes() -> [control_plane::File; 2] {
    let file = |dial_map| {
        let voters = [4, 2, 9].into_iter().zip(voters()).collect();
        control_plane::file(site(dial_map), "c1".parse().unwrap(), 4, at("[::]:7001"), voters)
    };
    let mut most = control_plane::File { authority: Some("/a".into()), ..file(dial_map()) };
    most.keda_listen = Some(at("[::]:7002"));
    most.backup = Some(control_plane::BackupFile {
        to: "s3://backups/a".to_owned(),
        every: "1d".to_owned(),
        keep: 7,
        recipients: vec!["age1a".to_owned(), "age1b".to_owned()],
    });
    let (certificate, key) = (Some("/c".into()), Some("/k".into()));
    most.api = most.api.map(|api| control_plane::ApiFile {
        names: vec!["a.example".to_owned()],
        certificate,
        key,
        ..api
    });
    let console =
        "url = 'https://a'\nendpoint = 'https://b/v1'\noidc = { issuer = 'https://c', client_id = 'd' }";
    most.console = Some(toml::from_str(console).unwrap());
    [file(DialMap::default()), most]
}

fn read_back<F: Serialize + DeserializeOwned + Debug>(files: [F; 2], settings: &[Setting]) {
    for file in files {
        let text = annotated::toml("Head.", &file, settings).unwrap();
        let read: F = toml::from_str(&text).unwrap_or_else(|error| panic!("{error}\n{text}"));
        assert_eq!(format!("{read:?}"), format!("{file:?}"), "{text}");
    }
}

#[test]
fn written_files_are_read_back_unchanged() {
    read_back(edges(), &edge::settings());
    read_back(agents(), &region_agent::settings());
    read_back(control_planes(), &control_plane::settings());
}

/// How many fields were off.
fn switched_on<F: Serialize + DeserializeOwned>(file: &F, settings: &[Setting]) -> usize {
    let text = annotated::toml("Head.", file, settings).unwrap();
    let is_off = |line: &str| line.starts_with('#') && !line.starts_with("# ");
    let on = text.lines().map(|line| if is_off(line) { &line[1..] } else { line });
    let on = on.collect::<Vec<_>>().join("\n");
    toml::from_str::<F>(&on).unwrap_or_else(|error| panic!("{error}\n{on}"));
    text.lines().filter(|line| is_off(line)).count()
}

#[test]
fn each_optional_setting_can_be_uncommented() {
    let (edges, agents, control_planes) = (edges(), agents(), control_planes());
    let off = |at: usize| {
        [
            switched_on(&edges[at], &edge::settings()),
            switched_on(&agents[at], &region_agent::settings()),
            switched_on(&control_planes[at], &control_plane::settings()),
        ]
    };
    assert_eq!(off(0), [19, 10, 8]);
    assert_eq!(off(1), [0, 0, 0]);
}

#[test]
fn written_values_are_the_defaults() {
    fn without<F: Serialize + DeserializeOwned>(file: &F, fields: &[&str]) -> F {
        let mut table = toml::Table::try_from(file).unwrap();
        fields.iter().for_each(|field| assert!(table.remove(*field).is_some(), "{field}"));
        table.try_into().unwrap()
    }
    let [edge, _] = edges();
    let read = without(&edge, &["notice_seconds", "drain_seconds", "keep_alive_seconds"]);
    assert_eq!((read.drain_seconds, read.keep_alive_seconds), (edge.drain_seconds, edge.keep_alive_seconds));
    assert_eq!(read.notice_seconds, edge.notice_seconds);
    let [agent, _] = agents();
    assert_eq!(without(&agent, &["drain_seconds", "queue_max"]), agent);
    let [voter, _] = control_planes();
    let read = without(&voter, &["certificate_life_seconds", "snapshot_every"]);
    assert_eq!(read.certificate_life_seconds, voter.certificate_life_seconds);
    assert_eq!(read.snapshot_every, voter.snapshot_every);
}
