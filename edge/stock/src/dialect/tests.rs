//! Single decisions. `tests/engines` runs whole conversations against strict servers.

use super::*;
use crate::adapt::Adapter;
use openai::RequestView;
use openai::reply::ServerError;
use serde_json::{Value, json};
use std::time::Duration;
use types::intent::{EnginePriority, PromptCache};
use types::{Monotonic, Priority};

/// The terms of a translation with an estimate of 100 tokens.
pub(crate) fn terms(body: &str) -> Terms {
    let view = RequestView::parse(body.as_bytes()).unwrap();
    let (engine_priority, prompt_cache) = (EnginePriority::Omit, PromptCache::Shared);
    let tenant = "acme".parse().unwrap();
    Terms {
        endpoint: Endpoint::Chat,
        stream: view.stream,
        include_usage: view.include_usage,
        choices: view.n,
        shape: view.shape,
        body_bytes: body.len(),
        fields: Some(view.outline.fields.into()),
        is_translated: true,
        has_policy_fields: view.has_policy_fields,
        policy: Adapter { model: None, tenant, class: Priority::Standard, engine_priority, prompt_cache },
        shown_model: None,
        prompt_tokens: 100,
        completion_tokens: 0,
    }
}

pub(crate) fn dialect_of(owner: &str) -> Dialect {
    let page = json!({ "data": [{ "id": "m", "owned_by": owner, "max_model_len": 4096 }] });
    let listing = Listing::parse(page.to_string().as_bytes(), types::intent::Dialect::Auto).unwrap();
    Dialect::from_listing(&listing, listing.engine, "m")
}

/// One server with its lessons. It returns the status and the message of a rejection.
struct Server<F> {
    dialect: Dialect,
    rejects: F,
    lessons: Lessons,
    now: Monotonic,
}

/// The bodies that were sent, and what the client is told: its adjustments, or the error.
type Asked = (Vec<Value>, Result<Adjusted, String>);

impl<F: FnMut(&Value) -> Option<(u16, String)>> Server<F> {
    fn new(owner: &str, rejects: F) -> Self {
        Self { dialect: dialect_of(owner), rejects, lessons: Lessons::default(), now: Monotonic::default() }
    }

    fn ask(&mut self, tenant: &str, fields: &Value) -> Asked {
        let mut body =
            json!({ "model": "m", "stream": true, "messages": [{ "role": "user", "content": "hi" }] });
        body.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        let (body, model) = (format!("{body:#}"), "m".parse().unwrap());
        let mut terms = terms(&body);
        terms.policy.tenant = tenant.parse().unwrap();
        let mut negotiation = Negotiation::new(self.lessons.apply(self.dialect, &model, &terms, self.now));
        let mut sent = Vec::new();
        loop {
            let call = terms.call(body.as_bytes(), &negotiation.dialect(), None).unwrap();
            let edited = call.body.map(|edited| edited.slices(&body.clone().into()).concat());
            sent.push(serde_json::from_slice(edited.as_deref().unwrap_or(body.as_bytes())).unwrap());
            let Some((status, message)) = (self.rejects)(sent.last().unwrap()) else {
                self.lessons.learn(&negotiation, &model, &terms, self.now);
                return (sent, Ok(call.adjusted));
            };
            let error =
                ServerError::new(status, json!({ "error": { "message": message } }).to_string().into());
            if let Err(stands) = negotiation.rejected(error, false, &terms, body.as_bytes()) {
                return (sent, Err(stands.error.message));
            }
        }
    }
}

fn history() -> Value {
    let call =
        json!({ "id": "toolu_01", "function": { "name": "f", "arguments": "{}" }, "extra_content": 1 });
    json!([
        { "role": "system", "content": "Be brief." },
        { "role": "user", "content": "Look." },
        { "role": "assistant", "content": null, "reasoning": "hm", "reasoning_content": "hm", "tool_calls": [call] },
        { "role": "tool", "tool_call_id": "toolu_01", "content": "dark" },
        { "role": "user", "content": "Well?" },
    ])
}

