//! BERT and its relatives: computes a vector for a text, or a classifier's logits.
//!
//! The families differ in the names of their tensors ([`layout`]), in how they know [`positions`], and in a few
//! switches of their [`config`]. ModernBERT also normalises before each block instead of after it, and gates its MLP.
//!
//! Every token sees its whole text, so texts are computed in one piece. They share only the reading of weights; see the
//! rule in `crate::backend`.

mod config;
mod layout;
mod parts;
mod positions;

pub use config::Config;

use super::head::{Head, Pooling};
use super::weights::{Packed, Place, Weights, WeightsError};
use crate::backend::cpu::{Cpu, WholeTexts};
use crate::manifest::Manifest;
use layout::Layout;
use parts::{Classifier, Layer, Norm, Pass};
use positions::{PlannedPositions, Positions};
use std::ops::Range;
use std::path::Path;

/// A loaded model.
#[derive(Debug)]
pub struct Encoder {
    config: Config,
    cpu: Cpu,
    packed: Packed,
    embeddings: Embeddings,
    positions: Positions,
    layers: Vec<Layer>,
    /// For a model that normalises before each block.
    final_norm: Option<Norm>,
    pooling: Pooling,
    classifier: Option<Classifier>,
}

#[derive(Debug, Clone, Copy)]
pub struct Token {
    pub id: u32,
    /// 1 in the second text of a pair, and otherwise 0.
    pub segment: u32,
}

/// The tables whose rows add up to the first state of a token.
#[derive(Debug)]
struct Embeddings {
    words: Place,
    segments: Option<Place>,
    positions: Option<Place>,
    norm: Norm,
}

impl Encoder {
    /// Loads the safetensors files of a version, if their matrices fit into `available` bytes.
    pub fn load(
        directory: &Path,
        manifest: &Manifest,
        (config, head): (Config, &Head),
        cpu: Cpu,
        available: u64,
    ) -> Result<Self, WeightsError> {
        let mut weights = Weights::map(directory, manifest.files.keys())?.quantized(manifest.quantize);
        let layout = Layout::of(config.family);
        let embeddings = Embeddings::load(&mut weights, layout, &config)?;
        let positions = PlannedPositions::load(&mut weights, &config)?;
        let layers: Vec<Layer> = (0..config.layers)
            .map(|number| Layer::load(&mut weights, layout, &config, number))
            .collect::<Result<_, _>>()?;
        let final_norm = layout.final_norm.map(|name| Norm::load(&mut weights, name, &config)).transpose()?;
        let (pooling, classifier) = match head {
            Head::Embedding { pooling, .. } => (*pooling, None),
            Head::Labels { names, .. } => (
                config.classifier_pooling,
                Some(Classifier::load(&mut weights, layout, &config, names.len())?),
            ),
            Head::Verdict { .. } => unreachable!("only decoders have such a head"),
        };
        let packed = weights.pack(manifest.version(), available, &cpu)?;
        let positions =
            positions.finish(Pass { cpu: &cpu, packed: &packed }, &layers, manifest.context_length);
        Ok(Self { config, cpu, packed, embeddings, positions, layers, final_norm, pooling, classifier })
    }

    /// The vector or the logits of each text, which must have at least one token and fit into the context.
    /// Calls `on_progress` often, so that a long step can be told from one that hangs.
    pub fn encode(&self, texts: &[&[Token]], on_progress: &(dyn Fn() + Sync)) -> Vec<Vec<f32>> {
        let mut rows: Vec<Range<usize>> = Vec::with_capacity(texts.len());
        for text in texts {
            let begin = rows.last().map_or(0, |before| before.end);
            rows.push(begin..begin + text.len());
        }
        let pass = self.pass(&self.cpu);
        let hidden = self.config.hidden;
        let mut x = self.embed(texts);
        let offsets: Vec<usize> = texts.iter().flat_map(|text| 0..text.len()).collect();
        self.cpu.enter(|| {
            for number in 0..self.layers.len() {
                x = self.layer(number, &x, (&rows, &offsets), on_progress);
            }
        });
        if let Some(norm) = &self.final_norm {
            norm.apply(pass, &mut x);
        }
        let finish = |rows: Range<usize>| {
            let pooled = self.pooling.apply(&x[rows.start * hidden..rows.end * hidden], hidden);
            match &self.classifier {
                Some(classifier) => classifier.apply(pass, &pooled),
                None => pooled,
            }
        };
        rows.into_iter().map(finish).collect()
    }

    /// `offsets` has the place of each token in its text.
    fn layer(
        &self,
        number: usize,
        x: &[f32],
        (texts, offsets): (&[Range<usize>], &[usize]),
        on_progress: &(dyn Fn() + Sync),
    ) -> Vec<f32> {
        let Config { hidden, heads, .. } = self.config;
        let layer = &self.layers[number];
        let numbers = |rows: &Range<usize>| rows.start * hidden..rows.end * hidden;
        let [queries, keys, values] = self.cpu.by_rows(offsets.len(), &|cpu, rows| {
            let [mut queries, mut keys, values] = layer.project(self.pass(cpu), &x[numbers(&rows)]);
            self.positions.rotate(cpu, number, &offsets[rows], [&mut queries, &mut keys]);
            on_progress();
            [queries, keys, values]
        });
        let distance = self.positions.distance(number);
        let head_dim = hidden / heads;
        let all =
            WholeTexts { queries: &queries, keys: &keys, values: &values, texts, heads, head_dim, distance };
        let attended = self.cpu.attend_whole(all, on_progress);
        let [x] = self.cpu.by_rows(offsets.len(), &|cpu, rows| {
            let x = layer.finish(self.pass(cpu), &x[numbers(&rows)], &attended[numbers(&rows)]);
            on_progress();
            [x]
        });
        x
    }

    fn embed(&self, texts: &[&[Token]]) -> Vec<f32> {
        let Embeddings { words, segments, positions, norm } = &self.embeddings;
        let hidden = self.config.hidden;
        let mut x = vec![0.0; texts.iter().map(|text| text.len() * hidden).sum()];
        let mut term = vec![0.0; hidden];
        let tokens =
            texts.iter().flat_map(|text| text.iter().zip(positions::in_table(text, self.config.padding)));
        for (x, (token, position)) in x.chunks_exact_mut(hidden).zip(tokens) {
            self.packed.matrix(words).copy_row(token.id as usize, x);
            let segment = if self.config.tells_segments() { token.segment as usize } else { 0 };
            for (table, row) in [(segments, segment), (positions, position)] {
                if let Some(table) = table {
                    self.packed.matrix(table).copy_row(row, &mut term);
                    self.cpu.add(x, &term);
                }
            }
        }
        norm.apply(self.pass(&self.cpu), &mut x);
        x
    }

    fn pass<'a>(&'a self, cpu: &'a Cpu) -> Pass<'a> {
        Pass { cpu, packed: &self.packed }
    }
}

impl Embeddings {
    fn load(weights: &mut Weights, layout: &Layout, config: &Config) -> Result<Self, WeightsError> {
        let mut table = |name: &str, rows: usize| {
            weights.matrix(&format!("embeddings.{name}.weight"), rows, config.hidden)
        };
        let words = table(layout.words, config.vocabulary)?;
        let mut optional = |name, rows| (rows > 0).then(|| table(name, rows)).transpose();
        let segments = optional("token_type_embeddings", config.segments)?;
        let positions = optional("position_embeddings", config.position_rows())?;
        Ok(Self { words, segments, positions, norm: Norm::load(weights, layout.embeddings_norm, config)? })
    }
}
