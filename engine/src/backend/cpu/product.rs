//! The one kernel of matrix products and attention: rows of inputs times two panels.
//!
//! Each sum continues its chain line by line. Tiles of rows only decide how often a line is read.

use super::isa::{Isa, Simd, Tiles, with_simd};
use crate::backend::panel::{BLOCK, Bf16Line, F16Line, F32Line, Int8Inputs, Int8Line, LANES, Line, PAIR};
use std::borrow::Cow;

/// A line that can be multiplied.
pub trait Factor: Line {
    /// What one line is multiplied with.
    type Input: Clone + Sync;

    /// Converts rows of `length` numbers.
    fn inputs(isa: Isa, x: &[f32], length: usize) -> Cow<'_, [Self::Input]>;

    /// One step of each chain.
    fn add_products<S: Simd, const R: usize>(&self, simd: S, x: [&Self::Input; R], sums: &mut [S::Lanes; R]);
}

/// A line with floating-point numbers for one input.
pub trait Floats: Line {
    fn widen<S: Simd>(&self, simd: S) -> S::Lanes;
}

/// Two panels of the same length, and the rows that they are multiplied with.
pub(super) struct Product<'a, L: Factor> {
    pub panels: [&'a [L]; 2],
    /// The lines that will be needed soon, to be fetched from memory meanwhile.
    pub next: [*const L; 2],
    pub rows: usize,
    pub x: &'a [L::Input],
    /// The distance from one row of `x` to the next.
    pub x_stride: usize,
    /// Each row begins with [`PAIR`] sums.
    pub sums: &'a mut [f32],
    pub sums_stride: usize,
}

/// `x` times the transposed panels, which have `length` lines each. Each row of the result has all their features.
pub(super) fn multiply<L: Factor>(isa: Isa, lines: &[L], length: usize, x: &[L::Input]) -> Vec<f32> {
    let features = lines.len() / length * LANES;
    let mut out = vec![0.0; x.len() / length * features];
    // A group of rows stays in the processor's cache while all weights are read.
    for (x, out) in x.chunks(GROUP_ROWS * length).zip(out.chunks_mut(GROUP_ROWS * features)) {
        for (number, pair) in lines.chunks_exact(2 * length).enumerate() {
            let panels = [&pair[..length], &pair[length..]];
            let next = panels.map(|panel| panel.as_ptr().wrapping_add(2 * length));
            let (rows, sums) = (x.len() / length, &mut out[number * PAIR..]);
            let product = Product { panels, next, rows, x, x_stride: length, sums, sums_stride: features };
            with_simd!(isa, simd => product.add(simd));
        }
    }
    out
}

