//! Llama and its relatives Qwen2 and Qwen3: computes logits from tokens.
//!
//! The rows of a batch share only the reading of weights; see the rule in `crate::backend`.

pub mod config;
pub mod declared;
pub mod encoder;
pub mod head;
pub mod prompts;
mod rope;
mod shared;
pub mod weights;

pub use config::Config;

use crate::backend::cpu::{Cpu, Floats, KvCache, Location};
use crate::kv::blocks_for;
use crate::manifest::Manifest;
use config::Architecture;
use rope::Frequencies;
use std::ops::Range;
use std::path::Path;
use weights::{EMBEDDINGS, Packed, Place, Weights, WeightsError};

/// A loaded model.
#[derive(Debug)]
pub struct Model {
    config: Config,
    cpu: Cpu,
    packed: Packed,
    embeddings: Place,
    layers: Vec<Layer>,
    norm: Vec<f32>,
    /// `None` if the embeddings are used as output head.
    head: Option<Place>,
    frequencies: Frequencies,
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
    query: Projection,
    key: Projection,
    value: Projection,
    output: Place,
    mlp_norm: Vec<f32>,
    gate: Place,
    up: Place,
    down: Place,
}

/// Makes the heads of queries, keys or values.
#[derive(Debug)]
struct Projection {
    matrix: Place,
    bias: Option<Vec<f32>>,
    head_norm: Option<Vec<f32>>,
}

impl Model {
    /// Loads the safetensors files of a version, if their matrices fit into `available` bytes.
    pub fn load(
        directory: &Path,
        manifest: &Manifest,
        config: Config,
        cpu: Cpu,
        available: u64,
    ) -> Result<Self, WeightsError> {
        let mut weights = Weights::map(directory, manifest.files.keys())?.quantized(manifest.quantize);
        let embeddings = weights.matrix(EMBEDDINGS, config.vocabulary, config.hidden)?;
        let layers = (0..config.layers)
            .map(|number| Layer::load(&mut weights, &config, number))
            .collect::<Result<_, _>>()?;
        let norm = weights.vector("model.norm.weight", config.hidden)?;
        let head = if config.tied {
            None
        } else {
            Some(weights.matrix("lm_head.weight", config.vocabulary, config.hidden)?)
        };
        let frequencies = Frequencies::new(config.rope_theta, config.head_dim, config.rope_scaling);
        let packed = weights.pack(manifest.version(), available, &cpu)?;
        Ok(Self { config, cpu, packed, embeddings, layers, norm, head, frequencies })
    }

    pub fn config(&self) -> &Config {
        &self.config
    }

    /// The memory that the matrices take.
    pub fn bytes(&self) -> u64 {
        self.packed.bytes()
    }

    /// An empty cache.
    pub fn cache(&self, blocks: usize) -> KvCache {
        KvCache::new(self.config.kv_shape(), blocks).expect("a cache of this size was mapped at the start")
    }

