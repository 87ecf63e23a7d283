use super::*;
use crate::hold::tests::{carrying, event};
use crate::response::CheckedResponse;
use crate::rules::{CompiledRules, from_json};
use crate::search::tests::{READY, json_value, masked_text, rough_rules};
use proptest::prelude::*;
use serde_json::json;

/// The choice of each event that the client gets, and the rule that has ended them.
fn relayed(rules: &CompiledRules, events: &[Vec<u8>]) -> (Vec<Value>, Option<String>) {
    let mut response = CheckedResponse::new(true, 2, false, Some(Placeholders::default()));
    let mut sent = Vec::new();
    for event in events.iter().map(Some).chain([None]) {
        response.incoming.push(event.map_or(&[], |it| it), ()).unwrap();
        match response.search(
            &Vec::from_iter(&rules.blocking),
            &Vec::from_iter(&rules.masking),
            event.is_none(),
        ) {
            Err(Halt::Blocked(rule)) => return (sent, Some(rule.name.clone())),
            other => other.unwrap(),
        }
        let (events, _) = response.outgoing().release();
        sent.extend(
            openai::sse::split_events(&events).map(|it| parse(&it[5..]).unwrap()["choices"][0].clone()),
        );
    }
    assert_eq!(sent.len(), events.len());
    (sent, None)
}

fn joined(choices: &[Value], path: &str) -> String {
    choices.iter().filter_map(|choice| choice.pointer(path)?.as_str()).collect()
}

pub(crate) fn streamed(rules: &CompiledRules, way: usize, parts: &[&str]) -> String {
    let events = Vec::from_iter(parts.iter().map(|part| carrying(way, 0, part)));
    joined(&relayed(rules, &events).0, PATHS[way])
}

const PATHS: [&str; 6] = [
    "/delta/content",
    "/delta/reasoning_content",
    "/delta/tool_calls/0/function/arguments",
    "/logprobs/content/0/token",
    "/delta/content/0/text",
    "/text",
];

#[test]
fn no_field_has_a_part_of_a_value() {
    let card = "\\u0034111\u{200b}111111111111";
    for (at, _) in card.char_indices().skip(1) {
        let (one, other) = card.split_at(at);
        for (way, path) in PATHS.into_iter().enumerate() {
            // Another choice has a word between the two halves.
            let (sent, _) =
                relayed(&READY, &[carrying(way, 0, one), carrying(way, 1, "!"), carrying(way, 0, other)]);
            assert_eq!(joined(&sent, path), if way == 3 { "!" } else { "[CARD_1]!" });
            assert!(!Value::from(sent).to_string().contains("11"), "{way} {at}");
        }
        let alternating = [carrying(0, 0, one), carrying(1, 0, "hm"), carrying(0, 0, other)];
        assert_eq!(joined(&relayed(&READY, &alternating).0, PATHS[0]), "[CARD_1]");
        let thinking = event(json!({"delta": {"thinking": other}, "token_ids": [11]}));
        for events in [[carrying(4, 0, one), carrying(0, 0, other)], [carrying(1, 0, one), thinking]] {
            assert!(!Value::from(relayed(&READY, &events).0).to_string().contains("11"), "{at}");
        }
    }
    let (sent, _) = relayed(&READY, &[carrying(1, 0, "[EMAIL_1] a@b.org"), carrying(0, 0, "Hello a@b.org")]);
    assert_eq!([1, 0].map(|way| joined(&sent, PATHS[way])), ["[EMAIL_1] [EMAIL_2]", "Hello [EMAIL_2]"]);
}

