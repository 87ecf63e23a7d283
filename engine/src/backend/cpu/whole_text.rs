//! The attention of encoders, in which a token sees later tokens too.
//!
//! Nothing is cached. The keys and values of one head of one text are packed into panels, which stay in the
//! processor's cache while all its queries read them. The sums are those of [`super::attention`].

use super::attention::weigh;
use super::isa::{Isa, Simd, with_simd};
use super::product::{self, Product};
use crate::backend::panel::{F32Line, LANES, PAIR};
use std::ops::Range;

/// The queries, keys and values of some texts: one row of all heads for each token.
#[derive(Debug, Clone, Copy)]
pub struct WholeTexts<'a> {
    pub queries: &'a [f32],
    pub keys: &'a [f32],
    pub values: &'a [f32],
    /// The rows of each text.
    pub texts: &'a [Range<usize>],
    pub heads: usize,
    pub head_dim: usize,
    pub distance: Distance<'a>,
}

/// How the distance between a query and a key changes their score.
#[derive(Debug, Clone, Copy)]
pub enum Distance<'a> {
    Ignored,
    /// A query sees only the keys that are at most this far from it.
    Window(usize),
    /// Each bucket has a number for each head, which is added.
    Biases {
        buckets: &'a Buckets,
        biases: &'a [f32],
    },
    /// Each bucket has a row of queries and one of keys. The query times the bucket's key is added, and the key times
    /// the bucket's query. Buckets must rise with the distance.
    Disentangled {
        buckets: &'a Buckets,
        queries: &'a [f32],
        keys: &'a [f32],
    },
}

/// The bucket of each distance, which is the position of a query less that of a key.
#[derive(Debug)]
pub struct Buckets(Vec<usize>);

/// The scores of the queries or keys of a text with the buckets that it needs.
struct BucketScores {
    first: usize,
    stride: usize,
    scores: Vec<f32>,
}

/// One head of one text.
struct Head<'a> {
    number: usize,
    all: &'a WholeTexts<'a>,
    length: usize,
    /// Scaled.
    queries: Vec<f32>,
    /// Panels whose features are the positions.
    keys: Vec<F32Line>,
    /// Panels whose inputs are the positions.
    values: Vec<F32Line>,
    /// Of its queries and of its keys, if positions are disentangled.
    bucket_scores: Option<[BucketScores; 2]>,
}

impl Buckets {
    /// For texts of up to `length` tokens.
    pub fn new(length: usize, bucket: impl Fn(isize) -> usize) -> Self {
        let farthest = length.cast_signed() - 1;
        Self((-farthest..=farthest).map(bucket).collect())
    }

    /// Those of a query with the keys of a text, from the first key on.
    fn of_query(&self, query: usize, length: usize) -> impl Iterator<Item = usize> {
        let with_first_key = self.0.len() / 2 + query;
        self.0[with_first_key + 1 - length..=with_first_key].iter().rev().copied()
    }

    fn of_text(&self, length: usize) -> Range<usize> {
        let middle = self.0.len() / 2;
        self.0[middle + 1 - length]..self.0[middle + length - 1] + 1
    }
}

impl WholeTexts<'_> {
    /// A row of `head_dim` results for each token of a text, filled up to a multiple of [`PAIR`].
    pub(super) fn attend(&self, isa: Isa, rows: Range<usize>, head: usize) -> Vec<f32> {
        let head = Head::new(self, isa, rows, head);
        let width = self.head_dim.next_multiple_of(PAIR);
        let mut out = vec![0.0; head.length * width];
        let mut scores = Vec::new();
        for (tile, out) in out.chunks_mut(TILE_QUERIES * width).enumerate() {
            let queries = tile * TILE_QUERIES..tile * TILE_QUERIES + out.len() / width;
            // Beginning at a whole pair of panels, each key is added in the same lane as without a window.
            let keys = head.seen_by(queries.start).start / PAIR * PAIR..head.seen_by(queries.end - 1).end;
            let stride = keys.len().next_multiple_of(PAIR);
            scores.clear();
            scores.resize(queries.len() * stride, 0.0);
            with_simd!(isa, simd => head.score(simd, &queries, &keys, &mut scores));
            let mut totals = [0.0; TILE_QUERIES];
            with_simd!(isa, _ => for (row, scores) in scores.chunks_exact_mut(stride).enumerate() {
                let seen = head.seen_by(queries.start + row);
                head.add_distances(queries.start + row, scores);
                totals[row] = weigh(scores, seen.start - keys.start..seen.end - keys.start);
            });
            with_simd!(isa, simd => head.mix(simd, &keys, &scores, out));
            with_simd!(isa, _ => for (out, total) in out.chunks_exact_mut(width).zip(totals) {
                for out in out {
                    *out = (*out + 0.0) / total;
                }
            });
        }
        out
    }

    /// The numbers of one head in these rows, times `scale`.
    fn head_of(&self, all: &[f32], rows: Range<usize>, head: usize, scale: f32) -> Vec<f32> {
        let mut own = Vec::with_capacity(rows.len() * self.head_dim);
        for row in rows {
            let numbers = &all[(row * self.heads + head) * self.head_dim..][..self.head_dim];
            own.extend(numbers.iter().map(|number| number * scale));
        }
        own
    }
}

