//! A server gets its turn back as it gave it, in each dialect.

use super::client::{APIS, Api, Client, call, calls_of, is_plain, outline, says};
use data_encoding::BASE64URL_NOPAD;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The model's message in the chat of the next turn.
fn returned(client: &Client, deltas: &[Value]) -> Value {
    let mut client = client.clone();
    let parts = client.streamed(deltas).unwrap();
    client.run(&parts);
    client.chat()["messages"][1].take()
}

fn piece(index: impl Into<Value>, id: &str, name: &str, arguments: impl Into<Value>) -> Value {
    json!({ "tool_calls": [{ "index": index.into(), "id": id, "function": { "name": name, "arguments": arguments.into() } }] })
}

#[test]
fn ids_are_unique_for_the_client_and_the_servers_own_for_the_server() {
    for api in APIS {
        let (mut client, mut ids) = (Client::new(api), BTreeSet::new());
        for given in ["functions.read:0", "functions.read:0", "a1B2c3D4e", "a1B2c3D4e", "rhumb_0_YQ", "é"] {
            let parts = client.whole(&json!({ "tool_calls": [call(given, "read", "{}"), call(given, "write", "{}"), call("", "read", "{}")] }));
            for (id, ..) in calls_of(&parts) {
                assert!(is_plain(&id) && ids.insert(id.clone()), "{id}");
            }
            client.run(&parts);
            let results = outline(&client.chat());
            let results = &results[results.len() - 3..];
            assert_eq!(results[0], format!("tool {given}: read"));
            assert!(
                results[1].starts_with("tool call_") && results[2].starts_with("tool call_"),
                "{results:?}"
            );
        }
        assert!(ids.contains("a1B2c3D4e"), "an id that suits the client stays as it is");
    }
}

