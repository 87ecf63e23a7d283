//! The Llama model: computes logits from tokens.
//!
//! The rows of a batch share only the reading of weights; see the rule in `crate::backend`.

pub mod config;
pub mod weights;

pub use config::Config;

use crate::backend::cpu::{Cpu, KvCache, Location};
use crate::kv::blocks_for;
use std::path::Path;
use weights::{EMBEDDINGS, StoredMatrix, Weights, WeightsError};

/// A loaded model.
#[derive(Debug)]
pub struct Model {
    config: Config,
    cpu: Cpu,
    embeddings: StoredMatrix,
    layers: Vec<Layer>,
    norm: Vec<f32>,
    /// `None` if the embeddings are used as output head.
    head: Option<StoredMatrix>,
    /// The angle per position for each pair in a head.
    frequencies: Vec<f32>,
}

/// Consecutive tokens of one sequence that are computed in this step.
#[derive(Debug, Clone, Copy)]
pub struct Part<'a> {
    pub tokens: &'a [u32],
    /// The position of the first token. Those before it are in the cache.
    pub from: usize,
    pub blocks: &'a [u32],
    /// Whether to return the logits after the last token.
    pub logits: bool,
}

#[derive(Debug)]
struct Layer {
    attention_norm: Vec<f32>,
    query: StoredMatrix,
    key: StoredMatrix,
    value: StoredMatrix,
    output: StoredMatrix,
    mlp_norm: Vec<f32>,
    gate: StoredMatrix,
    up: StoredMatrix,
    down: StoredMatrix,
}

impl Model {
    /// Loads the safetensors files among `files`.
    pub fn load(
        directory: &Path,
        files: impl Iterator<Item = impl AsRef<str>>,
        config: Config,
        cpu: Cpu,
    ) -> Result<Self, WeightsError> {
        let mut weights = Weights::map(directory, files)?;
        let embeddings = weights.matrix(EMBEDDINGS, config.vocabulary, config.hidden)?;
        let layers = (0..config.layers)
            .map(|number| Layer::load(&mut weights, &config, number))
            .collect::<Result<_, _>>()?;
        let norm = weights.vector("model.norm.weight", config.hidden)?;
        let head = match config.tied {
            true => None,
            false => Some(weights.matrix("lm_head.weight", config.vocabulary, config.hidden)?),
        };
        let frequencies = frequencies(config.rope_theta, config.head_dim);
        Ok(Self { config, cpu, embeddings, layers, norm, head, frequencies })
    }

    pub fn config(&self) -> &Config {
        &self.config
    }

    /// An empty cache.
    pub fn cache(&self, blocks: usize) -> KvCache {
        KvCache::new(self.config.kv_shape(), blocks)
    }

