//! Single decisions. `tests/engines` runs whole conversations against strict servers.

use super::*;
use crate::adapt::Adapter;
use openai::RequestView;
use openai::reply::ServerError;
use serde_json::{Value, json};
use std::cell::RefCell;
use std::future::ready;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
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
        fields: Some(view.outline.fields.into()),
        is_translated: true,
        has_policy_fields: view.has_policy_fields,
        policy: Adapter { model: None, tenant, class: Priority::Standard, engine_priority, prompt_cache },
        shown_model: None,
        prompt_tokens: 100,
        completion_tokens: 0,
        may_hold_calls: false,
        may_approximate: false,
        may_shorten_ids: false,
    }
}

pub(crate) fn dialect_of(owner: &str) -> Dialect {
    let page = json!({ "data": [{ "id": "m", "owned_by": owner, "max_model_len": 4096 }] });
    let listing = Listing::parse(page.to_string().as_bytes(), types::intent::Dialect::Auto).unwrap();
    Dialect::from_listing(&listing, listing.engine, "m")
}

/// One server with its lessons. It returns the status and the message of a rejection.
pub(super) struct Server<F> {
    dialect: Dialect,
    rejects: RefCell<F>,
    lessons: Lessons,
    pub(super) now: Monotonic,
    /// Each with whether it was accepted.
    pub(super) probes: RefCell<Vec<(Value, bool)>>,
    /// Reads the response to the last request that was accepted.
    pub(super) response: Option<Box<crate::Response>>,
}

/// The bodies that were sent, and what the client is told: its adjustments, or the error.
pub(super) type Asked = (Vec<Value>, Result<Adjusted, String>);

impl<F: FnMut(&Value) -> Option<(u16, String)>> Server<F> {
    pub(super) fn new(owner: &str, rejects: F) -> Self {
        let (lessons, now, probes, response) = Default::default();
        Self { dialect: dialect_of(owner), rejects: rejects.into(), lessons, now, probes, response }
    }

    pub(super) fn ask(&mut self, tenant: &str, fields: &Value) -> Asked {
        let mut body =
            json!({ "model": "m", "stream": true, "messages": [{ "role": "user", "content": "hi" }] });
        body.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        let (body, model) = (format!("{body:#}"), "m".parse().unwrap());
        let mut terms = terms(&body);
        terms.policy.tenant = tenant.parse().unwrap();
        let send = |Probe { body, dialect }| {
            let (sent, _, error) = self.send(&Terms::own(&body).unwrap(), &body, &dialect);
            self.probes.borrow_mut().push((sent, error.is_none()));
            ready(error.map_or(Reply::Accepted, Reply::Rejected))
        };
        let prober =
            Prober { lessons: &self.lessons, model: &model, served_name: "m".into(), now: self.now, send };
        let (mut negotiation, lessons) =
            (Negotiation::new(self.dialect), self.lessons.for_tenant(&model, &terms.policy.tenant));
        run(negotiation.teach(Trial::for_request(lessons, &terms, body.as_bytes()), &prober));
        let mut all = Vec::new();
        loop {
            let (sent, call, error) = self.send(&terms, &body, &negotiation.dialect());
            all.push(sent);
            let Some(error) = error else {
                self.lessons.accepted(&model, &terms.policy.tenant, &negotiation);
                self.response = Some(call.response);
                return (all, Ok(call.adjusted));
            };
            let options = negotiation.options(&error, false, &terms, body.as_bytes());
            if let Err(stands) = run(negotiation.rejected(error, options, &prober)) {
                return (all, Err(stands.error.message));
            }
        }
    }

    fn send(
        &self,
        terms: &Terms,
        body: &str,
        dialect: &Dialect,
    ) -> (Value, crate::Call, Option<Box<ServerError>>) {
        let mut call = terms.call(body.as_bytes(), dialect, None).unwrap();
        let edited = call.body.take().map(|edited| edited.slices(&body.to_owned().into()).concat());
        let sent = serde_json::from_slice(edited.as_deref().unwrap_or(body.as_bytes())).unwrap();
        let error = |(status, message)| {
            ServerError::new(status, json!({ "error": { "message": message } }).to_string().into())
        };
        let error = self.rejects.borrow_mut()(&sent).map(error).map(Box::new);
        (sent, call, error)
    }

