//! How each family tells its layers where tokens are.

use super::Token;
use super::config::{Config, Relative};
use super::parts::{Layer, Norm, Pass};
use crate::backend::cpu::{Buckets, Cpu, Distance};
use crate::model::rope::Frequencies;
use crate::model::weights::{Weights, WeightsError};

/// What attention needs to know of positions.
#[derive(Debug)]
pub enum Positions {
    /// They were added to the embeddings.
    Absolute,
    Biases {
        buckets: Buckets,
        biases: Vec<f32>,
    },
    /// Each layer has queries and keys for the buckets.
    Disentangled {
        buckets: Buckets,
        layers: Vec<[Vec<f32>; 2]>,
    },
    Rotary {
        is_local: Vec<bool>,
        reach: usize,
        global: Angles,
        local: Angles,
    },
}

/// The weights for [`Positions`]. DeBERTa's go through the layers' matrices, which are packed later.
pub struct PlannedPositions {
    relative: Relative,
    head_dim: usize,
    /// A row for each bucket.
    table: Vec<f32>,
    norm: Option<Norm>,
}

/// The cosines and sines of all positions, with half a head for each.
#[derive(Debug)]
pub struct Angles {
    cos: Vec<f32>,
    sin: Vec<f32>,
    head_dim: usize,
}

impl PlannedPositions {
    pub fn load(weights: &mut Weights, config: &Config) -> Result<Self, WeightsError> {
        let (table, norm) = match config.relative {
            Relative::None | Relative::Rotary { .. } => (Vec::new(), None),
            Relative::Biases => {
                (weights.table("encoder.relative_attention_bias.weight", [BIAS_BUCKETS, config.heads])?, None)
            }
            Relative::Disentangled { span, .. } => (
                weights.table("encoder.rel_embeddings.weight", [2 * span, config.hidden])?,
                Some(Norm::load(weights, "encoder.LayerNorm", config)?),
            ),
        };
        Ok(Self { relative: config.relative.clone(), head_dim: config.hidden / config.heads, table, norm })
    }

    pub fn finish(self, pass: Pass<'_>, layers: &[Layer], context_length: usize) -> Positions {
        let Self { relative, head_dim, mut table, norm } = self;
        if let Some(norm) = norm {
            norm.apply(pass, &mut table);
        }
        match relative {
            Relative::None => Positions::Absolute,
            Relative::Biases => {
                Positions::Biases { buckets: Buckets::new(context_length, bias_bucket), biases: table }
            }
            Relative::Disentangled { span, distance_max } => {
                let buckets = Buckets::new(context_length, |distance| {
                    disentangled_bucket(distance, span, distance_max)
                });
                let project = |layer: &Layer| {
                    let [query, key, _] = &layer.projections;
                    [query.apply(pass, &table), key.apply(pass, &table)]
                };
                Positions::Disentangled { buckets, layers: layers.iter().map(project).collect() }
            }
            Relative::Rotary { is_local, reach, global_theta, local_theta } => {
                let [global, local] = [global_theta, local_theta].map(|theta| {
                    let (cos, sin) = Frequencies::new(theta, head_dim, None).angles(0..context_length);
                    Angles { cos, sin, head_dim }
                });
                Positions::Rotary { is_local, reach, global, local }
            }
        }
    }
}

impl Positions {
    /// Turns the queries and keys of tokens at these offsets, if the model does that.
    pub fn rotate(&self, cpu: &Cpu, layer: usize, offsets: &[usize], queries_and_keys: [&mut [f32]; 2]) {
        let Self::Rotary { is_local, global, local, .. } = self else { return };
        let Angles { cos, sin, head_dim } = if is_local[layer] { local } else { global };
        for rows in queries_and_keys {
            let width = rows.len() / offsets.len();
            for (row, offset) in rows.chunks_exact_mut(width).zip(offsets) {
                let begin = offset * head_dim / 2;
                cpu.rotate(row, width / head_dim, *head_dim, &cos[begin..], &sin[begin..]);
            }
        }
    }

    pub fn distance(&self, layer: usize) -> Distance<'_> {
        match self {
            Self::Rotary { is_local, reach, .. } if is_local[layer] => Distance::Window(*reach),
            Self::Absolute | Self::Rotary { .. } => Distance::Ignored,
            Self::Biases { buckets, biases } => Distance::Biases { buckets, biases },
            Self::Disentangled { buckets, layers } => {
                let [queries, keys] = &layers[layer];
                Distance::Disentangled { buckets, queries, keys }
            }
        }
    }
}

/// The row of each token in the table of positions. RoBERTa counts from its padding token's id on, and skips that
/// token if a text has it.
pub fn in_table(text: &[Token], padding: Option<u32>) -> impl Iterator<Item = usize> {
    let mut next = padding.map_or(0, |padding| padding as usize + 1);
    text.iter().map(move |token| {
        if Some(token.id) == padding {
            return token.id as usize;
        }
        next += 1;
        next - 1
    })
}

/// MPNet: half of the buckets are for later keys. From a distance of 8 on, each doubling has two.
fn bias_bucket(distance: isize) -> usize {
    let size = distance.unsigned_abs();
    let half = BIAS_BUCKETS / 2;
    let bucket = if size < half / 2 { size } else { (size * size).ilog2() as usize + 2 };
    bucket.min(half - 1) + if distance < 0 { half } else { 0 }
}

/// DeBERTa: near distances have a bucket each, and the others share theirs by their logarithm. The roundings are those
/// of transformers.
fn disentangled_bucket(distance: isize, span: usize, distance_max: usize) -> usize {
    let near = span / 2;
    let mut size = distance.unsigned_abs();
    if size > near {
        let share = libm::logf(size as f32 / near as f32)
            / libm::logf(((distance_max - 1) as f64 / near as f64) as f32);
        size = (share * (near - 1) as f32).ceil() as usize + near;
    }
    if distance < 0 { span.saturating_sub(size) } else { (span + size).min(2 * span - 1) }
}

const BIAS_BUCKETS: usize = 32;
