//! Most chunks of a stream differ only in their text, and need not be parsed if they match the last one that was.

use crate::scan;
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::ops::Range;

#[derive(Debug, Default)]
pub(crate) struct Pattern {
    chunk: Vec<u8>,
    /// The range of the text between its quotes.
    text: Range<usize>,
}

impl Pattern {
    /// The length of a chunk's text, if it has some and differs from the pattern in nothing else.
    pub(super) fn text_bytes(&self, data: &[u8]) -> Option<usize> {
        let (before, after) = (&self.chunk[..self.text.start], &self.chunk[self.text.end..]);
        let text = data.strip_prefix(before)?.strip_suffix(after)?;
        let quoted = || &data[before.len() - 1..=before.len() + text.len()];
        let is_text = || is_plain(text) || scan::check(quoted()).is_ok() && str::from_utf8(text).is_ok();
        (!text.is_empty() && !self.chunk.is_empty() && is_text()).then_some(text.len())
    }

    /// The text itself.
    pub(crate) fn text<'a>(&self, data: &'a [u8]) -> Option<Cow<'a, str>> {
        let quoted =
            &data[self.text_bytes(data).map(|bytes| self.text.start - 1..=self.text.start + bytes)?];
        if quoted.contains(&b'\\') {
            serde_json::from_slice(quoted).ok().map(Cow::Owned)
        } else {
            str::from_utf8(&quoted[1..quoted.len() - 1]).ok().map(Cow::Borrowed)
        }
    }

    /// Makes a chunk the pattern if it has a text. `value` must be a part of `json`.
    pub(crate) fn learn(&mut self, json: &str, value: &RawValue) {
        let Some(text) = value.get().strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) else {
            return;
        };
        if text.is_empty() || json.len() > CHUNK_BYTES_MAX {
            return;
        }
        // `text` is borrowed from `json`, so the difference is its offset.
        let begin = text.as_ptr() as usize - json.as_ptr() as usize;
        self.text = begin..begin + text.len();
        self.chunk.clear();
        self.chunk.extend_from_slice(json.as_bytes());
    }
}

/// Whether it is ASCII that needs no escape.
fn is_plain(text: &[u8]) -> bool {
    text.iter().all(|byte| matches!(byte, b' '..=b'~') && !matches!(byte, b'"' | b'\\'))
}

/// Enough for a chunk of one token. Longer chunks are rare, and are always parsed.
const CHUNK_BYTES_MAX: usize = 1024;
