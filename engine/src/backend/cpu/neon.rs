//! The operations of [`Simd`] on 64-bit Arm: four registers of four lanes.

use super::isa::Simd;
use crate::backend::panel::{Bf16Line, F16Line, Int8Inputs, Int8Line, LANES, UPPER_HALF};
use std::arch::aarch64::*;
use std::arch::{asm, is_aarch64_feature_detected};
use std::mem::transmute;

/// Exists only if the processor has NEON and its dot products.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Neon(());

impl Neon {
    pub(super) fn detect() -> Option<Self> {
        is_aarch64_feature_detected!("dotprod").then_some(Self(()))
    }

    /// Compiles `work` with these instructions.
    pub(super) fn enable<T>(self, work: impl FnOnce(Self) -> T) -> T {
        #[target_feature(enable = "neon,dotprod")]
        fn enabled<T>(simd: Neon, work: impl FnOnce(Neon) -> T) -> T {
            work(simd)
        }
        // SAFETY: `self` proves that the processor has them.
        unsafe { enabled(self, work) }
    }
}

/// An array of an expression for each of the four registers.
macro_rules! each {
    ($at:ident => $value:expr) => {
        each!($at, $value, 0 1 2 3)
    };
    ($at:ident, $value:expr, $($number:literal)*) => {
        [$({
            let $at = $number;
            $value
        }),*]
    };
}

#[expect(
    clippy::undocumented_unsafe_blocks,
    reason = "`self` proves that the processor has the instructions, and only plain numbers are transmuted"
)]
impl Simd for Neon {
    type Lanes = [float32x4_t; 4];

    #[inline(always)]
    fn load(self, values: &[f32; LANES]) -> Self::Lanes {
        unsafe { transmute(*values) }
    }

    #[inline(always)]
    fn store(self, lanes: Self::Lanes) -> [f32; LANES] {
        unsafe { transmute(lanes) }
    }

    #[inline(always)]
    fn splat(self, value: f32) -> Self::Lanes {
        unsafe { [vdupq_n_f32(value); 4] }
    }

    #[inline(always)]
    fn widen_f16(self, line: &F16Line) -> Self::Lanes {
        unsafe {
            let quarters: [float16x4_t; 4] = transmute(*line);
            each!(at => vcvt_f32_f16(quarters[at]))
        }
    }

    #[inline(always)]
    fn widen_bf16(self, line: &Bf16Line) -> Self::Lanes {
        unsafe {
            let ([a, b], mask): ([uint32x4_t; 2], _) = (transmute(*line), vdupq_n_u32(UPPER_HALF));
            transmute([vshlq_n_u32::<16>(a), vshlq_n_u32::<16>(b), vandq_u32(a, mask), vandq_u32(b, mask)])
        }
    }

    #[inline(always)]
    fn mul(self, a: Self::Lanes, b: Self::Lanes) -> Self::Lanes {
        unsafe { each!(at => vmulq_f32(a[at], b[at])) }
    }

    #[inline(always)]
    fn mul_add(self, a: Self::Lanes, b: Self::Lanes, c: Self::Lanes) -> Self::Lanes {
        unsafe { each!(at => vfmaq_f32(c[at], a[at], b[at])) }
    }

    #[inline(always)]
    fn dot<const R: usize>(self, line: &Int8Line, rows: [&Int8Inputs; R]) -> [Self::Lanes; R] {
        unsafe {
            let mut sums = [[vdupq_n_s32(0); 4]; R];
            for (number, group) in line.groups.iter().enumerate() {
                let weights: [int8x16_t; 4] = transmute(*group);
                for (sums, row) in sums.iter_mut().zip(rows) {
                    let four: i32 = transmute(row.values.as_chunks::<4>().0[number]);
                    let inputs = vreinterpretq_s8_s32(vdupq_n_s32(four));
                    *sums = each!(at => add_dots(sums[at], weights[at], inputs));
                }
            }
            let mut lanes = [self.splat(0.0); R];
            for (lanes, sums) in lanes.iter_mut().zip(sums) {
                *lanes = each!(at => vcvtq_f32_s32(sums[at]));
            }
            lanes
        }
    }
}

/// Adds four neighbouring products to each lane. The intrinsic `vdotq_s32` is not stable.
#[inline]
#[target_feature(enable = "neon,dotprod")]
fn add_dots(mut sums: int32x4_t, a: int8x16_t, b: int8x16_t) -> int32x4_t {
    // SAFETY: the instruction uses only these registers.
    unsafe {
        asm!(
            "sdot {0:v}.4s, {1:v}.16b, {2:v}.16b",
            inout(vreg) sums, in(vreg) a, in(vreg) b,
            options(pure, nomem, nostack, preserves_flags)
        );
    }
    sums
}
