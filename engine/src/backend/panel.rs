//! The forms in which matrices are stored, so that kernels read memory in order.
//!
//! A panel has the weights of sixteen output features. It is a run of lines, each with their weights for the next
//! input, or in int8 for the next 32. Kernels take two panels at a time. What a matrix lacks to fill its last two
//! panels, or its last lines, is zero.

use super::float16;

/// How the numbers of a matrix are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    F32,
    F16,
    Bf16,
    Int8,
}

/// A packed matrix.
#[derive(Debug, Clone, Copy)]
pub struct Matrix<'a> {
    pub features: usize,
    pub inputs: usize,
    pub format: Format,
    /// From [`Format::pack`], and aligned to [`ALIGNMENT`].
    pub bytes: &'a [u8],
}

/// The weights of a panel's features for [`Line::INPUTS`] inputs.
///
/// # Safety
///
/// The type has no padding, and every bit pattern is a value.
pub unsafe trait Line: Copy + Default + Send + Sync {
    const INPUTS: usize = 1;

    /// Stores the weights of one feature, rounded to this form.
    fn set(&mut self, lane: usize, weights: &[f32]);

    fn get(&self, lane: usize, input: usize) -> f32;
}

#[derive(Debug, Clone, Copy, Default)]
#[repr(C, align(64))]
pub struct F32Line(pub [f32; LANES]);

#[derive(Debug, Clone, Copy, Default)]
#[repr(C, align(32))]
pub struct F16Line(pub [u16; LANES]);

/// Word n has feature n in its lower half and feature n + 8 in its upper half, so that a shift and a mask widen all.
#[derive(Debug, Clone, Copy, Default)]
#[repr(C, align(32))]
pub struct Bf16Line(pub [u32; LANES / 2]);

/// A weight is its integer times the scale of its feature.
#[derive(Debug, Clone, Copy, Default)]
#[repr(C)]
pub struct Int8Line {
    pub scales: Bf16Line,
    /// By group of four inputs, then by feature, since instructions add four neighbouring products.
    pub groups: [[[i8; 4]; LANES]; BLOCK / 4],
}

/// The inputs for an [`Int8Line`].
#[derive(Debug, Clone, Copy)]
pub struct Int8Inputs {
    pub values: [i8; BLOCK],
    pub scale: f32,
}

/// Evaluates an expression with a name for the type of a format's lines.
macro_rules! with_line {
    ($format:expr, $line:ident => $body:expr) => {
        $crate::backend::panel::with_line!($format, $line, $body, F32 F32Line, F16 F16Line, Bf16 Bf16Line, Int8 Int8Line)
    };
    ($format:expr, $line:ident, $body:expr, $($variant:ident $type:ident),*) => {
        match $format {
            $($crate::backend::panel::Format::$variant => {
                type $line = $crate::backend::panel::$type;
                $body
            })*
        }
    };
}
pub(super) use with_line;

impl Format {
    /// The size of a packed matrix: a multiple of [`ALIGNMENT`].
    pub fn bytes(self, features: usize, inputs: usize) -> usize {
        let panels = features.next_multiple_of(PAIR) / LANES;
        with_line!(self, L => panels * inputs.div_ceil(L::INPUTS) * size_of::<L>())
    }

    /// Packs a row-major matrix, in which each row has the weights of one feature. A matrix can be packed in pieces
    /// of [`PAIR`] rows.
    #[inline(always)]
    pub fn pack(self, weights: &[f32], inputs: usize, out: &mut Vec<u8>) {
        with_line!(self, L => pack::<L>(weights, inputs, out));
    }
}

impl Matrix<'_> {
    /// Copies the weights of one feature as f32. The embedding of a token is such a row.
    pub fn copy_row(&self, row: usize, out: &mut [f32]) {
        with_line!(self.format, L => {
            let panel = &lines::<L>(self.bytes)[row / LANES * self.inputs.div_ceil(L::INPUTS)..];
            for (line, out) in panel.iter().zip(out.chunks_mut(L::INPUTS)) {
                out.iter_mut().enumerate().for_each(|(input, out)| *out = line.get(row % LANES, input));
            }
        });
    }
}

// SAFETY: 64 bytes of floats.
unsafe impl Line for F32Line {
    #[inline(always)]
    fn set(&mut self, lane: usize, weights: &[f32]) {
        self.0[lane] = weights[0];
    }

    #[inline(always)]
    fn get(&self, lane: usize, _: usize) -> f32 {
        self.0[lane]
    }
}

// SAFETY: 32 bytes of integers.
unsafe impl Line for F16Line {
    #[inline(always)]
    fn set(&mut self, lane: usize, weights: &[f32]) {
        self.0[lane] = float16::narrow(weights[0]);
    }

    #[inline(always)]
    fn get(&self, lane: usize, _: usize) -> f32 {
        float16::widen(self.0[lane])
    }
}

