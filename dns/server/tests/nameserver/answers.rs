//! What well-formed queries get.

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::RecordType::{self, A, AAAA, ANY, CAA, DNSKEY, HTTPS, NS, RRSIG, SOA, TXT};
use hickory_proto::rr::rdata::opt::{EdnsCode, EdnsOption};
use nameserver::{RecordData, Signatures, Transport, Zone, ZoneData};

use crate::world::{Query, World, data, lines, now, record};

const SOA_LINE: &str = "30 SOA b.ns.api.test. hostmaster.api.test. 7 7200 1800 1209600 30";

#[test]
fn each_type_is_answered() {
    let world = World::new(1);
    let cases: &[(&str, RecordType, &[&str])] = &[
        ("api.test", SOA, &[SOA_LINE]),
        ("api.test", NS, &["300 NS a.elsewhere.test.", "300 NS b.ns.api.test."]),
        ("api.test", CAA, &["300 CAA 0 issue \"ca.test\""]),
        ("api.test", HTTPS, &["300 HTTPS 1 . alpn=h2, port=8443"]),
        ("api.test", ANY, &["15 A 198.51.100.1"]),
        ("B.nS.Api.TEST", AAAA, &["300 AAAA 2001:db8::53"]),
        ("twice.api.test", A, &["5 A 192.0.2.1", "5 A 192.0.2.2"]),
        ("_empty.deep.down.api.test", TXT, &["300 TXT "]),
    ];
    for (name, kind, expected) in cases {
        let query = Query::new(name, *kind);
        let response = world.ask(&query);
        assert_eq!(lines(&response.answers), *expected);
        assert!(
            response.metadata.authoritative && response.authorities.is_empty() && response.edns.is_none()
        );
        let bytes = world.bytes(&query.0, Transport::Udp, 0).unwrap();
        assert!(
            bytes[..2] == query.0[..2] && bytes[12..].starts_with(&query.0[12..]),
            "{name} is not echoed"
        );
    }
    let glue = world.ask(&Query::new("api.test", NS)).additionals;
    assert_eq!(lines(&glue), ["300 A 192.0.2.53", "300 AAAA 2001:db8::53"]);
    assert_eq!(glue[0].name.to_ascii(), "b.ns.api.test.");
}

#[test]
fn missing_type_differs_from_missing_name() {
    let world = World::new(0);
    for (name, kind, code) in [
        ("api.test", AAAA, ResponseCode::NoError),
        ("api.test", DNSKEY, ResponseCode::NoError),
        ("api.test", RRSIG, ResponseCode::NoError),
        ("ns.api.test", A, ResponseCode::NoError),
        ("down.api.test", ANY, ResponseCode::NoError),
        ("n.api.test", A, ResponseCode::NXDomain),
        ("x.eu.api.test", A, ResponseCode::NXDomain),
        ("ns\0b.api.test", A, ResponseCode::NXDomain),
    ] {
        let response = world.ask(&Query::new(name, kind).dnssec());
        assert_eq!((response.metadata.response_code, response.answers.len()), (code, 0), "{name} {kind}");
        assert_eq!(lines(&response.authorities), [SOA_LINE]);
        assert_eq!(response.authorities[0].name.to_ascii(), "api.test.");
    }
}

#[test]
fn longest_origin_wins() {
    let records = vec![record("eu.api.test", RecordData::A([192, 0, 2, 9].into()))];
    let inner = ZoneData { origin: "eu.api.test".into(), records, steered: Vec::new(), ..data(0) };
    let world = World::with_zones(
        [data(0), inner].map(|data| Zone::build(&data, &mut Signatures::default(), now()).unwrap()),
    );
    assert_eq!(lines(&world.ask(&Query::new("eu.api.test", A)).answers), ["300 A 192.0.2.9"]);
}

