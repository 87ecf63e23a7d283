//! DNS queries, against a signed zone.

#![no_main]

use std::net::IpAddr;
use std::sync::{Arc, LazyLock};
use std::time::SystemTime;

use libfuzzer_sys::fuzz_target;
use nameserver::{
    Catalog, Key, Locate, Record, RecordData, Signatures, Steered, Transport, Variant, Zone, ZoneData,
    respond,
};

/// Names of single letters, which the fuzzer finds quickly.
static CATALOG: LazyLock<Catalog> = LazyLock::new(|| {
    let record = |name: &str, data| Record { name: name.into(), ttl_seconds: 60, data };
    let area = |host| vec![Variant { weight: 1, addresses: vec![[192, 0, 2, host].into()] }];
    let key = Key::generate().and_then(|key| Key::from_pkcs8(&key)).expect("a new key");
    let data = ZoneData {
        origin: "a".into(),
        serial: 1,
        negative_ttl_seconds: 60,
        records: vec![
            record("a", RecordData::Ns("c.b.a".into())),
            record("c.b.a", RecordData::A([192, 0, 2, 53].into())),
            record("d.a", RecordData::Txt("x".repeat(1000))),
        ],
        steered: vec![Steered {
            name: "a".into(),
            ttl_seconds: 15,
            v4: vec![area(1), area(2)],
            v6: Vec::new(),
        }],
        keys: vec![Arc::new(key)],
    };
    let zone = Zone::build(&data, &mut Signatures::default(), SystemTime::now()).expect("a valid zone");
    let locate: Locate = Arc::new(|client: IpAddr| (client.is_ipv6().into(), 24));
    Catalog::new(vec![(Arc::new(zone), locate)])
});

fuzz_target!(|query: &[u8]| {
    let (client, mut response) = ([192, 0, 2, 9].into(), Vec::new());
    for (transport, bytes_max) in [(Transport::Udp, 1232), (Transport::Tcp, 65_535)] {
        if respond(&CATALOG, query, client, transport, 0, &mut response).is_some() {
            assert!(response.len() <= bytes_max && response[..2] == query[..2]);
            assert!(respond(&CATALOG, &response, client, transport, 0, &mut Vec::new()).is_none());
        }
    }
});
