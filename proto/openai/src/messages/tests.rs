use super::*;
use crate::ErrorObject;
use serde_json::{Value, json};

fn request(fields: Value) -> Result<crate::translate::Translated, crate::BadRequest> {
    let mut body =
        json!({ "model": "m", "max_tokens": 9, "messages": [{ "role": "user", "content": "hi" }] });
    body.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    translate(body.to_string().as_bytes(), "0f", Purpose::Respond)
}

fn events(fields: Value, choices: &[Value]) -> String {
    let chunk = |choice: &Value| format!("data: {}\n\n", json!({ "model": "m", "choices": [choice] }));
    let usage =
        r#"{"usage":{"prompt_tokens":7,"completion_tokens":2,"prompt_tokens_details":{"cached_tokens":4}}}"#;
    let chat = format!("{}data: {usage}\n\ndata: [DONE]\n\n", choices.iter().map(chunk).collect::<String>());
    String::from_utf8(request(fields).unwrap().translation.events(chat.as_bytes())).unwrap()
}

#[test]
fn each_version_since_the_oldest_is_served() {
    let versions = ["2023-06-01", "2026-10-21", "2023-01-01", "latest", "2026/10/21", "2026-10-211", ""];
    let served = versions.map(|version| is_served(version.as_bytes()));
    assert_eq!(served, [true, true, false, false, false, false, false]);
}

#[test]
fn the_outline_of_a_translation_is_what_a_scan_would_find() {
    let (file, prose) = ("QUJD".repeat(2_000), "a b ".repeat(2_000));
    let image =
        json!({ "type": "image", "source": { "type": "base64", "media_type": "image/png", "data": file } });
    let contents = [json!("assistant"), json!(file), json!(prose), json!([image])];
    for turns in [0, 1, 2, 3, 30] {
        let turn = |content| {
            [json!({ "role": "assistant", "content": "a" }), json!({ "role": "user", "content": content })]
        };
        let turns = contents.iter().cycle().skip(1).take(turns).flat_map(turn);
        let messages =
            Vec::from_iter([json!({ "role": "user", "content": contents[0] })].into_iter().chain(turns));
        let tools = json!([{ "name": "look", "input_schema": { "type": "object", "title": file } }]);
        let translated = request(json!({ "messages": messages, "tools": tools, "stream": true })).unwrap();
        assert_eq!(translated.outline, crate::Outline::from_body(&translated.chat));
    }
}

#[test]
fn a_conversation_with_tools_images_and_thoughts_becomes_a_chat() {
    let image =
        json!({ "type": "image", "source": { "type": "base64", "media_type": "image/png", "data": "AA" } });
    let translated = request(json!({
        "system": [{ "type": "text", "text": "x-anthropic-billing-header: 7" }, { "type": "text", "text": "Be brief." }],
        "messages": [
            { "role": "user", "content": [
                { "type": "document", "source": { "type": "base64", "media_type": "application/pdf", "data": "BB" } },
                { "type": "text", "text": "Look." },
            ] },
            { "role": "assistant", "content": [
                { "type": "thinking", "thinking": "hm", "signature": "x" },
                { "type": "tool_use", "id": "a", "name": "look", "input": { "at": 1 } },
                { "type": "text", "text": "Twice." },
                { "type": "tool_use", "id": "b", "name": "look", "input": {} },
            ] },
            { "role": "user", "content": [
                { "type": "tool_result", "tool_use_id": "a", "content": [image] },
                { "type": "tool_result", "tool_use_id": "b", "content": "dark", "is_error": true },
                { "type": "text", "text": "Well?" },
            ] },
            { "role": "assistant", "content": "It is" },
        ],
        "tools": [{ "name": "look", "input_schema": { "type": "object" } }, { "type": "web_search_20250305", "name": "w" }],
        "tool_choice": { "type": "any", "disable_parallel_tool_use": true },
        "thinking": { "type": "enabled", "budget_tokens": 2000 },
        "stop_sequences": ["."],
    }));
    let mut chat: Value = serde_json::from_slice(&translated.unwrap().chat).unwrap();
    chat.sort_all_objects();
    insta::assert_snapshot!(serde_json::to_string_pretty(&chat).unwrap());
}

#[test]
fn blocks_come_one_after_the_other_although_calls_alternate() {
    let call = |index: u32, id: &str, arguments: &str| json!({ "delta": { "tool_calls": [{ "index": index, "id": id, "function": { "name": "f", "arguments": arguments } }] } });
    let choices = [
        json!({ "delta": { "reasoning": "hm" } }),
        json!({ "delta": { "content": "I look." } }),
        call(0, "a", "{"),
        call(1, "b", "{"),
        call(0, "", "}"),
        call(1, "", "}"),
        json!({ "finish_reason": "stop" }),
    ];
    insta::assert_snapshot!(events(json!({ "thinking": { "type": "adaptive" } }), &choices));
    assert!(!events(json!({}), &choices).contains("thinking"), "nobody asked for it");
}

#[test]
fn a_message_that_may_have_thoughts_names_the_alias() {
    let end = [json!({ "finish_reason": "stop" })];
    let thinking = json!({ "model": "alias", "thinking": { "type": "adaptive" } });
    assert!(events(thinking, &end).contains(r#""model":"alias""#));
    assert!(events(json!({ "model": "alias" }), &end).contains(r#""model":"m""#));
}

#[test]
fn the_reason_for_the_end_is_translated() {
    for (choice, stop) in [
        (json!({ "finish_reason": "stop", "stop_reason": 7 }), r#""end_turn","stop_sequence":null"#),
        (json!({ "finish_reason": "stop", "stop_reason": "." }), r#""stop_sequence","stop_sequence":".""#),
        (json!({ "finish_reason": "length" }), r#""max_tokens""#),
        (json!({ "finish_reason": "model_length" }), r#""max_tokens""#),
        (json!({ "finish_reason": "eos_token" }), r#""end_turn""#),
        (json!({ "finish_reason": "stop", "delta": { "refusal": "No." } }), r#""refusal""#),
    ] {
        assert!(events(json!({}), &[choice]).contains(&format!(r#""stop_reason":{stop}"#)), "{stop}");
    }
    let unfinished = events(json!({}), &[json!({ "delta": { "content": "a" }, "finish_reason": "tired" })]);
    assert!(unfinished.contains("event: error") && !unfinished.contains("message_stop"), "{unfinished}");
}

#[test]
fn errors_name_the_field_that_the_client_sent() {
    let said = |role: &str, block: Value| json!({ "messages": [{ "role": role, "content": [block] }] });
    for (fields, param) in [
        (json!({ "max_tokens": null }), "max_tokens"),
        (json!({ "messages": [] }), "messages"),
        (said("tool", json!({})), "messages[0].role"),
        (said("user", json!({ "type": "tool_use" })), "messages[0].content[0].type"),
        (
            said("user", json!({ "type": "image", "source": { "type": "file" } })),
            "messages[0].content[0].source.type",
        ),
        (json!({ "tools": [{ "name": "f" }] }), "tools[0].input_schema"),
        (json!({ "tool_choice": { "type": "tool", "name": "web_search" } }), "tool_choice"),
    ] {
        assert_eq!(request(fields).err().unwrap().to_error().param.as_deref(), Some(param));
    }
    let translation = request(json!({ "system": "s" })).unwrap().translation;
    let renamed = translation
        .renamed(&ErrorObject::new("messages[1].content: no", "", "").about("messages[1].content"));
    assert_eq!(renamed.unwrap().message, "messages[0].content: no");
}
