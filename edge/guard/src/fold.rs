//! Undoes spellings that a reader takes for the plain text, and that a pattern or a classifier would not.
//!
//! The result does not depend on how the text was split, and [`unfold`] leads from it back to the original.

use serde::de::DeserializeOwned;
use std::ops::Range;
use wide::u8x16;

/// Folds one text, part by part.
#[derive(Debug, Default)]
pub struct Fold {
    reading: Reading,
    /// An escape that has begun.
    escape: String,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reading {
    /// Invisible characters are dropped. Only `\u` is an escape, since `\n` may be the start of `C:\new`.
    #[default]
    Prose,
    /// The same with all escapes, for the arguments of a tool.
    Json,
    /// All escapes count, and invisible characters separate words. Patterns search this reading too, because either
    /// can hide a match that the other shows.
    Apart,
    /// Only escapes change, as when a string of JSON is decoded. Half of a surrogate pair becomes U+FFFD.
    Escaped,
}

/// What [`append`] has learnt about a text.
#[derive(Default)]
pub struct Folded {
    /// Whether [`Reading::Apart`] may give another text.
    pub may_differ_apart: bool,
    /// Some offsets in the folded text, each with that in the original.
    landmarks: Vec<(usize, usize)>,
}

/// What some bytes of a text become.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Change {
    /// `None` if they are dropped.
    To(Option<char>),
    /// They may become an escape, and the text ends with them.
    Unfinished,
}

impl Reading {
    /// How models read the text of a field.
    pub fn for_key(key: &str) -> Self {
        if key == "arguments" { Self::Json } else { Self::Prose }
    }
}

impl Fold {
    pub fn new(reading: Reading) -> Self {
        Self { reading, escape: String::new() }
    }

    pub fn push(&mut self, text: &str, out: &mut String) {
        let joined;
        let text = if self.is_waiting() {
            joined = std::mem::take(&mut self.escape) + text;
            &joined
        } else {
            text
        };
        let (finished, escape) = text.split_at(boundary(text, self.reading, text.len()));
        append(finished, self.reading, out);
        self.escape.push_str(escape);
    }

    /// Whether the last characters have no meaning yet.
    pub fn is_waiting(&self) -> bool {
        !self.escape.is_empty()
    }

    pub fn finish(&mut self, out: &mut String) {
        out.extend(self.escape.drain(..));
    }
}

pub fn whole(text: &str, reading: Reading) -> String {
    let mut out = String::with_capacity(text.len());
    append(text, reading, &mut out);
    out
}

pub fn append(text: &str, reading: Reading, out: &mut String) -> Folded {
    let start = out.len();
    let mut landmarks = Vec::new();
    let mut next_landmark = LANDMARK_EVERY_BYTES;
    let mut at = 0;
    let mut has_dropped = false;
    each_change(text, reading, |range, change| {
        if let Change::To(character) = change {
            if at < range.start {
                out.push_str(&text[at..range.start]);
            }
            match character {
                Some(character) => out.push(character),
                None => has_dropped = true,
            }
            at = range.end;
            if at >= next_landmark {
                landmarks.push((out.len() - start, at));
                next_landmark = at + LANDMARK_EVERY_BYTES;
            }
        }
        true
    });
    out.push_str(&text[at..]);
    Folded { may_differ_apart: has_dropped || reading == Reading::Prose && text.contains('\\'), landmarks }
}

impl Folded {
    /// The same as [`unfold`], but it reads only the text just before each offset.
    pub fn unfold(
        &self,
        text: &str,
        reading: Reading,
        (folded_start, start): (usize, usize),
        mut offsets: Vec<&mut usize>,
    ) {
        offsets.sort_unstable();
        for (folded, at) in self.landmarks.iter().rev() {
            let after =
                offsets.split_off(offsets.partition_point(|offset| **offset <= folded_start + folded));
            unfold(&text[*at..], reading, (folded_start + folded, start + at), after);
        }
        unfold(text, reading, (folded_start, start), offsets);
    }
}

/// Turns offsets in the folded text into those of the text. The two begin at `folded_start` and `start`.
pub fn unfold(
    text: &str,
    reading: Reading,
    (folded_start, start): (usize, usize),
    mut offsets: Vec<&mut usize>,
) {
    if offsets.is_empty() {
        return;
    }
    offsets.sort_unstable_by(|one, other| other.cmp(one));
    let mut saved = 0;
    each_change(text, reading, |range, change| {
        while let Some(offset) = offsets.pop_if(|offset| **offset - folded_start + saved <= range.start) {
            *offset = *offset - folded_start + saved + start;
        }
        if let Change::To(character) = change {
            saved += range.len() - character.map_or(0, char::len_utf8);
        }
        !offsets.is_empty()
    });
    for offset in offsets {
        *offset = *offset - folded_start + saved + start;
    }
}

