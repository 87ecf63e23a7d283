//! Queries that are rejected, and bytes that are not queries.

use std::sync::LazyLock;

use hickory_proto::rr::RecordType::{self, A, AXFR, IXFR, NS, OPT, SOA, TXT};
use nameserver::{Code, Transport, respond};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};

use crate::world::{Query, World};

static WORLD: LazyLock<World> = LazyLock::new(|| World::new(2));

#[test]
fn each_rejection_has_its_code() {
    let query = || Query::new("api.test", A);
    let appended = |query: Query, bytes: &[u8]| Query([&query.0, bytes].concat());
    let soa = [0xc0, 12, 0, 6, 0, 1, 0, 0, 0, 0, 0, 0];
    let subnet = [0, 8, 0, 4, 0, 1, 0, 0];
    let long =
        |last: usize| Query::new(&format!("{0}.{0}.{0}.{1}.api.test", "x".repeat(63), "x".repeat(last)), A);
    let cases = [
        ("parent", Query::new("test", NS), Code::Refused),
        ("suffix within a label", Query::new("xapi.test", A), Code::Refused),
        ("class CH", query().with_byte(25, 3), Code::Refused),
        ("AXFR", Query::new("api.test", AXFR), Code::Refused),
        ("IXFR", appended(Query::new("api.test", IXFR).with_byte(9, 1), &soa), Code::Refused),
        ("NOTIFY", Query::new("api.test", SOA).with_byte(2, 4 << 3), Code::NotImplemented),
        ("UPDATE", Query::new("api.test", SOA).with_byte(2, 5 << 3), Code::NotImplemented),
        ("EDNS version 1", query().opt(1232, 1, 0, &[0xff]), Code::BadVersion),
        ("unknown option and flag", query().opt(1232, 0, 0x40, &[0xfd, 0xe9, 0, 1, 7]), Code::NoError),
        ("longest name", long(52), Code::NxDomain),
        ("name too long", long(53), Code::FormErr),
        ("pointer in the question", query().with_byte(12, 0xc0), Code::FormErr),
        ("no question", Query(vec![0; 12]), Code::FormErr),
        ("two questions", query().with_byte(5, 2), Code::FormErr),
        ("question for OPT", Query::new("api.test", OPT), Code::FormErr),
        ("trailing byte", appended(query(), &[0]), Code::FormErr),
        ("two OPT records", query().dnssec().dnssec(), Code::FormErr),
        ("cut option", query().opt(1232, 0, 0, &[0, 10, 0, 8, 1]), Code::FormErr),
        ("two subnets", query().opt(1232, 0, 0, &subnet.repeat(2)), Code::FormErr),
        ("spare bit", query().subnet(&[0, 1, 23, 0, 10, 0, 1]), Code::FormErr),
        ("spare byte", query().subnet(&[0, 1, 16, 0, 10, 0, 0]), Code::FormErr),
        ("missing byte", query().subnet(&[0, 1, 24, 0, 10, 0]), Code::FormErr),
        ("prefix too long", query().subnet(&[0, 1, 33, 0, 10, 0, 0, 0, 0]), Code::FormErr),
        ("scope in a query", query().subnet(&[0, 1, 8, 8, 10]), Code::FormErr),
        ("unknown family", query().subnet(&[0, 3, 8, 0, 10]), Code::FormErr),
    ];
    for (case, query, code) in cases {
        let client = [10, 0, 0, 1].into();
        let outcome = respond(&WORLD.catalog, &query.0, client, Transport::Udp, 0, &mut Vec::new());
        assert_eq!(outcome.unwrap().code, code, "{case}");
        let response = WORLD.ask(&query);
        assert_eq!(u16::from(response.metadata.response_code), code as u16, "{case}");
        assert_eq!(response.metadata.authoritative, matches!(code, Code::NoError | Code::NxDomain), "{case}");
    }
}

fn damaged_query() -> impl Strategy<Value = Vec<u8>> {
    let name = select(&["api.test", "ns.api.test", "c.ns.api.test", "large.api.test"][..]);
    let kind = select(&[A, NS, TXT, RecordType::ANY, RecordType::RRSIG][..]);
    let byte = prop_oneof![0..3u8, any::<u8>()];
    let damage = (vec((any::<Index>(), byte), 0..4), proptest::option::weighted(0.2, any::<Index>()));
    (name, kind, damage).prop_map(|(name, kind, (changes, cut))| {
        let mut bytes = Query::new(name, kind).opt(4096, 0, 0x8000, &[0, 8, 0, 7, 0, 1, 24, 0, 10, 1, 0]).0;
        for (at, byte) in changes {
            *at.get_mut(&mut bytes) = byte;
        }
        bytes.truncate(cut.map_or(usize::MAX, |cut| cut.index(bytes.len())));
        bytes
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(10_000))]

    #[test]
    fn any_message_gets_a_valid_response_or_none(
        query in prop_oneof![4 => damaged_query(), 1 => vec(any::<u8>(), 0..100)],
        random: u32,
    ) {
        let response = WORLD.bytes(&query, Transport::Udp, random);
        prop_assert_eq!(response.is_some(), query.len() >= 12 && query[2] & 0x80 == 0);
        let Some(mut response) = response else { return Ok(()) };
        prop_assert!(response.len() <= 1232 && response[..2] == query[..2]);
        let is_authoritative = response[2] & 0x04 != 0;
        prop_assert!(is_authoritative || response.len() <= query.len(), "an error amplifies");
        prop_assert_eq!(WORLD.bytes(&response, Transport::Udp, random), None);
        // Hickory does not decode unknown opcodes, which a response echoes.
        response[2] &= !0x78;
        let decoded = hickory_proto::op::Message::from_vec(&response);
        prop_assert!(decoded.is_ok(), "{decoded:?}");
    }
}
