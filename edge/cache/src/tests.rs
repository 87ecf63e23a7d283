use super::*;
use chat::Recording;
use embeddings::Inputs;
use openai::RequestView;
use proptest::prelude::*;
use serde_json::{Value, from_str, json};

fn key(body: &str) -> Option<Key> {
    chat::key(body.as_bytes(), &RequestView::parse(body.as_bytes()).ok()?)
}

fn chunk(delta: Value, finish_reason: Value) -> String {
    let choice = json!({"index": 0, "delta": delta, "logprobs": null, "finish_reason": finish_reason});
    format!("data: {}\n\n", json!({"id": "old", "created": 1, "model": "m", "choices": [choice]}))
}

fn recorded(events: &str) -> Option<chat::Entry> {
    let mut recording = Recording::default();
    events.as_bytes().chunks(7).for_each(|piece| recording.add_events(piece));
    recording.finish(3, 4)
}

#[test]
fn only_requests_that_would_get_the_same_response_have_a_key() {
    let key = |fields: &str| key(&format!(r#"{{"model":"m","messages":[]{fields}}}"#));
    for fields in [r#","temperature":0.0"#, r#","seed":7,"temperature":1"#] {
        assert!(key(fields).is_some(), "{fields}");
    }
    for fields in [
        "",
        r#","temperature":0.1"#,
        r#","seed":-1"#,
        r#","seed":7,"n":2"#,
        r#","temperature":1,"temperature":0"#,
    ] {
        assert_eq!(key(fields), None, "{fields}");
    }
    assert_eq!(
        key(r#","seed":7"#),
        key(r#","stream":true,"seed":7,"stream_options":{"include_usage":true}"#)
    );
    assert_ne!(key(r#","seed":7,"a":1,"a":2"#), key(r#","seed":7,"a":3,"a":2"#));
    let many = String::from_iter((0..600).map(|at| format!(r#","f{at}":1"#)));
    assert_eq!(key(&format!(r#","seed":7{many}"#)), None);
}

#[test]
fn one_entry_serves_a_stream_and_a_whole_response() {
    let call = |index, function: Value| json!({"tool_calls": [{"index": index, "type": "function", "function": function}]});
    let deltas = [
        json!({"role": "assistant", "content": "", "reasoning": "Hm"}),
        json!({"role": "assistant", "reasoning": "m.", "vendor": {"signature": "s"}}),
        call(0, json!({"name": "f", "arguments": "{"})),
        call(1, json!({"name": "g", "arguments": "[]"})),
        call(0, json!({"arguments": "}"})),
    ];
    let events = String::from_iter(deltas.map(|delta| chunk(delta, Value::Null)))
        + &chunk(json!({}), json!("tool_calls"));
    let entry = recorded(&events).unwrap();
    let calls = [("f", "{}"), ("g", "[]")].map(
        |(name, arguments)| json!({"type": "function", "function": {"name": name, "arguments": arguments}}),
    );
    let message = json!({"role": "assistant", "content": null, "reasoning": "Hmm.", "vendor": {"signature": "s"}, "tool_calls": calls});
    let whole = |entry: &chat::Entry| from_str::<Value>(&entry.whole("new", 2)).unwrap();
    let choice = json!({"index": 0, "message": message, "logprobs": null, "finish_reason": "tool_calls"});
    assert_eq!(whole(&entry)["choices"], json!([choice]));
    assert_eq!(
        (&whole(&entry)["id"], &whole(&entry)["usage"]["total_tokens"]),
        (&json!("chatcmpl-new"), &json!(7))
    );

    let mut from_whole = Recording::default();
    from_whole.add(entry.whole("other", 3).as_bytes());
    let replayed = recorded(&from_whole.finish(0, 0).unwrap().events("third", 4, true)).unwrap();
    assert_eq!(whole(&replayed), whole(&entry));
}

#[test]
fn calls_with_one_index_and_different_ids_stay_apart() {
    let call =
        |id, arguments| json!({"tool_calls": [{"index": 0, "id": id, "function": {"arguments": arguments}}]});
    let deltas = [call("a", "{}"), call("b", "["), call("", "]")];
    let events = String::from_iter(deltas.map(|delta| chunk(delta, json!("tool_calls"))));
    let whole: Value = from_str(&recorded(&events).unwrap().whole("id", 1)).unwrap();
    let calls = [("a", "{}"), ("b", "[]")].map(|(id, it)| json!({"id": id, "function": {"arguments": it}}));
    assert_eq!(whole["choices"][0]["message"]["tool_calls"], json!(calls));
}

#[test]
fn a_response_that_is_incomplete_filtered_or_large_is_not_stored() {
    let (text, end) = (chunk(json!({"content": "a"}), Value::Null), |reason| chunk(json!({}), json!(reason)));
    assert!(recorded(&(text.clone() + &end("length"))).is_some());
    let long = chunk(json!({"content": "a".repeat(100_000)}), Value::Null).repeat(11);
    for rest in [
        String::new(),
        end("content_filter"),
        end("abort"),
        chunk(json!({"content": [{"type": "text", "text": "b"}]}), json!("stop")),
        end("stop") + "data: {\"error\":{}}\n\n",
        long + &end("stop"),
    ] {
        assert_eq!(recorded(&(text.clone() + &rest)), None);
    }
}

#[test]
fn each_input_of_embeddings_has_its_own_key_and_its_share_of_the_tokens() {
    let read = |body: &Value| Inputs::read(Scope::default(), body.to_string().as_bytes());
    let keys = |body: Value| read(&body).map(|inputs| inputs.keys);
    let body = json!({"model": "m", "input": ["a", "bbbbbbb", [1, 2]], "user": "u"});
    let inputs = read(&body).unwrap();
    assert_eq!(keys(json!({"model": "m", "input": "a", "user": "u"})).unwrap(), inputs.keys[..1]);
    assert_eq!(keys(json!({"model": "m", "input": [1, 2], "user": "u"})).unwrap(), inputs.keys[2..]);
    assert_ne!(
        keys(json!({"model": "m", "input": "a", "user": "u", "encoding_format": "base64"})).unwrap(),
        inputs.keys[..1]
    );
    for odd in [
        json!({"input": []}),
        json!({"input": "a", "Input": "b"}),
        json!({"input": [{"text": "a"}]}),
        json!({"input": 1}),
    ] {
        assert_eq!(keys(odd), None);
    }

    let request: Value =
        serde_json::from_slice(&inputs.request_for(body.to_string().as_bytes(), &[0, 1])).unwrap();
    assert_eq!(request, json!({"model": "m", "input": ["a", "bbbbbbb"], "user": "u"}));
    let split = |indexes: &[u8]| {
        let data = Vec::from_iter(indexes.iter().map(|index| json!({"index": index, "embedding": [index]})));
        inputs.split(&[0, 1], json!({"model": "m", "data": data}).to_string().as_bytes(), 9)
    };
    assert!(split(&[0]).is_none() && split(&[1, 1]).is_none() && split(&[0, 1, 2]).is_none());
    let vectors = split(&[1, 0]).unwrap();
    assert_eq!([vectors[0].tokens, vectors[1].tokens], [2, 7]);
    let response: Value = from_str(&embeddings::response(&[&vectors[1], &vectors[0]])).unwrap();
    let data = [(0, 1), (1, 0)]
        .map(|(index, was)| json!({"object": "embedding", "index": index, "embedding": [was]}));
    assert_eq!(
        response,
        json!({"object": "list", "model": "m", "data": data, "usage": {"prompt_tokens": 9, "total_tokens": 9}})
    );
}

#[test]
fn the_strictest_directive_counts() {
    for (header, age_max, may_store) in [
        ("private", Some(Duration::MAX), true),
        ("max-age=60, MAX-AGE=5", Some(Duration::from_secs(5)), true),
        ("No-Cache,max-age=60", None, true),
        ("max-age=soon", None, true),
        ("no-store", None, false),
    ] {
        assert_eq!(Directives::parse(header.as_bytes()), Directives { age_max, may_store }, "{header}");
    }
}

fn any_json() -> impl Strategy<Value = Value> {
    let leaf =
        prop_oneof![Just(Value::Null), (0..3).prop_map(Value::from), "[ab]{0,2}".prop_map(Value::from)];
    leaf.prop_recursive(3, 8, 3, |inner| {
        let object = prop::collection::btree_map("index|stream|tool_calls|a", inner.clone(), 0..3)
            .prop_map(|it| json!(it));
        prop_oneof![prop::collection::vec(inner, 0..3).prop_map(Value::from), object]
    })
}

proptest! {
    #[test]
    fn a_change_of_any_field_misses(name in "messages|tools|user|cache_salt|Stream|[a-z_]{1,3}", one in any_json(), other in any_json()) {
        let with = |value: &Value| {
            let mut body = json!({"model": "m", "seed": 1, "messages": [[]], "tools": [[]]});
            body[&name] = value.clone();
            key(&body.to_string())
        };
        prop_assert!(with(&one).is_none() || (with(&one) == with(&other)) == (one == other));
    }

    #[test]
    fn any_deltas_make_valid_json_or_no_entry(one in any_json(), other in any_json()) {
        if let Some(entry) = recorded(&(chunk(one, Value::Null) + &chunk(other, json!("stop")))) {
            prop_assert!(from_str::<Value>(&entry.whole("id", 1)).is_ok());
        }
    }
}
