//! BERT: computes a vector for a text, or a classifier's logits.
//!
//! Every token sees its whole text, so texts are computed in one piece. They share only the reading of weights; see the
//! rule in `crate::backend`.

use super::config::{ConfigError, SIZE_MAX, supported};
use super::head::{Head, Pooling};
use super::weights::{Packed, Place, Weights, WeightsError};
use crate::backend::cpu::{Cpu, KvCache, KvShape, Location};
use crate::backend::panel::F32Line;
use crate::kv::blocks_for;
use crate::manifest::Manifest;
use serde::Deserialize;
use std::io;
use std::path::Path;

/// `config.json`. Keys that do not change the arithmetic are ignored.
#[derive(Debug, Clone, Deserialize)]
pub struct Config {
    model_type: String,
    hidden_act: String,
    position_embedding_type: Option<String>,
    #[serde(default)]
    is_decoder: bool,
    pub vocab_size: usize,
    pub type_vocab_size: usize,
    pub hidden_size: usize,
    intermediate_size: usize,
    num_hidden_layers: usize,
    num_attention_heads: usize,
    pub max_position_embeddings: usize,
    layer_norm_eps: f32,
}

/// A loaded model.
#[derive(Debug)]
pub struct Bert {
    config: Config,
    cpu: Cpu,
    packed: Packed,
    /// The tables of words, segments and positions.
    embeddings: [Place; 3],
    norm: Norm,
    layers: Vec<Layer>,
    pooling: Pooling,
    /// The pooler and the classifier, if the model has one.
    classifier: Option<[Dense; 2]>,
}

#[derive(Debug, Clone, Copy)]
pub struct Token {
    pub id: u32,
    /// 1 in the second text of a pair, and otherwise 0.
    pub segment: u32,
}

#[derive(Debug)]
struct Layer {
    /// They make queries, keys and values.
    projections: [Dense; 3],
    output: Dense,
    attention_norm: Norm,
    up: Dense,
    down: Dense,
    mlp_norm: Norm,
}

#[derive(Debug)]
struct Dense {
    matrix: Place,
    bias: Vec<f32>,
}

#[derive(Debug)]
struct Norm {
    weight: Vec<f32>,
    bias: Vec<f32>,
}

impl Config {
    pub fn parse(text: &[u8]) -> Result<Self, ConfigError> {
        let it: Self = serde_json::from_slice(text).map_err(ConfigError::NotAConfig)?;
        supported("model_type", &it.model_type, "bert")?;
        supported("hidden_act", &it.hidden_act, "gelu")?;
        supported("is_decoder", &it.is_decoder.to_string(), "false")?;
        let positions = it.position_embedding_type.as_deref().unwrap_or("absolute");
        supported("position_embedding_type", positions, "absolute")?;
        let tables = [it.vocab_size, it.type_vocab_size, it.max_position_embeddings];
        let layers = [it.hidden_size, it.intermediate_size, it.num_hidden_layers, it.num_attention_heads];
        let relation = if !tables.iter().chain(&layers).all(|size| (1..=SIZE_MAX).contains(size)) {
            "1 <= every size <= 2^24"
        } else if !it.hidden_size.is_multiple_of(it.num_attention_heads) {
            "num_attention_heads divides hidden_size"
        } else if it.layer_norm_eps <= 0.0 {
            "layer_norm_eps > 0"
        } else {
            return Ok(it);
        };
        Err(ConfigError::Broken { relation })
    }
}

impl Bert {
    /// Loads the safetensors files of a version, if their matrices fit into `available` bytes.
    pub fn load(
        directory: &Path,
        manifest: &Manifest,
        (config, head): (Config, &Head),
        cpu: Cpu,
        available: u64,
    ) -> Result<Self, WeightsError> {
        let mut weights = Weights::map(directory, manifest.files.keys())?.quantized(manifest.quantize);
        let hidden = config.hidden_size;
        let mut table =
            |name, rows| weights.matrix(&format!("embeddings.{name}_embeddings.weight"), rows, hidden);
        let embeddings = [
            table("word", config.vocab_size)?,
            table("token_type", config.type_vocab_size)?,
            table("position", config.max_position_embeddings)?,
        ];
        let norm = Norm::load(&mut weights, "embeddings", hidden)?;
        let layers = (0..config.num_hidden_layers)
            .map(|number| Layer::load(&mut weights, &format!("encoder.layer.{number}"), &config))
            .collect::<Result<_, _>>()?;
        let (pooling, classifier) = match head {
            Head::Embedding { pooling, .. } => (*pooling, None),
            Head::Labels { names, .. } => {
                let pooler = Dense::load(&mut weights, "pooler.dense", hidden, hidden)?;
                (
                    Pooling::First,
                    Some([pooler, Dense::load(&mut weights, "classifier", names.len(), hidden)?]),
                )
            }
            Head::Verdict { .. } => unreachable!("only decoders have such a head"),
        };
        let packed = weights.pack(manifest.version(), available)?;
        Ok(Self { config, cpu, packed, embeddings, norm, layers, pooling, classifier })
    }

