//! The operations of [`Simd`] on x86-64 with AVX-512: one register of sixteen lanes.

use super::isa::{Simd, Tiles};
use crate::backend::panel::{Bf16Line, F16Line, Int8Inputs, Int8Line, LANES, UPPER_HALF};
use std::arch::x86_64::*;
use std::mem::transmute;

/// Exists only if the processor has the parts of AVX-512 that came with Skylake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Avx512(());

impl Avx512 {
    pub(super) fn detect() -> Option<Self> {
        let has_all = is_x86_feature_detected!("avx512f")
            && is_x86_feature_detected!("avx512bw")
            && is_x86_feature_detected!("avx512dq")
            && is_x86_feature_detected!("avx512vl");
        super::avx2::Avx2::detect().filter(|_| has_all).map(|_| Self(()))
    }

    /// Compiles `work` with these instructions.
    pub(super) fn enable<T>(self, work: impl FnOnce(Self) -> T) -> T {
        #[target_feature(enable = "avx512f,avx512bw,avx512dq,avx512vl")]
        fn enabled<T>(simd: Avx512, work: impl FnOnce(Avx512) -> T) -> T {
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
impl Simd for Avx512 {
    type Lanes = __m512;
    const TILES: Tiles = Tiles::Wide;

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
        unsafe { _mm512_set1_ps(value) }
    }

    #[inline(always)]
    fn widen_f16(self, line: &F16Line) -> Self::Lanes {
        unsafe { _mm512_cvtph_ps(transmute::<F16Line, __m256i>(*line)) }
    }

    #[inline(always)]
    fn widen_bf16(self, line: &Bf16Line) -> Self::Lanes {
        unsafe {
            let twice = _mm512_broadcast_i64x4(transmute::<Bf16Line, __m256i>(*line));
            let upper = _mm512_and_si512(twice, _mm512_set1_epi32(UPPER_HALF.cast_signed()));
            // The first eight lanes take the lower halves instead.
            _mm512_castsi512_ps(_mm512_mask_slli_epi32::<16>(upper, 0x00ff, twice))
        }
    }

    #[inline(always)]
    fn mul(self, a: Self::Lanes, b: Self::Lanes) -> Self::Lanes {
        unsafe { _mm512_mul_ps(a, b) }
    }

    #[inline(always)]
    fn mul_add(self, a: Self::Lanes, b: Self::Lanes, c: Self::Lanes) -> Self::Lanes {
        unsafe { _mm512_fmadd_ps(a, b, c) }
    }

    #[inline(always)]
    fn dot<const R: usize>(self, line: &Int8Line, rows: [&Int8Inputs; R]) -> [Self::Lanes; R] {
        unsafe {
            let zero = _mm512_setzero_si512();
            let mut sums = [zero; R];
            for (at, group) in line.groups.iter().enumerate() {
                let weights: __m512i = transmute(*group);
                let sizes = _mm512_abs_epi8(weights);
                let negative = _mm512_movepi8_mask(weights);
                for row in 0..R {
                    let four =
                        _mm512_set1_epi32(transmute::<[i8; 4], i32>(rows[row].values.as_chunks().0[at]));
                    // One factor must be unsigned, so the weights pass their signs to the inputs.
                    let signed = _mm512_mask_sub_epi8(four, negative, zero, four);
                    let fours = _mm512_madd_epi16(_mm512_maddubs_epi16(sizes, signed), _mm512_set1_epi16(1));
                    sums[row] = in_order(_mm512_add_epi32(sums[row], fours));
                }
            }
            let mut lanes = [self.splat(0.0); R];
            for (lanes, sum) in lanes.iter_mut().zip(sums) {
                *lanes = _mm512_cvtepi32_ps(sum);
            }
            lanes
        }
    }

    #[inline(always)]
    fn prefetch(self, address: *const u8) {
        unsafe { _mm_prefetch::<_MM_HINT_T0>(address.cast()) }
    }
}

/// Keeps the compiler from reordering a sum of integers, for which it would need more registers than there are.
#[inline]
#[target_feature(enable = "avx512f")]
fn in_order(mut sum: __m512i) -> __m512i {
    // SAFETY: there is no instruction.
    unsafe { std::arch::asm!("/* {0} */", inout(zmm_reg) sum, options(nomem, nostack, preserves_flags)) };
    sum
}
