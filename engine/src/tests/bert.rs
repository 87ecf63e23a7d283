//! Compares BERT with Hugging Face transformers. `engine/model/variants.py` explains the numbers.

use crate::backend::cpu::{Cpu, Isa};
use crate::manifest::Manifest;
use crate::model::bert::{Bert, Config, Token};
use crate::tests::built_in;
use std::num::NonZeroUsize;

#[derive(serde::Deserialize)]
struct Case {
    tokens: Vec<(u32, u32)>,
    mean_state: Vec<f32>,
    logits: Vec<f32>,
}

fn load(threads: usize, isa: Isa) -> Bert {
    let directory = built_in::model_directory().join("variants/bert");
    let config = Config::parse(&std::fs::read(directory.join("config.json")).unwrap()).unwrap();
    let files = [("model.safetensors".to_owned(), String::new())].into();
    let manifest = Manifest { files, ..crate::manifest::read(&built_in::directory()).unwrap() };
    let cpu = Cpu::with_isa(NonZeroUsize::new(threads).unwrap(), isa).unwrap();
    Bert::load(&directory, &manifest, config, cpu, u64::MAX).unwrap()
}

#[test]
fn states_and_scores_are_hugging_faces_with_the_same_bits_in_a_batch() {
    let cases: Vec<Case> =
        serde_json::from_value(built_in::json("variants/bert/golden.json")["cases"].take()).unwrap();
    let tokens = |case: &Case| case.tokens.iter().map(|&(id, segment)| Token { id, segment }).collect();
    let texts: Vec<Vec<Token>> = cases.iter().map(tokens).collect();
    let texts: Vec<&[Token]> = texts.iter().map(Vec::as_slice).collect();
    let (defined, together) =
        (load(1, Isa::Scalar), load(3, Isa::best_supported()).encode(&texts, &|| ()).unwrap());
    assert_eq!(together.len(), 4);
    for ((case, text), states) in cases.iter().zip(texts).zip(together) {
        assert!(defined.encode(&[text], &|| ()).unwrap()[0] == states);
        let hidden = case.mean_state.len();
        let mean = |at| states.iter().skip(at).step_by(hidden).sum::<f32>() / text.len() as f32;
        let found: Vec<f32> = (0..hidden).map(mean).chain(defined.classify(&states).unwrap()).collect();
        let wanted = [&case.mean_state[..], &case.logits].concat();
        let is_close = found.iter().zip(&wanted).all(|(found, wanted)| (found - wanted).abs() <= 1e-5);
        assert!(is_close && found.len() == wanted.len(), "{found:?}, not {wanted:?}");
    }
}

#[test]
fn a_text_that_does_not_fit_is_rejected_and_never_cut() {
    let (model, plain) = (load(1, Isa::best_supported()), Token { id: 1, segment: 0 });
    for (text, wanted) in [
        (vec![plain; 51], "input 1 has 51 tokens, but this model takes 1 to 50"),
        (vec![], "input 1 has 0 tokens"),
        (vec![Token { id: 50, ..plain }], "input 1 has a token or a segment"),
        (vec![Token { segment: 2, ..plain }], "input 1 has a token or a segment"),
    ] {
        let error = model.encode(&[&[plain], &text], &|| ()).unwrap_err().to_string();
        assert!(error.starts_with(wanted), "{error}");
    }
    assert!(model.encode(&[], &|| ()).unwrap().is_empty());
}
