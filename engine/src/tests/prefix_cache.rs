//! A prompt that begins like an earlier one of its tenant is computed only from where they differ.

use crate::tests::built_in;
use crate::tests::client::{COMPLETIONS, Engine, merged, post};
use serde_json::{Value, json};

#[tokio::test]
async fn a_hit_changes_only_the_usage_and_needs_the_same_tenant_and_salt() {
    let engine = Engine::start(built_in::config(built_in::directory())).await;
    let ask = async |headers: &[(&str, &str)], tokens: u32, more: Value| {
        let prompt: Vec<u32> = (100..100 + tokens).collect();
        let body = json!({"model": "m", "prompt": prompt, "max_tokens": 4, "seed": 1, "logprobs": 5});
        let response = post(engine.address, COMPLETIONS, headers, merged(body, more)).await.json().await;
        let cached = response["usage"]["prompt_tokens_details"]["cached_tokens"].as_u64().unwrap_or(0);
        (cached, response["choices"].clone())
    };
    let [a, b, c] = ["a", "b", "c"].map(|tenant| ("rhumb-tenant", tenant));
    let shared = ("rhumb-prompt-cache", "shared");
    assert_eq!(ask(&[a], 40, json!({})).await.0, 0);
    let (cached, wanted) = ask(&[b], 64, json!({})).await;
    assert_eq!((cached, wanted[0]["logprobs"]["tokens"].is_array()), (0, true));
    for (headers, more, cached) in [
        (&[a][..], json!({}), 32),
        // The last token is always computed.
        (&[a], json!({}), 48),
        (&[a], json!({"cache_salt": "x"}), 0),
        (&[a], json!({"cache_salt": "x"}), 48),
        (&[b], json!({"cache_salt": "x"}), 0),
        (&[a, shared], json!({}), 0),
        (&[c, shared], json!({}), 48),
        (&[c], json!({}), 0),
    ] {
        assert_eq!(ask(headers, 64, more.clone()).await, (cached, wanted.clone()), "{headers:?} {more}");
    }
    assert_eq!(engine.metric("rhumb_engine_cached_tokens_total").await, 176.0);
    engine.stop().await;
}
