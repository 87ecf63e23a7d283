//! Attention: for each query, the mean of the values, weighted by softmax(query · keys / √d).
//!
//! Queries that share their keys are the rows of two products: the heads of a group, and neighbouring tokens. Keys and
//! values are always read from the cache, so that a prompt sees the same roundings as a decoded token.

use super::exp::exp;
use super::isa::{Isa, Simd, with_simd};
use super::kv::KvHead;
use super::norm::sum;
use super::product::{Floats, Product};
use crate::backend::panel::{LANES, PAIR};
use crate::kv::BLOCK_TOKENS;
use std::ops::Range;

/// Queries of one sequence for one head of keys and values.
pub(super) struct Queries<'a, L> {
    pub kv: KvHead<'a, L>,
    pub blocks: &'a [u32],
    /// Where each query begins among all, and how many positions it sees.
    pub rows: Vec<(usize, usize)>,
}

impl<L: Floats> Queries<'_, L> {
    /// A row of `head_dim` results for each query, filled up to a multiple of [`PAIR`].
    pub(super) fn attend(&self, isa: Isa, all: &[f32], head_dim: usize) -> Vec<f32> {
        let scale = 1.0 / (head_dim as f32).sqrt();
        let mut queries = Vec::with_capacity(self.rows.len() * head_dim);
        for (begin, _) in &self.rows {
            queries.extend(all[*begin..][..head_dim].iter().map(|query| query * scale));
        }
        let (positions, width) = (self.positions(), head_dim.next_multiple_of(PAIR));
        let stride = positions.next_multiple_of(PAIR);
        let (mut scores, mut out) = (vec![0.0; self.rows.len() * stride], vec![0.0; self.rows.len() * width]);
        with_simd!(isa, simd => self.score(simd, &queries, &mut scores));
        let mut totals = Vec::with_capacity(self.rows.len());
        with_simd!(isa, _ => for (scores, (_, seen)) in scores.chunks_exact_mut(stride).zip(&self.rows) {
            totals.push(weigh(scores, 0..*seen));
        });
        with_simd!(isa, simd => self.mix(simd, &scores, &mut out));
        for (out, total) in out.chunks_exact_mut(width).zip(totals) {
            // A later position has the weight zero, but can turn a sum of -0 into 0. Adding 0 does so for all.
            out.iter_mut().for_each(|out| *out = (*out + 0.0) / total);
        }
        out
    }

    pub(super) fn positions(&self) -> usize {
        self.rows.iter().map(|(_, seen)| *seen).max().unwrap_or(0)
    }

    #[inline(always)]
    fn score<S: Simd>(&self, simd: S, queries: &[f32], scores: &mut [f32]) {
        let (rows, last) = (self.rows.len(), (self.positions() - 1) / BLOCK_TOKENS);
        let (head_dim, sums_stride) = (queries.len() / rows, scores.len() / rows);
        // A last block without a partner is computed twice.
        let keys = |block: usize| &self.kv.keys(self.blocks[block.min(last)])[..head_dim];
        for block in (0..=last).step_by(2) {
            let (panels, next) =
                ([keys(block), keys(block + 1)], [keys(block + 2).as_ptr(), keys(block + 3).as_ptr()]);
            let sums = &mut scores[block * BLOCK_TOKENS..];
            Product { panels, next, rows, x: queries, x_stride: head_dim, sums, sums_stride }.add(simd);
        }
    }

    #[inline(always)]
    fn mix<S: Simd>(&self, simd: S, weights: &[f32], out: &mut [f32]) {
        let (rows, positions) = (self.rows.len(), self.positions());
        let (x_stride, width, last) =
            (weights.len() / rows, out.len() / rows, (positions - 1) / BLOCK_TOKENS);
        for block in 0..=last {
            let (values, later) =
                (self.kv.values(self.blocks[block]), self.kv.values(self.blocks[last.min(block + 2)]));
            let (x, count) =
                (&weights[block * BLOCK_TOKENS..], BLOCK_TOKENS.min(positions - block * BLOCK_TOKENS));
            for at in (0..width).step_by(PAIR) {
                let panels = [&values[at..][..count], &values[at + BLOCK_TOKENS..][..count]];
                let next = [later[at..].as_ptr(), later[at + BLOCK_TOKENS..].as_ptr()];
                Product { panels, next, rows, x, x_stride, sums: &mut out[at..], sums_stride: width }
                    .add(simd);
            }
        }
    }
}

/// Turns the scores that are `seen` into the numerators of their softmax and the others into zeros. Returns the sum.
#[inline(always)]
pub(super) fn weigh(scores: &mut [f32], seen: Range<usize>) -> f32 {
    scores[..seen.start].fill(f32::NEG_INFINITY);
    scores[seen.end..].fill(f32::NEG_INFINITY);
    let mut highest = [f32::NEG_INFINITY; LANES];
    for scores in scores.as_chunks::<LANES>().0 {
        for (highest, score) in highest.iter_mut().zip(scores) {
            *highest = if *score > *highest { *score } else { *highest };
        }
    }
    let highest = highest.into_iter().fold(f32::NEG_INFINITY, f32::max);
    for score in scores.iter_mut() {
        *score = exp(*score - highest);
    }
    scores[..seen.start].fill(0.0);
    scores[seen.end..].fill(0.0);
    sum(scores, |weight| weight)
}
