//! What a model's files declare, what its version sets, and the words in which clients ask for prompts and cuts.

use super::built_in;
use super::client::{CHAT, Engine, asking, merged};
use super::heads::{EMBEDDINGS, RERANK, changed, config, directory, served};
use super::tiny;
use crate::Config;
use crate::manifest::Manifest;
use serde_json::{Value, json};

const SETTINGS: &str = "config_sentence_transformers.json";

fn with_settings(config: Config, settings: Value) -> Result<Config, String> {
    let settings = serde_json::from_value(settings).unwrap();
    let manifest = config.manifest.clone().unwrap().with_settings(&config.model_dir, &settings);
    let manifest = manifest.map_err(|error| {
        format!("{error}: {:?}", std::error::Error::source(&error).map(ToString::to_string))
    })?;
    Ok(Config { manifest: Some(manifest), ..config })
}

fn following(config: Config) -> Config {
    Config { manifest: config.manifest.clone().map(|own| Manifest { follows_files: true, ..own }), ..config }
}

/// A Llama with this `generation_config.json`, as an earlier release has deployed it.
fn llama(generation: &Value) -> (tempfile::TempDir, Config) {
    let here = tempfile::tempdir().unwrap();
    tiny::write(here.path(), tiny::ODD);
    std::fs::write(here.path().join("generation_config.json"), generation.to_string()).unwrap();
    let config = config(here.path(), &[]);
    (here, config)
}

async fn error(engine: &Engine, path: &str, body: Value) -> String {
    let response = engine.post(path, body).await;
    assert_eq!(response.status, 400);
    response.text().await
}

#[tokio::test]
async fn a_request_comes_before_its_version_and_the_version_before_the_files() {
    let of_files = json!({"temperature": 0.3, "top_k": 9, "top_p": 0.9, "min_p": 0.01, "repetition_penalty": 3, "max_new_tokens": 9});
    let (_here, earlier) = llama(&of_files);
    let adapted = with_settings(following(earlier.clone()), json!({"defaults": {"top_k": "2"}})).unwrap();
    let [earlier, adapted] = [Engine::start(earlier).await, Engine::start(adapted).await];
    let said = async |engine: &Engine, more: Value| {
        let body = asking(
            "?",
            merged(json!({"temperature": null, "max_tokens": null, "seed": 1, "ignore_eos": true}), more),
        );
        served(engine, CHAT, body).await["choices"].take()
    };
    let neutral = json!({"temperature": 1, "top_k": 0, "top_p": 1, "min_p": 0, "repetition_penalty": 1, "max_tokens": 40});
    assert_eq!(said(&earlier, json!({"max_tokens": 40})).await, said(&adapted, neutral).await);
    let spelled_out = merged(of_files, json!({"top_k": 2, "max_tokens": 9}));
    assert_eq!(said(&adapted, json!({})).await, said(&earlier, spelled_out).await);
    assert_ne!(said(&adapted, json!({})).await, said(&earlier, json!({"max_tokens": 9})).await);
}

#[test]
fn a_declaration_that_cannot_be_followed_is_rejected_except_in_an_earlier_version() {
    let bert = |more| merged(built_in::json("variants/embedder/config.json"), more);
    let prompts = (SETTINGS, json!({"prompts": {"query": "q: "}}));
    let custom =
        json!([{"path": "", "type": "custom_st.Transformer"}, {"path": "1_Pooling", "type": "Pooling"}]);
    for ((_copy, config), cause) in [
        (llama(&json!({"num_beams": 4})), "has num_beams"),
        (llama(&json!({"temperature": 7})), "generation_config.json cannot be followed"),
        (
            changed("embedder", &[("config.json", bert(json!({"auto_map": {"AutoModel": "own.Model"}})))]),
            "Python code",
        ),
        (
            changed("embedder", &[("tokenizer_config.json", json!({"auto_map": [null, "own.Words"]}))]),
            "Python code",
        ),
        (changed("embedder", &[("modules.json", custom)]), "Python code"),
        (
            changed("embedder", &[prompts, ("1_Pooling/config.json", json!({"include_prompt": false}))]),
            "include_prompt",
        ),
        (changed("embedder", &[(SETTINGS, json!({"default_prompt_name": "query"}))]), "without its prompt"),
        (changed("embedder", &[("sentence_bert_config.json", json!({"query_length": 8}))]), "query_length"),
        (
            changed(
                "embedder",
                &[(
                    "sentence_bert_config.json",
                    json!({"max_seq_length": 128, "tokenizer_args": {"do_lower_case": false}}),
                )],
            ),
            "tokenizer_args",
        ),
        (
            changed(
                "qwen3-embedder",
                &[("sentence_bert_config.json", json!({"modality_config": {"message": {}}}))],
            ),
            "chat template",
        ),
    ] {
        crate::start::load(&config).unwrap();
        let error = crate::start::load(&following(config)).unwrap_err();
        assert!(error.to_string().contains(cause), "{error}");
    }
}

