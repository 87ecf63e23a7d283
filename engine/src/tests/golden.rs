//! Compares the engine with Hugging Face transformers. `engine/model/golden.py` explains the numbers.

use crate::backend::cpu::{Cpu, Floats, Isa};
use crate::backend::panel::{F16Line, F32Line};
use crate::manifest::{Manifest, Quantization};
use crate::model::{Model, Part};
use crate::template::ChatTemplate;
use crate::tests::built_in;
use crate::tokenizer::Detokenizer;
use serde_json::Value;
use std::num::NonZeroUsize;

/// Sums of the same f32 numbers in two orders differ by less.
const LOGIT_TOLERANCE: f32 = 1e-4;
/// Rounding keys and values to 16 bits adds up to 0.007.
const FLOAT16_TOLERANCE: f32 = 1e-2;
/// Closer logits than these may come in either order.
const CLOSE: f64 = 1e-3;

fn ids(value: &Value) -> Vec<u32> {
    serde_json::from_value(value.clone()).unwrap()
}

fn pairs(value: &Value) -> Vec<Vec<(u32, f64)>> {
    serde_json::from_value(value.clone()).unwrap()
}

/// Continues a prompt greedily, without regard to end tokens.
fn greedy(model: &Model, prompt: &[u32], steps: usize) -> Vec<u32> {
    let total = prompt.len() + steps;
    let blocks: Vec<u32> = (0..total.div_ceil(16) as u32).rev().collect();
    let mut cache = model.cache(blocks.len());
    let mut tokens = prompt.to_vec();
    let mut from = 0;
    while tokens.len() < total {
        let logits = model.forward(
            &mut cache,
            &[Part { tokens: &tokens[from..], from, blocks: &blocks, logits: true }],
            &|| (),
        );
        from = tokens.len();
        let best = (0..logits.len()).max_by(|a, b| logits[*a].total_cmp(&logits[*b]).then(b.cmp(a)));
        tokens.push(best.unwrap() as u32);
    }
    tokens.split_off(prompt.len())
}

/// The largest difference of the built-in model's logits, with this type of cache.
fn largest_difference<L: Floats>() -> f32 {
    let golden = built_in::json("golden.json");
    let model = built_in::load(&built_in::directory(), 1, Isa::best_supported());
    let mut worst = 0f32;
    for prompt in golden["prompts"].as_array().unwrap() {
        let logits = built_in::logits_with::<L>(&model, &ids(&prompt["ids"]), 1);
        for (logits, top) in logits.iter().zip(pairs(&prompt["top5"])) {
            for (id, wanted) in top {
                worst = worst.max((logits[id as usize] - wanted as f32).abs());
            }
        }
        let last: Vec<f32> = serde_json::from_value(prompt["last_logits"].clone()).unwrap();
        for (found, wanted) in logits.last().unwrap().iter().zip(last) {
            worst = worst.max((found - wanted).abs());
        }
    }
    worst
}

#[test]
fn logits_at_every_position_are_hugging_faces() {
    let (exact, served) = (largest_difference::<F32Line>(), largest_difference::<F16Line>());
    eprintln!("largest differences: {exact:e}, and {served:e} with a cache of 16 bits");
    assert!(exact <= LOGIT_TOLERANCE && served <= FLOAT16_TOLERANCE);
}

#[test]
fn logits_of_each_architecture_are_hugging_faces() {
    for name in ["llama3", "qwen2", "qwen3"] {
        let directory = built_in::model_directory().join("variants").join(name);
        let golden = built_in::json(&format!("variants/{name}/golden.json"));
        let (tokens, wanted) = (ids(&golden["ids"]), &golden["logits"]);
        let wanted: Vec<Vec<f32>> = serde_json::from_value(wanted.clone()).unwrap();
        let load = |quantize| {
            let config = built_in::shape(&directory);
            let files = [("model.safetensors".to_owned(), String::new())].into();
            let manifest =
                Manifest { files, quantize, ..crate::manifest::read(&built_in::directory()).unwrap() };
            Model::load(&directory, &manifest, config, Cpu::new(NonZeroUsize::MIN).unwrap(), u64::MAX)
                .unwrap()
        };
        let difference = |found: Vec<Vec<f32>>| {
            assert_eq!(found.concat().len(), wanted.concat().len());
            let differences = found.concat().into_iter().zip(wanted.concat()).map(|(a, b)| (a - b).abs());
            differences.max_by(f32::total_cmp).unwrap()
        };
        let chunk = tokens.len() / wanted.len();
        let exact = difference(built_in::logits_with::<F32Line>(&load(None), &tokens, chunk));
        let served = difference(built_in::logits(&load(None), &tokens, chunk));
        let int8 = difference(built_in::logits(&load(Some(Quantization::Int8)), &tokens, chunk));
        eprintln!("{name}: {exact:e}, {served:e} with a cache of 16 bits, {int8:e} in int8");
        assert!(exact <= LOGIT_TOLERANCE && served <= FLOAT16_TOLERANCE && (served..0.3).contains(&int8));
    }
}

