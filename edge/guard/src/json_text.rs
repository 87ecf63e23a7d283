//! Follows the syntax of a text that may be JSON, such as the arguments of a call, so that masking keeps it valid.
//!
//! In JSON, only the contents of strings and whole numbers are replaced. From the first character that JSON cannot have,
//! the text is prose.

use crate::fold::{self, Reading};
use std::ops::Range;

/// A position in a text that only grows.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct JsonText {
    pub(crate) at: usize,
    depth: usize,
    within: Within,
}

/// A part of a match that can be replaced.
#[derive(Debug)]
pub(crate) struct Replaceable {
    pub(crate) range: Range<usize>,
    /// It is a number or a keyword, so a string must take its place.
    pub(crate) is_word: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Within {
    #[default]
    Syntax,
    String,
    Prose,
}

#[derive(PartialEq, Eq)]
enum Unit {
    Text,
    Word,
    Syntax,
}

impl JsonText {
    /// Moves as near to `offset` as it can without stopping inside a number or an escape, or after one that may go on.
    pub(crate) fn skip_to(&mut self, text: &str, offset: usize) {
        while self.at < offset {
            let mut after = *self;
            let unit = after.step(text, offset);
            if after.at > offset || unit == Unit::Word && after.at == text.len() {
                return;
            }
            *self = after;
        }
    }

    /// Moves past a match.
    pub(crate) fn replaceable(&mut self, text: &str, matched: Range<usize>) -> Vec<Replaceable> {
        self.skip_to(text, matched.start);
        let mut all = Vec::<Replaceable>::new();
        while self.at < matched.end {
            let start = self.at;
            let unit = self.step(text, matched.end);
            match (unit, all.last_mut()) {
                (Unit::Syntax, _) => {}
                (Unit::Text, Some(last)) if !last.is_word && last.range.end == start => {
                    last.range.end = self.at;
                }
                // As in `[4111 1111]`, which is prose.
                (Unit::Word, Some(last)) if last.is_word && text[last.range.end..start].trim().is_empty() => {
                    self.within = Within::Prose;
                    *last = Replaceable { range: last.range.start..self.at, is_word: false };
                }
                (unit, _) => all.push(Replaceable { range: start..self.at, is_word: unit == Unit::Word }),
            }
        }
        all
    }

    /// Takes the next unit. Plain text ends at `limit` at the latest.
    fn step(&mut self, text: &str, limit: usize) -> Unit {
        let rest = &text[self.at..];
        let most = limit - self.at;
        let (unit, length) = match (self.within, rest.as_bytes()[0]) {
            (Within::Prose, _) => (Unit::Text, most),
            (Within::String, b'"') => {
                self.within = Within::Syntax;
                (Unit::Syntax, 1)
            }
            (Within::String, b'\\') => (Unit::Text, fold::escape_length(rest, Reading::Escaped)),
            (Within::String, _) => (Unit::Text, rest[..most].find(['"', '\\']).unwrap_or(most)),
            (Within::Syntax, _) => self.step_in_syntax(rest).unwrap_or_else(|| {
                self.within = Within::Prose;
                (Unit::Text, most)
            }),
        };
        self.at += length;
        unit
    }

    /// `None` if the text is no JSON.
    fn step_in_syntax(&mut self, rest: &str) -> Option<(Unit, usize)> {
        match rest.as_bytes()[0] {
            b' ' | b'\t' | b'\r' | b'\n' => {
                return Some((if self.depth == 0 { Unit::Text } else { Unit::Syntax }, 1));
            }
            b'{' | b'[' => self.depth += 1,
            _ if self.depth == 0 => return None,
            b'}' | b']' => self.depth -= 1,
            b',' | b':' => {}
            b'"' => self.within = Within::String,
            _ => {
                let is_in_word = |byte: &u8| byte.is_ascii_alphanumeric() || b"+-.".contains(byte);
                let length = rest.bytes().take(WORD_BYTES_MAX).take_while(is_in_word).count();
                let is_word = length == rest.len() || openai::scan::check(&rest.as_bytes()[..length]).is_ok();
                return (is_word && length < WORD_BYTES_MAX).then_some((Unit::Word, length));
            }
        }
        Some((Unit::Syntax, 1))
    }
}

/// The largest number of a double has 309 digits.
const WORD_BYTES_MAX: usize = 512;
