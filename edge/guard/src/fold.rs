//! Undoes spellings that a reader takes for the plain text, and that a pattern or a classifier would not.
//!
//! The result does not depend on how the text was split.

/// Folds one text, part by part.
#[derive(Debug, Default)]
pub struct Fold {
    /// The text is JSON, as the arguments of a tool are, so that its escapes stand for characters.
    is_json: bool,
    /// An escape that has begun.
    escape: String,
}

impl Fold {
    pub fn new(is_json: bool) -> Self {
        Self { is_json, escape: String::new() }
    }

    pub fn whole(text: &str, is_json: bool, out: &mut String) {
        let mut fold = Self::new(is_json);
        fold.push(text, out);
        fold.finish(out);
    }

    pub fn push(&mut self, text: &str, out: &mut String) {
        if text.is_ascii() && !(self.is_json && (self.is_waiting() || text.contains('\\'))) {
            return out.push_str(text);
        }
        for character in text.chars() {
            if self.is_waiting() && !self.continues_escape(character) {
                self.finish(out);
            }
            if !self.is_waiting() && (character != '\\' || !self.is_json) {
                out.extend(plain(character));
                continue;
            }
            self.escape.push(character);
            if matches!(self.escape.len(), 2 | 6 | 12)
                && let Ok(meant) = serde_json::from_str::<char>(&format!("\"{}\"", self.escape))
            {
                self.escape.clear();
                out.extend(plain(meant));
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
            1 => "u\"\\/bfnrt".contains(character),
            6 => character == '\\',
            7 => character == 'u',
            2..12 => character.is_ascii_hexdigit(),
            _ => false,
        }
    }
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

    fn folded(parts: &[&str], is_json: bool) -> String {
        let (mut fold, mut out) = (Fold::new(is_json), String::new());
        parts.iter().for_each(|part| fold.push(part, &mut out));
        fold.finish(&mut out);
        out
    }

    #[test]
    fn disguises_are_undone() {
        assert_eq!(folded(&["A\u{200b}\u{ff23}\u{e004d}\u{ad}E \\u0041"], false), "ACME \\u0041");
        assert_eq!(
            folded(&[r"\u0041\u200bC\n\\u0041\ud83e\udded \x\ud83e!\u00"], true),
            "AC\n\\u0041🧭 \\x\\ud83e!\\u00"
        );
    }

    proptest! {
        #[test]
        fn splitting_changes_nothing(text in r"(\\|u|00|41|d83e|dded|n|é| ){0,24}") {
            let characters: Vec<&str> = text.split_inclusive(|_| true).collect();
            prop_assert_eq!(folded(&characters, true), folded(&[&text], true));
        }
    }
}