    /// Computes all parts in one step. Returns one row of logits for each part that asks for them, in order.
    /// Calls `on_layer` after each layer, so that a long step can be told from one that hangs.
    pub fn forward<L: Floats>(
        &self,
        cache: &mut KvCache<L>,
        parts: &[Part<'_>],
        on_layer: &dyn Fn(),
    ) -> Vec<f32> {
        let states = self.last_states(cache, parts, on_layer);
        self.matmul(&self.cpu, &states, self.head.as_ref().unwrap_or(&self.embeddings))
    }

    /// The same, but returns what the logits would be computed from, which is an embedder's vector.
    pub fn last_states<L: Floats>(
        &self,
        cache: &mut KvCache<L>,
        parts: &[Part<'_>],
        on_layer: &dyn Fn(),
    ) -> Vec<f32> {
        let locations = locations(parts);
        if locations.is_empty() {
            return Vec::new();
        }
        let (cos, sin) = self.frequencies.angles(locations.iter().map(|location| location.position));
        let mut x = self.embed(parts);
        for (number, layer) in self.layers.iter().enumerate() {
            self.cpu.enter(|| {
                let attended = self.attention(layer, number, &x, cache, &locations, (&cos, &sin));
                [x] = self.cpu.by_rows(locations.len(), &|cpu, rows| {
                    let [x, attended] = [&x, &attended].map(|all| of_rows(all, locations.len(), &rows));
                    let mut state = self.matmul(cpu, attended, &layer.output);
                    cpu.add(&mut state, x);
                    let fed = self.feed_forward(cpu, layer, &state);
                    cpu.add(&mut state, &fed);
                    [state]
                });
            });
            on_layer();
        }
        self.cpu.rms_norm(&self.wanted_rows(parts, &x), &self.norm, self.config.rms_epsilon)
    }

    fn attention<L: Floats>(
        &self,
        layer: &Layer,
        number: usize,
        x: &[f32],
        cache: &mut KvCache<L>,
        locations: &[Location<'_>],
        (cos, sin): (&[f32], &[f32]),
    ) -> Vec<f32> {
        let Config { heads, kv_heads, head_dim, rms_epsilon, .. } = self.config;
        let [queries, keys, values] = self.cpu.by_rows(locations.len(), &|cpu, rows| {
            let [x, cos, sin] = [x, cos, sin].map(|all| of_rows(all, locations.len(), &rows));
            let normed = cpu.rms_norm(x, &layer.attention_norm, rms_epsilon);
            let [mut queries, mut keys, values] = [&layer.query, &layer.key, &layer.value]
                .map(|projection| self.project(cpu, &normed, projection));
            cpu.rotate(&mut queries, heads, head_dim, cos, sin);
            cpu.rotate(&mut keys, kv_heads, head_dim, cos, sin);
            [queries, keys, values]
        });
        cache.write(number, locations, &keys, &values);
        self.cpu.attend(&queries, cache, number, locations)
    }

    fn project(&self, cpu: &Cpu, x: &[f32], Projection { matrix, bias, head_norm }: &Projection) -> Vec<f32> {
        let mut heads = self.matmul(cpu, x, matrix);
        if let Some(bias) = bias {
            cpu.add(&mut heads, bias);
        }
        match head_norm {
            Some(weight) => cpu.rms_norm(&heads, weight, self.config.rms_epsilon),
            None => heads,
        }
    }

    fn feed_forward(&self, cpu: &Cpu, layer: &Layer, x: &[f32]) -> Vec<f32> {
        let normed = cpu.rms_norm(x, &layer.mlp_norm, self.config.rms_epsilon);
        let mut gate = self.matmul(cpu, &normed, &layer.gate);
        let up = self.matmul(cpu, &normed, &layer.up);
        cpu.silu_mul(&mut gate, &up);
        self.matmul(cpu, &gate, &layer.down)
    }

    fn matmul(&self, cpu: &Cpu, x: &[f32], matrix: &Place) -> Vec<f32> {
        cpu.matmul(x, self.packed.matrix(matrix))
    }

    fn embed(&self, parts: &[Part<'_>]) -> Vec<f32> {
        let tokens = parts.iter().flat_map(|part| part.tokens);
        let mut x = vec![0.0; tokens.clone().count() * self.config.hidden];
        for (row, token) in x.chunks_exact_mut(self.config.hidden).zip(tokens) {
            self.packed.matrix(&self.embeddings).copy_row(*token as usize, row);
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
}

impl Layer {
    fn load(weights: &mut Weights, config: &Config, number: usize) -> Result<Self, WeightsError> {
        let Config { hidden, intermediate, heads, kv_heads, head_dim, .. } = *config;
        let name = |part: &str| format!("model.layers.{number}.{part}.weight");
        let attention_norm = weights.vector(&name("input_layernorm"), hidden)?;
        let mut projection = |letter: char, heads: usize| {
            let (stem, features) = (format!("model.layers.{number}.self_attn.{letter}"), heads * head_dim);
            let has_bias = config.architecture == Architecture::Qwen2;
            let has_norm = config.architecture == Architecture::Qwen3 && letter != 'v';
            Ok(Projection {
                matrix: weights.matrix(&format!("{stem}_proj.weight"), features, hidden)?,
                bias: has_bias.then(|| weights.vector(&format!("{stem}_proj.bias"), features)).transpose()?,
                head_norm: has_norm
                    .then(|| weights.vector(&format!("{stem}_norm.weight"), head_dim))
                    .transpose()?,
            })
        };
        Ok(Self {
            attention_norm,
            query: projection('q', heads)?,
            key: projection('k', kv_heads)?,
            value: projection('v', kv_heads)?,
            output: weights.matrix(&name("self_attn.o_proj"), hidden, heads * head_dim)?,
            mlp_norm: weights.vector(&name("post_attention_layernorm"), hidden)?,
            gate: weights.matrix(&name("mlp.gate_proj"), intermediate, hidden)?,
            up: weights.matrix(&name("mlp.up_proj"), intermediate, hidden)?,
            down: weights.matrix(&name("mlp.down_proj"), hidden, intermediate)?,
        })
    }
}

/// Some of the `count` rows that `all` has.
fn of_rows<'a>(all: &'a [f32], count: usize, rows: &Range<usize>) -> &'a [f32] {
    let width = all.len() / count;
    &all[rows.start * width..rows.end * width]
}

fn locations<'a>(parts: &[Part<'a>]) -> Vec<Location<'a>> {
    let location = |part: &Part<'a>| {
        let Part { tokens, from, blocks, .. } = *part;
        assert!(blocks_for(from + tokens.len()) <= blocks.len(), "a part without room in the cache");
        (from..from + tokens.len()).map(move |position| Location { position, blocks })
    };
    parts.iter().flat_map(location).collect()
}