    /// Computes all parts in one step. Returns one row of logits for each part that asks for them, in order.
    /// Calls `on_layer` after each layer, so that a long step can be told from one that hangs.
    pub fn forward(&self, cache: &mut KvCache, parts: &[Part<'_>], on_layer: &dyn Fn()) -> Vec<f32> {
        let locations = locations(parts);
        if locations.is_empty() {
            return Vec::new();
        }
        let (cos, sin) = self.angles(&locations);
        let mut x = self.embed(parts);
        for (number, layer) in self.layers.iter().enumerate() {
            let attended = self.attention(layer, number, &x, cache, &locations, (&cos, &sin));
            self.cpu.add(&mut x, &attended);
            let fed = self.feed_forward(layer, &x);
            self.cpu.add(&mut x, &fed);
            on_layer();
        }
        let wanted = self.wanted_rows(parts, &x);
        let normed = self.cpu.rms_norm(&wanted, &self.norm, self.config.rms_epsilon);
        self.cpu.matmul(&normed, self.head.as_ref().unwrap_or(&self.embeddings).view())
    }

    fn attention(
        &self,
        layer: &Layer,
        number: usize,
        x: &[f32],
        cache: &mut KvCache,
        locations: &[Location<'_>],
        (cos, sin): (&[f32], &[f32]),
    ) -> Vec<f32> {
        let Config { heads, kv_heads, head_dim, rms_epsilon, .. } = self.config;
        let normed = self.cpu.rms_norm(x, &layer.attention_norm, rms_epsilon);
        let mut queries = self.cpu.matmul(&normed, layer.query.view());
        let mut keys = self.cpu.matmul(&normed, layer.key.view());
        let values = self.cpu.matmul(&normed, layer.value.view());
        self.cpu.rotate(&mut queries, heads, head_dim, cos, sin);
        self.cpu.rotate(&mut keys, kv_heads, head_dim, cos, sin);
        cache.write(number, locations, &keys, &values);
        let attended = self.cpu.attend(&queries, cache, number, locations);
        self.cpu.matmul(&attended, layer.output.view())
    }

    fn feed_forward(&self, layer: &Layer, x: &[f32]) -> Vec<f32> {
        let normed = self.cpu.rms_norm(x, &layer.mlp_norm, self.config.rms_epsilon);
        let mut gate = self.cpu.matmul(&normed, layer.gate.view());
        let up = self.cpu.matmul(&normed, layer.up.view());
        self.cpu.silu_mul(&mut gate, &up);
        self.cpu.matmul(&gate, layer.down.view())
    }

    fn embed(&self, parts: &[Part<'_>]) -> Vec<f32> {
        let tokens = parts.iter().flat_map(|part| part.tokens);
        let mut x = vec![0.0; tokens.clone().count() * self.config.hidden];
        for (row, token) in x.chunks_exact_mut(self.config.hidden).zip(tokens) {
            self.embeddings.view().copy_row(*token as usize, row);
        }
        x
    }

    fn wanted_rows(&self, parts: &[Part<'_>], x: &[f32]) -> Vec<f32> {
        let mut wanted = Vec::new();
        let mut rows = x.chunks_exact(self.config.hidden);
        for part in parts {
            let last = rows.by_ref().take(part.tokens.len()).last();
            wanted.extend_from_slice(last.filter(|_| part.logits).unwrap_or_default());
        }
        wanted
    }

    /// The cosines and sines of every row. The angle is an f32, as in Hugging Face.
    fn angles(&self, locations: &[Location<'_>]) -> (Vec<f32>, Vec<f32>) {
        let angles = locations.iter().flat_map(|location| {
            self.frequencies.iter().map(|frequency| f64::from(location.position as f32 * frequency))
        });
        angles.map(|angle| (libm::cos(angle) as f32, libm::sin(angle) as f32)).unzip()
    }
}

impl Layer {
    fn load(weights: &mut Weights, config: &Config, number: usize) -> Result<Self, WeightsError> {
        let Config { hidden, intermediate, heads, kv_heads, head_dim, .. } = *config;
        let name = |part: &str| format!("model.layers.{number}.{part}.weight");
        Ok(Self {
            attention_norm: weights.vector(&name("input_layernorm"), hidden)?,
            query: weights.matrix(&name("self_attn.q_proj"), heads * head_dim, hidden)?,
            key: weights.matrix(&name("self_attn.k_proj"), kv_heads * head_dim, hidden)?,
            value: weights.matrix(&name("self_attn.v_proj"), kv_heads * head_dim, hidden)?,
            output: weights.matrix(&name("self_attn.o_proj"), hidden, heads * head_dim)?,
            mlp_norm: weights.vector(&name("post_attention_layernorm"), hidden)?,
            gate: weights.matrix(&name("mlp.gate_proj"), intermediate, hidden)?,
            up: weights.matrix(&name("mlp.up_proj"), intermediate, hidden)?,
            down: weights.matrix(&name("mlp.down_proj"), hidden, intermediate)?,
        })
    }
}

fn locations<'a>(parts: &[Part<'a>]) -> Vec<Location<'a>> {
    let location = |part: &Part<'a>| {
        let Part { tokens, from, blocks, .. } = *part;
        assert!(blocks_for(from + tokens.len()) <= blocks.len(), "a part without room in the cache");
        (from..from + tokens.len()).map(move |position| Location { position, blocks })
    };
    parts.iter().flat_map(location).collect()
}

/// θ^(-2i/d) for each pair i, with the roundings of Hugging Face. The C library's power function is not used, because
/// its last bit differs between machines.
fn frequencies(theta: f64, head_dim: usize) -> Vec<f32> {
    let exponent = |pair: usize| (2 * pair) as f32 / head_dim as f32;
    (0..head_dim / 2).map(|pair| 1.0 / libm::pow(theta, f64::from(exponent(pair))) as f32).collect()
}
