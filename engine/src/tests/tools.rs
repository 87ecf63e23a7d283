//! Thoughts and tool calls over HTTP, from a tiny model that is made to say what a test needs.

use crate::tests::client::{CHAT, Engine, asking, merged};
use crate::tests::resume::{check, pair};
use crate::tests::{built_in, tiny};
use openai::messages::{self, Purpose};
use openai::responses::ResponsesRequest;
use serde_json::{Value, json};
use std::path::Path;

/// Tokens from [`FIRST_WORD`] on. Their ends are in the middle of tags.
const WORDS: [&str; 7] = [
    "<think>\nIt may ",
    "rain.\n</thi",
    "nk>\n\nOne moment.\n<tool",
    "_call>\n{\"name\": \"wea",
    "ther\", \"arguments\": {\"city\": ",
    "\"Oslo\"}}\n</tool_",
    "call>",
];
/// UTF-8 has no bytes from this one on.
const FIRST_WORD: usize = 0xf8;
/// With `show`, it raises what it would render.
const TEMPLATE: &str = "{% set text %}{% if show and tools %}{{ tools | tojson }}{% endif %}\
    {% for message in messages %}{{ message.role[0] }}:\
    {% if message.reasoning_content %}<think>{{ message.reasoning_content }}</think>{% endif %}\
    {{ message.content }}{% for call in message.tool_calls or [] %}<tool_call>{{ call.function | tojson }}{% endfor %}\
    {{ message.tool_call_id }};{% endfor %}\
    {% if add_generation_prompt %}a:{% if enable_thinking is false %}<think></think>{% endif %}{% endif %}\
    {% endset %}{{ raise_exception(text) if show else text }}";

pub fn write_model(directory: &Path) {
    tiny::write(directory, tiny::ODD);
    let change = |name: &str, edit: &dyn Fn(&mut Value)| {
        let mut json = serde_json::from_slice(&std::fs::read(directory.join(name)).unwrap()).unwrap();
        edit(&mut json);
        std::fs::write(directory.join(name), json.to_string()).unwrap();
    };
    change("tokenizer_config.json", &|json| json["chat_template"] = TEMPLATE.into());
    change("tokenizer.json", &|json| {
        let vocabulary = json["model"]["vocab"].as_object_mut().unwrap();
        for (id, word) in (FIRST_WORD..).zip(WORDS) {
            vocabulary.retain(|_, other| *other != id);
            vocabulary.insert(word.replace(' ', "\u{120}").replace('\n', "\u{10a}"), id.into());
        }
    });
    tiny::write_manifest(directory);
}

/// Fields that make the model say its words once, in order, and then end.
pub fn script() -> Value {
    let tokens = (FIRST_WORD..FIRST_WORD + WORDS.len()).chain([257]);
    let bias: serde_json::Map<_, _> =
        tokens.zip(0..).map(|(token, place)| (token.to_string(), json!(100 - 11 * place))).collect();
    json!({"temperature": 0, "logit_bias": bias, "repetition_penalty": 10})
}

pub fn tools() -> Value {
    let parameters = json!({"type": "object", "properties": {"city": {"type": "string"}}});
    json!([{"type": "function", "function": {"name": "weather", "parameters": parameters}}])
}