    /// The vector or the logits of each text, which must have 1 to `max_position_embeddings` of the model's tokens.
    /// Calls `on_layer` after each layer. Fails only without memory.
    pub fn encode(&self, texts: &[&[Token]], on_layer: &dyn Fn()) -> io::Result<Vec<Vec<f32>>> {
        let Config { hidden_size: hidden, num_attention_heads: heads, .. } = self.config;
        let mut x = self.embed(texts);
        let blocks: Vec<u32> = (0..texts.iter().map(|text| blocks_for(text.len()) as u32).sum()).collect();
        let (mut own, mut last, mut free) = (Vec::new(), Vec::new(), blocks.as_slice());
        for text in texts {
            let (blocks, rest) = free.split_at(blocks_for(text.len()));
            own.extend((0..text.len()).map(|position| Location { position, blocks }));
            last.resize(own.len(), Location { position: text.len() - 1, blocks });
            free = rest;
        }
        // Nothing outlives its layer, so keys and values need neither more layers nor fewer bits.
        let shape = KvShape { layers: 1, heads, head_dim: hidden / heads };
        let mut cache = KvCache::<F32Line>::new(shape, blocks.len())?;
        for layer in &self.layers {
            self.cpu.enter(|| {
                let [queries, keys, values] = layer.projections.each_ref().map(|dense| self.apply(dense, &x));
                cache.write(0, &own, &keys, &values);
                // From the last position, a query sees its whole text.
                let attended = self.apply(&layer.output, &self.cpu.attend(&queries, &cache, 0, &last));
                self.add_and_norm(&mut x, &attended, &layer.attention_norm);
                let mut wide = self.apply(&layer.up, &x);
                self.cpu.gelu(&mut wide);
                self.add_and_norm(&mut x, &self.apply(&layer.down, &wide), &layer.mlp_norm);
            });
            on_layer();
        }
        let mut rest = x.as_slice();
        let finish = |text: &&[Token]| {
            let states = rest.split_off(..text.len() * hidden).expect("each token has a state");
            let pooled = self.pooling.apply(states, hidden);
            let Some([pooler, classifier]) = &self.classifier else { return pooled };
            self.apply(
                classifier,
                &self.apply(pooler, &pooled).into_iter().map(libm::tanhf).collect::<Vec<_>>(),
            )
        };
        Ok(texts.iter().map(finish).collect())
    }

    fn embed(&self, texts: &[&[Token]]) -> Vec<f32> {
        let hidden_size = self.config.hidden_size;
        let mut terms: [Vec<f32>; 3] = Default::default();
        for text in texts {
            for (position, token) in text.iter().enumerate() {
                let rows = [token.id as usize, token.segment as usize, position];
                for ((term, table), row) in terms.iter_mut().zip(&self.embeddings).zip(rows) {
                    let begin = term.len();
                    term.resize(begin + hidden_size, 0.0);
                    self.packed.matrix(table).copy_row(row, &mut term[begin..]);
                }
            }
        }
        let [mut x, segments, positions] = terms;
        self.cpu.add(&mut x, &segments);
        self.add_and_norm(&mut x, &positions, &self.norm);
        x
    }

    fn apply(&self, Dense { matrix, bias }: &Dense, x: &[f32]) -> Vec<f32> {
        let mut out = self.cpu.matmul(x, self.packed.matrix(matrix));
        self.cpu.add(&mut out, bias);
        out
    }

    fn add_and_norm(&self, x: &mut [f32], more: &[f32], Norm { weight, bias }: &Norm) {
        self.cpu.add(x, more);
        self.cpu.layer_norm(x, weight, self.config.layer_norm_eps);
        self.cpu.add(x, bias);
    }
}

impl Layer {
    fn load(weights: &mut Weights, stem: &str, config: &Config) -> Result<Self, WeightsError> {
        let Config { hidden_size: hidden, intermediate_size: wide, .. } = *config;
        let mut dense =
            |name, features, inputs| Dense::load(weights, &format!("{stem}.{name}"), features, inputs);
        Ok(Self {
            projections: [
                dense("attention.self.query", hidden, hidden)?,
                dense("attention.self.key", hidden, hidden)?,
                dense("attention.self.value", hidden, hidden)?,
            ],
            output: dense("attention.output.dense", hidden, hidden)?,
            up: dense("intermediate.dense", wide, hidden)?,
            down: dense("output.dense", hidden, wide)?,
            attention_norm: Norm::load(weights, &format!("{stem}.attention.output"), hidden)?,
            mlp_norm: Norm::load(weights, &format!("{stem}.output"), hidden)?,
        })
    }
}

impl Dense {
    fn load(weights: &mut Weights, stem: &str, features: usize, inputs: usize) -> Result<Self, WeightsError> {
        let matrix = weights.matrix(&format!("{stem}.weight"), features, inputs)?;
        Ok(Self { matrix, bias: weights.vector(&format!("{stem}.bias"), features)? })
    }
}

impl Norm {
    fn load(weights: &mut Weights, stem: &str, length: usize) -> Result<Self, WeightsError> {
        let mut vector = |name| weights.vector(&format!("{stem}.LayerNorm.{name}"), length);
        Ok(Self { weight: vector("weight")?, bias: vector("bias")? })
    }
}
