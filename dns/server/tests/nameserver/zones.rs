//! Zones with errors.

use nameserver::{RecordData, Signatures, Steered, Variant, Zone};

use crate::world::{data, now, record, steered, variant};

#[test]
fn bad_record_is_rejected_with_its_reason() {
    let address = || RecordData::A([192, 0, 2, 1].into());
    let https = |priority, alpn: &str| RecordData::Https {
        priority,
        target: ".".into(),
        alpn: vec![alpn.into()],
        port: None,
    };
    for (name, content, reason) in [
        ("*.api.test", address(), "wildcards"),
        ("Big.api.test", address(), "lower-case"),
        ("api.test.", address(), "1 to 63"),
        (&format!("{}.api.test", "x".repeat(64)), address(), "1 to 63"),
        (&format!("{}api.test", "x.".repeat(123)), address(), "253"),
        ("xapi.test", address(), "outside the zone"),
        ("eu.api.test", address(), "it is steered"),
        ("eu.api.test", RecordData::Ns("ns.test".into()), "only supported at the origin"),
        ("api.test", RecordData::Txt("x".repeat(70_000)), "do not fit"),
        ("api.test", RecordData::Caa { flags: 0, tag: String::new(), value: String::new() }, "CAA tag"),
        ("api.test", https(0, "h2"), "alias"),
        ("api.test", https(1, ""), "ALPN"),
    ] {
        let mut data = data(0);
        data.records.push(record(name, content));
        let error = Zone::build(&data, &mut Signatures::default(), now()).err().unwrap().to_string();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn bad_steering_is_rejected_with_its_reason() {
    let with = |variants| steered("x.api.test", vec![variants]);
    for (bad, reason) in [
        (with(vec![]), "no variants"),
        (with(vec![Variant { weight: 1, addresses: vec![] }]), "no addresses"),
        (Steered { v6: vec![vec![variant(1, 1)]], ..with(vec![variant(1, 1)]) }, "other family"),
    ] {
        let mut data = data(0);
        data.steered.push(bad);
        let error = Zone::build(&data, &mut Signatures::default(), now()).err().unwrap().to_string();
        assert!(error.contains(reason), "{error}");
    }
}
