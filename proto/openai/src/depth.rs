//! Limits the nesting depth of JSON without parsing it.
//!
//! Deep nesting overflows the stack of recursive parsers. A parser that skips unknown fields would not notice it and
//! pass the body on to the next parser, so the whole body is scanned first.

use std::borrow::Cow;
use std::ops::Range;

/// The limit of serde_json. Real requests are not nested so deeply.
pub const DEPTH_MAX: usize = 128;

/// False if brackets outside of strings are nested deeper than [`DEPTH_MAX`]. Does not check that the JSON is valid.
pub fn is_bounded(json: &[u8]) -> bool {
    walk(json, |_, _| ())
}

/// What [`walk`] finds. The range of a string includes its quotes.
pub(crate) enum Token {
    Name(Range<usize>),
    Text(Range<usize>),
    Open(usize),
    Close(usize),
}

/// Calls `found` with each string and bracket, and its depth. A bracket has the depth of its content. Returns false if it
/// stopped because the nesting is too deep.
pub(crate) fn walk(json: &[u8], mut found: impl FnMut(usize, Token)) -> bool {
    let mut depth = 0usize;
    let mut at = 0;
    while let Some(&byte) = json.get(at) {
        match byte {
            b'"' => {
                let begin = at;
                at = end_of_string(json, at + 1);
                match json.get(at + 1..).map(<[u8]>::trim_ascii_start) {
                    Some([b':', ..]) => found(depth, Token::Name(begin..at + 1)),
                    Some(_) => found(depth, Token::Text(begin..at + 1)),
                    None => {}
                }
            }
            b'[' | b'{' => {
                depth += 1;
                found(depth, Token::Open(at));
            }
            b']' | b'}' => {
                found(depth, Token::Close(at));
                depth = depth.saturating_sub(1);
            }
            _ => {}
        }
        if depth > DEPTH_MAX {
            return false;
        }
        at += 1;
    }
    true
}

/// Decodes a string; empty if it is malformed.
pub(crate) fn string(quoted: &[u8]) -> Cow<'_, str> {
    match std::str::from_utf8(&quoted[1..quoted.len() - 1]) {
        Ok(plain) if !plain.contains('\\') => Cow::Borrowed(plain),
        _ => Cow::Owned(serde_json::from_slice(quoted).unwrap_or_default()),
    }
}

/// Finds the closing quote of the string whose text begins at `at`. It uses memchr because prompts are long strings.
fn end_of_string(json: &[u8], mut at: usize) -> usize {
    while let Some(found) = json.get(at..).and_then(|rest| memchr::memchr2(b'"', b'\\', rest)) {
        at += found;
        if json[at] == b'"' {
            return at;
        }
        at += 2;
    }
    json.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn depth_counts_brackets_outside_of_strings() {
        let nested = |depth: usize| format!("{}{}", "[".repeat(depth), "]".repeat(depth));
        assert!(is_bounded(nested(DEPTH_MAX).as_bytes()));
        assert!(!is_bounded(nested(DEPTH_MAX + 1).as_bytes()));
        assert!(!is_bounded("{\"a\":".repeat(100_000).as_bytes()));
        assert!(is_bounded(format!(r#"{{"a":"\"{}"}}"#, "[".repeat(1000)).as_bytes()));
        assert!(is_bounded(br#"{"open":"\"#));
    }
}
