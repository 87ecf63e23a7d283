//! The built-in model.

use crate::Config;
use crate::backend::cpu::{Cpu, Floats, Isa, KvCache};
use crate::backend::panel::F16Line;
use crate::model::config::Shape;
use crate::model::{self, Model, Part};
use crate::tokenizer::Tokenizer;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub fn model_directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("model")
}

pub fn directory() -> PathBuf {
    model_directory().join("house")
}

pub fn json(name: &str) -> serde_json::Value {
    serde_json::from_slice(&std::fs::read(model_directory().join(name)).unwrap()).unwrap()
}

/// A free port, and limits that the tests do not reach.
pub fn config(model_dir: PathBuf) -> Config {
    Config {
        listen: "127.0.0.1:0".parse().unwrap(),
        model_dir,
        manifest: None,
        version: None,
        replica: Some("us-east/n1/0-0".parse().unwrap()),
        served_name: "house".parse().unwrap(),
        threads: NonZeroUsize::MIN,
        slots: 8,
        queue_max: 1000,
        kv_tokens: Some(8192),
        prefill_chunk: 256,
        step_time: Duration::ZERO,
    }
}

pub fn shape(directory: &Path) -> model::Config {
    let Shape::Decoder(shape) = model::config::read(directory).unwrap() else { panic!("not a decoder") };
    shape
}

pub fn tokenizer(directory: &Path) -> Tokenizer {
    Tokenizer::read(directory, &crate::manifest::read(directory).unwrap()).unwrap()
}

pub fn load(directory: &Path, threads: usize, isa: Isa) -> Model {
    let manifest = crate::manifest::read(directory).unwrap();
    let config = shape(directory);
    let cpu = Cpu::with_isa(NonZeroUsize::new(threads).unwrap(), isa).unwrap();
    Model::load(directory, &manifest, config, cpu, u64::MAX).unwrap()
}

/// The logits at the end of each chunk of a single sequence.
pub fn logits(model: &Model, tokens: &[u32], chunk: usize) -> Vec<Vec<f32>> {
    logits_with::<F16Line>(model, tokens, chunk)
}

/// The same with another type of cache.
pub fn logits_with<L: Floats>(model: &Model, tokens: &[u32], chunk: usize) -> Vec<Vec<f32>> {
    let blocks: Vec<u32> = (0..tokens.len().div_ceil(16) as u32).collect();
    let mut cache = KvCache::<L>::new(model.config().kv_shape(), blocks.len()).unwrap();
    let chunks = tokens.chunks(chunk).enumerate();
    chunks
        .map(|(number, tokens)| {
            let part = Part { tokens, from: number * chunk, blocks: &blocks, logits: true };
            model.forward(&mut cache, &[part], &|| ())
        })
        .collect()
}
