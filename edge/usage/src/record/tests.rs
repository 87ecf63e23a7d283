use super::*;
use proptest::prelude::*;
use types::PerMillion;

/// Every field has its maximum length.
pub(crate) fn longest() -> Record {
    let (label, tenant) = (format!("a{}", "z".repeat(31)), "Z".repeat(64));
    Record {
        id: RequestId::from_random([0xff; 16]),
        tenant: tenant.parse().unwrap(),
        key: KeyId::from_random([0xff; 10]),
        model: "M".repeat(128).parse().unwrap(),
        version: ModelVersion::from_digest([0xff; 32]),
        edge: format!("{label}/{label}").parse().unwrap(),
        region: Some(label.parse().unwrap()),
        class: Priority::Interactive,
        started_unix_ms: UnixMs(u64::MAX),
        first_token_ms: Some(u64::MAX),
        ended_ms: u64::MAX,
        prompt_tokens: u64::MAX,
        cached_tokens: u64::MAX,
        completion_tokens: u64::MAX,
        outcome: Outcome::EdgeLost,
        resumed: u32::MAX,
        price: Some(Price {
            input: PerMillion(u64::MAX),
            cached_input: PerMillion(u64::MAX),
            output: PerMillion(u64::MAX),
        }),
        witness: Some(u64::MAX),
        subject: Some(types::SubjectId([255; 16])),
        saved_tokens: Some(u64::MAX),
        user: Some(types::UserId([255; 8])),
        response: Some(RequestId::from_random([255; 16])),
        batch: Some(RequestId::from_random([255; 16])),
    }
}

/// A typical record.
pub(crate) fn usual(id: u64) -> Record {
    let mut bytes = [7; 16];
    bytes[..8].copy_from_slice(&id.to_be_bytes());
    Record {
        id: RequestId::from_random(bytes),
        tenant: "acme".parse().unwrap(),
        key: KeyId::from_random([1; 10]),
        model: "house/small".parse().unwrap(),
        version: ModelVersion::from_digest([9; 32]),
        edge: "us-east/edge-1".parse().unwrap(),
        region: Some("eu-west".parse().unwrap()),
        class: Priority::Standard,
        started_unix_ms: UnixMs(1_795_000_000_000),
        first_token_ms: Some(180),
        ended_ms: 5_200,
        prompt_tokens: 812,
        cached_tokens: 512,
        completion_tokens: 256,
        outcome: Outcome::Complete,
        resumed: 0,
        price: Some(price()),
        witness: Some(256),
        subject: None,
        saved_tokens: None,
        user: None,
        response: None,
        batch: None,
    }
}

pub(crate) fn price() -> Price {
    Price {
        input: PerMillion::from_nanos(500),
        cached_input: PerMillion::from_nanos(50),
        output: PerMillion::from_nanos(1_500),
    }
}

/// Any values, but fixed names.
pub(crate) fn any_record() -> impl Strategy<Value = Record> {
    let numbers = any::<[u64; 5]>();
    let options = any::<(Option<u64>, Option<u64>)>();
    let price = proptest::option::of(any::<(u64, u64, u64)>());
    let others = (0usize..6, any::<u32>(), any::<bool>());
    (numbers, options, price, others).prop_map(|(numbers, options, price, others)| {
        let (outcome, resumed, has_region) = others;
        Record {
            started_unix_ms: UnixMs(numbers[0]),
            ended_ms: numbers[1],
            prompt_tokens: numbers[2],
            cached_tokens: numbers[3],
            completion_tokens: numbers[4],
            first_token_ms: options.0,
            witness: options.1,
            subject: options.1.map(|it| types::SubjectId([it as u8; 16])),
            saved_tokens: options.1,
            user: options.0.map(|it| types::UserId(it.to_be_bytes())),
            response: options.1.map(|it| RequestId::from_random(u128::from(it).to_be_bytes())),
            batch: options.1.map(|it| RequestId::from_random([it as u8; 16])),
            price: price.map(|(input, cached, output)| Price {
                input: PerMillion(input),
                cached_input: PerMillion(cached),
                output: PerMillion(output),
            }),
            outcome: Outcome::ALL[outcome],
            resumed,
            region: has_region.then(|| "ap-south".parse().unwrap()),
            ..usual(numbers[0])
        }
    })
}

proptest! {
    #[test]
    fn records_go_there_and_back(record in any_record()) {
        prop_assert_eq!(Record::decode(&record.encode()).unwrap(), record.clone());
        let json = serde_json::to_string(&record).unwrap();
        prop_assert_eq!(serde_json::from_str::<Record>(&json).unwrap(), record);
    }

    #[test]
    fn no_bytes_panic_the_decoder(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        let _ = Record::decode(&bytes);
    }
}

#[test]
fn json_form_is_stable() {
    let json = serde_json::to_string_pretty(&usual(1)).unwrap();
    let version = "09".repeat(32);
    assert_eq!(
        json,
        format!(
            r#"{{
  "id": "00000000000000010707070707070707",
  "tenant": "acme",
  "key": "aeaqcaibaeaqcaib",
  "model": "house/small",
  "version": "sha256:{version}",
  "edge": "us-east/edge-1",
  "region": "eu-west",
  "class": "standard",
  "started_unix_ms": 1795000000000,
  "first_token_ms": 180,
  "ended_ms": 5200,
  "prompt_tokens": 812,
  "cached_tokens": 512,
  "completion_tokens": 256,
  "outcome": "complete",
  "resumed": 0,
  "price": {{
    "input": "0.5",
    "cached_input": "0.05",
    "output": "1.5"
  }},
  "witness": 256
}}"#
        )
    );
}

#[test]
fn outcomes_have_one_spelling() {
    for outcome in Outcome::ALL {
        assert_eq!(serde_json::to_string(&outcome).unwrap(), format!("{:?}", outcome.as_str()));
    }
}

#[test]
fn unknown_fields_are_ignored() {
    let mut bytes = usual(1).encode();
    // Field 100, a varint with the value 7.
    bytes.extend([0xa0, 0x06, 7]);
    assert_eq!(Record::decode(&bytes), Ok(usual(1)));
}

#[test]
fn costs_are_exact_and_never_wrap() {
    assert_eq!(usual(1).cost_nanos(), Some(300 * 500 + 512 * 50 + 256 * 1_500));
    assert_eq!(longest().cost_nanos(), Some(u64::MAX));
    assert_eq!(Record { price: None, ..usual(1) }.cost_nanos(), None);
}
