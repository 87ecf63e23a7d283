//! BERT's relatives, compared with transformers. `engine/model/encoders.py` explains the numbers.

use super::built_in;
use super::client::{Engine, merged};
use super::heads::{EMBEDDINGS, RERANK, changed, config, directory, results};
use crate::Config;
use crate::backend::cpu::{Cpu, Isa};
use crate::model::config::{self, Shape};
use crate::model::encoder::{Encoder, Token};
use crate::model::head::{Head, Pooling};
use serde_json::{Value, json};
use std::num::NonZeroUsize;

const FAMILIES: [&str; 5] = ["xlm-roberta", "mpnet", "distilbert", "deberta-v2", "modernbert"];

fn with_config(family: &str, more: Value) -> (tempfile::TempDir, Config) {
    let own = built_in::json(&format!("variants/{family}/config.json"));
    changed(family, &[("config.json", merged(own, more))])
}

#[tokio::test]
async fn each_family_embeds_classifies_and_ranks_as_in_transformers() {
    for family in FAMILIES {
        let golden = built_in::json(&format!("variants/{family}/golden.json"));
        let (query, texts) = (&golden["query"], golden["texts"].as_array().unwrap());
        let (_copy, embedder) = with_config(family, json!({"architectures": null}));
        let (_copy, scorer) = with_config(family, json!({"problem_type": "regression"}));
        for (config, path, name) in
            [(&embedder, EMBEDDINGS, "vectors"), (&scorer, "/classify", "logits"), (&scorer, RERANK, "ranks")]
        {
            let engine = Engine::start(config.clone()).await;
            let wanted: Vec<Vec<f32>> = serde_json::from_value(golden[name].clone()).unwrap();
            let found = results(&engine, path, query, texts).await.concat();
            assert_eq!(found.len(), wanted.concat().len());
            for (found, wanted) in found.into_iter().zip(wanted.concat()) {
                assert!((found - wanted).abs() <= 2e-5, "{name} of {family}: {found}, not {wanted}");
            }
            engine.stop().await;
        }
    }
}

/// The hash of `embedder` is that of releases whose BERT went through the KV cache.
#[test]
fn batches_threads_and_instructions_do_not_change_a_vector() {
    let hashes = [
        ("embedder", "8b83dcd6291f833c"),
        ("xlm-roberta", "dda698b9eae4f2bd"),
        ("mpnet", "da8df3a35826b005"),
        ("distilbert", "ce5ec4f37a7fba95"),
        ("deberta-v2", "47bad4ea413d30d9"),
        ("modernbert", "39fd0204dbc28184"),
    ];
    let text = |length: u32| Vec::from_iter((0..length).map(|at| Token { id: 4 + at * 7 % 31, segment: 0 }));
    let texts = [1, 17, 128, 2, 65].map(text);
    let texts = texts.each_ref().map(Vec::as_slice);
    let head = Head::Embedding { pooling: Pooling::Mean, is_normalized: false, is_matryoshka: false };
    for (variant, hash) in hashes {
        let directory = directory(variant);
        let manifest = config(&directory, &[]).manifest.unwrap();
        let Shape::Encoder(shape) = config::read(&directory).unwrap() else { panic!("not an encoder") };
        for (isa, threads) in Isa::supported().into_iter().flat_map(|isa| [(isa, 1), (isa, 3)]) {
            let cpu = Cpu::with_isa(NonZeroUsize::new(threads).unwrap(), isa).unwrap();
            let model = Encoder::load(&directory, &manifest, (shape.clone(), &head), cpu, u64::MAX).unwrap();
            let together = model.encode(&texts, &|| ());
            assert_eq!(together, texts.map(|text| model.encode(&[text], &|| ()).concat()), "{variant}");
            let bytes = Vec::from_iter(together.concat().into_iter().flat_map(f32::to_le_bytes));
            assert_eq!(&blake3::hash(&bytes).to_hex()[..16], hash, "{variant} with {isa:?}");
        }
    }
}

#[test]
fn what_changes_the_arithmetic_of_a_family_is_rejected_by_its_name() {
    for (family, more, cause) in [
        ("xlm-roberta", json!({"position_embedding_type": "alibi"}), "position_embedding_type is alibi"),
        ("xlm-roberta", json!({"architectures": ["XLMRobertaForTokenClassification"]}), "of whole texts"),
        ("xlm-roberta", json!({"pad_token_id": 200}), "pad_token_id"),
        ("mpnet", json!({"num_attention_heads": 0}), "no valid num_attention_heads"),
        ("distilbert", json!({"activation": "relu"}), "activation is relu"),
        ("deberta-v2", json!({"conv_kernel_size": 3}), "conv_kernel_size is 3"),
        ("deberta-v2", json!({"pos_att_type": "c2p"}), "pos_att_type is c2p"),
        ("deberta-v2", json!({"max_relative_positions": 9}), "position_buckets"),
        ("modernbert", json!({"layer_types": ["full_attention"]}), "layer_types"),
        (
            "modernbert",
            json!({"rope_parameters": {"full_attention": {"rope_type": "yarn"}}}),
            "rope_type is yarn",
        ),
    ] {
        let (_copy, config) = with_config(family, more);
        let error = crate::start::load(&config).unwrap_err();
        assert!(error.to_string().contains(cause), "{error}");
    }
}
