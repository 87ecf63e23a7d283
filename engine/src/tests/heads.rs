//! Embeddings, ranks and classes, compared with sentence-transformers. `engine/model/heads.py` explains the numbers.

use super::built_in;
use super::client::{self, CHAT, Engine, asking, merged};
use crate::Config;
use crate::manifest::Manifest;
use crate::model::config::{self, Shape};
use crate::model::head::{Files, MODULES, Pooling};
use serde_json::{Value, json};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub const EMBEDDINGS: &str = "/v1/embeddings";
pub const RERANK: &str = "/v1/rerank";

pub fn directory(variant: &str) -> PathBuf {
    built_in::model_directory().join("variants").join(variant)
}

/// For a version with all files of the directory but those named.
pub fn config(directory: &Path, without: &[&str]) -> Config {
    let has = &|name: &str| directory.join(name).exists() && !without.contains(&name);
    let shape: Shape = config::read(directory).unwrap();
    let needed = ["config.json", "tokenizer.json", "vocab.txt", "tokenizer_config.json", "model.safetensors"];
    let names =
        needed.into_iter().chain(shape.architecture().optional_files(has(MODULES))).filter(|name| has(name));
    let manifest = Manifest {
        architecture: shape.architecture().name().to_owned(),
        context_length: shape.context_length(Files { directory, has }).unwrap(),
        files: names.map(|name| (name.to_owned(), String::new())).collect(),
        ..crate::manifest::read(&built_in::directory()).unwrap()
    };
    Config { manifest: Some(manifest), ..built_in::config(directory.to_owned()) }
}

async fn start(variant: &str) -> Engine {
    Engine::start(config(&directory(variant), &[])).await
}

pub async fn served(engine: &Engine, path: &str, body: Value) -> Value {
    let response = engine.post(path, body).await;
    let (status, json) = (response.status, response.json().await);
    assert_eq!(status, 200, "{json}");
    json
}

/// The numbers of each text, in the order of the texts.
pub async fn results(engine: &Engine, path: &str, query: &Value, texts: &[Value]) -> Vec<Vec<f32>> {
    let response = served(engine, path, json!({"input": texts, "query": query, "documents": texts})).await;
    let mut list = response.get("data").unwrap_or(&response["results"]).as_array().unwrap().clone();
    assert!(list.is_sorted_by_key(|entry| entry["relevance_score"].as_f64().map(|score| -score)));
    list.sort_by_key(|entry| entry["index"].as_u64());
    let numbers = |entry: &Value| {
        let score = json!([entry["relevance_score"]]);
        serde_json::from_value(entry.get("embedding").or(entry.get("probs")).unwrap_or(&score).clone())
            .unwrap()
    };
    list.iter().map(numbers).collect()
}

#[tokio::test]
async fn results_are_those_of_sentence_transformers_with_the_same_bits_in_any_batch() {
    // Decoders keep keys and values in 16 bits.
    for (variant, without, path, tolerance) in [
        ("embedder", None, EMBEDDINGS, 1e-5),
        ("reranker", None, RERANK, 1e-5),
        ("bert", None, "/classify", 1e-5),
        ("qwen3-embedder", None, EMBEDDINGS, 1e-3),
        ("qwen3-reranker", None, RERANK, 1e-3),
        ("qwen3-reranker", Some(MODULES), "/v2/rerank", 1e-3),
    ] {
        let golden = built_in::json(&format!("variants/{variant}/golden.json"));
        let (query, texts) = (&golden["query"], golden["texts"].as_array().unwrap());
        let wanted: Vec<Vec<f32>> = serde_json::from_value(golden["results"].clone()).unwrap();
        let config = config(&directory(variant), without.as_slice());
        let other = Config { threads: NonZeroUsize::new(3).unwrap(), prefill_chunk: 7, ..config.clone() };
        let (engine, other) = (Engine::start(config).await, Engine::start(other).await);
        let found = results(&engine, path, query, texts).await;
        assert_eq!(found.concat().len(), wanted.concat().len());
        for (found, wanted) in found.concat().into_iter().zip(wanted.concat()) {
            assert!((found - wanted).abs() <= tolerance, "{variant}: {found}, not {wanted}");
        }
        for (text, found) in texts.chunks(1).zip(found.chunks(1)) {
            assert_eq!(results(&other, path, query, text).await, found, "{variant}");
        }
        engine.stop().await;
        other.stop().await;
    }
}

#[test]
fn each_pooling_takes_its_own_numbers() {
    let pooled = [Pooling::First, Pooling::Last, Pooling::Mean, Pooling::Max]
        .map(|pooling| pooling.apply(&[1.0, -1.0, 6.0, -5.0, 2.0, -3.0], 2));
    assert_eq!(pooled, [[1.0, -1.0], [2.0, -3.0], [3.0, -3.0], [6.0, -1.0]]);
}

