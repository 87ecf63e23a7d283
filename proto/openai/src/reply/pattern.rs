//! Most chunks of a stream differ only in their text, and need not be parsed if they match the last one that was.

use memchr::memchr2;
use serde_json::value::RawValue;
use std::ops::Range;

#[derive(Debug, Default)]
pub(super) struct Pattern {
    chunk: Vec<u8>,
    /// The range of the text between its quotes.
    text: Range<usize>,
}

impl Pattern {
    /// The length of a chunk's text, if it has some and differs from the pattern in nothing else.
    pub(super) fn text_bytes(&self, data: &[u8]) -> Option<usize> {
        let (before, after) = (&self.chunk[..self.text.start], &self.chunk[self.text.end..]);
        let text = data.strip_prefix(before)?.strip_suffix(after)?;
        (!text.is_empty() && !self.chunk.is_empty() && is_plain(text)).then_some(text.len())
    }

    /// Makes a chunk the pattern if its text is plain. `value` must be a part of `json`.
    pub(super) fn learn(&mut self, json: &str, value: &RawValue) {
        let Some(text) = value.get().strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) else {
            return;
        };
        if text.is_empty() || json.len() > CHUNK_BYTES_MAX || !is_plain(text.as_bytes()) {
            return;
        }
        // `text` is borrowed from `json`, so the difference is its offset.
        let begin = text.as_ptr() as usize - json.as_ptr() as usize;
        self.text = begin..begin + text.len();
        self.chunk.clear();
        self.chunk.extend_from_slice(json.as_bytes());
    }
}

/// Whether the bytes between the quotes of a JSON string are its text, without escapes.
fn is_plain(text: &[u8]) -> bool {
    memchr2(b'"', b'\\', text).is_none()
        && text.iter().all(|byte| *byte >= b' ')
        && std::str::from_utf8(text).is_ok()
}

/// Enough for a chunk of one token. Longer chunks are rare, and are always parsed.
const CHUNK_BYTES_MAX: usize = 1024;
