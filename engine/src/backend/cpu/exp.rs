//! The exponential function, with the same bits on every machine.
//!
//! The C library selects its `expf` by processor, and the results differ in the last bit. This one is the polynomial
//! of the Cephes library in plain multiplications and additions. Its relative error is below 2e-7.

use super::isa::{Isa, with_simd};
use crate::backend::panel::ROUNDER;

#[inline(always)]
pub(super) fn exp(x: f32) -> f32 {
    let x = x.clamp(LOWEST, HIGHEST);
    let rounded = x * std::f32::consts::LOG2_E + ROUNDER;
    let whole = rounded - ROUNDER;
    let rest = (x - whole * LN_2_HIGH) - whole * LN_2_LOW;
    let mut sum = 1.987_569_2e-4;
    for coefficient in [1.398_199_9e-3, 8.333_452e-3, 4.166_579_6e-2, 1.666_666_5e-1, 5e-1] {
        sum = sum * rest + coefficient;
    }
    let fraction = (sum * (rest * rest) + rest) + 1.0;
    fraction * f32::from_bits(rounded.to_bits().wrapping_add(127) << 23)
}

/// `gate` becomes gate · sigmoid(gate) · up.
pub(super) fn silu_mul(isa: Isa, gate: &mut [f32], up: &[f32]) {
    with_simd!(isa, _ => for (gate, up) in gate.iter_mut().zip(up) {
        *gate = *gate / (1.0 + exp(-*gate)) * up;
    });
}

/// `x` becomes x · Φ(x). The error function is formula 7.1.26 of Abramowitz and Stegun, whose error is below 1.5e-7.
pub(super) fn gelu(isa: Isa, x: &mut [f32]) {
    with_simd!(isa, _ => for x in x.iter_mut() {
        let z = x.abs() * std::f32::consts::FRAC_1_SQRT_2;
        let (t, mut sum) = (1.0 / (1.0 + 0.327_591_1 * z), 0.0);
        for coefficient in [1.061_405_4, -1.453_152_1, 1.421_413_8, -0.284_496_72, 0.254_829_6] {
            sum = (sum + coefficient) * t;
        }
        let tail = 0.5 * sum * exp(-z * z);
        *x *= if *x < 0.0 { tail } else { 1.0 - tail };
    });
}

/// Lower results would not be normal numbers. For a softmax, 1e-38 is zero.
const LOWEST: f32 = -87.0;
const HIGHEST: f32 = 88.0;
/// ln 2 in two parts. The product of a whole number and the first is exact.
const LN_2_HIGH: f32 = 0.693_359_4;
const LN_2_LOW: f32 = -2.121_944_4e-4;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exp_is_close_to_the_true_one() {
        for step in -8700..8800 {
            let x = step as f32 / 100.0;
            let (found, wanted) = (f64::from(exp(x)), libm::exp(f64::from(x)));
            assert!((found - wanted).abs() <= 2e-7 * wanted, "exp({x}) = {found}, not {wanted}");
        }
        assert_eq!(exp(0.0), 1.0);
        assert!(exp(-1e30) < 1e-37);
    }
}
