//! Signatures verify, proofs prove, and both are made again when they should be.

use std::sync::Arc;
use std::time::Duration;

use delegation::NewKey;
use hickory_proto::dnssec::rdata::{DNSKEY, DNSSECRData};
use hickory_proto::dnssec::{DigestType, Verifier};
use hickory_proto::rr::RecordType::{self, A, AAAA, CAA, HTTPS, NS, NSEC, RRSIG, SOA, TXT};
use hickory_proto::rr::{DNSClass, Name, RData, Record};
use nameserver::{Key, Signatures, Zone, ZoneData};

use crate::world::{Query, World, data, now};

fn keys(world: &World) -> Vec<DNSKEY> {
    let answers = world.ask(&Query::new("api.test", RecordType::DNSKEY)).answers;
    let key = |record: Record| match record.data {
        RData::DNSSEC(DNSSECRData::DNSKEY(key)) => key,
        other => panic!("{other} is not a key"),
    };
    answers.into_iter().map(key).collect()
}

fn is_signed(set: &Record, section: &[Record], key: &DNSKEY) -> bool {
    section.iter().any(|record| match &record.data {
        RData::DNSSEC(DNSSECRData::RRSIG(signature)) => {
            signature.input().type_covered == set.record_type()
                && signature.input().key_tag == key.calculate_key_tag().unwrap()
                && key.verify_rrsig(&set.name, DNSClass::IN, signature, section.iter()).is_ok()
        }
        _ => false,
    })
}

#[test]
fn every_key_signs_every_set() {
    let world = World::new(2);
    let keys = keys(&world);
    assert_eq!(keys.len(), 2);
    for name in ["api.test", "twice.api.test", "ns.api.test", "medium.api.test", "x.eu.api.test"] {
        for kind in
            [A, AAAA, NS, SOA, TXT, CAA, HTTPS, NSEC, RecordType::DNSKEY, RecordType::DS, RecordType::ANY]
        {
            let response = world.ask(&Query::new(name, kind).dnssec());
            assert!(response.all_sections().count() >= 3, "{name} {kind}");
            for section in [&response.answers, &response.authorities, &response.additionals] {
                for set in section.iter().filter(|record| record.record_type() != RRSIG) {
                    assert!(keys.iter().all(|key| is_signed(set, section, key)), "{name} {kind}: {set}");
                }
            }
        }
    }
    let signatures = world.ask(&Query::new("api.test", RRSIG)).answers;
    assert_eq!(signatures.iter().map(Record::record_type).collect::<Vec<_>>(), [RRSIG, RRSIG]);
}

#[test]
fn denials_carry_the_right_proofs() {
    const APEX: &str = "@ _empty.deep.down A NS SOA RRSIG NSEC DNSKEY HTTPS CAA";
    const EU: &str = "eu large A RRSIG NSEC";
    const MEDIUM: &str = "medium b.ns TXT RRSIG NSEC";
    const SERVER: &str = "b.ns twice A AAAA RRSIG NSEC";
    let world = World::new(1);
    let cases: &[(&str, &[&str])] = &[
        ("eu", &[EU]),
        ("ns", &[MEDIUM]),
        ("deep.down", &[APEX]),
        ("a", &[APEX]),
        ("*", &[APEX]),
        ("f", &[EU, APEX]),
        ("x.y.eu", &[EU]),
        ("eu\0", &[EU, APEX]),
        ("a.ns", &[MEDIUM]),
        ("c.ns", &[SERVER, MEDIUM]),
        ("ns-", &[SERVER, APEX]),
        ("zz", &["twice @ A RRSIG NSEC", APEX]),
    ];
    let short = |name: &Name| name.to_ascii().replace(".api.test.", "").replace("api.test.", "@");
    for (name, expected) in cases {
        let response = world.ask(&Query::new(&format!("{name}.api.test"), AAAA).dnssec());
        let proofs = response.authorities.iter().filter_map(|record| {
            let RData::DNSSEC(DNSSECRData::NSEC(nsec)) = &record.data else { return None };
            let kinds: Vec<String> = nsec.type_bit_maps().map(|kind| kind.to_string()).collect();
            Some(format!("{} {} {}", short(&record.name), short(nsec.next_domain_name()), kinds.join(" ")))
        });
        assert_eq!(proofs.collect::<Vec<_>>(), *expected, "{name}");
    }
    assert_eq!(world.ask(&Query::new("f.api.test", A)).authorities.len(), 1, "proofs were not asked for");
}

#[test]
fn ds_matches_the_published_key() {
    let new = NewKey::generate("api.test").unwrap();
    let data = ZoneData { keys: vec![Arc::new(Key::from_pkcs8(&new.document).unwrap())], ..data(0) };
    let key =
        keys(&World::with_zones([Zone::build(&data, &mut Signatures::default(), now()).unwrap()])).remove(0);
    let digest = key.to_digest(&"api.test.".parse().unwrap(), DigestType::SHA256).unwrap();
    let digest: String = digest.as_ref().iter().map(|byte| format!("{byte:02X}")).collect();
    assert_eq!(new.tag, key.calculate_key_tag().unwrap());
    assert_eq!(new.ds, format!("{} 13 2 {digest}", new.tag));
}

#[test]
fn signatures_are_kept_until_half_their_life_is_over() {
    const DAY: Duration = Duration::from_secs(24 * 60 * 60);
    let (mut data, mut cache) = (data(1), Signatures::default());
    let mut expiry_day = |data: &ZoneData, day: u32| {
        let until = Zone::build(data, &mut cache, now() + DAY * day).unwrap().signed_until().unwrap();
        until.duration_since(now()).unwrap().as_secs() / DAY.as_secs()
    };
    assert_eq!(expiry_day(&data, 0), 14);
    data.steered[0].v4[0][0].weight += 1;
    assert_eq!(expiry_day(&data, 6), 14);
    assert_eq!(expiry_day(&data, 7), 21);
    assert_eq!(expiry_day(&data, 2), 16, "the clock was set back");
    let with_other_key = ZoneData { keys: crate::world::data(1).keys, ..data.clone() };
    assert_eq!(expiry_day(&with_other_key, 3), 17);
    assert_eq!(expiry_day(&data, 4), 18, "unused signatures were kept");
}
