//! Selects the instruction set of the processor.
//!
//! Kernels are written once, over the few operations of [`Simd`], and compiled for each instruction set. [`Scalar`]
//! defines the operations, and the others must give its bits. The compiler keeps the order of every sum, and fuses a
//! multiplication with an addition only where the code says so.

use crate::backend::panel::{Bf16Line, F16Line, Int8Inputs, Int8Line, LANES, Line};

/// An instruction set that this processor supports. It changes the speed and not the results.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Isa {
    Scalar,
    /// With FMA and F16C.
    #[cfg(target_arch = "x86_64")]
    Avx2(super::avx2::Avx2),
    #[cfg(target_arch = "x86_64")]
    Avx512(super::avx512::Avx512),
    /// With the dot products of Armv8.2.
    #[cfg(target_arch = "aarch64")]
    Neon(super::neon::Neon),
}

/// Operations on sixteen lanes. A value of the type proves that the processor has their instructions.
pub trait Simd: Copy {
    type Lanes: Copy;
    const TILES: Tiles = Tiles::Narrow;

    fn load(self, values: &[f32; LANES]) -> Self::Lanes;
    fn store(self, lanes: Self::Lanes) -> [f32; LANES];
    fn splat(self, value: f32) -> Self::Lanes;
    fn widen_f16(self, line: &F16Line) -> Self::Lanes;
    fn widen_bf16(self, line: &Bf16Line) -> Self::Lanes;
    fn mul(self, a: Self::Lanes, b: Self::Lanes) -> Self::Lanes;
    /// a · b + c, rounded once.
    fn mul_add(self, a: Self::Lanes, b: Self::Lanes, c: Self::Lanes) -> Self::Lanes;
    /// For each row, the sums of the products of the integers. They are below 2²⁴, and so exact.
    fn dot<const R: usize>(self, line: &Int8Line, rows: [&Int8Inputs; R]) -> [Self::Lanes; R];
    /// Any address is allowed.
    fn prefetch(self, _: *const u8) {}
}

/// How many sums of sixteen lanes fit into the registers.
pub enum Tiles {
    /// Those of one row.
    None,
    /// Six.
    Narrow,
    /// Sixteen.
    #[cfg_attr(not(target_arch = "x86_64"), expect(dead_code, reason = "only AVX-512 has that many"))]
    Wide,
}

/// The definition of the arithmetic.
#[derive(Debug, Clone, Copy)]
pub struct Scalar;

impl Isa {
    /// All that this machine supports, the best last.
    pub fn supported() -> Vec<Self> {
        let mut all = vec![Self::Scalar];
        #[cfg(target_arch = "x86_64")]
        all.extend(super::avx2::Avx2::detect().map(Self::Avx2));
        #[cfg(target_arch = "x86_64")]
        all.extend(super::avx512::Avx512::detect().map(Self::Avx512));
        #[cfg(target_arch = "aarch64")]
        all.extend(super::neon::Neon::detect().map(Self::Neon));
        all
    }

    pub fn best_supported() -> Self {
        Self::supported().pop().unwrap_or(Self::Scalar)
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Scalar => "scalar",
            #[cfg(target_arch = "x86_64")]
            Self::Avx2(_) => "avx2",
            #[cfg(target_arch = "x86_64")]
            Self::Avx512(_) => "avx512",
            #[cfg(target_arch = "aarch64")]
            Self::Neon(_) => "neon",
        }
    }
}

/// Compiles an expression for each instruction set, and evaluates the selected version. The functions that it calls
/// must be `inline(always)`, or they would be compiled without the instructions.
macro_rules! with_simd {
    ($isa:expr, $simd:pat => $body:expr) => {
        match $isa {
            Isa::Scalar => {
                let $simd = $crate::backend::cpu::isa::Scalar;
                $body
            }
            #[cfg(target_arch = "x86_64")]
            Isa::Avx2(simd) => simd.enable(
                #[inline(always)]
                |$simd| $body,
            ),
            #[cfg(target_arch = "x86_64")]
            Isa::Avx512(simd) => simd.enable(
                #[inline(always)]
                |$simd| $body,
            ),
            #[cfg(target_arch = "aarch64")]
            Isa::Neon(simd) => simd.enable(
                #[inline(always)]
                |$simd| $body,
            ),
        }
    };
}
pub(super) use with_simd;

impl Simd for Scalar {
    type Lanes = [f32; LANES];
    const TILES: Tiles = Tiles::None;

    fn load(self, values: &[f32; LANES]) -> Self::Lanes {
        *values
    }

    fn store(self, lanes: Self::Lanes) -> [f32; LANES] {
        lanes
    }

    fn splat(self, value: f32) -> Self::Lanes {
        [value; LANES]
    }

    fn widen_f16(self, line: &F16Line) -> Self::Lanes {
        std::array::from_fn(|lane| line.get(lane, 0))
    }

    fn widen_bf16(self, line: &Bf16Line) -> Self::Lanes {
        std::array::from_fn(|lane| line.get(lane, 0))
    }

    fn mul(self, a: Self::Lanes, b: Self::Lanes) -> Self::Lanes {
        std::array::from_fn(|lane| a[lane] * b[lane])
    }

    fn mul_add(self, a: Self::Lanes, b: Self::Lanes, c: Self::Lanes) -> Self::Lanes {
        std::array::from_fn(|lane| a[lane].mul_add(b[lane], c[lane]))
    }

    fn dot<const R: usize>(self, line: &Int8Line, rows: [&Int8Inputs; R]) -> [Self::Lanes; R] {
        let sum = |row: &Int8Inputs, lane: usize| {
            let weights = line.groups.iter().flat_map(|group| group[lane]);
            weights.zip(row.values).map(|(weight, x)| i32::from(weight) * i32::from(x)).sum::<i32>()
        };
        rows.map(|row| std::array::from_fn(|lane| sum(row, lane) as f32))
    }
}
