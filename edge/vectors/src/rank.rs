//! Finds the best chunks. It scans all of them, so there is no index that could miss one.
//!
//! Vectors find what is meant, and miss identifiers. So chunks are also ranked by BM25, and the two ranks are fused.

use crate::segment::{Segment, Span};
use crate::vector::{QueryVector, UnitVector};
use crate::words;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// One text that is searched for.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Question {
    pub vector: QueryVector,
    words: BTreeSet<u32>,
}

/// How much each of the two ranks counts. With zero, it is left out.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Weights {
    pub embedding_weight: f32,
    pub text_weight: f32,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Ranked {
    /// An index into the segments that were searched.
    pub segment: usize,
    pub span: Span,
    /// With the nearest question.
    pub cosine: f32,
}

/// The indexes of a segment and of a chunk in it.
type Place = (usize, usize);

/// The highest scores so far, in descending order. Of equal ones, the earlier comes first.
#[derive(Default)]
struct Leaders(Vec<(f32, Place)>);

impl Question {
    pub fn new(text: &str, vector: &UnitVector) -> Self {
        Self { vector: vector.to_query(), words: words::hashes(text).into_iter().take(WORDS_MAX).collect() }
    }
}

impl Default for Weights {
    fn default() -> Self {
        Self { embedding_weight: 1.0, text_weight: 1.0 }
    }
}

/// At most [`RESULTS_MAX`], the best first.
pub fn best(segments: &[&Segment], questions: &[Question], weights: Weights) -> Vec<Ranked> {
    let mut fused = BTreeMap::<Place, f32>::new();
    let mut fuse = |leaders: Leaders, weight: f32| {
        for (rank, (_, place)) in (1u8..).zip(leaders.0) {
            *fused.entry(place).or_default() += weight / (FUSION_CONSTANT + f32::from(rank));
        }
    };
    for Question { vector, words } in questions {
        if weights.embedding_weight > 0.0 {
            fuse(by_vector(segments, vector), weights.embedding_weight);
        }
        if weights.text_weight > 0.0 {
            fuse(by_words(segments, words), weights.text_weight);
        }
    }
    let ranked = |((segment, chunk), score): (Place, f32)| {
        let cosines = questions.iter().map(|question| segments[segment].cosine(chunk, &question.vector));
        let span = segments[segment].chunks()[chunk].span;
        (score, Ranked { segment, span, cosine: cosines.fold(-1.0, f32::max) })
    };
    let mut all = Vec::from_iter(fused.into_iter().map(ranked));
    all.sort_by(|one, other| other.0.total_cmp(&one.0).then(other.1.cosine.total_cmp(&one.1.cosine)));
    all.into_iter().take(RESULTS_MAX).map(|(_, ranked)| ranked).collect()
}

fn by_vector(segments: &[&Segment], vector: &QueryVector) -> Leaders {
    let mut leaders = Leaders::default();
    for (at, segment) in segments.iter().enumerate() {
        for chunk in 0..segment.chunk_count() {
            leaders.offer(segment.cosine(chunk, vector), (at, chunk));
        }
    }
    leaders
}

/// Okapi BM25.
fn by_words(segments: &[&Segment], words: &BTreeSet<u32>) -> Leaders {
    let chunks = || segments.iter().flat_map(|segment| segment.chunks());
    let count = chunks().count() as f32;
    let mean_length = chunks().map(|chunk| u64::from(chunk.words)).sum::<u64>().max(1) as f32 / count;
    let rarity = |word: &u32| {
        let with_it = segments.iter().map(|segment| segment.postings(*word).len()).sum::<usize>() as f32;
        (*word, ((count - with_it + 0.5) / (with_it + 0.5)).ln_1p())
    };
    let rarities = Vec::from_iter(words.iter().map(rarity));
    let mut leaders = Leaders::default();
    let mut scores = Vec::new();
    for (at, segment) in segments.iter().enumerate() {
        scores.clear();
        scores.resize(segment.chunk_count(), 0.0);
        for (word, rarity) in &rarities {
            for posting in segment.postings(*word) {
                let chunk = usize::from(posting.chunk);
                let length = segment.chunks()[chunk].words as f32 / mean_length;
                let count = f32::from(posting.count);
                scores[chunk] += rarity * count / (count + K1 * (1.0 - B + B * length));
            }
        }
        for (chunk, score) in scores.iter().enumerate().filter(|(_, score)| **score > 0.0) {
            leaders.offer(*score, (at, chunk));
        }
    }
    leaders
}

