//! Computes on processors, with several threads.
//!
//! Threads share the output elements and never a sum, so their number does not change a result. With one thread there
//! is no pool.

mod attention;
#[cfg(target_arch = "x86_64")]
mod avx2;
#[cfg(target_arch = "x86_64")]
mod avx512;
mod exp;
mod isa;
mod kv;
#[cfg(target_arch = "aarch64")]
mod neon;
mod norm;
mod product;
#[cfg(test)]
mod tests;
mod whole_text;

pub use isa::Isa;
pub use kv::{KvCache, KvShape};
pub use product::Floats;
pub use whole_text::{Buckets, Distance, WholeTexts};

use crate::backend::panel::{Format, Matrix, PAIR, lines, with_line};
use attention::Queries;
use isa::with_simd;
use product::{Factor, GROUP_ROWS, TILE_ROWS};
use rayon::prelude::*;
use std::num::NonZeroUsize;
use std::ops::Range;

/// A thread pool, and the instructions that its processor supports.
#[derive(Debug)]
pub struct Cpu {
    pool: Option<rayon::ThreadPool>,
    isa: Isa,
}

/// Where the keys and values of one row of a batch are.
#[derive(Debug, Clone, Copy)]
pub struct Location<'a> {
    pub position: usize,
    /// The blocks of its sequence, in order.
    pub blocks: &'a [u32],
}

/// Computes `N` results for some rows, with the threads that it is given.
type RowWork<'a, const N: usize> = dyn Fn(&Cpu, Range<usize>) -> [Vec<f32>; N] + Sync + 'a;

impl Cpu {
    pub fn new(threads: NonZeroUsize) -> Result<Self, rayon::ThreadPoolBuildError> {
        Self::with_isa(threads, Isa::best_supported())
    }

    pub fn with_isa(threads: NonZeroUsize, isa: Isa) -> Result<Self, rayon::ThreadPoolBuildError> {
        let name = |number| format!("engine-cpu-{number}");
        let build =
            || rayon::ThreadPoolBuilder::new().num_threads(threads.get()).thread_name(name).build().map(Some);
        let pool = if threads.get() == 1 { None } else { build()? };
        Ok(Self { pool, isa })
    }

    pub fn isa(&self) -> Isa {
        self.isa
    }