#[test]
fn the_resolver_decides_for_a_subnet_that_is_nowhere() {
    let (world, mut out) = (World::new(0), Vec::new());
    let query = Query::new("api.test", A).subnet(&[0, 1, 16, 0, 10, 0]);
    nameserver::respond(&world.catalog, &query.0, [10, 1, 0, 53].into(), Transport::Udp, 0, &mut out);
    assert!(out.windows(4).any(|bytes| bytes == [198, 51, 100, 3]));
}

#[test]
fn subnet_chooses_the_area_and_gets_its_scope() {
    let world = World::new(0);
    let cases: &[(&str, &[u8], &[&str], u8)] = &[
        ("api.test", &[0, 1, 24, 0, 10, 1, 7], &["15 A 198.51.100.3"], 16),
        ("api.test", &[0, 1, 20, 0, 10, 0, 0xf0], &["15 A 198.51.100.1"], 16),
        ("api.test", &[0, 2, 32, 0, 0x20, 1, 0xd, 0xb8], &["15 A 198.51.100.3"], 40),
        // An area that the name does not have.
        ("api.test", &[0, 1, 16, 0, 10, 99], &["15 A 198.51.100.1"], 16),
        // The resolver's own address decides.
        ("api.test", &[0, 2, 0, 0], &["15 A 198.51.100.1"], 0),
        // The same for every client.
        ("eu.api.test", &[0, 1, 16, 0, 10, 1], &["15 A 198.51.100.3"], 0),
        ("b.ns.api.test", &[0, 1, 16, 0, 10, 1], &["300 A 192.0.2.53"], 0),
        ("missing.api.test", &[0, 1, 16, 0, 10, 1], &[], 0),
    ];
    for (name, subnet, expected, scope_bits) in cases {
        let response = world.ask(&Query::new(name, A).subnet(subnet));
        assert_eq!(lines(&response.answers), *expected, "{name} {subnet:?}");
        let Some(echoed @ EdnsOption::Subnet(_)) = response.edns.as_ref().unwrap().option(EdnsCode::Subnet)
        else {
            panic!("no subnet for {name} {subnet:?}");
        };
        assert_eq!(Vec::try_from(echoed).unwrap(), [&subnet[..3], &[*scope_bits], &subnet[4..]].concat());
    }
}

#[test]
fn variants_are_drawn_by_weight() {
    let (world, query) = (World::new(0), Query::new("api.test", A));
    let host = |random| *world.bytes(&query.0, Transport::Udp, random).unwrap().last().unwrap();
    assert_eq!([0, (3 << 30) - 1, 3 << 30, u32::MAX].map(host), [1, 1, 2, 2]);
}

#[test]
fn response_is_truncated_exactly_when_it_does_not_fit() {
    let world = World::new(0);
    let medium = || Query::new("medium.api.test", TXT);
    let with_subnet = |udp_bytes| medium().opt(udp_bytes, 0, 0, &[0, 8, 0, 5, 0, 1, 8, 0, 10]);
    let exact = world.bytes(&with_subnet(1232).0, Transport::Udp, 0).unwrap().len() as u16;
    for (query, is_truncated) in [
        (medium(), true),
        (with_subnet(exact), false),
        (with_subnet(exact - 1), true),
        (Query::new("large.api.test", TXT).opt(4096, 0, 0, &[]), true),
        (Query::new("api.test", NS).opt(0, 0, 0, &[]), false),
    ] {
        let response = world.ask(&query);
        assert_eq!((response.metadata.truncation, response.answers.is_empty()), (is_truncated, is_truncated));
        let over_tcp = Message::from_vec(&world.bytes(&query.0, Transport::Tcp, 0).unwrap()).unwrap();
        assert!(!over_tcp.metadata.truncation && !over_tcp.answers.is_empty());
    }
}

#[test]
fn glue_that_does_not_fit_is_left_out() {
    let response = World::new(2).ask(&Query::new("api.test", NS).opt(600, 0, 0x8000, &[]));
    assert_eq!(
        (response.metadata.truncation, response.answers.len(), response.additionals.len()),
        (false, 4, 3)
    );
}