#[test]
fn settings_must_suit_the_model() {
    let (_here, chat) = llama(&json!({}));
    let embedder = config(&directory("embedder"), &[]);
    for (config, settings, cause) in [
        (&embedder, json!({"context_length": 129}), "from 2 to 128"),
        (&embedder, json!({"defaults": {"temperature": "1"}}), "not for this kind"),
        (&embedder, json!({"defaults": {"prompt_name": "title"}}), "no prompt of that name"),
        (&chat, json!({"truncate": true}), "is for embedders"),
        (&chat, json!({"defaults": {"top_p": "NaN"}}), "above 0"),
        (&chat, json!({"defaults": {"heat": "1"}}), "these can: temperature"),
    ] {
        let error = with_settings(config.clone(), settings).unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
}

#[tokio::test]
async fn each_client_finds_the_prompts_by_its_own_words() {
    let prompts = json!({"prompts": {"query": "q: ", "document": "", "passage": "p: ", "Clustering": "c: ", "classification": ""}, "default_prompt_name": "query"});
    let (_copy, earlier) = changed("embedder", &[(SETTINGS, prompts)]);
    let engine = Engine::start(following(earlier.clone())).await;
    let earlier = Engine::start(earlier).await;
    for (more, text) in [
        (json!({}), "q: a"),
        (json!({"prompt_name": "passage"}), "p: a"),
        (json!({"prompt_name": "document"}), "p: a"),
        (json!({"input_type": "search_document"}), "p: a"),
        (json!({"input_type": "clustering"}), "c: a"),
        (json!({"task": "retrieval.passage", "input": [{"text": "a"}]}), "p: a"),
        (json!({"input_type": "classification"}), "a"),
        (json!({"task": "text-matching"}), "q: a"),
    ] {
        let body = merged(json!({"input": "a"}), more);
        let spelled_out = merged(body.clone(), json!({"input": text}));
        assert_eq!(
            served(&engine, EMBEDDINGS, body).await,
            served(&earlier, EMBEDDINGS, spelled_out).await,
            "{text}"
        );
    }
    assert!(
        error(&engine, EMBEDDINGS, json!({"input": "a", "prompt_name": "title"}))
            .await
            .contains("only: Clustering, classification, document, passage, query")
    );
    assert!(
        error(&engine, EMBEDDINGS, json!({"input": "a", "truncate_prompt_tokens": 4}))
            .await
            .contains("fill the context")
    );
}

#[tokio::test]
async fn a_text_is_cut_by_tokens_and_only_if_its_request_or_its_version_says_so() {
    let short = with_settings(config(&directory("reranker"), &[]), json!({"context_length": 12})).unwrap();
    let cutting = Engine::start(with_settings(short.clone(), json!({"truncate": true})).unwrap()).await;
    let rejecting = Engine::start(short).await;
    let long = format!("b{}c d e f g h i j k", " ".repeat(9000));
    let body = |document: &str, more| {
        merged(json!({"query": "a", "documents": [document], "return_documents": false}), more)
    };
    let ranked = async |engine: &Engine, body| served(engine, RERANK, body).await["results"].take();
    for (engine, more, kept) in [
        (&cutting, json!({}), "b c d e f g h i"),
        (&rejecting, json!({"truncate": true}), "b c d e f g h i"),
        (&rejecting, json!({"truncate": "END"}), "b c d e f g h i"),
        (&rejecting, json!({"truncation": true}), "b c d e f g h i"),
        (&rejecting, json!({"max_tokens_per_doc": 4096}), "b c d e f g h i"),
        (&rejecting, json!({"max_tokens_per_doc": 2}), "b c"),
    ] {
        assert_eq!(ranked(engine, body(&long, more)).await, ranked(&rejecting, body(kept, json!({}))).await);
    }
    for (engine, more) in [
        (&rejecting, json!({})),
        (&cutting, json!({"truncate": false})),
        (&cutting, json!({"truncate": "START"})),
        (&cutting, json!({"truncation_direction": "Left"})),
    ] {
        assert!(error(engine, RERANK, body(&long, more)).await.contains("context_length_exceeded"));
    }
    let blank = " ".repeat(1 << 20) + "b";
    assert!(error(&cutting, RERANK, body(&blank, json!({}))).await.contains("hardly any tokens"));
}

#[tokio::test]
async fn a_language_model_keeps_the_end_of_its_question_when_a_document_is_cut() {
    let engine = Engine::start(config(&directory("qwen3-reranker"), &[])).await;
    let body = |query: &str, document: &str| json!({"query": query, "documents": [document], "return_documents": false, "truncate": true});
    let room = 512
        - served(&engine, RERANK, body("a", "")).await["usage"]["prompt_tokens"].as_u64().unwrap() as usize;
    // Each of these has two tokens.
    let whole = served(&engine, RERANK, body("a", &"é".repeat(room / 2))).await;
    assert_eq!(served(&engine, RERANK, body("a", &"é".repeat(9000))).await["results"], whole["results"]);
    assert!(error(&engine, RERANK, body(&"a".repeat(room + 1), "b")).await.contains("fill the context"));
}

#[tokio::test]
async fn cohere_and_tei_get_the_same_numbers_in_their_own_forms() {
    let start = async |variant| Engine::start(config(&directory(variant), &[])).await;
    let engine = start("embedder").await;
    let vector = served(&engine, EMBEDDINGS, json!({"input": "a"})).await["data"][0]["embedding"].take();
    assert_eq!(served(&engine, "/embed", json!({"inputs": "a"})).await, json!([vector]));
    let cohere = served(
        &engine,
        "/v2/embed",
        json!({"texts": ["a"], "input_type": "search_query", "embedding_types": ["float"]}),
    )
    .await;
    assert_eq!(
        (&cohere["embeddings"], &cohere["meta"]["billed_units"]["input_tokens"]),
        (&json!({"float": [vector]}), &json!(3))
    );
    assert!(
        error(&engine, "/v2/embed", json!({"texts": ["a"], "embedding_types": ["int8"]}))
            .await
            .contains("float or base64")
    );
    // No guard could read these.
    assert!(error(&engine, "/v2/embed", json!({"texts": [[2, 5, 3]]})).await.contains("must be a text"));

    let engine = start("reranker").await;
    let score = served(&engine, RERANK, json!({"query": "a", "documents": ["b"]})).await["results"][0]["relevance_score"].take();
    assert_eq!(
        served(&engine, "/rerank", json!({"query": "a", "texts": ["b"], "raw_scores": true})).await,
        json!([{"index": 0, "score": score}])
    );
    assert_eq!(
        served(&engine, "/predict", json!({"inputs": [["a", "b"]], "raw_scores": true})).await,
        json!([[{"label": "LABEL_0", "score": score}]])
    );
    let scaled =
        served(&engine, "/rerank", json!({"query": "a", "texts": ["b"]})).await[0]["score"].as_f64().unwrap();
    assert!((scaled - 1.0 / (1.0 + (-score.as_f64().unwrap()).exp())).abs() < 1e-6);

    let engine = start("bert").await;
    let class = served(&engine, "/classify", json!({"input": "a"})).await["data"][0].take();
    let labels = served(&engine, "/predict", json!({"inputs": "a"})).await;
    assert_eq!((&labels[0]["label"], labels.as_array().unwrap().len()), (&class["label"], 3));
}