#[tokio::test]
async fn thoughts_and_calls_are_found_and_can_be_resumed_after_any_event() {
    let directory = tempfile::tempdir().unwrap();
    write_model(directory.path());
    let (one, other) = pair(directory.path()).await;
    let body =
        |more| merged(asking("Is it going to rain?", script()), merged(json!({"tools": tools()}), more));
    let call = |arguments| json!({"name": "weather", "arguments": arguments});
    let as_text = "One moment.\n<tool_call>\n{\"name\": \"weather\", \"arguments\": {\"city\": \"Oslo\"}}\n</tool_call>";
    for (more, content, function, reason) in [
        (json!({}), "One moment.", call(r#"{"city": "Oslo"}"#), "tool_calls"),
        (json!({"max_tokens": 5}), "One moment.", call(r#"{"city": "#), "length"),
        (json!({"max_tokens": 4}), "One moment.", Value::Null, "length"),
        (json!({"tool_choice": "none"}), as_text, Value::Null, "stop"),
    ] {
        let whole = one.post(CHAT, body(more.clone())).await.json().await;
        let (message, why) = (&whole["choices"][0]["message"], &whole["choices"][0]["finish_reason"]);
        assert_eq!(message["reasoning_content"], "It may rain.", "{whole}");
        assert_eq!((&message["content"], why), (&json!(content), &json!(reason)), "{whole}");
        assert_eq!(message["tool_calls"][0]["function"], function, "{whole}");
        // This finds the prompt in the cache, so a resume must report the same usage without a hit of its own.
        let stream = json!({"stream": true, "stream_options": {"include_usage": true}});
        let events = check(&one, &other, CHAT, body(merged(more, stream))).await;
        assert_eq!(events[events.len() - 2].json()["usage"]["prompt_tokens_details"]["cached_tokens"], 16);
    }
    one.stop().await;
    other.stop().await;
}

#[tokio::test]
async fn the_other_apis_get_thoughts_and_calls() {
    let directory = tempfile::tempdir().unwrap();
    write_model(directory.path());
    let engine = Engine::start(built_in::config(directory.path().to_owned())).await;
    let schema = json!({"type": "object"});
    let message = json!({"model": "m", "max_tokens": 20, "stream": true, "tools": [{"name": "weather", "input_schema": schema}],
        "thinking": {"type": "enabled", "budget_tokens": 1024}, "messages": [{"role": "user", "content": "Rain?"}]});
    let response = json!({"model": "m", "input": "Rain?", "stream": true,
        "tools": [{"type": "function", "name": "weather", "parameters": schema, "strict": false}]});
    for (mut translated, wanted) in [
        (
            messages::translate(message.to_string().as_bytes(), "1", Purpose::Respond).unwrap(),
            [r#""thinking":" rain.""#, r#""partial_json":"\"Oslo\"}""#, r#""stop_reason":"tool_use""#],
        ),
        (
            ResponsesRequest::parse(response.to_string().as_bytes(), "1", None).unwrap().translated,
            [r#""text":"It may rain.""#, r#""arguments":"{\"city\": \"Oslo\"}""#, "response.completed"],
        ),
    ] {
        let chat = merged(serde_json::from_slice(&translated.chat).unwrap(), script());
        let stream = engine.post(CHAT, chat).await.text().await;
        let events = String::from_utf8(translated.translation.events(stream.as_bytes())).unwrap();
        assert!(wanted.iter().all(|part| events.contains(part)), "{stream}\n{events}");
    }
    engine.stop().await;
}

#[tokio::test]
async fn a_template_gets_tools_calls_results_and_the_client_s_variables() {
    let directory = tempfile::tempdir().unwrap();
    write_model(directory.path());
    let engine = Engine::start(built_in::config(directory.path().to_owned())).await;
    // As text, because the order of the keys matters.
    let body = r#"{"model": "m", "tools": [{"type": "function", "function": {"name": "f", "description": "é"}}],
        "chat_template_kwargs": {"show": true, "messages": []}, "reasoning_effort": "none", "messages": [
        {"role": "assistant", "content": null, "reasoning": "Hm.", "tool_calls": [
            {"id": "7", "function": {"name": "f", "arguments": "{\"z\":1,\"a\":[]}"}},
            {"id": "8", "function": {"name": "f", "arguments": "{\"z"}}]},
        {"role": "tool", "tool_call_id": "7", "content": "Rain."}]}"#;
    let refused = super::client::post_bytes(engine.address, CHAT, &[], body.into()).await.json().await;
    let wanted = concat!(
        r#"[{"type": "function", "function": {"name": "f", "description": "é"}}]a:<think>Hm.</think>"#,
        r#"<tool_call>{"name": "f", "arguments": {"z": 1, "a": []}}<tool_call>{"name": "f", "arguments": "{\"z"};"#,
        "t:Rain.7;a:<think></think>",
    );
    assert!(refused["error"]["message"].as_str().unwrap().ends_with(wanted), "{refused}");
    let continued = asking("Well", json!({"continue_final_message": true, "max_tokens": 1}));
    assert_eq!(engine.post(CHAT, continued).await.json().await["usage"]["prompt_tokens"], "u:Well".len());
    engine.stop().await;
}

#[tokio::test]
async fn what_a_model_cannot_do_is_rejected_by_name() {
    let engine = Engine::start(built_in::config(built_in::directory())).await;
    for (more, param) in [
        (json!({"tools": tools()}), "tools"),
        (json!({"chat_template_kwargs": [1]}), "chat_template_kwargs"),
        (json!({"chat_template_kwargs": {"a": "a".repeat(2 << 20)}}), "chat_template_kwargs"),
    ] {
        let response = engine.post(CHAT, asking("Hello", more)).await;
        assert_eq!((response.status, &response.json().await["error"]["param"]), (400, &json!(param)));
    }
    let unused = json!({"tools": tools(), "tool_choice": "none"});
    assert_eq!(engine.ask("Hello", unused).await, engine.ask("Hello", json!({})).await);
    engine.stop().await;
}