impl<L: Factor> Product<'_, L> {
    /// Adds the products to the sums.
    #[inline(always)]
    pub(super) fn add<S: Simd>(mut self, simd: S) {
        let mut row = 0;
        while row < self.rows {
            let left = self.rows - row;
            // Eight chains keep a processor busy, so no tile is left with a single row.
            row += match const { S::TILES } {
                Tiles::None => self.tiles::<S, 1, 2>(simd, row),
                Tiles::Narrow => match left {
                    1 => self.tiles::<S, 1, 2>(simd, row),
                    2 => self.tiles::<S, 2, 2>(simd, row),
                    3 | 5 => self.tiles::<S, 3, 2>(simd, row),
                    4 | 7 | 8 => self.tiles::<S, 4, 1>(simd, row),
                    _ => self.tiles::<S, TILE_ROWS, 1>(simd, row),
                },
                Tiles::Wide => match left {
                    1 => self.tiles::<S, 1, 2>(simd, row),
                    2 => self.tiles::<S, 2, 2>(simd, row),
                    3 | 5 => self.tiles::<S, 3, 2>(simd, row),
                    4 | 7 => self.tiles::<S, 4, 2>(simd, row),
                    6 | 9 | 10 => self.tiles::<S, 6, 2>(simd, row),
                    _ => self.tiles::<S, 8, 2>(simd, row),
                },
            };
        }
    }

    /// Computes `R` rows with `P` panels at a time, and returns `R`.
    #[inline(always)]
    #[expect(
        clippy::needless_range_loop,
        reason = "loops over constants are unrolled, so arrays become registers"
    )]
    fn tiles<S: Simd, const R: usize, const P: usize>(&mut self, simd: S, first_row: usize) -> usize {
        let length = self.panels[0].len();
        let mut x = [&self.x[..length]; R];
        for row in 0..R {
            x[row] = &self.x[(first_row + row) * self.x_stride..][..length];
        }
        // Each tile fetches its share of the next lines, so that memory is busy all the time.
        let (skipped, stride) =
            (first_row * length * size_of::<L>() / self.rows, R * size_of::<L>() / self.rows);
        for turn in 0..2 / P {
            let (mut panels, mut next) = ([self.panels[0]; P], [std::ptr::null(); P]);
            let mut sums = [[simd.splat(0.0); R]; P];
            for panel in 0..P {
                panels[panel] = &self.panels[turn + panel][..length];
                next[panel] = self.next[turn + panel].cast::<u8>().wrapping_add(skipped);
                for row in 0..R {
                    sums[panel][row] = simd.load(self.sums_at(first_row + row, turn + panel));
                }
            }
            for at in 0..length {
                let mut inputs = [&x[0][at]; R];
                for row in 0..R {
                    inputs[row] = &x[row][at];
                }
                for panel in 0..P {
                    for line in 0..size_of::<L>().div_ceil(CACHE_LINE) {
                        simd.prefetch(next[panel].wrapping_add(line * CACHE_LINE));
                    }
                    next[panel] = next[panel].wrapping_add(stride);
                    panels[panel][at].add_products(simd, inputs, &mut sums[panel]);
                }
            }
            for panel in 0..P {
                for row in 0..R {
                    *self.sums_at(first_row + row, turn + panel) = simd.store(sums[panel][row]);
                }
            }
        }
        R
    }

    #[inline(always)]
    fn sums_at(&mut self, row: usize, panel: usize) -> &mut [f32; LANES] {
        &mut self.sums[row.wrapping_mul(self.sums_stride)..][..PAIR].as_chunks_mut().0[panel]
    }
}

impl<L: Floats> Factor for L {
    type Input = f32;

    fn inputs(_: Isa, x: &[f32], _: usize) -> Cow<'_, [f32]> {
        Cow::Borrowed(x)
    }

    #[inline(always)]
    fn add_products<S: Simd, const R: usize>(&self, simd: S, x: [&f32; R], sums: &mut [S::Lanes; R]) {
        let weights = self.widen(simd);
        for row in 0..R {
            sums[row] = simd.mul_add(weights, simd.splat(*x[row]), sums[row]);
        }
    }
}

impl Factor for Int8Line {
    type Input = Int8Inputs;

    fn inputs(isa: Isa, x: &[f32], length: usize) -> Cow<'_, [Int8Inputs]> {
        let mut blocks = Vec::with_capacity(x.len() / length * length.div_ceil(BLOCK));
        with_simd!(isa, _ => for row in x.chunks_exact(length) {
            for block in row.chunks(BLOCK) {
                blocks.push(Int8Inputs::new(block));
            }
        });
        Cow::Owned(blocks)
    }

    #[inline(always)]
    fn add_products<S: Simd, const R: usize>(&self, simd: S, x: [&Int8Inputs; R], sums: &mut [S::Lanes; R]) {
        let (dots, scales) = (simd.dot(self, x), simd.widen_bf16(&self.scales));
        for row in 0..R {
            sums[row] = simd.mul_add(dots[row], simd.mul(scales, simd.splat(x[row].scale)), sums[row]);
        }
    }
}

impl Floats for F32Line {
    #[inline(always)]
    fn widen<S: Simd>(&self, simd: S) -> S::Lanes {
        simd.load(&self.0)
    }
}

impl Floats for F16Line {
    #[inline(always)]
    fn widen<S: Simd>(&self, simd: S) -> S::Lanes {
        simd.widen_f16(self)
    }
}

impl Floats for Bf16Line {
    #[inline(always)]
    fn widen<S: Simd>(&self, simd: S) -> S::Lanes {
        simd.widen_bf16(self)
    }
}

/// The most rows that share the reading of a line in narrow tiles.
pub(super) const TILE_ROWS: usize = 6;
/// 48 rows of 2,048 inputs fit into a core's own cache.
pub(super) const GROUP_ROWS: usize = 8 * TILE_ROWS;
const CACHE_LINE: usize = 64;