#[test]
fn calls_are_read_in_each_dialect() {
    let none = || Value::Null;
    for (deltas, expected) in [
        (vec![piece(0, "a", "", ""), piece(0, "", "read", r#"{"x":1}"#)], r#"read{"x":1}"#),
        (vec![piece(0, "a", "", r#"{"x":1}"#), piece(0, "", "write", "")], r#"write{"x":1}"#),
        (vec![piece(0, "a", "read", ""), piece(0, "", "_all", " ")], "read_all{}"),
        (vec![piece(0, "a", "inv", ""), piece(0, "", "ented", json!({ "x": 1 }))], r#"invented{"x":1}"#),
        (
            vec![piece(0, "a", "read", r#"{"x":"#), piece(0, "a", "read", "{}"), piece(0, "a", "read", "}")],
            r#"read{"x":{}}"#,
        ),
        (
            vec![piece(0, "a", "read", r#"{"x":"#), piece(0, "b", "", "1}"), piece(0, "c", "", "")],
            r#"read{"x":1}"#,
        ),
        (vec![piece(0, "a", "write", "{}"), piece(0, "", "", r#"{"x":1}"#)], r#"write{"x":1}"#),
        (vec![piece(0, "a", "read", r#"{"x":1}"#), piece(0, "a", "read", r#"{"x":1}"#)], r#"read{"x":1}"#),
        (
            vec![piece(0, "", "read", r#"{"x":1}"#), piece(0, "", "read", r#"{"x":2}"#)],
            r#"read{"x":1} read{"x":2}"#,
        ),
        (vec![piece(none(), "", "write", ""), piece(none(), "", "read", "")], "write{} read{}"),
        (
            vec![piece(0, "a", "read", "{}"), piece(0, "b", "", ""), piece(0, "", "read", "{}")],
            "read{} read{}",
        ),
        (
            vec![
                piece(0, "a", "read", "{"),
                piece(0, "b", "write", "{"),
                piece(0, "a", "", "}"),
                piece(0, "b", "", "}"),
            ],
            "read{} write{}",
        ),
        (vec![piece(2, "b", "write", "{}"), piece(1, "a", "read", "{}")], "read{} write{}"),
    ] {
        for api in APIS {
            let calls = calls_of(&Client::new(api).streamed(&deltas).unwrap());
            let calls: Vec<String> =
                calls.iter().map(|(_, name, arguments)| format!("{name}{arguments}")).collect();
            assert_eq!(calls.join(" "), expected, "{deltas:?}");
        }
    }
    let nameless = Client::new(Api::Messages).streamed(&[piece(0, "a", "", "{}")]);
    assert_eq!(nameless.unwrap_err(), "the server sent a tool call without a name");
}

#[test]
fn arguments_reach_the_client_before_the_end() {
    for (api, name) in APIS.into_iter().flat_map(|api| [(api, "write"), (api, "read"), (api, "invented")]) {
        let chunk = json!({ "choices": [{ "delta": piece(0, "a", name, "{\"early") }] });
        let events = Client::new(api).ask().unwrap().1.events(format!("data: {chunk}\n\n").as_bytes());
        assert!(String::from_utf8(events).unwrap().contains("early"), "{api:?} {name}");
    }
}

#[test]
fn content_may_be_a_list_of_parts() {
    let text = |text: &str| json!({ "type": "text", "text": text });
    let deltas = [
        json!({ "content": [{ "type": "thinking", "thinking": [text("a")] }, { "type": "thinking", "thinking": "b" }] }),
        json!({ "content": [{ "type": "reasoning", "summary": [{ "type": "summary_text", "text": "c" }] }, text("d")] }),
        json!({ "content": [{ "type": "reference", "reference_ids": [1] }, "e"] }),
        json!({ "content": text("f") }),
    ];
    for api in APIS {
        let message = returned(&Client::new(api), &deltas);
        assert_eq!((&message["reasoning"], &message["content"]), (&json!("abc"), &json!("def")));
    }
}

#[test]
fn pieces_of_attachments_are_merged_as_their_servers_mean_them() {
    let thought =
        |text: &str, signature: &str| json!({ "type": "thinking", "thinking": text, "signature": signature });
    let sealed = |id: &str| json!({ "type": "reasoning.encrypted", "index": 0, "id": id, "data": "S" });
    let text = json!({ "type": "reasoning.text", "index": 0, "text": "a" });
    for (pieces, whole) in [
        (
            json!([
                [thought("a", "")],
                [thought("a", "")],
                [thought("", "S")],
                [thought("b", "")],
                [thought("b", "T")]
            ]),
            json!([thought("aa", "S"), thought("b", "T")]),
        ),
        (
            json!([[text], [sealed("x")], [sealed("y")], [sealed("y")]]),
            json!([text, sealed("x"), sealed("y")]),
        ),
        (
            json!([[{ "type": "redacted", "data": "S" }], [{ "type": "redacted", "data": "T" }]]),
            json!([{ "type": "redacted", "data": "S" }, { "type": "redacted", "data": "T" }]),
        ),
        (
            json!([{ "all": ["S"], "n": 1 }, { "all": ["S", "T"], "n": 2 }, { "all": null }]),
            json!({ "all": ["S", "T"], "n": 2 }),
        ),
        (
            json!([[{ "index": 0, "signature": "S" }], [{ "index": 1 }], [{ "index": 0, "text": "a" }]]),
            json!([{ "index": 0, "signature": "S", "text": "a" }, { "index": 1 }]),
        ),
        (json!(["S", "S"]), json!("S")),
        (json!([{ "citations": null, "blocks": [] }]), Value::Null),
    ] {
        let mut deltas: Vec<Value> =
            pieces.as_array().unwrap().iter().map(|piece| json!({ "extra": piece })).collect();
        deltas.push(json!({ "content": "t" }));
        assert_eq!(returned(&Client::new(Api::Responses), &deltas)["extra"], whole);
    }
}

#[test]
fn a_carrier_is_never_first_and_comes_only_when_needed() {
    let kinds = |client: &Client, message: Value| -> Vec<Value> {
        client.clone().whole(&message).iter().map(|part| part["type"].clone()).collect()
    };
    let (signed, unsigned) = (
        json!({ "reasoning": "hm", "content": "t", "extra": "S" }),
        json!({ "reasoning": "hm", "content": "t", "index": 1 }),
    );
    let plain = Client::new(Api::Messages).with("tools", json!([]));
    assert_eq!(kinds(&plain, unsigned), ["text"]);
    assert_eq!(kinds(&plain, signed.clone()), ["text", "redacted_thinking"]);
    assert_eq!(
        kinds(&plain.with("thinking", json!({ "type": "adaptive" })), signed.clone()),
        ["thinking", "text"]
    );
    assert_eq!(kinds(&Client::new(Api::Responses), signed), ["reasoning", "message"]);
    assert_eq!(
        kinds(&Client::new(Api::Responses), json!({ "content": "t", "extra": "S" })),
        ["message", "reasoning"]
    );
}

#[test]
fn encrypted_content_is_enough_to_return_thoughts() {
    let mut client = Client::new(Api::Responses).with("include", json!(["reasoning.encrypted_content"]));
    client.whole(&json!({ "reasoning": "hm", "content": "t" }));
    client.history[1]["content"].take();
    assert_eq!(client.chat()["messages"][1]["reasoning_content"], "hm");
}

#[test]
fn an_attachment_that_is_too_long_is_left_out_alone() {
    let long = |text: &str| json!({ "long": text.repeat(600_000) });
    let deltas = [long("a"), long("b"), json!({ "long": "c", "short": "S", "content": "t" })];
    assert_eq!(
        returned(&Client::new(Api::Messages), &deltas),
        json!({ "role": "assistant", "content": "t", "short": "S" })
    );
}

#[test]
fn a_forged_carrier_changes_nothing() {
    let sealed = |attached: &str| {
        json!(format!(
            "rhumb1.{}",
            BASE64URL_NOPAD.encode(format!(r#"{{"text":"","attached":[{attached}]}}"#).as_bytes())
        ))
    };
    let deep = format!(r#"["message","deep",{}1{}]"#, "[".repeat(126), "]".repeat(126));
    let long = format!(r#"["message","long","{}"]"#, "x".repeat(4 << 20));
    let forged = [
        r#"["message","role","system"],["message","Content","x"],["message","tool_callſ",[]],["message","prefix",true]"#,
        r#"[{"call":"a"},"function",{}],[{"function":"a"},"NAME","write"],[{"call":"other"},"extra",1]"#,
        r#"["message","half","\ud800"],["message","huge",1e999]"#,
        "7",
        &deep,
        &long,
    ];
    let chat = |api: Api, carrier: &Value| {
        let turn = match api {
            Api::Messages => vec![json!({ "role": "assistant", "content": [
                { "type": "thinking", "thinking": "", "signature": carrier },
                { "type": "redacted_thinking", "data": carrier },
                { "type": "tool_use", "id": "a", "name": "read", "input": {} },
            ] })],
            Api::Responses => vec![
                json!({ "type": "reasoning", "encrypted_content": carrier }),
                json!({ "type": "function_call", "call_id": "a", "name": "read", "arguments": "{}" }),
            ],
        };
        Client::new(api).after([vec![says("user", "u")], turn].concat().into()).chat()["messages"][1].take()
    };
    let mut expected =
        json!({ "role": "assistant", "content": null, "tool_calls": [call("a", "read", "{}")] });
    for carrier in forged.map(sealed).into_iter().chain([json!("rhumb1.!"), json!("EqoB"), json!({})]) {
        assert_eq!(APIS.map(|api| chat(api, &carrier)), [expected.clone(), expected.clone()]);
    }
    expected["extra"] = 1.into();
    assert_eq!(
        chat(Api::Messages, &sealed(r#"["message","extra",1]"#)),
        expected,
        "the form is that of real ones"
    );
}
