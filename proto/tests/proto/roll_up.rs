//! Roll-ups and their responses survive conversion, and errors name the malformed field.

use crate::wire::name;
use proptest::prelude::*;
use prost::Message;
use proto::v1;
use types::roll_up::{Dimension, EdgeId, LogId, Mode, RollUp, RollUpRefusal, RolledUp, Sums, UsageLine};
use types::{KeyId, ModelVersion};

fn sums() -> impl Strategy<Value = Sums> {
    any::<[u64; 7]>().prop_map(
        |[requests, prompt, cached, completion, cost_nanos, unpriced_requests, saved_tokens]| Sums {
            requests,
            prompt_tokens: prompt,
            cached_tokens: cached,
            completion_tokens: completion,
            cost_nanos,
            unpriced_requests,
            saved_tokens,
        },
    )
}

fn edge() -> impl Strategy<Value = EdgeId> {
    (name(), name()).prop_map(|(region, name)| EdgeId { region, name })
}

fn line() -> impl Strategy<Value = UsageLine> {
    (name(), any::<[u8; 10]>(), name(), any::<[u8; 32]>(), name(), any::<u32>(), sums()).prop_map(
        |(tenant, key, model, version, region, hour, sums)| UsageLine {
            tenant,
            key: KeyId::from_random(key),
            model,
            version: ModelVersion::from_digest(version),
            region,
            hour,
            mode: Mode::ALL[hour as usize % 3],
            user: (hour % 2 == 0).then(|| types::UserId(u64::from(hour).to_be_bytes())),
            sums,
        },
    )
}

fn response() -> impl Strategy<Value = RolledUp> {
    let refusal = prop_oneof![
        any::<String>().prop_map(RollUpRefusal::Malformed),
        edge().prop_map(RollUpRefusal::OtherEdge),
        any::<u64>().prop_map(|most| RollUpRefusal::TooManyLines { most }),
        any::<u64>().prop_map(|most| RollUpRefusal::TooManyLogs { most }),
        any::<u64>().prop_map(|most| RollUpRefusal::Full { most }),
        any::<u32>().prop_map(|oldest| RollUpRefusal::TooOld { oldest }),
        any::<u32>().prop_map(|newest| RollUpRefusal::Ahead { newest }),
    ];
    prop_oneof![
        any::<u64>().prop_map(|last| RolledUp::Applied { last }),
        any::<u64>().prop_map(|last| RolledUp::Repeated { last }),
        any::<u64>().prop_map(|next| RolledUp::Expected { next }),
        refusal.prop_map(RolledUp::Refused),
    ]
}

proptest! {
    #[test]
    fn roll_ups_and_responses_round_trip(
        (log, edge, first, last) in (any::<[u8; 16]>(), edge(), any::<u64>(), any::<u64>()),
        lines in prop::collection::vec(line(), 0..4),
        response in response(),
    ) {
        let roll_up = RollUp { log: LogId(log), edge, first, last, lines };
        prop_assert_eq!(RollUp::try_from(v1::RollUpRequest::from(&roll_up)).unwrap(), roll_up);
        prop_assert_eq!(RolledUp::try_from(v1::RollUpReply::from(&response)).unwrap(), response);
    }

    #[test]
    fn conversion_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        if let Ok(wire) = v1::RollUpRequest::decode(bytes.as_slice()) {
            let _ = RollUp::try_from(wire);
        }
    }
}

#[test]
fn malformed_fields_are_named() {
    let good = || v1::RollUpRequest {
        log: vec![1; 16].into(),
        edge: "us-east/e1".to_owned(),
        first: 1,
        last: 1,
        lines: vec![v1::UsageLine {
            mode: String::new(),
            user: Vec::new().into(),
            tenant: "acme".to_owned(),
            key: "a".repeat(16),
            model: "m".to_owned(),
            version: vec![1; 32].into(),
            region: "us-east".to_owned(),
            hour: 1,
            sums: Some(v1::UsageSums::default()),
        }],
    };
    RollUp::try_from(good()).unwrap();
    let with = |change: fn(&mut v1::RollUpRequest)| {
        let mut wire = good();
        change(&mut wire);
        RollUp::try_from(wire).unwrap_err().field
    };
    assert_eq!(with(|wire| wire.log = vec![1; 15].into()), "log");
    assert_eq!(with(|wire| wire.edge = "e1".to_owned()), "edge");
    assert_eq!(with(|wire| wire.edge.clear()), "edge");
    assert_eq!(with(|wire| wire.lines[0].tenant = "a b".to_owned()), "lines[0].tenant");
    assert_eq!(with(|wire| wire.lines[0].key.clear()), "lines[0].key");
    assert_eq!(with(|wire| wire.lines[0].model = "\n".to_owned()), "lines[0].model");
    assert_eq!(with(|wire| wire.lines[0].version = vec![1; 31].into()), "lines[0].version");
    assert_eq!(with(|wire| wire.lines[0].region = "1".to_owned()), "lines[0].region");
    assert_eq!(with(|wire| wire.lines[0].sums = None), "lines[0].sums");
    assert_eq!(RolledUp::try_from(v1::RollUpReply::default()).unwrap_err().field, "outcome");
    let refused = v1::roll_up_reply::Outcome::Refused(v1::RollUpRefusal::default());
    assert!(RolledUp::try_from(v1::RollUpReply { outcome: Some(refused) }).is_err());
    assert!(Dimension::try_from(v1::UsageDimension::Unspecified).is_err());
}