impl<'a> Head<'a> {
    fn new(all: &'a WholeTexts<'a>, isa: Isa, rows: Range<usize>, number: usize) -> Self {
        let WholeTexts { head_dim, distance, .. } = *all;
        let length = rows.len();
        let terms = if matches!(distance, Distance::Disentangled { .. }) { 3 } else { 1 };
        let scale = 1.0 / ((terms * head_dim) as f32).sqrt();
        let queries = all.head_of(all.queries, rows.clone(), number, scale);
        let keys = all.head_of(all.keys, rows.clone(), number, 1.0);
        let mut bucket_scores = None;
        if let Distance::Disentangled { buckets, queries: bucket_queries, keys: bucket_keys } = distance {
            let used = buckets.of_text(length);
            let scores = |own: &[f32], of_buckets: &[f32], scale: f32| {
                let panels = by_features(&all.head_of(of_buckets, used.clone(), number, scale), head_dim);
                let scores = product::multiply(isa, &panels, head_dim, own);
                BucketScores { first: used.start, stride: scores.len() / length, scores }
            };
            bucket_scores = Some([scores(&queries, bucket_keys, 1.0), scores(&keys, bucket_queries, scale)]);
        }
        let values = by_inputs(&all.head_of(all.values, rows, number, 1.0), head_dim);
        Self { number, all, length, queries, keys: by_features(&keys, head_dim), values, bucket_scores }
    }

    #[inline(always)]
    fn seen_by(&self, query: usize) -> Range<usize> {
        match self.all.distance {
            Distance::Window(reach) => query.saturating_sub(reach)..self.length.min(query + reach + 1),
            _ => 0..self.length,
        }
    }

    #[inline(always)]
    fn score<S: Simd>(&self, simd: S, queries: &Range<usize>, keys: &Range<usize>, scores: &mut [f32]) {
        let head_dim = self.all.head_dim;
        let x = &self.queries[queries.start * head_dim..];
        let rows = queries.len();
        let sums_stride = scores.len() / rows;
        for key in keys.clone().step_by(PAIR) {
            let panels = pair(&self.keys, key, head_dim, 0..head_dim);
            let next = panels.map(<[F32Line]>::as_ptr);
            let sums = &mut scores[key - keys.start..];
            Product { panels, next, rows, x, x_stride: head_dim, sums, sums_stride }.add(simd);
        }
    }

    /// `scores` begins with the first key, because only a window leaves keys out.
    #[inline(always)]
    fn add_distances(&self, query: usize, scores: &mut [f32]) {
        match (self.all.distance, &self.bucket_scores) {
            (Distance::Biases { buckets, biases }, _) => {
                for (score, bucket) in scores.iter_mut().zip(buckets.of_query(query, self.length)) {
                    *score += biases[bucket * self.all.heads + self.number];
                }
            }
            (Distance::Disentangled { buckets, .. }, Some([of_queries, of_keys])) => {
                for (key, bucket) in buckets.of_query(query, self.length).enumerate() {
                    scores[key] += of_queries.get(query, bucket) + of_keys.get(key, bucket);
                }
            }
            _ => {}
        }
    }

    #[inline(always)]
    fn mix<S: Simd>(&self, simd: S, keys: &Range<usize>, weights: &[f32], out: &mut [f32]) {
        let width = self.all.head_dim.next_multiple_of(PAIR);
        let rows = out.len() / width;
        let x_stride = weights.len() / rows;
        for feature in (0..width).step_by(PAIR) {
            let panels = pair(&self.values, feature, self.length, keys.clone());
            let next = panels.map(<[F32Line]>::as_ptr);
            let sums = &mut out[feature..];
            Product { panels, next, rows, x: weights, x_stride, sums, sums_stride: width }.add(simd);
        }
    }
}

impl BucketScores {
    #[inline(always)]
    fn get(&self, token: usize, bucket: usize) -> f32 {
        self.scores[token * self.stride + bucket - self.first]
    }
}

/// Packs rows of `width` so that each row is a feature.
fn by_features(rows: &[f32], width: usize) -> Vec<F32Line> {
    let mut lines = vec![F32Line::default(); (rows.len() / width).next_multiple_of(PAIR) / LANES * width];
    for (feature, row) in rows.chunks_exact(width).enumerate() {
        for (line, number) in lines[feature / LANES * width..].iter_mut().zip(row) {
            line.0[feature % LANES] = *number;
        }
    }
    lines
}

/// Packs rows of `width` so that each row is an input.
fn by_inputs(rows: &[f32], width: usize) -> Vec<F32Line> {
    let length = rows.len() / width;
    let mut lines = vec![F32Line::default(); width.next_multiple_of(PAIR) / LANES * length];
    for (input, row) in rows.chunks_exact(width).enumerate() {
        for (panel, numbers) in row.chunks(LANES).enumerate() {
            lines[panel * length + input].0[..numbers.len()].copy_from_slice(numbers);
        }
    }
    lines
}

/// Some lines of the two panels that begin with `feature`. Each panel has `length` lines.
#[inline(always)]
fn pair(lines: &[F32Line], feature: usize, length: usize, inputs: Range<usize>) -> [&[F32Line]; 2] {
    let (first, second) = lines[feature / LANES * length..].split_at(length);
    [&first[inputs.clone()], &second[inputs]]
}

/// Queries whose scores are kept at once. It is a multiple of every tile of rows.
const TILE_QUERIES: usize = 24;