#[test]
fn what_a_server_rejects_is_changed_once_and_remembered() {
    let request = json!({ "messages": history(), "max_completion_tokens": 32000, "reasoning_effort": "high", "user": "u" });
    for (rejected, status, message, told) in [
        (r#""stream_options""#, 400, "Unknown name \"stream_options\": Cannot find field.", ""),
        (r#""max_tokens""#, 400, "'max_tokens' is not supported. Use 'max_completion_tokens' instead.", ""),
        (r#""max_completion_tokens""#, 400, "max_tokens and max_completion_tokens cannot both be set", ""),
        ("32000", 400, "the valid range of max_tokens is [1, 8192]", "max_tokens=8192"),
        ("32000", 400, "max_tokens [1,8192]", "max_tokens=8192"),
        ("32000", 400, "at most 16,384 completion tokens", "max_tokens=16384"),
        ("32000", 400, "maxOutputTokens is from 1 (inclusive) to 8193 (exclusive)", "max_tokens=8192"),
        ("32000", 400, "max_tokens is too large", "max_tokens=4096"),
        ("32000", 400, "no", "max_tokens=4096, reasoning_effort=omitted"),
        (r#""dark","role""#, 400, "function_response.name: Name cannot be empty", ""),
        ("reasoning_effort", 400, "\"qwen3-coder\" does not support thinking", "reasoning_effort=omitted"),
        (
            r#""high""#,
            500,
            "Unexpected reasoning effort. Supported: xhigh, medium, low.",
            "reasoning_effort=medium",
        ),
        ("reasoning_content", 400, "'messages.2': property 'reasoning_content' is unsupported", ""),
        ("extra_content", 400, "Unknown parameter: 'messages[2].tool_calls[0].extra_content'.", ""),
        ("toolu_01", 400, "Tool call id was toolu_01 but must be a-z, A-Z, 0-9, with a length of 9.", ""),
        (r#""toolu_01"},{"content":"Well"#, 400, "Unexpected role 'user' after role 'tool'", ""),
        ("toolu_01", 400, "duplicate ids", ""),
        (r#""system""#, 500, "System role not supported", ""),
        (r#""tool""#, 500, "Jinja Exception: Conversation roles must alternate user/assistant", ""),
        (r#""user":"#, 422, "no", ""),
        (r#""stream_options""#, 400, "no", "reasoning_effort=omitted"),
    ] {
        let mut server =
            Server::new("any", |body| body.to_string().contains(rejected).then(|| (status, message.into())));
        let (first, second) = (server.ask("acme", &request), server.ask("acme", &request));
        assert_eq!((&first.1, &second.1), (&Ok(told.into()), &Ok(told.into())), "{message}");
        assert!(first.0.len() > 1 && second.0.len() == 1, "{message}: {first:?}, {second:?}");
        assert!(["Be brief.", "dark", "Well?"].iter().all(|text| second.0[0].to_string().contains(text)));
        server.now = server.now + Duration::from_secs(3600);
        assert!(
            server.lessons.list(server.now).is_empty() && server.ask("acme", &request).0.len() > 1,
            "{message}"
        );
    }
}

#[test]
fn calls_and_results_stay_pairs_when_they_are_split_and_renamed() {
    let turn = |ids: &[&str]| json!({ "role": "assistant", "tool_calls": ids.iter().map(|id| json!({ "id": id })).collect::<Value>() });
    let result = |id| json!({ "role": "tool", "tool_call_id": id });
    let mut messages = vec![
        turn(&["call00000", "b"]),
        result("call00000"),
        result("b"),
        turn(&["call00000"]),
        result("call00000"),
    ];
    turns::split_calls(&mut messages);
    turns::shorten_call_ids(&mut messages);
    let mut ids = std::collections::BTreeSet::new();
    for pair in messages.chunks(2) {
        assert_eq!(pair[0]["tool_calls"], json!([{ "id": pair[1]["tool_call_id"] }]));
        ids.insert(pair[1]["tool_call_id"].as_str().unwrap());
    }
    assert!(ids.len() == 3 && ids.iter().all(|id| id.len() == 9), "{ids:?}");
}

#[test]
fn a_later_rejection_takes_back_the_name_of_the_limit() {
    let mut server =
        Server::new("any", |body| match (body.get("max_tokens"), body.get("max_completion_tokens")) {
            (Some(_), Some(_)) => {
                Some((400, "max_tokens and max_completion_tokens cannot both be set".into()))
            }
            (Some(_), None) => Some((400, "Use 'max_completion_tokens' instead of 'max_tokens'.".into())),
            (None, _) => None,
        });
    let asks = ["one", "two", "one", "three"]
        .map(|tenant| server.ask(tenant, &json!({ "max_completion_tokens": 9 })).0.len());
    assert_eq!(asks, [3, 3, 1, 1]);
}

#[test]
fn an_error_that_a_guess_has_caused_does_not_reach_the_client() {
    let mut server =
        Server::new("any", |body| Some((400, if body.get("user").is_some() { "no" } else { "who?" }.into())));
    let (sent, told) = server.ask("acme", &json!({ "user": "u" }));
    assert_eq!((sent.len() > 1, told), (true, Err("no".into())));
}

#[test]
fn a_guess_that_was_needless_is_soon_taken_back() {
    let mut server = Server::new("any", |body| body.get("stream_options").map(|_| (400, "no".into())));
    let request = json!({ "reasoning_effort": "high" });
    assert_eq!(server.ask("acme", &request).1, Ok("reasoning_effort=omitted".into()));
    server.now = server.now + Duration::from_secs(60);
    let (sent, told) = server.ask("acme", &request);
    assert_eq!((sent.len(), told), (1, Ok(String::new())));
}

#[test]
fn a_limit_is_left_out_only_if_the_context_has_no_room_for_it() {
    let too_long =
        "This model's maximum context length is 4096 tokens. However, you requested 2000 output tokens";
    let mut server = Server::new("vllm", |body| {
        (body["max_tokens"].as_u64() > Some(1000)).then(|| (400, too_long.into()))
    });
    for (limit, asks, told) in [
        (2000, 2, "max_tokens=omitted"),
        (2000, 1, "max_tokens=omitted"),
        (32000, 1, "max_tokens=omitted"),
        (1000, 1, ""),
    ] {
        let (sent, got) = server.ask("acme", &json!({ "max_tokens": limit }));
        assert_eq!((sent.len(), got), (asks, Ok(told.into())), "{limit}");
    }
}

#[test]
fn requirements_are_never_dropped_and_asking_again_ends() {
    let function = json!({ "name": "f", "strict": true });
    let required = json!({ "response_format": { "type": "json_object" }, "tool_choice": "required", "tools": [{ "function": function }] });
    let mut request = json!({ "messages": history(), "max_completion_tokens": 9000, "reasoning_effort": "max", "user": "u" });
    request.as_object_mut().unwrap().extend(required.as_object().unwrap().clone());
    let mut messages =
        ["response_format", "strict", "effort value", "tool_choice", "roles must alternate", "user unknown"]
            .into_iter()
            .cycle();
    let all = "stream_options max_completion_tokens strict effort value reasoning_content call id alternate messages extra";
    let (mut changing, mut quoting) = (
        Server::new("vllm", |_| Some((400, messages.next()?.into()))),
        Server::new("vllm", |_| Some((400, all.into()))),
    );
    for (sent, told) in [changing.ask("acme", &request), quoting.ask("acme", &request)] {
        assert!(told.is_err() && sent.len() <= 9, "{}", sent.len());
        for (name, value) in required.as_object().unwrap() {
            assert!(sent.iter().all(|body| body[name] == *value), "{name}");
        }
    }
    assert!(changing.lessons.list(changing.now).is_empty() && quoting.lessons.list(quoting.now).is_empty());
}

#[test]
fn a_bad_request_is_sent_once_and_teaches_other_tenants_nothing() {
    let mut server = Server::new("any", |body| {
        let message = match body {
            _ if body["stream_options"].get("odd").is_some() => "stream_options.odd is unknown",
            _ if body.get("tools").is_some() && body.get("reasoning_effort").is_some() => {
                "no reasoning_effort with tools"
            }
            _ if body["temperature"] == 9 => "no",
            _ => return None,
        };
        Some((400, message.into()))
    });
    let thinks = json!({ "reasoning_effort": "high" });
    let plain = server.ask("good", &thinks);
    assert_eq!(server.ask("bad", &json!({ "temperature": 9 })).0.len(), 1);
    assert_eq!(server.ask("bad", &json!({ "temperature": 9, "stream": false })).0.len(), 1);
    assert!(server.ask("bad", &json!({ "stream_options": { "include_usage": true, "odd": 1 } })).1.is_err());
    assert!(server.ask("bad", &json!({ "reasoning_effort": "high", "tools": [] })).1.is_ok());
    assert_eq!(server.ask("good", &thinks), plain);

    for tenant in 0..2 * lessons::TENANTS_MAX {
        server.ask(&format!("t{tenant}"), &json!({ "reasoning_effort": "high", "tools": [] })).1.unwrap();
    }
    let [lesson] = &server.lessons.list(server.now)[..] else { panic!("one lesson") };
    assert_eq!((&*lesson.name, lesson.tenants), ("no-effort", Some(lessons::TENANTS_MAX as u32)));
}

#[test]
fn what_two_tenants_have_met_in_a_field_of_the_edge_holds_for_all() {
    let mut server =
        Server::new("any", |body| body.get("stream_options").map(|_| (400, "no stream_options".into())));
    assert_eq!(
        ["one", "one", "two", "three"].map(|tenant| server.ask(tenant, &json!({})).0.len()),
        [2, 1, 2, 1]
    );
}

#[test]
fn the_choice_of_one_tool_is_put_in_words_that_the_server_reads() {
    let tool = |name| json!({ "type": "function", "function": { "name": name } });
    let request = json!({ "tools": [tool("a"), tool("b")], "tool_choice": tool("b") });
    for (owner, tools, choice) in
        [("vllm", 2, tool("b")), ("llamacpp", 1, json!("required")), ("library", 1, json!("required"))]
    {
        let sent = Server::new(owner, |_| None).ask("acme", &request).0.remove(0);
        assert_eq!(
            (sent["tools"].as_array().unwrap().len(), &sent["tool_choice"]),
            (tools, &choice),
            "{owner}"
        );
    }
    let body = r#"{"model":"m","tools":[{}],"tool_choice":"required"}"#;
    let mut response = terms(body).call(body.as_bytes(), &dialect_of("library"), None).unwrap().response;
    assert!(
        response
            .whole(br#"{"choices":[{"message":{"content":"no"},"finish_reason":"stop"}]}"#.to_vec())
            .is_err()
    );
}

#[test]
fn the_docs_list_each_quirk() {
    let page = include_str!("../../../../docs/servers.md");
    for quirk in &quirks::QUIRKS {
        let row = format!("| `{}` | {} |", quirk.name, quirk.effect);
        assert!(page.contains(&row), "docs/servers.md lacks {row}");
    }
}

#[test]
fn every_quirk_can_be_pinned() {
    assert_eq!(quirks::QUIRKS.each_ref().map(|quirk| quirk.name), types::intent::dialect::QUIRKS);
}

#[test]
fn pinned_quirks_hold_from_the_first_request_and_more_are_learned() {
    let rejects = |body: &Value| body.get("verbosity").map(|_| (400, "unknown field verbosity".to_owned()));
    let mut server = Server::new("other", rejects);
    let names = ["no-effort", "of-a-newer-release", "at-most-100-tokens"].map(str::to_owned);
    server.dialect = Pinned::new(&names).apply(server.dialect);
    let fields = json!({ "reasoning_effort": "low", "max_tokens": 500, "verbosity": "low" });
    let (sent, adjusted) = server.ask("acme", &fields);
    assert_eq!((sent.len(), sent[0].get("reasoning_effort"), &sent[0]["max_tokens"]), (2, None, &json!(100)));
    assert_eq!(adjusted.unwrap(), "max_tokens=100, reasoning_effort=omitted, verbosity=omitted");
}