/// The last offset up to `at` that is inside no escape, whatever follows the text.
pub fn boundary(text: &str, reading: Reading, mut at: usize) -> usize {
    each_change(text, reading, |range, change| {
        let is_before = range.end <= at && change != Change::Unfinished;
        if !is_before {
            at = at.min(range.start);
        }
        is_before
    });
    at
}

/// The length of the escape with which the text begins, or of its backslash.
pub fn escape_length(text: &str, reading: Reading) -> usize {
    escape(text.as_bytes(), reading).map_or(1, |(length, _)| length)
}

/// Calls `found` for each change in order, until that returns false.
#[inline]
fn each_change(text: &str, reading: Reading, mut found: impl FnMut(Range<usize>, Change) -> bool) {
    let bytes = text.as_bytes();
    let mut at = 0;
    while let Some(byte) = bytes.get(at) {
        let change = if *byte == b'\\' {
            escape(&bytes[at..], reading)
        } else if let skipped @ 1.. = unchanged_bytes(&bytes[at..], reading) {
            at += skipped;
            continue;
        } else {
            let character = text.get(at..).and_then(|rest| rest.chars().next());
            let character = character.filter(|it| read(*it, reading) != Change::To(Some(*it)));
            character.map(|it| (it.len_utf8(), read(it, reading)))
        };
        match change {
            Some((length, change)) if found(at..at + length, change) => at += length,
            Some(_) => return,
            None => at += 1,
        }
    }
}

/// How many of the next 16 bytes are certain to begin no escape, and no character that [`plain`] changes.
#[inline(always)]
fn unchanged_bytes(bytes: &[u8], reading: Reading) -> usize {
    let Some(window) = bytes.first_chunk::<17>() else { return 0 };
    let [first, second] = [0, 1].map(|from| u8x16::from_array(window[from..].as_chunks().0[0]));
    let is = |byte| first.simd_eq(u8x16::splat(byte));
    let then = |byte| second.simd_eq(u8x16::splat(byte));
    let mut stops = is(b'\\');
    if reading != Reading::Escaped {
        stops |= is(0xc2) & then(0xad) | is(0xd8) & then(0x9c) | is(0xe3) & then(0x85);
        stops |= is(0xe2) & (then(0x80) | then(0x81)) | is(0xcd) | is(0xe1) | is(0xef) | is(0xf0) | is(0xf3);
    }
    stops.to_bitmask().trailing_zeros().min(16) as usize
}

/// `None` if the backslash stands for itself.
#[inline(always)]
fn escape(bytes: &[u8], reading: Reading) -> Option<(usize, Change)> {
    let character = match bytes.get(1) {
        None => return Some((1, Change::Unfinished)),
        Some(b'u') => return numbered_escape(bytes, reading),
        Some(_) if reading == Reading::Prose => return None,
        Some(b'b') => '\u{8}',
        Some(b'f') => '\u{c}',
        Some(b'n') => '\n',
        Some(b'r') => '\r',
        Some(b't') => '\t',
        Some(byte @ (b'"' | b'\\' | b'/')) => char::from(*byte),
        Some(_) => return None,
    };
    Some((2, Change::To(Some(character))))
}

/// The longest is a pair of surrogates: `\ud83e\udded`.
#[inline(always)]
fn numbered_escape(bytes: &[u8], reading: Reading) -> Option<(usize, Change)> {
    let unfinished = |rest: &[u8]| {
        let (start, digits) = rest.split_at(rest.len().min(2));
        let may_go_on =
            rest.len() < 6 && br"\u".starts_with(start) && digits.iter().all(u8::is_ascii_hexdigit);
        may_go_on.then_some((bytes.len(), Change::Unfinished))
    };
    let Some(first) = code_unit(bytes) else { return unfinished(bytes) };
    if let Some(character) = char::from_u32(first.into()) {
        return Some((6, read(character, reading)));
    }
    match char::decode_utf16([first, code_unit(&bytes[6..]).unwrap_or(0)]).next()? {
        Ok(character) => Some((12, read(character, reading))),
        Err(_) if reading == Reading::Escaped => Some((6, Change::To(Some(char::REPLACEMENT_CHARACTER)))),
        Err(_) => unfinished(&bytes[6..]),
    }
}

#[inline(always)]
fn code_unit(bytes: &[u8]) -> Option<u16> {
    let digits: &[u8; 4] = bytes.strip_prefix(br"\u")?.first_chunk()?;
    // Without a branch on each digit, which no CPU predicts. Clients in Python escape all of a Chinese text.
    let value = |unit: u16, digit: &u8| unit << 4 | u16::from((digit & 0xf) + 9 * (digit >> 6));
    digits
        .iter()
        .fold(true, |all, digit| all & digit.is_ascii_hexdigit())
        .then(|| digits.iter().fold(0, value))
}

