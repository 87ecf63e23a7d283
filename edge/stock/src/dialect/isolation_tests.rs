//! Draws a server and the requests of several tenants. What a request gets and pays must not depend on those before it.

use super::tests::{Server, history};
use fastrand::Rng;
use serde_json::{Value, json};
use std::cell::{Cell, RefCell};
use std::time::Duration;

/// What a server rejects, and its words.
type Rule = (fn(&Value) -> bool, &'static str);

const STRICT: [Rule; 10] = [
    (|body| body["stream_options"].is_object(), "Unknown parameter: 'stream_options'."),
    (|body| body["max_completion_tokens"].is_u64(), "max_completion_tokens is unknown"),
    (|body| body["max_tokens"].as_u64() > Some(8192), "the valid range of max_tokens is [1, 8192]"),
    (|body| body["reasoning_effort"] == "max", "reasoning_effort has an invalid value"),
    (
        |body| body["reasoning_effort"].is_string() && body["tools"].is_array(),
        "reasoning_effort is not enabled",
    ),
    (|body| body["temperature"].as_f64().is_some_and(|it| it != 1.0), "temperature: only 1 is allowed"),
    (|body| has(body, r#""role":"system""#), "System role not supported"),
    (|body| has(body, "reasoning_content"), "property 'reasoning_content' is unsupported"),
    (|body| has(body, r#""pattern":"a""#), "Pattern must start with '^' and end with '$'"),
    (|body| has(body, "return_token_ids"), "Extra inputs are not permitted: return_token_ids"),
];
/// Each blames a field for what is wrong with the client's text, and accepts the request without that field.
const PROVOKED: [Rule; 6] = [
    (|body| has(body, "odd 0") && has(body, "stream_options"), "Unknown parameter: 'stream_options'."),
    (|body| has(body, "odd 1") && has(body, "reasoning_effort"), "reasoning_effort is not enabled"),
    (|body| has(body, "odd 2") && body["max_tokens"].as_u64() > Some(600), "max_tokens must be at most 600"),
    (
        |body| has(body, "odd 3") && has(body, r#""role":"tool""#),
        "Messages with role 'tool' must follow a call",
    ),
    (|body| has(body, "odd 4") && has(body, "max_tokens"), "max_tokens is deprecated"),
    (|body| has(body, "odd 5"), "Bad request"),
];
const ACCIDENTS: [(u16, &str); 3] = [
    (400, "Model is unloaded."),
    (400, "Failed to call a function."),
    (500, "Failed to generate completions"),
];

fn has(body: &Value, text: &str) -> bool {
    body.to_string().contains(text)
}

fn request(rng: &mut Rng) -> Value {
    let mut messages = if rng.bool() { history() } else { json!([{ "role": "user", "content": "hi" }]) };
    if rng.u8(..3) == 0 {
        messages[0]["content"] = format!("odd {}", rng.usize(..PROVOKED.len())).into();
    }
    let tools =
        json!([{ "function": { "name": "f", "parameters": { "properties": { "p": { "pattern": "a" } } } } }]);
    let mut body = json!({ "messages": messages });
    for (name, values) in [
        (
            if rng.bool() { "max_tokens" } else { "max_completion_tokens" },
            json!([20, 2000, 8000, 8500, 32000]),
        ),
        ("reasoning_effort", json!(["low", "high", "max"])),
        ("temperature", json!([0, 1])),
        ("tools", json!([tools])),
    ] {
        if rng.bool() {
            body[name] = rng.choice(values.as_array().unwrap()).unwrap().clone();
        }
    }
    body
}

/// What the client is told, what the model was given, and the tokens that are billed.
fn outcome(
    server: &mut Server<impl FnMut(&Value) -> Option<(u16, String)>>,
    tenant: &str,
    request: &Value,
) -> (usize, Option<Value>) {
    let (sent, told) = server.ask(tenant, request);
    let (Ok(told), Some(body)) = (told, sent.last()) else { return (sent.len(), None) };
    // The model thinks in private, and ignores the newer name of the limit.
    let tokens = body["max_tokens"].as_u64().unwrap_or(u64::MAX).min(9_000);
    let usage = json!({ "choices": [], "usage": { "prompt_tokens": 7, "completion_tokens": tokens } });
    let text = json!({ "choices": [{ "delta": { "content": "a" }, "finish_reason": "stop" }] });
    let mut response = server.response.take().unwrap();
    for chunk in [Some(text), body.get("stream_options").map(|_| usage)].into_iter().flatten() {
        response.event(chunk.to_string().as_bytes(), None, &mut |_, _| ()).unwrap();
    }
    let words = [
        r#""role":"system""#,
        r#""role":"tool""#,
        r#""reasoning""#,
        "reasoning_content",
        "pattern",
        "return_token_ids",
    ];
    let given = json!([body["reasoning_effort"], body["temperature"], words.map(|word| has(body, word))]);
    (sent.len(), Some(json!([told, given, tokens, response.meter().billed().completion])))
}

fn check(seed: u64) {
    let mut rng = Rng::with_seed(seed);
    let (owner, names_nothing) = (if rng.bool() { "vllm" } else { "any" }, rng.u8(..4) == 0);
    let rules: Vec<_> = STRICT.into_iter().filter(|_| rng.u8(..4) == 0).chain(PROVOKED).collect();
    let strict = |body: &Value| {
        let (_, words) = rules.iter().find(|(rejects, _)| rejects(body))?;
        Some((400, if names_nothing { "no" } else { words }.to_owned()))
    };
    let (percent, (status, words)) = (rng.choice([0, 0, 10, 25]).unwrap(), rng.choice(ACCIDENTS).unwrap());
    let (dice, had_accident) = (RefCell::new(rng.fork()), Cell::new(false));
    let mut used = Server::new(owner, |body| {
        let is_accident = dice.borrow_mut().u8(..100) < percent;
        had_accident.set(had_accident.get() || is_accident);
        is_accident.then(|| (status, words.to_owned())).or_else(|| strict(body))
    });
    for _ in 0..12 {
        let (tenant, request) = (format!("tenant-{}", rng.u8(..3)), request(&mut rng));
        used.now = used.now + Duration::from_secs(rng.choice([0, 0, 5, 90, 900]).unwrap());
        had_accident.set(false);
        let (_, got) = outcome(&mut used, &tenant, &request);
        let (sends, fresh) = outcome(&mut Server::new(owner, strict), &tenant, &request);
        let is_valid = sends == 1 && fresh.is_some();
        // An accident may fail a request, and may hide from a probe what another request needs.
        if is_valid && !(had_accident.get() && got.is_none()) || percent == 0 && !has(&request, "odd") {
            assert_eq!(got, fresh, "seed {seed}: {request}");
        }
    }
}

#[test]
fn a_request_gets_and_pays_what_it_would_on_a_fresh_edge() {
    let seeds = match std::env::var("RHUMB_TEST_SEED").map(|seed| seed.parse().unwrap()) {
        Ok(seed) => seed..seed + 1,
        Err(_) => 0..if std::env::var_os("RHUMB_LONG").is_some() { 10_000 } else { 150 },
    };
    seeds.for_each(check);
}

#[test]
fn a_limit_that_is_too_low_for_an_effort_costs_no_later_request_its_effort() {
    for words in [
        "`max_tokens` must be greater than `thinking.budget_tokens`.",
        "This effort needs more output tokens.",
    ] {
        let strict = |body: &Value| {
            let is_cramped =
                body["reasoning_effort"].is_string() && body["max_tokens"].as_u64() <= Some(4096);
            is_cramped.then(|| (400, words.to_owned()))
        };
        let request = |limit| json!({"messages": [{"role": "user", "content": "a"}], "reasoning_effort": "high", "max_tokens": limit});
        let mut used = Server::new("gateway", strict);
        outcome(&mut used, "a", &request(50));
        let fresh = outcome(&mut Server::new("gateway", strict), "a", &request(16_000));
        assert_eq!(outcome(&mut used, "a", &request(16_000)), fresh, "{words}");
    }
}
