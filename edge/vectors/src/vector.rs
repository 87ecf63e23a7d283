//! Vectors of length one, and their two rounded forms.

use serde::{Deserialize, Serialize};

/// Its numbers are finite, and its length is one.
#[derive(Debug, Clone, PartialEq)]
pub struct UnitVector(Vec<f32>);

/// A stored vector. Each number is its integer times the scale.
#[derive(Debug, Clone, PartialEq)]
pub struct StoredVector {
    pub(crate) scale: f32,
    pub(crate) integers: Vec<i8>,
}

/// The vector of a query. It has twelve bits, so that only the rounding of stored vectors matters.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct QueryVector {
    scale: f32,
    integers: Vec<i16>,
}

/// What an embedder makes of [`Fingerprint::SENTENCE`]. Vectors can be compared only if their embedders agree on that.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fingerprint(Vec<i8>);

impl UnitVector {
    /// `None` for one without a direction, or with too many numbers.
    pub fn new(mut numbers: Vec<f32>) -> Option<Self> {
        let length = numbers.iter().map(|it| f64::from(*it).powi(2)).sum::<f64>().sqrt();
        if !length.is_normal() || numbers.len() > DIMENSIONS_MAX {
            return None;
        }
        numbers.iter_mut().for_each(|it| *it = (f64::from(*it) / length) as f32);
        Some(Self(numbers))
    }

    pub fn dimensions(&self) -> usize {
        self.0.len()
    }

    pub fn to_stored(&self) -> StoredVector {
        let scale = self.largest() / f32::from(i8::MAX);
        StoredVector { scale, integers: self.0.iter().map(|it| (it / scale).round() as i8).collect() }
    }

    pub fn to_query(&self) -> QueryVector {
        let scale = self.largest() / QUERY_INTEGER_MAX;
        QueryVector { scale, integers: self.0.iter().map(|it| (it / scale).round() as i16).collect() }
    }

    pub fn to_fingerprint(&self) -> Fingerprint {
        Fingerprint(self.to_stored().integers)
    }

    fn largest(&self) -> f32 {
        self.0.iter().fold(0.0, |largest, it| it.abs().max(largest))
    }
}

impl QueryVector {
    pub fn dimensions(&self) -> usize {
        self.integers.len()
    }

    /// With a stored vector. Sums of integers have no order, so the compiler can use SIMD.
    pub(crate) fn cosine(&self, scale: f32, integers: &[i8]) -> f32 {
        let products =
            self.integers.iter().zip(integers).map(|(one, other)| i32::from(*one) * i32::from(*other));
        products.fold(0, i32::wrapping_add) as f32 * scale * self.scale
    }
}

impl Fingerprint {
    /// Stored fingerprints are of these words, so they can never change.
    pub const SENTENCE: &str = "A ship that keeps its bearing follows a rhumb line.";

    pub fn is_like(&self, other: &Self) -> bool {
        let dot = |one: &Self, other: &Self| {
            one.0.iter().zip(&other.0).map(|(one, other)| f64::from(*one) * f64::from(*other)).sum::<f64>()
        };
        self.0.len() == other.0.len()
            && dot(self, other) >= ALIKE_COSINE_MIN * (dot(self, self) * dot(other, other)).sqrt()
    }
}

pub const DIMENSIONS_MAX: usize = 8_192;
/// With that many dimensions, a sum still fits into 32 bits.
const QUERY_INTEGER_MAX: f32 = 2_047.0;
/// Other hardware or batches give 0.999 and more, and other models far less.
const ALIKE_COSINE_MIN: f64 = 0.99;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_vector_without_a_direction_is_none() {
        for numbers in [vec![], vec![0.0; 3], vec![1.0, f32::NAN], vec![f32::INFINITY], vec![1.0; 8_193]] {
            assert_eq!(UnitVector::new(numbers), None);
        }
    }

    #[test]
    fn the_longest_vector_does_not_overflow() {
        let vector = UnitVector::new(vec![f32::MAX; DIMENSIONS_MAX]).unwrap();
        let StoredVector { scale, integers } = vector.to_stored();
        assert!((vector.to_query().cosine(scale, &integers) - 1.0).abs() < 1e-4);
    }

    #[test]
    fn only_a_fingerprint_of_the_same_direction_is_alike() {
        let print = |numbers: &[f32]| UnitVector::new(numbers.into()).unwrap().to_fingerprint();
        let others: [&[f32]; 4] = [&[6.0, 8.1], &[4.0, 3.0], &[-3.0, -4.0], &[3.0, 4.0, 0.0]];
        assert_eq!(others.map(|it| print(&[3.0, 4.0]).is_like(&print(it))), [true, false, false, false]);
    }
}
