//! Keeps most token ids of a long prompt off the way from an agent to an edge. They have more bytes than the prompt.
//!
//! The agent passes the beginning of the list on, and replaces the rest by its length and its checksum, both negative:
//! `[7,8,9,-307000,-2844319735]`. After a break, another server renders the prompt again, which gives that rest. The
//! beginning is where templates write the date, so it may have changed by then.

use crate::json::to_json;
use bytes::Bytes;
use memchr::{memchr_iter, memchr2};

/// Name and value of the header with which an edge asks for this. Older agents ignore it.
pub const HEADER: (&str, &str) = ("rhumb-prompt-ids", "short");

/// Edits the stream of a chat as it passes. It holds nothing back.
#[derive(Debug)]
pub struct Shortener(Place);

#[derive(Debug)]
enum Place {
    /// `matched` bytes of [`OPENING`] end what has been `read`.
    Before {
        read: usize,
        matched: usize,
    },
    Beginning {
        read: usize,
    },
    Rest {
        count: usize,
        checksum: crc32fast::Hasher,
    },
    After,
}

/// A list that has been shortened.
pub(crate) struct ShortIds<'a> {
    /// JSON without its last bracket.
    beginning: &'a [u8],
    count: usize,
    checksum: u32,
}

impl Default for Shortener {
    fn default() -> Self {
        Self(Place::Before { read: 0, matched: 0 })
    }
}

impl Shortener {
    /// Returns what the edge gets of the next bytes, which may be nothing.
    pub fn push(&mut self, bytes: Bytes) -> Bytes {
        let kept = bytes.iter().take_while(|byte| self.0.passes(**byte)).count();
        let Place::Rest { count, checksum } = &mut self.0 else { return bytes };
        let (before, rest) = bytes.split_at(kept);
        // A list without an end must not swallow later events.
        let (ids, after) = rest.split_at(memchr2(b']', b'\n', rest).unwrap_or(rest.len()));
        *count += memchr_iter(b',', ids).count();
        checksum.update(ids);
        if after.is_empty() {
            return bytes.slice(..kept);
        }
        let summary = format!(",-{count},-{}", checksum.clone().finalize());
        self.0 = Place::After;
        [before, summary.as_bytes(), after].concat().into()
    }
}

impl Place {
    /// Reads one byte. Returns false once the rest of the list has begun, or cannot come any more.
    fn passes(&mut self, byte: u8) -> bool {
        *self = match *self {
            Self::Rest { .. } | Self::After => return false,
            Self::Before { read: SEARCHED_BYTES_MAX, .. } => Self::After,
            Self::Before { read, matched } if byte != OPENING[matched] => {
                Self::Before { read: read + 1, matched: usize::from(byte == OPENING[0]) }
            }
            Self::Before { matched, .. } if matched + 1 == OPENING.len() => Self::Beginning { read: 0 },
            Self::Before { read, matched } => Self::Before { read: read + 1, matched: matched + 1 },
            Self::Beginning { read: BEGINNING_BYTES.. } if byte == b',' => {
                Self::Rest { count: 0, checksum: crc32fast::Hasher::new() }
            }
            Self::Beginning { read } if matches!(byte, b',' | b'0'..=b'9') => {
                Self::Beginning { read: read + 1 }
            }
            // The list is short, or has white space that the edge would not write again.
            Self::Beginning { .. } => Self::After,
        };
        matches!(self, Self::Before { .. } | Self::Beginning { .. })
    }
}

impl<'a> ShortIds<'a> {
    /// `None` for any other list.
    pub(crate) fn read(json: &'a [u8]) -> Option<Self> {
        let mut parts = json.strip_suffix(b"]")?.rsplitn(3, |byte| *byte == b',');
        let mut number = || str::from_utf8(parts.next()?.strip_prefix(b"-")?).ok()?.parse::<u32>().ok();
        let checksum = number()?;
        let count = number()? as usize;
        Some(Self { beginning: parts.next()?, count, checksum })
    }

    /// The length of the whole list.
    pub(crate) fn count(&self) -> usize {
        memchr_iter(b',', self.beginning).count() + 1 + self.count
    }

    /// The whole list as JSON, if `rendered` ends with its rest.
    pub(crate) fn completed(&self, rendered: &[u32]) -> Option<String> {
        let mut rest = to_json(&rendered[rendered.len().checked_sub(self.count)?..]);
        rest.replace_range(..1, ",");
        let is_same = crc32fast::hash(rest.strip_suffix(']')?.as_bytes()) == self.checksum;
        is_same.then_some([str::from_utf8(self.beginning).ok()?, &rest].concat())
    }
}

/// For a shorter request, the ids cost less than rendering it again would after a break.
pub(crate) const REQUEST_BYTES_MIN: usize = 32 << 10;
const OPENING: &[u8] = br#""prompt_token_ids":["#;
/// vLLM has the list in its first chunk, after some names.
const SEARCHED_BYTES_MAX: usize = 2 << 10;
/// About 1,500 ids, which is more than any default system prompt.
const BEGINNING_BYTES: usize = 8 << 10;

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const BEFORE: &str = r#"data: {"model":"\"prompt_token_ids\":[","prompt_token_ids":"#;
    const AFTER: &str = "}\n\ndata: {\"prompt_token_ids\":[1,2]}\n\n";

    fn passed(stream: &str, piece_bytes: usize) -> String {
        let mut shortener = Shortener::default();
        let pieces = stream.as_bytes().chunks(piece_bytes).map(Bytes::copy_from_slice);
        String::from_utf8(pieces.flat_map(|piece| shortener.push(piece)).collect()).unwrap()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn a_long_list_is_completed_by_any_prompt_with_the_same_rest(
            ids in prop::collection::vec(1000..200_000_u32, 2000..4000),
            piece_bytes in prop_oneof![1..4_usize, 1..30_000_usize],
        ) {
            let list = to_json(&ids);
            let stream = passed(&[BEFORE, &list, AFTER].concat(), piece_bytes);
            let json = stream.strip_prefix(BEFORE).unwrap().strip_suffix(AFTER).unwrap();
            let short = ShortIds::read(json.as_bytes()).unwrap();
            prop_assert!(json.len() < BEGINNING_BYTES + 32);
            prop_assert_eq!(short.count(), ids.len());
            for rendered in [ids.clone(), [&[1, 2, 3], &ids[50..]].concat(), [&[1], &ids[..]].concat()] {
                prop_assert_eq!(short.completed(&rendered), Some(list.clone()));
            }
            for other in [&ids[..ids.len() - 1], &ids[..10], &[&ids[..], &[1]].concat()] {
                prop_assert_eq!(short.completed(other), None);
            }
        }
    }

    #[test]
    fn other_streams_pass_unchanged() {
        let long = to_json(vec![1000; 4000]);
        for list in ["null", "[]", "[1,2,3]", &long.replace(',', ", ")] {
            let stream = [BEFORE, list, AFTER].concat();
            assert_eq!(passed(&stream, 7), stream);
            assert!(ShortIds::read(list.as_bytes()).is_none());
        }
        let late = [&" ".repeat(SEARCHED_BYTES_MAX), BEFORE, &long, AFTER].concat();
        assert_eq!(passed(&late, 100), late);
        let endless = [BEFORE, &long[..long.len() - 1], "\n\ndata: [DONE]\n\n"].concat();
        assert!(passed(&endless, 100).ends_with("\n\ndata: [DONE]\n\n"));
    }
}
