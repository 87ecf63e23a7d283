//! Responses under a grammar, from a model with random weights, which would never write JSON by itself.

use crate::tests::built_in;
use crate::tests::client::{CHAT, Engine, asking, merged};
use crate::tests::resume::{check, pair};
use crate::tests::tools::{script, tools, write_model};
use serde_json::{Value, json};

async fn engine() -> (Engine, tempfile::TempDir) {
    let directory = tempfile::tempdir().unwrap();
    write_model(directory.path());
    (Engine::start(built_in::config(directory.path().to_owned())).await, directory)
}

fn under(schema: Value) -> Value {
    json!({"response_format": {"type": "json_schema", "json_schema": {"name": "s", "schema": schema, "strict": true}}})
}

/// Random, and without thoughts.
fn random(seed: usize, more: Value) -> Value {
    asking("?", merged(json!({"temperature": 2, "seed": seed, "reasoning_effort": "none"}), more))
}

fn tree() -> Value {
    json!({"type": "object", "additionalProperties": false, "required": ["n", "s"], "properties": {
        "k": {"type": "array", "items": {"$ref": "#"}, "maxItems": 1},
        "n": {"type": "integer", "minimum": -5, "maximum": 70},
        "s": {"anyOf": [{"type": "string", "maxLength": 3}, {"enum": [null, true]}]},
    }})
}

fn is_tree(value: &Value) -> bool {
    let is_field = |(name, value): (&String, &Value)| match (name.as_str(), value) {
        ("k", Value::Array(trees)) => trees.len() <= 1 && trees.iter().all(is_tree),
        // serde_json reads the integer -0 as a float.
        ("n", number) => number.as_f64().is_some_and(|it| it.fract() == 0.0 && (-5.0..=70.0).contains(&it)),
        ("s", Value::String(text)) => text.chars().count() <= 3,
        ("s", other) => other.is_null() || *other == true,
        _ => false,
    };
    let fields = value.as_object().unwrap();
    fields.iter().all(is_field) && fields.contains_key("n") && fields.contains_key("s")
}

#[tokio::test]
async fn finished_responses_follow_a_recursive_schema() {
    let (engine, _directory) = engine().await;
    let wanted = if std::env::var_os("RHUMB_LONG").is_some() { 10_000 } else { 100 };
    let mut finished = std::collections::BTreeSet::new();
    for seed in 0..3 * wanted {
        let response = engine.post(CHAT, random(seed, under(tree()))).await.json().await;
        let (choice, tokens) = (&response["choices"][0], &response["usage"]["total_tokens"]);
        if choice["finish_reason"] == "stop" {
            let text = choice["message"]["content"].as_str().unwrap();
            assert!(is_tree(&serde_json::from_str(text).unwrap()), "seed {seed}: {text}");
            finished.insert((seed, text.to_owned()));
        } else {
            assert_eq!(tokens, super::tiny::CONTEXT, "seed {seed}: {response}");
        }
        if finished.len() == wanted {
            break;
        }
    }
    assert_eq!(finished.len(), wanted);
    assert!(finished.iter().any(|(_, text)| text.contains("[{")));
    engine.stop().await;
}