// SAFETY: 32 bytes of integers.
unsafe impl Line for Bf16Line {
    /// Rounds towards zero.
    #[inline(always)]
    fn set(&mut self, lane: usize, weights: &[f32]) {
        let (word, bits) = (&mut self.0[lane % 8], weights[0].to_bits());
        *word =
            if lane < 8 { *word & UPPER_HALF | bits >> 16 } else { *word & !UPPER_HALF | bits & UPPER_HALF };
    }

    #[inline(always)]
    fn get(&self, lane: usize, _: usize) -> f32 {
        f32::from_bits(if lane < 8 { self.0[lane] << 16 } else { self.0[lane - 8] & UPPER_HALF })
    }
}

// SAFETY: 32 and 512 bytes of integers.
unsafe impl Line for Int8Line {
    const INPUTS: usize = BLOCK;

    #[inline(always)]
    fn set(&mut self, lane: usize, weights: &[f32]) {
        let weights = padded(weights);
        // The scale is rounded up, so that the largest weight still fits.
        let scale = f32::from_bits((scale_for(&weights).to_bits() + !UPPER_HALF) & UPPER_HALF);
        self.scales.set(lane, &[scale]);
        for (group, four) in self.groups.iter_mut().zip(integers(&weights, scale).as_chunks().0) {
            group[lane] = *four;
        }
    }

    fn get(&self, lane: usize, input: usize) -> f32 {
        f32::from(self.groups[input / 4][lane][input % 4]) * self.scales.get(lane, 0)
    }
}

impl Int8Inputs {
    /// Rounds up to [`BLOCK`] numbers.
    #[inline(always)]
    pub fn new(values: &[f32]) -> Self {
        let values = padded(values);
        let scale = scale_for(&values);
        Self { values: integers(&values, scale), scale }
    }
}

pub(super) fn lines<L: Line>(bytes: &[u8]) -> &[L] {
    // SAFETY: every bit pattern is a line.
    let (before, lines, _) = unsafe { bytes.align_to() };
    assert!(before.is_empty(), "lines are aligned");
    lines
}

pub(super) fn lines_mut<L: Line>(bytes: &mut [u8]) -> &mut [L] {
    // SAFETY: every bit pattern is a line, and a line has no padding.
    let (before, lines, _) = unsafe { bytes.align_to_mut() };
    assert!(before.is_empty(), "lines are aligned");
    lines
}

#[inline(always)]
fn pack<L: Line>(weights: &[f32], inputs: usize, out: &mut Vec<u8>) {
    let length = inputs.div_ceil(L::INPUTS);
    let mut lines = vec![L::default(); (weights.len() / inputs).next_multiple_of(PAIR) / LANES * length];
    for (feature, weights) in weights.chunks_exact(inputs).enumerate() {
        for (line, weights) in lines[feature / LANES * length..].iter_mut().zip(weights.chunks(L::INPUTS)) {
            line.set(feature % LANES, weights);
        }
    }
    // SAFETY: a line has no padding.
    out.extend_from_slice(unsafe { lines.align_to().1 });
}

#[inline(always)]
fn padded(values: &[f32]) -> [f32; BLOCK] {
    if let Ok(whole) = values.try_into() {
        return whole;
    }
    let mut padded = [0.0; BLOCK];
    padded[..values.len()].copy_from_slice(values);
    padded
}

/// Makes the largest number ±127. With -128, the 16-bit sums of AVX2 could saturate.
#[inline(always)]
fn scale_for(values: &[f32; BLOCK]) -> f32 {
    let mut largest = 0;
    // Sizes have the order of their bits, and the compiler vectorises the maximum only of integers.
    for value in values {
        largest = largest.max(value.abs().to_bits());
    }
    // The inverse of a smaller scale would be infinite.
    f32::from_bits(largest.max(1e-30f32.to_bits())) / 127.0
}

#[inline(always)]
fn integers(values: &[f32; BLOCK], scale: f32) -> [i8; BLOCK] {
    let (mut integers, inverse) = ([0; BLOCK], 1.0 / scale);
    for (integer, value) in integers.iter_mut().zip(values) {
        *integer = (value * inverse + ROUNDER).to_bits() as i8;
    }
    integers
}

/// The features of a panel.
pub const LANES: usize = 16;
/// The features of two panels.
pub const PAIR: usize = 2 * LANES;
/// The inputs that share a scale in int8.
pub const BLOCK: usize = 32;
/// A line of the processor's cache, and a register of AVX-512.
pub const ALIGNMENT: usize = 64;
pub(super) const UPPER_HALF: u32 = 0xffff_0000;
/// Adding 1.5 · 2²³ rounds to a whole number, which is then in the lowest bits.
pub(super) const ROUNDER: f32 = 12_582_912.0;
