//! Responses to clients while everything works.

use crate::world::{CHAT, World};
use serde_json::Value;

#[test]
fn clients_are_answered() {
    let world = World::start(&["--step-time", "0ms"]);
    trained_questions_get_the_exact_response(&world);
    streams_and_whole_responses_have_the_same_text(&world);
    usage_is_the_engines_count(&world);
    the_same_seed_gives_the_same_response_in_all_regions(&world);
    a_text_is_continued(&world);
    models_are_listed(&world);
    internal_headers_of_clients_are_ignored(&world);
    one_connection_carries_many_requests(&world);
    any_edge_can_explain_a_request(&world);
}

fn trained_questions_get_the_exact_response(world: &World) {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/engine/model/questions.json");
    let questions: Vec<Value> = serde_json::from_str(&std::fs::read_to_string(path).unwrap()).unwrap();
    assert!(questions.len() >= 10);
    for (at, question) in questions.iter().take(12).enumerate() {
        let asked = question["question"].as_str().unwrap();
        let response = world.post(at % 2, CHAT, &world.chat(asked, r#","temperature":0"#));
        assert_eq!(response.status, 200, "{}", response.body);
        let json = response.json();
        assert_eq!(json["choices"][0]["message"]["content"], question["answer"], "{asked}");
        assert_eq!(json["choices"][0]["finish_reason"], "stop");
        assert_eq!(json["object"], "chat.completion");
    }
}

fn streams_and_whole_responses_have_the_same_text(world: &World) {
    let whole = world.post(0, CHAT, &world.chat("What is Rhumb?", r#","temperature":0"#)).json();
    let events = world.stream(0, CHAT, &world.chat("What is Rhumb?", r#","temperature":0,"stream":true"#));
    assert!(events.is_complete(), "{events:?}");
    assert_eq!(whole["choices"][0]["message"]["content"], events.text());
    let chunks: Vec<Value> = events.chunks().collect();
    assert_eq!(chunks[0]["choices"][0]["delta"]["role"], "assistant");
    assert_eq!(chunks.last().unwrap()["choices"][0]["finish_reason"], "stop");
    assert!(chunks.iter().all(|chunk| chunk["id"] == chunks[0]["id"] && chunk.get("usage").is_none()));
    assert!(chunks[0]["id"].as_str().unwrap().starts_with("chatcmpl-"));
}

fn usage_is_the_engines_count(world: &World) {
    let options = r#","temperature":0,"max_tokens":5,"ignore_eos":true"#;
    let whole = world.post(0, CHAT, &world.chat("Hello", options)).json();
    assert_eq!(whole["usage"]["completion_tokens"], 5);
    assert_eq!(whole["choices"][0]["finish_reason"], "length");
    let streamed = format!(r#"{options},"stream":true,"stream_options":{{"include_usage":true}}"#);
    let events = world.stream(0, CHAT, &world.chat("Hello", &streamed));
    let last = events.chunks().last().unwrap();
    assert_eq!(last["choices"], Value::Array(Vec::new()));
    assert_eq!(last["usage"], whole["usage"]);
}

fn the_same_seed_gives_the_same_response_in_all_regions(world: &World) {
    // The built-in model is certain about trained questions; only a strange text with a high temperature shows
    // randomness.
    let seeded = |region, seed: &str| {
        let model = world.model();
        let body = format!(r#"{{"model":"{model}","prompt":"abc","temperature":2,"max_tokens":40{seed}}}"#);
        let response = world.post(region, "/v1/completions", &body);
        response.json()["choices"][0]["text"].as_str().unwrap().to_owned()
    };
    let first = seeded(0, r#","seed":7"#);
    assert_eq!(first, seeded(1, r#","seed":7"#));
    assert_ne!(first, seeded(0, r#","seed":8"#));
    assert_ne!(seeded(0, ""), seeded(0, ""), "without a seed each request draws its own");
}

fn a_text_is_continued(world: &World) {
    let body =
        format!(r#"{{"model":"{}","prompt":"Rhumb is","temperature":0,"max_tokens":8}}"#, world.model());
    let whole = world.post(0, "/v1/completions", &body).json();
    assert_eq!(whole["object"], "text_completion");
    assert_eq!(whole["usage"]["completion_tokens"], 8);
    let streamed = body.replace(r#""max_tokens""#, r#""stream":true,"max_tokens""#);
    let events = world.stream(1, "/v1/completions", &streamed);
    assert!(events.is_complete());
    assert_eq!(whole["choices"][0]["text"], events.text());
}

fn models_are_listed(world: &World) {
    let list = world.get(0, "/v1/models").json();
    assert_eq!(list["data"][0]["id"], world.model());
    let one = world.get(1, &format!("/v1/models/{}", world.model()));
    assert_eq!((one.status, &one.json()["object"]), (200, &Value::from("model")));
    assert_eq!(world.get(0, "/v1/models/none").refusal(), (404, "model_not_found".to_owned()));
}

/// The edge creates the response's id, so a client's own internal headers were not forwarded.
fn internal_headers_of_clients_are_ignored(world: &World) {
    let head = format!(
        "POST {CHAT} HTTP/1.1\r\nhost: a\r\nauthorization: Bearer {}\r\nrhumb-request-id: {}\r\n\
         rhumb-seed: 1\r\nrhumb-model-version: none\r\nrhumb-protocol: 9\r\n",
        world.key(),
        "0".repeat(32)
    );
    let response = crate::world::send(world.edge(0), &head, &world.chat("Hello", r#","max_tokens":1"#));
    assert_eq!(response.status, 200, "{}", response.body);
    let id = response.json()["id"].as_str().unwrap().to_owned();
    assert_eq!(id, format!("chatcmpl-{}", response.header("x-request-id").unwrap()));
    assert!(!id.contains(&"0".repeat(32)));
    assert!(response.headers.iter().all(|(name, _)| !name.starts_with("rhumb-")), "{:?}", response.headers);
}

fn one_connection_carries_many_requests(world: &World) {
    use std::io::{BufReader, Write};
    let mut stream = std::net::TcpStream::connect(world.edge(0)).unwrap();
    let mut reader = BufReader::new(stream.try_clone().unwrap());
    let body = world.chat("Hello", r#","max_tokens":2"#);
    let request = format!(
        "POST {CHAT} HTTP/1.1\r\nhost: a\r\nauthorization: Bearer {}\r\ncontent-length: {}\r\n\r\n{body}",
        world.key(),
        body.len()
    );
    // Two requests at once, then one more: pipelined requests are answered in order.
    stream.write_all(format!("{request}{request}").as_bytes()).unwrap();
    for _ in 0..2 {
        assert_eq!(crate::world::read_response(&mut reader).unwrap().status, 200);
    }
    stream.write_all(request.as_bytes()).unwrap();
    assert_eq!(crate::world::read_response(&mut reader).unwrap().status, 200);
}

fn any_edge_can_explain_a_request(world: &World) {
    let response = world.hello(0).json();
    let mut other = world.edge(1);
    other.set_port(9101);
    let id = response["id"].as_str().unwrap();
    let explained = world.json(&["request", "explain", id, "--edge", &other.to_string(), "--json"]);
    assert_eq!(explained["edge"].as_str(), Some(&*format!("{}/e1", world.region(0))), "{explained}");
    assert_eq!(explained["ended"]["ended"], "complete", "{explained}");
}