#[test]
fn greedy_tokens_are_hugging_faces() {
    let golden = built_in::json("golden.json");
    let model = built_in::load(&built_in::directory(), 1, Isa::best_supported());
    for prompt in golden["prompts"].as_array().unwrap() {
        let (name, wanted, top2) =
            (&prompt["name"], ids(&prompt["greedy_ids"]), pairs(&prompt["greedy_top2"]));
        let found = greedy(&model, &ids(&prompt["ids"]), wanted.len());
        let same = found.iter().zip(&wanted).take_while(|(found, wanted)| found == wanted).count();
        if same < wanted.len() {
            let gap = top2[same][0].1 - top2[same][1].1;
            assert!(gap < CLOSE, "{name} differs at step {same}, where the gap is {gap}");
        }
    }
    let long = &golden["long"];
    let prompt = golden["prompts"].as_array().unwrap().iter().find(|prompt| prompt["name"] == long["prompt"]);
    let wanted = ids(&long["greedy_ids"]);
    let sure = long["first_close_step"].as_u64().map_or(wanted.len(), |step| step as usize);
    let found = greedy(&model, &ids(&prompt.unwrap()["ids"]), sure);
    assert_eq!(found, wanted[..sure]);
}

#[test]
fn texts_become_the_same_tokens_and_back() {
    let golden = built_in::json("golden.json");
    let tokenizer = built_in::tokenizer(&built_in::directory());
    for case in golden["tokenizer"].as_array().unwrap() {
        let text = case["text"].as_str().unwrap();
        let found = tokenizer.encode(text, case["add_special_tokens"].as_bool().unwrap()).unwrap();
        assert_eq!(found, ids(&case["ids"]), "{text:?}");
        assert!(tokenizer.tokens_min(text) <= found.len(), "{text:?}");
        let whole = case["decoded_plain"].as_str().unwrap();
        assert_eq!(tokenizer.decode(&found).unwrap(), whole);
        // Token by token the same text comes out, and never half a character.
        let mut detokenizer = Detokenizer::after(&[0], &tokenizer);
        let mut pieces = Vec::new();
        for id in &found {
            pieces.extend(detokenizer.push(*id, &tokenizer).unwrap());
        }
        if !text.contains('\u{fffd}') {
            assert!(pieces.iter().all(|piece| !piece.text.contains('\u{fffd}')), "{pieces:?}");
        }
        pieces.push(detokenizer.finish(&tokenizer).unwrap());
        let all = pieces.into_iter().reduce(crate::stop::Piece::followed_by).unwrap();
        assert_eq!((all.text.as_str(), all.ids), (whole, found));
    }
}

#[test]
fn messages_become_the_same_prompt() {
    let golden = built_in::json("golden.json");
    let tokenizer = built_in::tokenizer(&built_in::directory());
    let manifest = crate::manifest::read(&built_in::directory()).unwrap();
    let template = ChatTemplate::read(&built_in::directory(), &manifest).unwrap();
    let render = |case: &Value, generation: bool| {
        let variables =
            serde_json::json!({"messages": case["messages"], "add_generation_prompt": generation});
        template.render(&serde_json::from_value(variables).unwrap(), 0)
    };
    for case in golden["template"].as_array().unwrap() {
        let text = render(case, case["add_generation_prompt"].as_bool().unwrap()).unwrap();
        assert_eq!(text, case["text"].as_str().unwrap());
        assert_eq!(tokenizer.encode(&text, false).unwrap(), ids(&case["ids"]));
    }
    for case in golden["template_errors"].as_array().unwrap() {
        let found = render(case, true).unwrap_err().to_string();
        assert!(found.ends_with(case["error"].as_str().unwrap()), "{found}");
    }
}
