//! Sums along a row, and the norm that needs them.
//!
//! Term n goes to lane n mod 16, each lane adds its terms in order, and one fixed tree adds up the lanes. So a sum
//! depends only on its own numbers, and zeros at its end do not change it.

use super::isa::{Isa, with_simd};
use crate::backend::panel::LANES;

/// Divides each row by its root mean square, then scales it by `weight`.
pub(super) fn rms(isa: Isa, x: &mut [f32], weight: &[f32], epsilon: f32) {
    with_simd!(isa, _ => for row in x.chunks_exact_mut(weight.len()) {
        let scale = 1.0 / (sum(row, |x| x * x) / weight.len() as f32 + epsilon).sqrt();
        for (x, weight) in row.iter_mut().zip(weight) {
            *x = *weight * (*x * scale);
        }
    });
}

#[inline(always)]
pub(super) fn sum(values: &[f32], term: impl Fn(f32) -> f32) -> f32 {
    let (mut lanes, (whole, rest)) = ([0.0; LANES], values.as_chunks::<LANES>());
    for values in whole {
        for (lane, value) in lanes.iter_mut().zip(values) {
            *lane += term(*value);
        }
    }
    for (lane, value) in lanes.iter_mut().zip(rest) {
        *lane += term(*value);
    }
    let eight: [f32; 8] = std::array::from_fn(|at| lanes[at] + lanes[at + 8]);
    let four: [f32; 4] = std::array::from_fn(|at| eight[at] + eight[at + 4]);
    (four[0] + four[2]) + (four[1] + four[3])
}