#[test]
fn a_call_that_loses_its_index_is_still_one_text() {
    for lost in [json!({}), json!({"index": null}), json!({"index": -1}), json!({"id": "b"})] {
        let pieces = [
            (json!({"index": 1, "id": "b"}), "[\"4111"),
            (lost, "11111111"),
            (json!({"index": 1}), "1111\"]"),
        ];
        let events = pieces.map(|(mut call, arguments)| {
            call["function"] = json!({"arguments": arguments});
            event(json!({"delta": {"tool_calls": [call]}}))
        });
        assert_eq!(joined(&relayed(&READY, &events).0, PATHS[2]), r#"["[CARD_1]"]"#);
    }
}

#[test]
fn calls_are_read_as_clients_put_them_together() {
    let piece = |index: Option<u64>, id: Option<&str>, arguments: &str| json!({"index": index, "id": id, "function": {"name": id.map(|_| "f"), "arguments": arguments}});
    let [head, tail, other] = [r#"{"a":"AKIAIOSFOD"#, r#"NN7EXAMPLE"}"#, r#"{"b":"#];
    let [a, b] = ["a", "b"].map(Some);
    let blocking = crate::rules::from_json(json!([{"name": "secrets", "action": "block"}]));
    for chunks in [
        json!([
            [piece(None, a, head), piece(None, b, other)],
            [piece(None, None, tail), piece(None, None, "1}")]
        ]),
        json!([[piece(None, a, head)], [piece(None, b, other)], [piece(None, a, tail)]]),
        json!([[piece(Some(0), a, head)], [piece(Some(0), b, other)], [piece(Some(0), a, tail)]]),
        json!([[piece(Some(0), a, head)], [piece(Some(1), a, other)], [piece(Some(0), a, tail)]]),
        json!([[piece(Some(0), b, "{}")], [piece(None, a, head)], [piece(Some(1), None, tail)]]),
        json!([[piece(None, a, head)], [piece(None, b, tail)]]),
    ] {
        let events = Vec::from_iter(
            chunks.as_array().unwrap().iter().map(|it| event(json!({"delta": {"tool_calls": it}}))),
        );
        let sent = Value::from(relayed(&READY, &events).0).to_string();
        assert!(sent.contains("[AWS_KEY_1]") && !sent.contains("AKIA") && !sent.contains("NN7"), "{sent}");
        assert!(relayed(&blocking, &events).1.is_some(), "{chunks}");
    }
}

#[test]
fn thoughts_with_a_mask_lose_their_signature() {
    for (text, shown, signature) in
        [("it is 4111111111111111", "it is [CARD_1]", ""), ("[CARD_1]", "[CARD_1]", "AA")]
    {
        let details = [json!({"text": text}), json!({"signature": "AA", "text": text})];
        let (sent, _) =
            relayed(&READY, &details.map(|it| event(json!({"delta": {"reasoning_details": [it]}}))));
        let got =
            ["text", "signature"].map(|key| joined(&sent, &format!("/delta/reasoning_details/0/{key}")));
        assert_eq!(got, [&shown.repeat(2), signature]);
    }
}

#[test]
fn a_block_under_a_mask_and_an_endless_match_end_the_response() {
    let rules =
        from_json(json!([{"name": "key", "pattern": r"key=\S+", "action": "mask"}, {"name": "card"}]));
    let ended = |first, more: &str, count| {
        relayed(&rules, &[vec![carrying(0, 0, first)], vec![carrying(0, 0, more); count]].concat())
    };
    assert_eq!(ended("key=4111", "1111", 3), (Vec::new(), Some("card".to_owned())));
    assert_eq!(ended("key=", &"a".repeat(100), 90), (Vec::new(), Some("key".to_owned())));
    for (start, rule) in
        [("-----BEGIN PGP PRIVATE KEY BLOCK-----\nVersion: 1\n\n", "private-key"), ("eyJa.eyJ", "jwt")]
    {
        let line = "aB3d".repeat(16) + if rule == "jwt" { "" } else { "\n" };
        let events = [vec![carrying(0, 0, start)], vec![carrying(0, 0, &line); 200]].concat();
        assert_eq!(relayed(&READY, &events), (Vec::new(), Some(rule.to_owned())));
    }
    let word = "a".repeat(100);
    assert_eq!(streamed(&READY, 0, &[word.as_str(); 300]), word.repeat(300));
}

proptest! {
    #[test]
    fn a_stream_is_masked_like_its_whole_text(
        text in prop_oneof![json_value().prop_map(|it| it.to_string()), r#"(a|b|n|1|é| |"|\\|u0061|\u{200b}|\[X_1\]){1,20}"#],
        rules: usize,
        mut splits: u64,
    ) {
        let rules = rough_rules(rules);
        let parts = Vec::from_iter(text.split_inclusive(|_| {
            splits = splits.rotate_left(1);
            splits % 2 == 0
        }));
        for (way, key) in [(0, "content"), (2, "arguments")] {
            prop_assert_eq!(streamed(rules, way, &parts), masked_text(rules, key, &text), "{:?}", parts);
        }
    }
}
