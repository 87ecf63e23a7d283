//! Undoes spellings that a reader takes for the plain text, and that a pattern or a classifier would not.
//!
//! The result does not depend on how the text was split.

use serde::de::DeserializeOwned;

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

    pub fn whole(text: &str, reading: Reading, out: &mut String) {
        let mut fold = Self::new(reading);
        fold.push(text, out);
        fold.finish(out);
    }

    pub fn push(&mut self, text: &str, out: &mut String) {
        if !self.is_waiting() && is_plain(text) {
            return out.push_str(text);
        }
        let invisible = (self.reading == Reading::Apart).then_some(' ');
        for character in text.chars() {
            if self.is_waiting() && !self.continues_escape(character) {
                self.finish(out);
            }
            if !self.is_waiting() && character != '\\' {
                out.extend(plain(character).or(invisible));
                continue;
            }
            self.escape.push(character);
            if matches!(self.escape.len(), 2 | 6 | 12)
                && let Ok(meant) = serde_json::from_str::<char>(&format!("\"{}\"", self.escape))
            {
                self.escape.clear();
                out.extend(plain(meant).or(invisible));
            }
        }
    }

    /// Whether the last characters have no meaning yet.
    pub fn is_waiting(&self) -> bool {
        !self.escape.is_empty()
    }

    pub fn finish(&mut self, out: &mut String) {
        out.extend(self.escape.drain(..));
    }

    /// The longest is a pair of surrogates: `\ud83e\udded`.
    fn continues_escape(&self, character: char) -> bool {
        match self.escape.len() {
            1 => character == 'u' || self.reading != Reading::Prose && "\"\\/bfnrt".contains(character),
            6 => character == '\\',
            7 => character == 'u',
            2..12 => character.is_ascii_hexdigit(),
            _ => false,
        }
    }
}

/// Whether all readings leave the text as it is.
pub fn is_plain(text: &str) -> bool {
    text.is_ascii() && !text.contains('\\')
}

/// Parses JSON that may have half of a surrogate pair, as text has that was cut in JavaScript.
pub fn parse<T: DeserializeOwned>(json: &[u8]) -> serde_json::Result<T> {
    serde_json::from_slice(json).or_else(|_| serde_json::from_slice(&with_whole_characters(json)))
}

/// Replaces each such half by U+FFFD.
pub fn with_whole_characters(json: &[u8]) -> Vec<u8> {
    let unit = |at: usize| {
        u16::from_str_radix(str::from_utf8(json.get(at..at + 6)?.strip_prefix(br"\u")?).ok()?, 16).ok()
    };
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

    proptest! {
        #[test]
        fn splitting_changes_nothing(text in r"(\\|u|00|41|d83e|dded|n|é| ){0,24}") {
            let characters: Vec<&str> = text.split_inclusive(|_| true).collect();
            for reading in [Reading::Prose, Reading::Json, Reading::Apart] {
                prop_assert_eq!(folded(&characters, reading), folded(&[&text], reading));
            }
        }
    }
}
