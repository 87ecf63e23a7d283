//! All that a search needs of one file. A segment never changes, and has no text.
//!
//! | Part | Form, in little endian |
//! |---|---|
//! | head | `RHVS`, and four `u32`: the form, the dimensions, the chunks and the postings |
//! | each chunk | `u32` start, end and CRC-32 of its text; `u32` words; `f32` scale |
//! | each vector | an `i8` for each dimension |
//! | each posting, in the order of words | `u32` hash of a word, `u16` chunk, `u16` count |
//! | end | the CRC-32 of all before it |

use crate::vector::{DIMENSIONS_MAX, QueryVector, StoredVector};
use crate::words;
use serde::{Deserialize, Serialize};
use std::ops::Range;

#[derive(Debug, Default, PartialEq)]
pub struct Segment {
    dimensions: usize,
    chunks: Vec<Chunk>,
    vectors: Vec<i8>,
    postings: Vec<Posting>,
}

/// Where the text of a file has a chunk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Span {
    start: u32,
    end: u32,
    checksum: u32,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Chunk {
    pub(crate) span: Span,
    pub(crate) words: u32,
    scale: f32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Posting {
    word: u32,
    pub(crate) chunk: u16,
    pub(crate) count: u16,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BadSegment {
    #[error("it is damaged")]
    Damaged,
    #[error("it has the form {0}, which only a later release reads")]
    Newer(u32),
}

impl Span {
    pub fn range(self) -> Range<u64> {
        self.start.into()..self.end.into()
    }

    /// `None` if these are not the bytes that were indexed.
    pub fn text(self, bytes: &[u8]) -> Option<&str> {
        std::str::from_utf8(bytes).ok().filter(|_| crc32fast::hash(bytes) == self.checksum)
    }
}

impl Segment {
    /// So that a `u16` numbers them.
    pub const CHUNKS_MAX: usize = 60_000;

    /// Adds a chunk of the file's `text`. The caller keeps to [`Self::CHUNKS_MAX`], and to one number of dimensions.
    pub fn add(&mut self, text: &str, range: Range<usize>, vector: &StoredVector) {
        let own = &text[range.clone()];
        let mut words = words::hashes(own);
        words.sort_unstable();
        let chunk = self.chunks.len() as u16;
        let posting = |same: &[u32]| Posting { word: same[0], chunk, count: same.len() as u16 };
        self.postings.extend(words.chunk_by(PartialEq::eq).map(posting));
        let checksum = crc32fast::hash(own.as_bytes());
        let span = Span { start: range.start as u32, end: range.end as u32, checksum };
        self.chunks.push(Chunk { span, words: words.len() as u32, scale: vector.scale });
        self.dimensions = vector.integers.len();
        self.vectors.extend(&vector.integers);
    }

    pub fn chunk_count(&self) -> usize {
        self.chunks.len()
    }

    pub fn dimensions(&self) -> usize {
        self.dimensions
    }

    /// In memory, and about the same in a store.
    pub fn bytes(&self) -> usize {
        self.chunks.len() * CHUNK_BYTES + self.vectors.len() + self.postings.len() * POSTING_BYTES
    }

    pub fn into_bytes(mut self) -> Vec<u8> {
        self.postings.sort_unstable();
        let mut bytes = Vec::with_capacity(HEAD_BYTES + self.bytes() + 4);
        let counts = [self.dimensions, self.chunks.len(), self.postings.len()].map(|count| count as u32);
        bytes.extend([MAGIC, FORM].into_iter().chain(counts).flat_map(u32::to_le_bytes));
        for Chunk { span: Span { start, end, checksum }, words, scale } in self.chunks {
            bytes.extend(
                [start, end, checksum, words, scale.to_bits()].into_iter().flat_map(u32::to_le_bytes),
            );
        }
        bytes.extend(self.vectors.iter().map(|integer| integer.cast_unsigned()));
        for Posting { word, chunk, count } in self.postings {
            bytes.extend(word.to_le_bytes());
            bytes.extend([chunk, count].into_iter().flat_map(u16::to_le_bytes));
        }
        bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
        bytes
    }

    pub fn parse(bytes: &[u8]) -> Result<Self, BadSegment> {
        let (bytes, checksum) = bytes.split_last_chunk().ok_or(BadSegment::Damaged)?;
        let (head, body) = bytes.split_at_checked(HEAD_BYTES).ok_or(BadSegment::Damaged)?;
        let [magic, form, dimensions, chunks, postings] = numbers(head);
        if magic != MAGIC || crc32fast::hash(bytes) != u32::from_le_bytes(*checksum) {
            return Err(BadSegment::Damaged);
        }
        if form != FORM {
            return Err(BadSegment::Newer(form));
        }
        Self::from_body(body, [dimensions, chunks, postings].map(|count| count as usize))
            .ok_or(BadSegment::Damaged)
    }

    fn from_body(body: &[u8], [dimensions, chunks, postings]: [usize; 3]) -> Option<Self> {
        let (chunk_bytes, rest) = body.split_at_checked(chunks * CHUNK_BYTES)?;
        let (vector_bytes, posting_bytes) = rest.split_at_checked(chunks * dimensions)?;
        let chunk = |bytes: &[u8; CHUNK_BYTES]| {
            let [start, end, checksum, words, scale] = numbers(bytes);
            Chunk { span: Span { start, end, checksum }, words, scale: f32::from_bits(scale) }
        };
        let posting = |bytes: &[u8; POSTING_BYTES]| {
            let [word, both] = numbers(bytes);
            Posting { word, chunk: both as u16, count: (both >> 16) as u16 }
        };
        let segment = Self {
            dimensions,
            chunks: chunk_bytes.as_chunks().0.iter().map(chunk).collect(),
            vectors: vector_bytes.iter().map(|byte| byte.cast_signed()).collect(),
            postings: posting_bytes.as_chunks().0.iter().map(posting).collect(),
        };
        let is_sound = (1..=DIMENSIONS_MAX).contains(&dimensions)
            && posting_bytes.len() == postings * POSTING_BYTES
            && segment.postings.iter().all(|posting| usize::from(posting.chunk) < chunks)
            && segment
                .chunks
                .iter()
                .all(|chunk| chunk.scale.is_finite() && chunk.span.start < chunk.span.end);
        is_sound.then_some(segment)
    }

    pub(crate) fn chunks(&self) -> &[Chunk] {
        &self.chunks
    }

    pub(crate) fn cosine(&self, chunk: usize, query: &QueryVector) -> f32 {
        query.cosine(self.chunks[chunk].scale, &self.vectors[chunk * self.dimensions..][..self.dimensions])
    }

    /// The chunks that have a word.
    pub(crate) fn postings(&self, word: u32) -> &[Posting] {
        let rest = &self.postings[self.postings.partition_point(|posting| posting.word < word)..];
        &rest[..rest.partition_point(|posting| posting.word == word)]
    }
}

/// `bytes` has at least that many.
fn numbers<const N: usize>(bytes: &[u8]) -> [u32; N] {
    let (numbers, _) = bytes.as_chunks();
    std::array::from_fn(|at| u32::from_le_bytes(numbers[at]))
}

const MAGIC: u32 = u32::from_le_bytes(*b"RHVS");
const FORM: u32 = 1;
const HEAD_BYTES: usize = 20;
const CHUNK_BYTES: usize = 20;
const POSTING_BYTES: usize = 8;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rank;
    use crate::vector::UnitVector;
    use proptest::prelude::*;

    fn sample() -> Vec<u8> {
        let mut segment = Segment::default();
        segment.add("to be to", 0..8, &UnitVector::new(vec![3.0, -4.0]).unwrap().to_stored());
        segment.into_bytes()
    }

    #[test]
    fn the_stored_form_stays() {
        let hex = data_encoding::HEXLOWER.encode(&sample());
        let head = "5248565301000000020000000100000002000000";
        let rest = "0000000008000000fedc737603000000a069ce3b5f810d8eca2b00000100c4d287d700000200663544c0";
        assert_eq!(hex, [head, rest].concat());
        assert_eq!(Segment::parse(&sample()).unwrap().into_bytes(), sample());
    }

    proptest! {
        #[test]
        fn any_damage_is_noticed_and_none_panics(at in 0..sample().len(), change in 1..=255u8) {
            let mut bytes = sample();
            prop_assert!(Segment::parse(&bytes[..at]).is_err());
            bytes[at] ^= change;
            prop_assert_eq!(Segment::parse(&bytes), Err(BadSegment::Damaged));
            // With a checksum that fits.
            bytes.truncate(bytes.len() - 4);
            bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
            if let Ok(segment) = Segment::parse(&bytes) {
                let question = rank::Question::new("to be", &UnitVector::new(vec![1.0, 1.0]).unwrap());
                rank::best(&[&segment], &[question], rank::Weights::default());
            }
        }
    }
}
