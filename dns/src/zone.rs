//! The records of a domain's zone. Pure.

use crate::intent::Intent;
use nameserver::{Record, RecordData, Steered, Variant, ZoneData};
use std::collections::BTreeSet;
use std::net::IpAddr;
use steering::{Family, Situation};
use types::intent::{Domain, RecordKind, RecordValue};
use types::{DomainName, RegionName};

/// `areas` has the nearest regions of each area.
pub(crate) fn data(situation: Situation<'_>, areas: &[Vec<RegionName>], intent: &Intent) -> ZoneData {
    let Situation { domain, .. } = situation;
    let (mut records, mut steered) = (name_servers(domain, intent), Vec::new());
    for (name, allowed) in domain.names() {
        let situation = Situation { name: &name, ..situation };
        let [v4, v6] = [Family::V4, Family::V6].map(|family| {
            let for_area = |nearest: &Vec<RegionName>| {
                let sets = situation.variants(allowed, nearest, family);
                Vec::from_iter(sets.into_iter().map(|(weight, addresses)| Variant { weight, addresses }))
            };
            Vec::from_iter(areas.iter().map(for_area).filter(|variants| !variants.is_empty()))
        });
        records.extend(service(situation, &name, allowed));
        steered.push(Steered { name: name.into(), ttl_seconds: domain.ttl_seconds, v4, v6 });
    }
    // Voters have rejected those that cannot be read.
    records.extend(domain.records.iter().filter_map(|it| {
        Some(record(&domain.name.below(&it.name).ok()?, it.ttl_seconds, value(it.parse_value().ok()?)))
    }));
    let proofs = intent.proofs.iter().filter(|proof| proof.name.is_in(&domain.name));
    records.extend(
        proofs.filter_map(|it| Some(record(&it.record_name()?, 1, RecordData::Txt(it.digest.clone())))),
    );
    ZoneData {
        origin: domain.name.to_string(),
        // Serial numbers wrap around.
        serial: intent.revision as u32,
        negative_ttl_seconds: domain.ttl_seconds,
        records,
        steered,
        keys: intent.keys.get(&domain.name).cloned().unwrap_or_default(),
    }
}

fn name_servers(domain: &Domain, intent: &Intent) -> Vec<Record> {
    let mut records = Vec::new();
    for (host, addresses) in &intent.fleet.name_servers {
        let Some(name) = domain.name_server(host) else { continue };
        records.push(record(&domain.name, NAME_SERVER_TTL_SECONDS, RecordData::Ns(name.to_string())));
        records.extend(addresses.iter().map(|address| match address.ip() {
            IpAddr::V4(ip) => record(&name, NAME_SERVER_TTL_SECONDS, RecordData::A(ip)),
            IpAddr::V6(ip) => record(&name, NAME_SERVER_TTL_SECONDS, RecordData::Aaaa(ip)),
        }));
    }
    records
}

/// An HTTPS record tells clients of HTTP/2 and of the port. There is none if the edges differ, or the operator has one.
fn service(situation: Situation<'_>, name: &DomainName, allowed: Option<&[RegionName]>) -> Option<Record> {
    let Situation { domain, fleet, .. } = situation;
    let mut own = domain.records.iter().filter(|record| record.kind == RecordKind::Https);
    let is_given = own.any(|record| domain.name.below(&record.name).as_ref() == Ok(name));
    let edges = fleet.edges.iter().filter(|(_, edge)| edge.is_within(allowed));
    let ports: BTreeSet<_> = edges.map(|(address, edge)| edge.is_tls.then_some(address.port())).collect();
    let port = (*ports.first().filter(|_| ports.len() == 1 && !is_given)?)?;
    let (target, alpn, port) =
        (".".to_owned(), vec!["h2".to_owned()], Some(port).filter(|port| *port != 443));
    Some(record(name, SERVICE_TTL_SECONDS, RecordData::Https { priority: 1, target, alpn, port }))
}

fn record(name: &DomainName, ttl_seconds: u32, data: RecordData) -> Record {
    Record { name: name.to_string(), ttl_seconds, data }
}

fn value(value: RecordValue) -> RecordData {
    match value {
        RecordValue::A(address) => RecordData::A(address),
        RecordValue::Aaaa(address) => RecordData::Aaaa(address),
        RecordValue::Txt(text) => RecordData::Txt(text),
        RecordValue::Caa { flags, tag, value } => RecordData::Caa { flags, tag, value },
        RecordValue::Https { priority, target, alpn, port } => {
            RecordData::Https { priority, target, alpn, port }
        }
    }
}

const NAME_SERVER_TTL_SECONDS: u32 = 3_600;
const SERVICE_TTL_SECONDS: u32 = 300;