impl Leaders {
    fn offer(&mut self, score: f32, place: Place) {
        if self.0.get(RESULTS_MAX - 1).is_none_or(|(last, _)| score > *last) {
            self.0.insert(self.0.partition_point(|(other, _)| *other >= score), (score, place));
            self.0.truncate(RESULTS_MAX);
        }
    }
}

/// The most that a client can ask for, and what a reranker gets.
pub const RESULTS_MAX: usize = 50;
/// With the usual 60, a chunk that is mediocre in both ranks beats the only one that has an identifier.
const FUSION_CONSTANT: f32 = 2.0;
/// Each is looked up in each segment.
const WORDS_MAX: usize = 64;
const K1: f32 = 1.2;
const B: f32 = 0.75;

#[cfg(test)]
mod tests {
    use super::*;

    fn segment(chunks: &[(&str, Vec<f32>)]) -> Segment {
        let mut segment = Segment::default();
        for (text, vector) in chunks {
            segment.add(text, 0..text.len(), &UnitVector::new(vector.clone()).unwrap().to_stored());
        }
        Segment::parse(&segment.into_bytes()).unwrap()
    }

    #[test]
    fn the_best_ten_by_vectors_are_those_of_a_reference_in_floats() {
        let mut random = fastrand::Rng::with_seed(7);
        let mut vector = || Vec::from_iter((0..384).map(|_| random.f32() + random.f32() - 1.0));
        let vectors = Vec::from_iter((0..2_000).map(|_| vector()));
        let segments = Vec::from_iter(vectors.iter().map(|it| segment(&[("a", it.clone())])));
        let dot = |one: &[f32], other: &[f32]| one.iter().zip(other).map(|(a, b)| a * b).sum::<f32>();
        let mut shared = 0;
        for _ in 0..50 {
            let query = vector();
            let cosines = vectors.iter().map(|it| dot(it, &query) / dot(it, it).sqrt());
            let mut reference = Vec::from_iter(cosines.enumerate());
            reference.sort_by(|one, other| other.1.total_cmp(&one.1));
            let question = Question::new("b", &UnitVector::new(query).unwrap());
            let found = best(&Vec::from_iter(&segments), &[question], Weights::default());
            shared += reference[..10]
                .iter()
                .filter(|(at, _)| found[..10].iter().any(|it| it.segment == *at))
                .count();
        }
        assert!(shared >= 490, "{shared} of 500");
    }

    #[test]
    fn the_only_chunk_with_an_identifier_is_found_however_far_its_vector_is() {
        let near = segment(&Vec::from_iter((0..100u8).map(|at| ("set the limit", vec![200.0, at.into()]))));
        let far = segment(&[("set keep_files", vec![-1.0, 0.0])]);
        let question = [Question::new("set keep_files", &UnitVector::new(vec![1.0, 0.0]).unwrap())];
        let rank_of_far =
            |weights| best(&[&near, &far], &question, weights).iter().position(|it| it.segment == 1);
        assert!(rank_of_far(Weights::default()).is_some_and(|rank| rank < 4));
        assert_eq!(rank_of_far(Weights { embedding_weight: 0.0, text_weight: 1.0 }), Some(0));
        assert_eq!(rank_of_far(Weights { embedding_weight: 1.0, text_weight: 0.0 }), None);
    }
}
