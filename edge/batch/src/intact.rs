//! Finds the results that a store has kept whole. One damaged line would make a client fail on its whole file.

use serde::Deserialize;
use serde::de::IgnoredAny;

/// Reads one stored object of results, a chunk at a time.
#[derive(Default)]
pub struct IntactLines {
    /// The line that the last chunk has begun.
    begun: Vec<u8>,
    pub count: u32,
}

impl IntactLines {
    /// Returns the intact lines that end in this chunk.
    pub fn push(&mut self, mut chunk: &[u8]) -> Vec<u8> {
        let mut intact = Vec::new();
        while let Some(end) = memchr::memchr(b'\n', chunk) {
            self.begun.extend_from_slice(&chunk[..=end]);
            chunk = &chunk[end + 1..];
            if is_result(&self.begun) {
                self.count += 1;
                intact.extend_from_slice(&self.begun);
            }
            self.begun.clear();
        }
        if self.begun.len() < RESULT_BYTES_MAX {
            self.begun.extend_from_slice(chunk);
        } else {
            self.begun.clear();
        }
        intact
    }

    /// What it holds between chunks.
    pub fn bytes(&self) -> usize {
        self.begun.capacity()
    }
}

fn is_result(line: &[u8]) -> bool {
    #[derive(Deserialize)]
    struct Stored {
        #[serde(rename = "custom_id")]
        _custom_id: IgnoredAny,
        #[serde(rename = "response")]
        _response: IgnoredAny,
    }
    line.starts_with(b"{")
        && std::str::from_utf8(line).is_ok_and(|json| serde_json::from_str::<Stored>(json).is_ok())
}

/// A longer line is damage: this is the largest response, with each of its bytes escaped.
const RESULT_BYTES_MAX: usize = 6 * (64 << 20);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lines::{CANCELLED, response, unrun};
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn only_whole_results_are_kept(body: Vec<u8>, junk: Vec<u8>, cut: prop::sample::Index, at_once in 1..300usize) {
            let first = response("a", "1", 200, None, &body);
            let deep = response("b", "2", 200, None, ["[".repeat(500), r#""\ud800""#.into(), "]".repeat(500)].concat().as_bytes());
            let last = unrun("c", "3", CANCELLED);
            let torn = &first[..cut.index(first.len() - 1)];
            let stored = [&first[..], &junk, b"\n", torn, b"\n{}\n", &deep, &last, torn].concat();
            let mut lines = IntactLines::default();
            let kept = Vec::from_iter(stored.chunks(at_once).flat_map(|chunk| lines.push(chunk)));
            prop_assert_eq!((kept, lines.count), ([first, deep, last].concat(), 3));
        }
    }
}