    fn learned(&self) -> Vec<String> {
        self.lessons.list(self.now).iter().map(|lesson| lesson.change.name()).collect()
    }
}

fn run<T>(future: impl Future<Output = T>) -> T {
    let Poll::Ready(result) = pin!(future).poll(&mut Context::from_waker(Waker::noop())) else {
        panic!("it waits")
    };
    result
}

pub(super) fn history() -> Value {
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
    let has = |text: &'static str| {
        Box::new(move |body: &Value| body.to_string().contains(text)) as Box<dyn Fn(&Value) -> bool>
    };
    let above = |most| {
        Box::new(move |body: &Value| body["max_tokens"].as_u64() > Some(most)) as Box<dyn Fn(&Value) -> bool>
    };
    let messages = |is_bad: fn(&[Value]) -> bool| {
        Box::new(move |body: &Value| is_bad(body["messages"].as_array().unwrap()))
            as Box<dyn Fn(&Value) -> bool>
    };
    let has_odd_id =
        |all: &[Value]| all.iter().any(|one| one["tool_call_id"].as_str().is_some_and(|id| id.len() != 9));
    for (is_rejected, status, message, told) in [
        (
            has(r#""stream_options""#),
            400,
            "Unknown name \"stream_options\": Cannot find field.",
            "stream_options=omitted",
        ),
        (
            has(r#""max_tokens""#),
            400,
            "'max_tokens' is not supported. Use 'max_completion_tokens' instead.",
            "",
        ),
        (has(r#""max_tokens""#), 400, "no", ""),
        (
            has(r#""max_completion_tokens""#),
            400,
            "max_tokens and max_completion_tokens cannot both be set",
            "",
        ),
        (above(8192), 400, "the valid range of max_tokens is [1, 8192]", "max_tokens=8192"),
        (above(8192), 400, "max_tokens [1,8192]", "max_tokens=8192"),
        (above(16384), 400, "at most 16,384 completion tokens", "max_tokens=16384"),
        (above(8192), 400, "maxOutputTokens is from 1 (inclusive) to 8193 (exclusive)", "max_tokens=8192"),
        (above(8192), 400, "max_tokens is too large", "max_tokens=4096"),
        (above(8192), 400, "no", "max_tokens=4096"),
        (above(8192), 422, "`inputs` tokens + `max_new_tokens` must be <= 8192", "max_tokens=omitted"),
        (
            messages(|all| all.iter().any(|one| one["role"] == "tool" && one["name"].is_null())),
            400,
            "function_response.name: Name cannot be empty",
            "",
        ),
        (
            has("reasoning_effort"),
            400,
            "\"qwen3-coder\" does not support thinking",
            "reasoning_effort=omitted",
        ),
        (
            has(r#""high""#),
            500,
            "Unexpected reasoning effort. Supported: xhigh, medium, low.",
            "reasoning_effort=medium",
        ),
        (
            has("reasoning_content"),
            400,
            "'messages.2': property 'reasoning_content' is unsupported",
            "messages.reasoning_content=omitted",
        ),
        (
            has("extra_content"),
            400,
            "Unknown parameter: 'messages[2].tool_calls[0].extra_content'.",
            "messages.attachments=omitted",
        ),
        (
            messages(has_odd_id),
            400,
            "Tool call id was toolu_01 but must be a-z, A-Z, 0-9, with a length of 9.",
            "",
        ),
        (
            messages(|all| all.windows(2).any(|two| two[0]["role"] == "tool" && two[1]["role"] == "user")),
            400,
            "Unexpected role 'user' after role 'tool'",
            "",
        ),
        (has(r#""system""#), 500, "System role not supported", "messages.system=user"),
        (
            has(r#""tool""#),
            500,
            "Jinja Exception: Conversation roles must alternate user/assistant",
            "messages.tool=user",
        ),
        (has(r#""user":"#), 422, "no", ""),
        (has(r#""stream_options""#), 400, "no", "stream_options=omitted"),
    ] {
        let mut server = Server::new("any", |body| is_rejected(body).then(|| (status, message.into())));
        let (first, second) = (server.ask("acme", &request), server.ask("acme", &request));
        assert_eq!((&first.1, &second.1), (&Ok(told.into()), &Ok(told.into())), "{message}");
        assert!(first.0.len() > 1 && second.0.len() == 1, "{message}: {first:?}, {second:?}");
        assert!(["Be brief.", "dark", "Well?"].iter().all(|text| second.0[0].to_string().contains(text)));
        let probes = json!(server.probes.take()).to_string();
        assert!(server.ask("other", &request) == first && server.probes.take().is_empty(), "{message}");
        assert!(
            !["Look.", "dark", "Well?", "toolu", "\"u\""].iter().any(|text| probes.contains(text)),
            "{probes}"
        );
        server.now = server.now + Duration::from_secs(24 * 3600);
        assert!(server.learned().is_empty() && server.ask("acme", &request).0.len() > 1, "{message}");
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
    assert_eq!(asks, [3, 3, 1, 3]);
}

#[test]
fn what_only_one_request_needs_is_done_only_to_it() {
    let mut server = Server::new("any", |body| match &body["messages"] {
        all if all[0]["role"] == "tool" => {
            Some((400, "Messages with role 'tool' must follow 'tool_calls'".into()))
        }
        all if all[2]["tool_calls"].is_array() && all[3]["role"] != "tool" => {
            Some((400, "unanswered".into()))
        }
        _ => None,
    });
    let orphan = json!({ "role": "tool", "tool_call_id": "a", "content": "south" });
    for _ in 0..3 {
        assert_eq!(server.ask("acme", &json!({ "messages": [orphan] })).1, Ok("messages.tool=user".into()));
    }
    let (sent, told) = server.ask("acme", &json!({ "messages": history() }));
    assert_eq!((sent.len(), &sent[0]["messages"], told), (1, &history(), Ok(String::new())));
    assert_eq!(server.probes.borrow().len(), 1);

    let mut both = history();
    both[0] = orphan;
    both[1]["role"] = "assistant".into();
    let told = server.ask("acme", &json!({ "messages": both })).1;
    assert!(told.unwrap_err().contains("must follow"), "not the error that the change has caused");
}

#[test]
fn a_lesson_ends_when_the_server_changes() {
    let rejected = RefCell::new(Some(true));
    let mut server =
        Server::new("any", |body| match (*rejected.borrow(), body["reasoning_effort"].is_null()) {
            (Some(true), false) => Some((400, "reasoning_effort is unknown".into())),
            (Some(false), true) => Some((400, "no".into())),
            _ => None,
        });
    let thinks = json!({ "reasoning_effort": "high" });
    // It causes a rejection, or it has only become needless.
    for (next, seconds, sends) in [(Some(false), 0, 2), (None, 60, 1)] {
        rejected.replace(Some(true));
        assert_eq!(server.ask("acme", &thinks).1, Ok("reasoning_effort=omitted".into()));
        server.now = server.now + Duration::from_secs(60);
        assert_eq!(server.ask("acme", &thinks).0.len(), 1, "it is checked by a probe");
        rejected.replace(next);
        server.now = server.now + Duration::from_secs(seconds);
        let (sent, told) = server.ask("acme", &thinks);
        assert_eq!((sent.len(), told, server.learned()), (sends, Ok(String::new()), vec![]));
    }
}

#[test]
fn a_limit_is_left_out_only_if_the_context_has_no_room_for_it() {
    let too_long =
        "This model's maximum context length is 4096 tokens. However, you requested 2000 output tokens";
    let mut server = Server::new("vllm", |body| {
        (body["max_tokens"].as_u64() > Some(1000)).then(|| (400, too_long.into()))
    });
    for (limit, asks, told) in
        [(2000, 2, "max_tokens=omitted"), (32000, 1, "max_tokens=omitted"), (1000, 1, "")]
    {
        let (sent, got) = server.ask("acme", &json!({ "max_tokens": limit }));
        assert_eq!((sent.len(), got), (asks, Ok(told.into())), "{limit}");
    }
}

#[test]
fn a_tool_keeps_all_that_the_server_can_compile() {
    let schema = r#"{"properties":{"z":{"pattern":"\\S","maxLength":9},"pattern":{"items":[{"pattern":"^a$","maxItems":65536}]}}}"#;
    let tool = |strict| format!(r#"{{"function":{{"name":"f","parameters":{schema},"strict":{strict}}}}}"#);
    let body = format!(r#"{{"model":"m","tools":[{},{}]}}"#, tool(false), tool(true));
    for (quirk, told, left) in [
        ("no-unanchored-patterns", "tools.pattern=omitted", schema.replace(r#""pattern":"\\S","#, "")),
        ("no-large-bounds", "tools.bounds=omitted", schema.replace(r#","maxItems":65536"#, "")),
        (
            "plain-schemas",
            "tools.constraints=omitted",
            r#"{"properties":{"z":{},"pattern":{"items":[{}]}}}"#.to_owned(),
        ),
    ] {
        let dialect = Pinned::new(&[quirk.to_owned()]).apply(Dialect::default());
        let (edited, adjusted) = terms(&body).edit(body.as_bytes(), &dialect).unwrap();
        assert_eq!((edited.to_json(), &*adjusted), (body.replacen(schema, &left, 1), told));
    }
}

#[test]
fn each_quirk_changes_its_own_probe() {
    let request = r#"{"model":"m","tools":[{"function":{"parameters":{"format":"uri"}}}],"reasoning_effort":"EFFORT","verbosity":"low",
        "temperature":0,"top_k":1,"parallel_tool_calls":false}"#;
    for (at, quirk) in quirks::QUIRKS.iter().enumerate() {
        let changes = |effort| {
            let request = request.replace("EFFORT", effort);
            let sample = Change::Quirk(at)
                .sample(&Object::parse(&request).unwrap(), &terms(&request), &Dialect::default())
                .unwrap();
            let Probe { body, dialect } = Probe::new("m", &sample, dialect_of("vllm"));
            let written = |dialect| {
                let edited = Terms::own(&body).unwrap().call(body.as_bytes(), &dialect, None).unwrap().body;
                edited.unwrap().slices(&body.clone().into()).concat()
            };
            written(dialect) != written(Change::Quirk(at).applied_to(dialect))
        };
        assert!(["none", "low", "medium", "high", "max"].into_iter().any(changes), "{}", quirk.name);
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
    assert!(changing.learned().is_empty() && quoting.learned().is_empty());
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

    for limit in 1..1_000 {
        let bad = json!({ "temperature": 9, "max_tokens": limit * 7, "reasoning_effort": format!("effort {limit}") });
        assert_eq!(server.ask("bad", &bad).0.len(), 1);
    }
    let paid = server.probes.borrow().iter().filter(|(_, is_accepted)| *is_accepted).count();
    assert!(paid <= 6, "{paid} probes");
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
fn the_reference_lists_each_quirk() {
    let row = |quirk: &quirks::Quirk| {
        let told = match quirk.loss {
            quirks::Loss::Nothing => String::new(),
            quirks::Loss::Value => "the new value".to_owned(),
            quirks::Loss::Told(told) => format!("`{told}`"),
        };
        format!("| `{}` | {} | {told} |\n", quirk.name, quirk.effect)
    };
    let page = "<!-- Generated: `cargo test -p rhumb-stock each_quirk` prints it. -->\n\n# Quirks\n\n\
                The changes that edges [learn, or that you pin](servers.md#dialects), in the order in which they apply.\n\n\
                | Name | The edge | In `rhumb-adjusted` |\n|---|---|---|\n"
        .to_owned()
        + &String::from_iter(quirks::QUIRKS.iter().map(row));
    assert!(include_str!("../../../../docs/reference/quirks.md") == page, "the page must be:\n{page}");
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

    let mut server = Server::new("other", rejects);
    server.dialect = Pinned::new(&["no-learning".to_owned()]).apply(server.dialect);
    let (sent, told) = server.ask("acme", &fields);
    assert_eq!((sent.len(), told.is_err(), server.probes.take()), (1, true, vec![]));
}