    /// Runs `work` on a thread of the pool, from which sharing costs far less than from outside.
    pub fn enter<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        match &self.pool {
            Some(pool) => pool.install(work),
            None => work(),
        }
    }

    /// [`Format::pack`] with the processor's best instructions.
    pub fn pack(&self, format: Format, weights: &[f32], inputs: usize, out: &mut Vec<u8>) {
        with_simd!(self.isa, _ => format.pack(weights, inputs, out));
    }

    /// Computes groups of rows that do not depend on each other, and joins each of their `N` results.
    ///
    /// A group stays with one thread and in its cache through all steps of `work`. Threads that would have too few
    /// rows share each product instead.
    pub fn by_rows<const N: usize>(&self, rows: usize, work: &RowWork<'_, N>) -> [Vec<f32>; N] {
        let threads = self.threads();
        let groups = rows.div_ceil(GROUP_ROWS).next_multiple_of(threads);
        if groups <= 1 || rows < threads * THREAD_ROWS_MIN {
            return work(self, 0..rows);
        }
        let size = if threads == 1 { GROUP_ROWS } else { rows.div_ceil(groups) };
        let alone = Self { pool: None, isa: self.isa };
        let parts =
            self.map(rows.div_ceil(size), true, &|at| work(&alone, at * size..rows.min((at + 1) * size)));
        std::array::from_fn(|result| Vec::from_iter(parts.iter().map(|part| &part[result][..])).concat())
    }

    /// `x` times the transposed matrix: one output row of `features` for each input row of `inputs`.
    pub fn matmul(&self, x: &[f32], matrix: Matrix<'_>) -> Vec<f32> {
        let Matrix { features, inputs, format, bytes } = matrix;
        let rows = x.len() / inputs;
        if rows == 0 {
            return Vec::new();
        }
        let mut stripes = with_line!(format, L => self.stripes::<L>(x, lines(bytes), inputs));
        if stripes.len() == 1 && features.is_multiple_of(PAIR) {
            return stripes.swap_remove(0);
        }
        let mut out = Vec::with_capacity(rows * features + PAIR);
        for row in 0..rows {
            for stripe in &stripes {
                let width = stripe.len() / rows;
                out.extend_from_slice(&stripe[row * width..][..width]);
            }
            out.truncate((row + 1) * features);
        }
        out
    }

    /// Each row divided by its root mean square, then scaled by `weight`.
    pub fn rms_norm(&self, x: &[f32], weight: &[f32], epsilon: f32) -> Vec<f32> {
        let mut out = x.to_vec();
        norm::rms(self.isa, &mut out, weight, epsilon);
        out
    }

    /// Gives each row the mean 0 and the variance 1, then scales it by `weight`.
    pub fn layer_norm(&self, x: &mut [f32], weight: &[f32], epsilon: f32) {
        for row in x.chunks_exact_mut(weight.len()) {
            let mean = norm::sum(row, |x| x) / weight.len() as f32;
            row.iter_mut().for_each(|x| *x -= mean);
        }
        norm::rms(self.isa, x, weight, epsilon);
    }

    /// Applies rotary position embeddings: turns the pairs (i, i + half) of every head by the angles of its row, like
    /// Hugging Face's `rotate_half`. `cos` and `sin` have half a head per row.
    pub fn rotate(&self, x: &mut [f32], heads: usize, head_dim: usize, cos: &[f32], sin: &[f32]) {
        let half = head_dim / 2;
        for (row, x) in x.chunks_exact_mut(heads * head_dim).enumerate() {
            let (cos, sin) = (&cos[row * half..(row + 1) * half], &sin[row * half..(row + 1) * half]);
            for head in x.chunks_exact_mut(head_dim) {
                let (left, right) = head.split_at_mut(half);
                for at in 0..half {
                    let (a, b) = (left[at], right[at]);
                    left[at] = a * cos[at] - b * sin[at];
                    right[at] = b * cos[at] + a * sin[at];
                }
            }
        }
    }

    /// Attention of each query row over the positions up to its own. The keys and values of these rows must already be
    /// in the cache.
    pub fn attend<L: Floats>(
        &self,
        queries: &[f32],
        cache: &KvCache<L>,
        layer: usize,
        locations: &[Location<'_>],
    ) -> Vec<f32> {
        let KvShape { heads: kv_heads, head_dim, .. } = cache.shape();
        let heads = queries.len() / (locations.len() * head_dim);
        let group = heads / kv_heads;
        let (mut tiles, mut first) = (Vec::new(), 0);
        for sequence in locations.chunk_by(|a, b| std::ptr::eq(a.blocks, b.blocks)) {
            let (count, blocks) = (sequence.len() * group, sequence[0].blocks);
            for (head, begin) in
                (0..kv_heads).flat_map(|head| (0..count).step_by(TILE_ROWS).map(move |at| (head, at)))
            {
                let row = |at: usize| {
                    let query = (first + at / group) * heads + head * group + at % group;
                    (query * head_dim, sequence[at / group].position + 1)
                };
                let rows = (begin..count.min(begin + TILE_ROWS)).map(row).collect();
                tiles.push(Queries { kv: cache.head(layer, head), blocks, rows });
            }
            first += sequence.len();
        }
        let positions: usize = locations.iter().map(|location| location.position + 1).sum();
        let is_shared = heads * head_dim * positions >= SHARE_COST_MIN;
        let results = self.map(tiles.len(), is_shared, &|at| tiles[at].attend(self.isa, queries, head_dim));
        let mut out = vec![0.0; queries.len()];
        for (tile, results) in tiles.iter().zip(results) {
            for ((begin, _), result) in tile.rows.iter().zip(results.chunks_exact(cache.shape().width())) {
                out[*begin..][..head_dim].copy_from_slice(&result[..head_dim]);
            }
        }
        out
    }

    /// Attention of each token over its own text. Calls `on_progress` after each head.
    pub fn attend_whole(&self, all: WholeTexts<'_>, on_progress: &(dyn Fn() + Sync)) -> Vec<f32> {
        let WholeTexts { texts, heads, head_dim, .. } = all;
        let pairs: usize = texts.iter().map(|text| text.len() * text.len()).sum();
        let results = self.map(texts.len() * heads, heads * head_dim * pairs >= SHARE_COST_MIN, &|at| {
            on_progress();
            all.attend(self.isa, texts[at / heads].clone(), at % heads)
        });
        let mut out = Vec::with_capacity(all.queries.len());
        for (text, heads) in texts.iter().zip(results.chunks(heads)) {
            for row in 0..text.len() {
                for head in heads {
                    out.extend_from_slice(&head[row * head_dim.next_multiple_of(PAIR)..][..head_dim]);
                }
            }
        }
        out
    }

    /// `gate` becomes silu(gate) · up.
    pub fn silu_mul(&self, gate: &mut [f32], up: &[f32]) {
        exp::silu_mul(self.isa, gate, up);
    }

    pub fn gelu(&self, x: &mut [f32]) {
        exp::gelu(self.isa, x);
    }

    /// Adds `more` to `x`, or to each of its rows if it is shorter.
    pub fn add(&self, x: &mut [f32], more: &[f32]) {
        for row in x.chunks_exact_mut(more.len()) {
            row.iter_mut().zip(more).for_each(|(x, more)| *x += more);
        }
    }

    /// The product in stripes of neighbouring features, one for each share of the work.
    fn stripes<L: Factor>(&self, x: &[f32], lines: &[L], inputs: usize) -> Vec<Vec<f32>> {
        let length = inputs.div_ceil(L::INPUTS);
        let pairs = lines.len() / (2 * length);
        let shares_max = self.pool.as_ref().map_or(1, |pool| pool.current_num_threads() * SHARES_PER_THREAD);
        let shares = (pairs * PAIR * x.len() / SHARE_COST_MIN).clamp(1, shares_max);
        let stripes: Vec<&[L]> = lines.chunks(pairs.div_ceil(shares) * 2 * length).collect();
        let x = L::inputs(self.isa, x, inputs);
        self.map(stripes.len(), shares > 1, &|at| product::multiply(self.isa, stripes[at], length, &x))
    }

    fn threads(&self) -> usize {
        self.pool.as_ref().map_or(1, rayon::ThreadPool::current_num_threads)
    }

    /// The results of `work` for each number below `count`, computed by all threads if it `is_shared`.
    pub fn map<T: Send>(&self, count: usize, is_shared: bool, work: &(dyn Fn(usize) -> T + Sync)) -> Vec<T> {
        match &self.pool {
            Some(pool) if is_shared => pool.install(|| (0..count).into_par_iter().map(work).collect()),
            _ => (0..count).map(work).collect(),
        }
    }
}

/// Passing work to another thread takes some microseconds, so fewer multiplications are not shared.
const SHARE_COST_MIN: usize = 1 << 16;
/// With fewer rows, a thread would wait for memory, since each reads all weights.
const THREAD_ROWS_MIN: usize = 2 * TILE_ROWS;
/// More shares than threads, so that an interrupted thread does not delay the rest.
const SHARES_PER_THREAD: usize = 4;
