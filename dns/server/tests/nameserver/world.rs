//! A zone with every kind of name, and queries for it.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use hickory_proto::op::Message;
use hickory_proto::rr::{self, RecordType};
use nameserver::{
    Catalog, Key, Locate, Record, RecordData, Signatures, Steered, Transport, Variant, Zone, ZoneData,
    respond,
};

pub struct World {
    pub catalog: Catalog,
}

impl World {
    pub fn new(key_count: usize) -> Self {
        Self::with_zones([Zone::build(&data(key_count), &mut Signatures::default(), now()).unwrap()])
    }

    /// Clients in 10.N.0.0/16 are in area N, and those of IPv6 in area 1.
    pub fn with_zones(zones: impl IntoIterator<Item = Zone>) -> Self {
        let locate: Locate = Arc::new(|client| match client {
            IpAddr::V4(client) => (client.octets()[1].into(), 16),
            IpAddr::V6(_) => (1, 40),
        });
        Self {
            catalog: Catalog::new(zones.into_iter().map(|zone| (Arc::new(zone), locate.clone())).collect()),
        }
    }

    pub fn bytes(&self, query: &[u8], transport: Transport, random: u32) -> Option<Vec<u8>> {
        let mut out = Vec::new();
        respond(&self.catalog, query, RESOLVER.into(), transport, random, &mut out).map(|_| out)
    }

    pub fn ask(&self, query: &Query) -> Message {
        Message::from_vec(&self.bytes(&query.0, Transport::Udp, 0).unwrap()).unwrap()
    }
}

#[derive(Clone, Debug)]
pub struct Query(pub Vec<u8>);

impl Query {
    pub fn new(name: &str, kind: RecordType) -> Self {
        let mut bytes = vec![0x12, 0x34, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0];
        for label in name.split('.').chain([""]) {
            bytes.push(label.len() as u8);
            bytes.extend(label.bytes());
        }
        bytes.extend([u16::from(kind), 1].map(u16::to_be_bytes).as_flattened());
        Self(bytes)
    }

    pub fn opt(mut self, udp_bytes: u16, version: u8, flags: u16, options: &[u8]) -> Self {
        self.0[11] += 1;
        self.0.push(0);
        let fields = [41, udp_bytes, version.into(), flags, options.len() as u16];
        self.0.extend(fields.map(u16::to_be_bytes).as_flattened());
        self.0.extend(options);
        self
    }

    pub fn dnssec(self) -> Self {
        self.opt(1232, 0, 0x8000, &[])
    }

    pub fn subnet(self, data: &[u8]) -> Self {
        self.opt(1232, 0, 0, &[&[0, 8, 0, data.len() as u8], data].concat())
    }

    pub fn with_byte(mut self, at: usize, byte: u8) -> Self {
        self.0[at] = byte;
        self
    }
}

pub fn data(key_count: usize) -> ZoneData {
    let text = |length| RecordData::Txt("x".repeat(length));
    let https =
        RecordData::Https { priority: 1, target: ".".into(), alpn: vec!["h2".into()], port: Some(8443) };
    ZoneData {
        origin: "api.test".into(),
        serial: 7,
        negative_ttl_seconds: 30,
        records: vec![
            record("api.test", RecordData::Ns("b.ns.api.test".into())),
            record("api.test", RecordData::Ns("a.elsewhere.test".into())),
            record("api.test", RecordData::Caa { flags: 0, tag: "issue".into(), value: "ca.test".into() }),
            record("api.test", https),
            record("b.ns.api.test", RecordData::A([192, 0, 2, 53].into())),
            record("b.ns.api.test", RecordData::Aaaa("2001:db8::53".parse().unwrap())),
            record("twice.api.test", RecordData::A([192, 0, 2, 2].into())),
            record("twice.api.test", RecordData::A([192, 0, 2, 1].into())),
            Record { ttl_seconds: 5, ..record("twice.api.test", RecordData::A([192, 0, 2, 2].into())) },
            record("_empty.deep.down.api.test", text(0)),
            record("medium.api.test", text(600)),
            record("large.api.test", text(1300)),
        ],
        steered: vec![
            steered("api.test", vec![vec![variant(3, 1), variant(0, 9), variant(1, 2)], vec![variant(1, 3)]]),
            steered("eu.api.test", vec![vec![variant(5, 3)], vec![variant(0, 3)]]),
        ],
        keys: (0..key_count).map(|_| Arc::new(Key::from_pkcs8(&Key::generate().unwrap()).unwrap())).collect(),
    }
}

pub fn record(name: &str, data: RecordData) -> Record {
    Record { name: name.into(), ttl_seconds: 300, data }
}

pub fn steered(name: &str, v4: Vec<Vec<Variant>>) -> Steered {
    Steered { name: name.into(), ttl_seconds: 15, v4, v6: Vec::new() }
}

pub fn variant(weight: u32, host: u8) -> Variant {
    Variant { weight, addresses: vec![[198, 51, 100, host].into()] }
}

pub fn now() -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(1_800_000_000)
}

pub fn lines(records: &[rr::Record]) -> Vec<String> {
    records.iter().map(|record| format!("{} {} {}", record.ttl, record.record_type(), record.data)).collect()
}

/// In area 0.
const RESOLVER: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 53);
