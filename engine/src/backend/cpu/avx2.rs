//! The operations of [`Simd`] on x86-64: two registers of eight lanes.

use super::isa::Simd;
use crate::backend::panel::{Bf16Line, F16Line, Int8Inputs, Int8Line, LANES, UPPER_HALF};
use std::arch::x86_64::*;
use std::mem::transmute;

/// Exists only if the processor has AVX2, FMA and F16C.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Avx2(());

impl Avx2 {
    pub(super) fn detect() -> Option<Self> {
        let has_all = is_x86_feature_detected!("avx2")
            && is_x86_feature_detected!("fma")
            && is_x86_feature_detected!("f16c");
        has_all.then_some(Self(()))
    }

    /// Compiles `work` with these instructions.
    pub(super) fn enable<T>(self, work: impl FnOnce(Self) -> T) -> T {
        #[target_feature(enable = "avx2,fma,f16c")]
        fn enabled<T>(simd: Avx2, work: impl FnOnce(Avx2) -> T) -> T {
            work(simd)
        }
        // SAFETY: `self` proves that the processor has them.
        unsafe { enabled(self, work) }
    }
}

#[expect(
    clippy::undocumented_unsafe_blocks,
    reason = "`self` proves that the processor has the instructions, and only plain numbers are transmuted"
)]
impl Simd for Avx2 {
    type Lanes = [__m256; 2];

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
        unsafe { [_mm256_set1_ps(value); 2] }
    }

    #[inline(always)]
    fn widen_f16(self, line: &F16Line) -> Self::Lanes {
        unsafe {
            let [low, high]: [__m128i; 2] = transmute(*line);
            [_mm256_cvtph_ps(low), _mm256_cvtph_ps(high)]
        }
    }

    #[inline(always)]
    fn widen_bf16(self, line: &Bf16Line) -> Self::Lanes {
        unsafe {
            let words: __m256i = transmute(*line);
            let upper = _mm256_and_si256(words, _mm256_set1_epi32(UPPER_HALF.cast_signed()));
            [_mm256_castsi256_ps(_mm256_slli_epi32::<16>(words)), _mm256_castsi256_ps(upper)]
        }
    }

    #[inline(always)]
    fn mul(self, a: Self::Lanes, b: Self::Lanes) -> Self::Lanes {
        unsafe { [_mm256_mul_ps(a[0], b[0]), _mm256_mul_ps(a[1], b[1])] }
    }

    #[inline(always)]
    fn mul_add(self, a: Self::Lanes, b: Self::Lanes, c: Self::Lanes) -> Self::Lanes {
        unsafe { [_mm256_fmadd_ps(a[0], b[0], c[0]), _mm256_fmadd_ps(a[1], b[1], c[1])] }
    }

    #[inline(always)]
    fn dot<const R: usize>(self, line: &Int8Line, rows: [&Int8Inputs; R]) -> [Self::Lanes; R] {
        let mut lanes = [self.splat(0.0); R];
        for half in 0..2 {
            unsafe {
                let mut sums = [_mm256_setzero_si256(); R];
                for (at, group) in line.groups.iter().enumerate() {
                    let weights = transmute::<[[i8; 4]; LANES], [__m256i; 2]>(*group)[half];
                    let sizes = _mm256_abs_epi8(weights);
                    for row in 0..R {
                        let four: i32 = transmute(rows[row].values.as_chunks::<4>().0[at]);
                        // One factor must be unsigned, so the weights pass their signs to the inputs.
                        let signed = _mm256_sign_epi8(_mm256_set1_epi32(four), weights);
                        let fours =
                            _mm256_madd_epi16(_mm256_maddubs_epi16(sizes, signed), _mm256_set1_epi16(1));
                        sums[row] = in_order(_mm256_add_epi32(sums[row], fours));
                    }
                }
                for (lanes, sum) in lanes.iter_mut().zip(sums) {
                    lanes[half] = _mm256_cvtepi32_ps(sum);
                }
            }
        }
        lanes
    }

    #[inline(always)]
    fn prefetch(self, address: *const u8) {
        unsafe { _mm_prefetch::<_MM_HINT_T0>(address.cast()) }
    }
}

/// Keeps the compiler from reordering a sum of integers, for which it would need more registers than there are.
#[inline]
#[target_feature(enable = "avx2")]
fn in_order(mut sum: __m256i) -> __m256i {
    // SAFETY: there is no instruction.
    unsafe { std::arch::asm!("/* {0} */", inout(ymm_reg) sum, options(nomem, nostack, preserves_flags)) };
    sum
}
