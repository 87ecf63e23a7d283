//! A sandbox with an embedder beside its chat model.

use crate::world::{CHAT, LONG, World, eventually};
use serde_json::json;

#[test]
fn an_embedder_is_served_and_billed_beside_the_chat_model() {
    let embedder = concat!(env!("CARGO_MANIFEST_DIR"), "/engine/model/variants/embedder");
    let mut world = World::start(&["--regions", "us-east", "--also", embedder, "--quantize", "int8"]);
    assert_eq!(world.facts["models"][1], json!({"name": "embedder", "task": "embed"}));
    assert_eq!(world.pids("engine", "us-east").len(), 2 + 1);
    let versions = world.json(&["model", "show", "embedder", "--json"])["versions"].take();
    assert!(versions[0]["name"].as_str().unwrap().starts_with("int8-"), "{versions}");
    only_the_tokens_of_its_inputs_are_billed(&world);

    world.restart_with(&["--also", "none"]);
    assert_eq!(world.pids("engine", "us-east").len(), 2);
    assert_eq!(world.post(0, EMBEDDINGS, r#"{"model":"embedder","input":"Hi"}"#).status, 404);
}

fn only_the_tokens_of_its_inputs_are_billed(world: &World) {
    let key = world.tenant("search", &[]);
    let chat = r#"{"model":"embedder","messages":[{"role":"user","content":"Hi"}]}"#;
    assert_eq!(world.post_as(&key, 0, CHAT, chat).status, 400);
    let request = json!({"model": "embedder", "input": ["The tide turns at noon.", "Hi"]});
    let response = world.post_as(&key, 0, EMBEDDINGS, &request.to_string()).json();
    assert_eq!(response["data"].as_array().map(Vec::len), Some(2), "{response}");
    let tokens = response["usage"]["prompt_tokens"].as_u64().unwrap();
    let usage = eventually("it is in the ledger", LONG, || {
        let usage = world.json(&["usage", "--tenant", "search", "--json"]);
        (usage["prompt_tokens"].as_u64() > Some(0)).then_some(usage)
    });
    assert_eq!([&usage["prompt_tokens"], &usage["completion_tokens"]], [tokens, 0], "{usage}");
}

const EMBEDDINGS: &str = "/v1/embeddings";
