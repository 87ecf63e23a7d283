//! Cuts a text into chunks: at paragraphs, else at lines, else at sentences, else at words.

use serde::{Deserialize, Serialize};
use std::ops::Range;

/// A client's `static` strategy. An edge has no tokenizer, so a token counts as four bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Chunking {
    pub max_chunk_size_tokens: u32,
    pub chunk_overlap_tokens: u32,
}

impl Chunking {
    /// 700 bytes. OpenAI's 800 tokens would exceed the context of small embedders.
    pub const AUTO: Self = Self { max_chunk_size_tokens: 175, chunk_overlap_tokens: 0 };

    /// OpenAI's bounds.
    pub fn is_valid(self) -> bool {
        (100..=4_096).contains(&self.max_chunk_size_tokens)
            && self.chunk_overlap_tokens <= self.max_chunk_size_tokens / 2
    }

    /// The chunks have all of the text but its white space between them.
    pub fn cut(self, text: &str) -> impl Iterator<Item = Range<usize>> {
        let size = self.max_chunk_size_tokens as usize * BYTES_PER_TOKEN;
        let overlap = self.chunk_overlap_tokens as usize * BYTES_PER_TOKEN;
        let text = text.trim_end();
        let mut next = 0;
        std::iter::from_fn(move || {
            let start = text.len() - text[next..].trim_start().len();
            let rest = Some(&text[start..]).filter(|rest| !rest.is_empty())?;
            let chunk = first_chunk(rest, size, size / 3 + overlap);
            next = start + chunk.len();
            if overlap > 0 && next < text.len() {
                let repeated = &chunk[chunk.ceil_char_boundary(chunk.len() - overlap)..];
                next -= repeated.find(char::is_whitespace).map_or(repeated.len(), |at| repeated.len() - at);
            }
            Some(start..start + chunk.trim_end().len())
        })
    }
}

/// For a chunk that an embedder has rejected. `None` if it is too short for its length to be the reason.
pub fn halve(text: &str, chunk: Range<usize>) -> Option<[Range<usize>; 2]> {
    let whole = Some(&text[chunk.clone()]).filter(|whole| whole.len() >= HALVED_BYTES_MIN)?;
    let first = first_chunk(whole, whole.len() * 2 / 3, whole.len() / 3);
    let second = whole[first.len()..].trim_start();
    Some([chunk.start..chunk.start + first.trim_end().len(), chunk.end - second.len()..chunk.end])
}

/// Has at most `most` bytes, and at least `least` unless it is the last.
fn first_chunk(text: &str, most: usize, least: usize) -> &str {
    if text.len() <= most {
        return text;
    }
    let longest = &text[..text.floor_char_boundary(most)];
    let end = |boundary: &&str| Some(longest.rfind(boundary)? + boundary.len()).filter(|end| *end > least);
    &longest[..BOUNDARIES.iter().find_map(end).unwrap_or(longest.len())]
}

const BOUNDARIES: [&str; 6] = ["\n\n", "\n", ". ", "。", " ", "\t"];
const BYTES_PER_TOKEN: usize = 4;
/// Even with a token for each byte, that fits into any context.
const HALVED_BYTES_MIN: usize = 48;

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_paragraph_ends_a_chunk_before_a_line_does() {
        let line = "word ".repeat(50);
        let text = format!("{line}\n\n{line}\n{line}\n");
        let chunks = Vec::from_iter(Chunking::AUTO.cut(&text).map(|chunk| &text[chunk]));
        assert_eq!(chunks, [line.trim(), format!("{line}\n{line}").trim()]);
    }

    proptest! {
        #[test]
        fn chunks_and_their_halves_lose_nothing_and_keep_to_their_size(
            parts in prop::collection::vec("\n\n|\n| |\\. |é{1,300}|語{1,9}|[a-z]{1,12}| {500}", 0..200),
            size in 100..200u32,
            overlap in 0..=50u32,
        ) {
            let text = parts.concat();
            let mut left = text.clone().into_bytes();
            for chunk in (Chunking { max_chunk_size_tokens: size, chunk_overlap_tokens: overlap }).cut(&text) {
                prop_assert!((1..=4 * size as usize).contains(&chunk.len()));
                for part in halve(&text, chunk.clone()).map_or(vec![chunk], Vec::from) {
                    prop_assert!(!text[part.clone()].trim().is_empty());
                    left[part].fill(b' ');
                }
            }
            prop_assert!(left.trim_ascii().is_empty());
        }
    }
}