#[tokio::test]
async fn a_model_cannot_write_a_date_or_a_bound_that_validators_reject() {
    let (engine, _directory) = engine().await;
    let text = |format| json!({"type": "string", "format": format});
    // The tokens are bytes, and the model prefers the earlier ones of each text.
    for (schema, liked, wanted) in [
        (text("date"), "01", r#""0001-01-01""#),
        (json!({"anyOf": [text("time")]}), "Z60", r#""06:06:06Z""#),
        (json!({"type": "number", "exclusiveMinimum": 0, "maximum": 0.5}), "5.", "0.5"),
        (json!({"allOf": [{"type": "number", "exclusiveMinimum": 0}, {"maximum": 0.5}]}), "5.", "0.5"),
        (json!({"type": "number", "minimum": 0, "exclusiveMinimum": true, "maximum": 0.5}), "5.", "0.5"),
        (json!({"type": "integer", "minimum": i64::MIN, "maximum": f64::MAX}), "5", "5"),
    ] {
        let bytes = [257].into_iter().chain(liked.bytes().map(u32::from));
        let bias: serde_json::Map<_, _> =
            bytes.zip([100, 75, 50, 25]).map(|(token, bias)| (token.to_string(), bias.into())).collect();
        let more = merged(under(schema), json!({"logit_bias": bias, "reasoning_effort": "none"}));
        assert_eq!(engine.ask("?", more).await, wanted);
    }
    engine.stop().await;
}

#[tokio::test]
async fn every_tool_choice_is_enforced_and_can_be_resumed() {
    let directory = tempfile::tempdir().unwrap();
    write_model(directory.path());
    let (one, other) = pair(directory.path()).await;
    let named = |name| json!({"type": "function", "function": {"name": name}});
    let flag = json!({"properties": {"x": {"const": 1, "pattern": "^(?!a)"}}, "required": ["x"], "additionalProperties": false});
    let both = json!([named("f"), {"type": "function", "function": {"name": "g", "parameters": flag}}]);
    let allowed =
        json!({"type": "allowed_tools", "allowed_tools": {"mode": "required", "tools": [named("f")]}});
    let [f, g] =
        [("f", "{}"), ("g", r#"{"x": 1}"#)].map(|(name, text)| json!({"name": name, "arguments": text}));
    for (choice, wanted) in [(json!("required"), vec![&f, &g]), (named("g"), vec![&g]), (allowed, vec![&f])] {
        let more = json!({"tools": both, "tool_choice": choice, "parallel_tool_calls": false});
        for seed in 0..4 {
            let response = one.post(CHAT, random(seed, more.clone())).await.json().await;
            let choice = &response["choices"][0];
            assert_eq!(choice["finish_reason"], "tool_calls", "{response}");
            assert!(wanted.contains(&&choice["message"]["tool_calls"][0]["function"]), "{response}");
        }
    }
    check(&one, &other, CHAT, random(1, json!({"tools": both, "tool_choice": "required"}))).await;
    check(&one, &other, CHAT, random(1, under(tree()))).await;
    // The model wants Oslo, and gets it only from a strict tool that allows it.
    for (city, is_free) in [("Oslo", true), ("Bern", false)] {
        let mut tools = tools();
        tools[0]["function"]["strict"] = true.into();
        tools[0]["function"]["parameters"]["properties"]["city"] = json!({"const": city});
        let response =
            one.post(CHAT, asking("?", merged(script(), json!({"tools": tools})))).await.json().await;
        let message = &response["choices"][0]["message"];
        let arguments = message["tool_calls"][0]["function"]["arguments"].as_str().unwrap();
        assert!(arguments.starts_with(&format!(r#"{{"city": "{city}""#)), "{response}");
        assert!(!is_free || response["choices"][0]["finish_reason"] == "tool_calls", "{response}");
        assert_eq!(message["reasoning_content"], "It may rain.");
    }
    one.stop().await;
    other.stop().await;
}

#[tokio::test]
async fn a_schema_applies_after_the_thoughts() {
    let (engine, _directory) = engine().await;
    let mut body = asking("?", merged(script(), under(json!({"const": [1]}))));
    // Two words of thoughts, and the bytes that complete their closing tag.
    body["logit_bias"] = json!({"248": 100, "249": 89, "110": 78, "107": 67, "62": 56});
    let response = engine.post(CHAT, body).await.json().await;
    let message = &response["choices"][0]["message"];
    assert_eq!((&message["reasoning_content"], &message["content"]), (&json!("It may rain."), &json!("[1]")));
    engine.stop().await;
}

#[tokio::test]
async fn only_a_strict_schema_is_rejected_and_only_for_a_keyword_that_restricts() {
    let (engine, _directory) = engine().await;
    let text = |more| merged(json!({"type": "string"}), more);
    let list = |more| merged(json!({"type": "array"}), more);
    for (field, says) in [
        (json!({"type": "object", "propertyNames": {"type": "string"}, "unevaluatedProperties": true}), None),
        (text(json!({"format": "path", "deprecated": true, "uniqueItems": true})), None),
        (text(json!({"$schema": "https://json-schema.org/draft-07/schema#"})), None),
        (text(json!({"format": "uri-reference", "pattern": r"^[^\\b]*$"})), None),
        (list(json!({"uniqueItems": false, "minContains": 1, "if": {"maxItems": 1}})), None),
        (json!({"anyOf": [{"not": {}}, {"type": "boolean"}]}), None),
        (
            json!({"type": "object", "propertyNames": {"enum": ["x"]}, "additionalProperties": {"type": "null"}}),
            None,
        ),
        (
            json!({"$ref": "#/properties/b/components/deprecated", "components": {"deprecated": {"type": "null"}}}),
            None,
        ),
        (text(json!({"pattern": "^[^]$"})), Some("pattern at #/properties/b")),
        (
            json!({"type": "object", "patternProperties": {"^(?!a)": true}}),
            Some("patternProperties at #/properties/b"),
        ),
        (list(json!({"uniqueItems": true})), Some("uniqueItems at #/properties/b: it is not supported")),
        (list(json!({"items": text(json!({"pattern": "^(?!a)"}))})), Some("pattern at #/properties/b/items")),
        (text(json!({"pattern": r"^(a)\1$"})), Some("pattern at #/properties/b")),
        (text(json!({"format": "regex"})), Some("format at #/properties/b")),
        (
            json!({"oneOf": [{"minLength": 1}, {"maxLength": 5}]}),
            Some("oneOf at #/properties/b: its cases may overlap"),
        ),
    ] {
        let schema =
            json!({"type": "object", "properties": {"a": text(json!({"pattern": "^a$"})), "b": field}});
        let mut body = random(0, merged(under(schema), json!({"max_tokens": 1})));
        let response = engine.post(CHAT, body.clone()).await;
        let (status, text) = (response.status, response.text().await);
        let is_explained =
            |says| status == 400 && text.contains(says) && text.contains("set strict to false");
        assert!(says.map_or(status == 200, is_explained), "{says:?}: {text}");
        body["response_format"]["json_schema"]["strict"].take();
        assert_eq!(engine.post(CHAT, body).await.status, 200, "{says:?}");
    }
    engine.stop().await;
}

#[tokio::test]
async fn schemas_that_are_impossible_or_huge_are_rejected() {
    let (engine, _directory) = engine().await;
    let link = |at: usize| (at.to_string(), json!({"$ref": format!("#/d/{}", at + 1)}));
    let chain: serde_json::Map<_, _> = (0..2400).map(link).collect();
    for (more, says) in [
        (under(json!({"type": "integer", "minimum": 2, "maximum": 1})), "Unsatisfiable"),
        (under(json!({"$ref": "#"})), "no value can satisfy it"),
        (under(json!({"type": "string", "pattern": "(a"})), "at #: regex parse error: unclosed group"),
        (under(json!({"$ref": "#/d/0", "d": chain})), "2400"),
        (under(json!({"$ref": "file:///schema.json"})), "response_format"),
        (under(json!({"const": "a".repeat(64 << 10)})), "64 KiB"),
        (under(json!([])), "object"),
        (under(json!({"enum": [1_234_567_890_123_456_789_u64]})), "2^53"),
        (merged(under(json!({})), json!({"ignore_eos": true})), "ignore_eos"),
        (merged(under(json!({})), json!({"min_tokens": 9})), "min_tokens"),
    ] {
        let response = engine.post(CHAT, random(0, more)).await;
        let (status, text) = (response.status, response.text().await);
        assert!(status == 400 && text.contains(says), "{says}: {text}");
    }
    engine.stop().await;
}