#[inline(always)]
fn read(character: char, reading: Reading) -> Change {
    Change::To(match reading {
        Reading::Escaped => Some(character),
        Reading::Apart => plain(character).or(Some(' ')),
        Reading::Prose | Reading::Json => plain(character),
    })
}

/// Parses JSON that may have half of a surrogate pair, as text has that was cut in JavaScript.
pub fn parse<T: DeserializeOwned>(json: &[u8]) -> serde_json::Result<T> {
    serde_json::from_slice(json).or_else(|_| serde_json::from_slice(&with_whole_characters(json)))
}

/// Replaces each such half by U+FFFD.
fn with_whole_characters(json: &[u8]) -> Vec<u8> {
    let unit = |at: usize| code_unit(json.get(at..)?);
    let (mut mended, mut at) = (json.to_vec(), 0);
    while at < json.len() {
        at += match unit(at) {
            Some(0xd800..0xdc00) if matches!(unit(at + 6), Some(0xdc00..0xe000)) => 12,
            Some(0xd800..0xe000) => {
                mended[at..at + 6].copy_from_slice(br"\ufffd");
                6
            }
            _ => 1 + usize::from(json[at] == b'\\'),
        };
    }
    mended
}

/// `None` for a character that is invisible by default, such as a zero-width space.
fn plain(character: char) -> Option<char> {
    match u32::from(character) {
        // Full-width letters, and tags, which nobody sees and models read.
        code @ 0xff01..=0xff5e => char::from_u32(code - 0xfee0),
        code @ 0xe0020..=0xe007e => char::from_u32(code - 0xe0000),
        0xad | 0x34f | 0x61c | 0x115f..=0x1160 | 0x17b4..=0x17b5 | 0x180b..=0x180f | 0x200b..=0x200f => None,
        0x202a..=0x202e | 0x2060..=0x206f | 0x3164 | 0xfe00..=0xfe0f | 0xfeff | 0xffa0 | 0xfff0..=0xfff8 => {
            None
        }
        0x1bca0..=0x1bca3 | 0x1d173..=0x1d17a | 0xe0000..=0xe0fff => None,
        _ => Some(character),
    }
}

const LANDMARK_EVERY_BYTES: usize = 256;

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn folded(parts: &[&str], reading: Reading) -> String {
        let (mut fold, mut out) = (Fold::new(reading), String::new());
        parts.iter().for_each(|part| fold.push(part, &mut out));
        fold.finish(&mut out);
        out
    }

    #[test]
    fn disguises_are_undone() {
        let text = "A\u{200b}\u{ff23}\u{e004d}\\u0045\\new";
        assert_eq!(
            [Reading::Prose, Reading::Apart].map(|it| folded(&[text], it)),
            ["ACME\\new", "A CME\new"]
        );
        let json = r"\u0041\u200bC\n\\u0041\ud83e\udded \x\ud83e!\u00";
        assert_eq!(folded(&[json], Reading::Json), "AC\n\\u0041🧭 \\x\\ud83e!\\u00");
        assert_eq!(
            parse::<String>(br#""\ud83d \\ud83d \ud83e\udded\udded""#).unwrap(),
            "\u{fffd} \\ud83d 🧭\u{fffd}"
        );
    }

    #[test]
    fn no_character_that_changes_is_skipped() {
        let all = String::from_iter('\u{80}'..=char::MAX);
        assert!(whole(&all, Reading::Prose) == String::from_iter(all.chars().filter_map(plain)));
    }

    proptest! {
        #[test]
        fn offsets_lead_back_to_the_original(text in r"(\\n|\\u4e2d|\u{200b}|Ａ|é|x){0,400}") {
            let mut out = String::new();
            let folded = append(&text, Reading::Json, &mut out);
            let ends = |text: &str| Vec::from_iter(text.match_indices('x').map(|(at, _)| at + 1));
            let mut offsets = ends(&out);
            folded.unfold(&text, Reading::Json, (0, 0), offsets.iter_mut().collect());
            prop_assert_eq!(offsets, ends(&text));
        }

        #[test]
        fn a_string_is_decoded_as_a_server_does(text in r#"(\\[nt"\\/]|\\u(00e9|4E2d|200b|d83e|dded)|é|u|Ａ){0,12}"#) {
            prop_assert_eq!(whole(&text, Reading::Escaped), parse::<String>(format!("\"{text}\"").as_bytes()).unwrap());
        }

        #[test]
        fn splitting_changes_nothing(text in r"(\\|u|00|41|d83e|dded|n|é| ){0,24}") {
            let characters: Vec<&str> = text.split_inclusive(|_| true).collect();
            for reading in [Reading::Prose, Reading::Json, Reading::Apart] {
                prop_assert_eq!(folded(&characters, reading), folded(&[&text], reading));
            }
        }
    }
}