#[tokio::test]
async fn options_shape_the_response() {
    let engine = start("embedder").await;
    let embedded = async |more| served(&engine, EMBEDDINGS, merged(json!({"input": "the a"}), more)).await;
    let plain = embedded(json!({})).await;
    assert_eq!(plain["usage"], json!({"prompt_tokens": 4, "total_tokens": 4}));
    let floats: Vec<f32> = serde_json::from_value(plain["data"][0]["embedding"].clone()).unwrap();
    let bytes: Vec<u8> = floats.into_iter().flat_map(f32::to_le_bytes).collect();
    let packed = embedded(json!({"encoding_format": "base64"})).await;
    assert_eq!(packed["data"][0]["embedding"], data_encoding::BASE64.encode(&bytes));
    for same in [
        json!({"input": [2, 83, 5, 3]}),
        json!({"input": [[2, 83, 5, 5, 3]], "truncate_prompt_tokens": 4}),
        json!({"input": "the a b c".repeat(9000), "truncate_prompt_tokens": 4, "dimensions": 40}),
    ] {
        assert_eq!(embedded(same).await, plain);
    }
    assert_eq!(engine.metric("rhumb_engine_prompt_tokens_total").await, 20.0);

    let engine = start("reranker").await;
    let body =
        json!({"query": "a", "documents": ["b ".repeat(200), {"text": "c"}], "truncate_prompt_tokens": -1});
    let all = served(&engine, RERANK, body.clone()).await;
    assert_eq!(all["usage"]["prompt_tokens"], 155);
    let best =
        served(&engine, RERANK, merged(body.clone(), json!({"top_n": 1, "return_documents": false}))).await;
    let Value::Object(mut first) = all["results"][0].clone() else { panic!("{all}") };
    assert!(first.remove("document").unwrap()["text"].is_string());
    assert_eq!(best["results"], json!([first]));

    let engine = start("qwen3-embedder").await;
    let body = json!({"input": "x".repeat(40), "dimensions": 1});
    assert_eq!(served(&engine, EMBEDDINGS, body.clone()).await["usage"].get("prompt_tokens_details"), None);
    let again = served(&engine, EMBEDDINGS, body.clone()).await;
    assert_eq!(again["usage"]["prompt_tokens_details"]["cached_tokens"], 32);
    assert_eq!(again["data"][0]["embedding"][0].as_f64().unwrap().abs(), 1.0);
    let other = client::post(engine.address, EMBEDDINGS, &[("rhumb-tenant", "other")], body).await;
    assert_eq!(other.json().await["usage"].get("prompt_tokens_details"), None);
}

#[tokio::test]
async fn bad_input_is_rejected_by_its_cause_and_never_cut() {
    let engine = start("embedder").await;
    for (body, code, cause) in [
        (
            json!({"input": ["a", "b ".repeat(127)]}),
            "context_length_exceeded",
            "128 tokens, but input[1] has 129",
        ),
        (json!({"input": "a ".repeat(9000)}), "context_length_exceeded", "has 18000 bytes"),
        (json!({"input": vec!["a"; 2049]}), "invalid_value", "1 to 2,048"),
        (json!({"input": []}), "invalid_value", "1 to 2,048"),
        (json!({"input": ["a", null]}), "invalid_value", "input[1] must be a text"),
        (json!({"input": [[40, 41]]}), "invalid_value", "check_embedding_ctx_length"),
        (json!({"input": [2, 84, 3]}), "invalid_value", "does not know"),
        (json!({"input": "", "add_special_tokens": false}), "invalid_value", "is empty"),
        (json!({"input": "a", "dimensions": 8}), "unsupported_parameter", "shorter vectors"),
        (json!({"input": "a", "dimensions": 41}), "invalid_value", "dimensions"),
        (json!({"input": "a", "encoding_format": "hex"}), "invalid_value", "float or base64"),
        (json!({"input": "a", "truncate_prompt_tokens": 129}), "invalid_value", "-1, or"),
        (json!({"messages": []}), "missing_required_parameter", "input"),
    ] {
        let response = engine.post(EMBEDDINGS, body).await;
        let (status, error) = (response.status, response.json().await["error"].take());
        let is_named = error["message"].as_str().is_some_and(|message| message.contains(cause));
        assert!(status == 400 && error["code"] == code && is_named, "{cause}: {error}");
    }
    let chat = engine.post(CHAT, asking("Hello", json!({}))).await;
    assert!(chat.status == 400 && chat.text().await.contains("send its requests to /v1/embeddings"));
    assert_eq!(engine.post(RERANK, json!({})).await.status, 404);
    let many = json!({"input": vec![vec![3; 147]; 2048], "add_special_tokens": false});
    assert!(start("bert").await.post("/classify", many).await.text().await.contains("input[2040] takes"));
}

#[tokio::test]
async fn a_query_overtakes_2048_inputs_whose_client_can_leave() {
    for variant in ["embedder", "qwen3-embedder"] {
        // The large request would take minutes.
        let slow = Config {
            prefill_chunk: 1,
            step_time: Duration::from_millis(50),
            ..config(&directory(variant), &[])
        };
        let engine = Engine::start(slow).await;
        let large =
            tokio::spawn(client::post(engine.address, EMBEDDINGS, &[], json!({"input": vec!["a"; 2048]})));
        kit::eventually("it runs", async || engine.metric("rhumb_engine_requests_running").await == 1.0)
            .await;
        served(&engine, EMBEDDINGS, json!({"input": "b"})).await;
        assert!(!large.is_finished());
        large.abort();
        let cancelled = r#"rhumb_engine_requests_total{outcome="cancelled"}"#;
        kit::eventually("it is cancelled", async || engine.metric(cancelled).await == 1.0).await;
        engine.stop().await;
    }
    let all = served(&start("embedder").await, EMBEDDINGS, json!({"input": vec!["a"; 2048]})).await;
    assert_eq!((&all["data"][2047]["index"], &all["usage"]["prompt_tokens"]), (&json!(2047), &json!(6144)));
}

#[test]
fn a_head_that_is_not_implemented_is_refused() {
    let dense = json!([{"path": "", "type": "Transformer"}, {"path": "1_Pooling", "type": "Pooling"},
        {"path": "2_Dense", "type": "Dense"}]);
    let qwen3 = |more| merged(built_in::json("variants/qwen3-embedder/config.json"), more);
    let two = json!({"pooling_mode_cls_token": true, "pooling_mode_mean_tokens": true});
    for (variant, name, content, cause) in [
        ("embedder", MODULES, dense, "2_Dense"),
        ("embedder", "1_Pooling/config.json", two, "pooling_mode is cls_token and mean_tokens"),
        ("embedder", "config_sentence_transformers.json", json!({"truncate_dim": 16}), "truncate_dim is 16"),
        ("qwen3-embedder", "config.json", qwen3(json!({"is_causal": false})), "is_causal is false"),
        (
            "qwen3-reranker",
            "config.json",
            qwen3(json!({"architectures": ["Qwen3ForSequenceClassification"]})),
            "of BERT",
        ),
        ("qwen3-embedder", "1_Pooling/config.json", json!({"pooling_mode": "mean"}), "only lasttoken"),
        ("qwen3-reranker", "1_LogitScore/config.json", json!({"true_token_id": 999}), "vocab_size"),
        (
            "bert",
            "tokenizer_config.json",
            json!({"tokenizer_class": "BertJapaneseTokenizer"}),
            "tokenizer.json",
        ),
    ] {
        let (_copy, config) = changed(variant, &[(name, content)]);
        let error = crate::start::load(&config).unwrap_err();
        assert!(error.to_string().contains(cause), "{error}");
    }
}

#[test]
fn the_settings_of_a_tokenizer_override_its_vocabulary() {
    let added =
        json!({"added_tokens_decoder": {"84": {"content": "covid19", "special": false, "normalized": true}}});
    for (variant, settings, wanted) in
        [("bert", added, [2, 83, 84, 3]), ("embedder", json!({"do_lower_case": false}), [2, 1, 1, 3])]
    {
        let (copy, config) = changed(variant, &[("tokenizer_config.json", settings)]);
        let tokenizer = crate::tokenizer::Tokenizer::read(copy.path(), &config.manifest.unwrap()).unwrap();
        assert_eq!(tokenizer.encode("The Covid19", true).unwrap(), wanted);
    }
}

/// A copy of a variant in which these files have other content.
pub fn changed(variant: &str, others: &[(&str, Value)]) -> (tempfile::TempDir, Config) {
    let (copy, mut config) = (tempfile::tempdir().unwrap(), config(&directory(variant), &[]));
    let files = &mut config.manifest.as_mut().unwrap().files;
    for own in files.keys() {
        std::fs::create_dir_all(copy.path().join(own).parent().unwrap()).unwrap();
        std::fs::copy(directory(variant).join(own), copy.path().join(own)).unwrap();
    }
    for (name, content) in others {
        files.insert((*name).to_owned(), String::new());
        std::fs::write(copy.path().join(name), content.to_string()).unwrap();
    }
    let model_dir = copy.path().to_owned();
    (copy, Config { model_dir, ..config })
}
