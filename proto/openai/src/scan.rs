//! Checks JSON and finds its tokens, in one pass and without decoding anything.
//!
//! It accepts what serde_json accepts of a value that it skips, up to a depth. Deep nesting overflows the stack of
//! recursive parsers, and one that skips unknown fields would pass it on to the next.
//!
//! A prompt of source code has an escape every thirty bytes, and serde_json or `memchr` stop at each, on a branch that no
//! CPU predicts. Here 64 bytes are compared at once, each also with the byte before it, so common escapes stop nothing.

mod checked;
mod raw_json;

pub use checked::from_checked;
pub(crate) use raw_json::RawJson;

use std::borrow::Cow;
use std::ops::Range;
use wide::u8x16;

/// The limit of serde_json. Real requests are not nested so deeply.
pub const DEPTH_MAX: usize = 128;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flaw {
    /// A parser can say how.
    Malformed,
    TooDeep,
}

/// The range of a string includes its quotes.
#[derive(Debug)]
pub enum Token {
    Name(Range<usize>),
    Text(Range<usize>),
    /// A number, `true`, `false` or `null`.
    Word(Range<usize>),
    Open(usize),
    Close(usize),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Strings {
    Unchecked,
    /// They are known to be valid, so only their ends have to be found.
    Checked,
}

struct Scanner<'a> {
    json: &'a [u8],
    strings: Strings,
    at: usize,
    /// The number of the block that was compared last.
    block: usize,
    /// A bit for each control character in it, each quote that follows no backslash, and each rare escape.
    stops: u64,
}

/// Does not check that strings are UTF-8.
pub fn check(json: &[u8]) -> Result<(), Flaw> {
    walk(json, Strings::Unchecked, |_, _| ())
}

/// Calls `found` with each token and its depth, up to the first flaw. A bracket has the depth of its content.
pub fn walk(json: &[u8], strings: Strings, mut found: impl FnMut(usize, Token)) -> Result<(), Flaw> {
    let mut scanner = Scanner::new(json, strings);
    // The lowest bit is that of the innermost bracket, and is set for an object.
    let (mut objects, mut depth) = (0_u128, 0);
    let closer = |objects: u128| if objects & 1 == 1 { b'}' } else { b']' };
    loop {
        if objects & 1 == 1 {
            let begin = scanner.expect(b'"')?;
            found(depth, Token::Name(begin..scanner.end_of_string()?));
            scanner.expect(b':')?;
        }
        match scanner.next()? {
            (begin, b'"') => found(depth, Token::Text(begin..scanner.end_of_string()?)),
            (_, b'{' | b'[') if depth == DEPTH_MAX => return Err(Flaw::TooDeep),
            (at, bracket @ (b'{' | b'[')) => {
                (objects, depth) = (objects << 1 | u128::from(bracket == b'{'), depth + 1);
                found(depth, Token::Open(at));
                if scanner.peek() != Some(closer(objects)) {
                    continue;
                }
            }
            (begin, _) => found(depth, Token::Word(begin..scanner.end_of_word(begin)?)),
        }
        loop {
            if depth == 0 {
                return scanner.peek().map_or(Ok(()), |_| Err(Flaw::Malformed));
            }
            match scanner.next()? {
                (_, b',') => break,
                (at, bracket) if bracket == closer(objects) => found(depth, Token::Close(at)),
                _ => return Err(Flaw::Malformed),
            }
            (objects, depth) = (objects >> 1, depth - 1);
        }
    }
}

/// The bytes that a string stands for; empty if it has half of a surrogate pair.
pub(crate) fn string(quoted: &[u8]) -> Cow<'_, [u8]> {
    if quoted.contains(&b'\\') {
        serde_json::from_slice::<String>(quoted).unwrap_or_default().into_bytes().into()
    } else {
        quoted[1..quoted.len() - 1].into()
    }
}

/// Valid JSON without the white space between its tokens.
pub(crate) fn compact(json: &str) -> String {
    let (mut scanner, mut compact) =
        (Scanner::new(json.as_bytes(), Strings::Checked), String::with_capacity(json.len()));
    while let Ok((begin, byte)) = scanner.next() {
        let end = if byte == b'"' { scanner.end_of_string().unwrap_or(json.len()) } else { begin + 1 };
        compact.push_str(json.get(begin..end).unwrap_or_default());
    }
    compact
}

impl<'a> Scanner<'a> {
    fn new(json: &'a [u8], strings: Strings) -> Self {
        Self { json, strings, at: 0, block: usize::MAX, stops: 0 }
    }

    /// Skips white space, and returns the byte after it.
    #[inline]
    fn peek(&mut self) -> Option<u8> {
        loop {
            match *self.json.get(self.at)? {
                b' ' | b'\n' | b'\t' | b'\r' => self.at += 1,
                byte => return Some(byte),
            }
        }
    }

    /// Takes that byte too, and returns it with its position.
    #[inline]
    fn next(&mut self) -> Result<(usize, u8), Flaw> {
        let byte = self.peek().ok_or(Flaw::Malformed)?;
        self.at += 1;
        Ok((self.at - 1, byte))
    }

    #[inline]
    fn expect(&mut self, expected: u8) -> Result<usize, Flaw> {
        self.next().and_then(|(at, byte)| if byte == expected { Ok(at) } else { Err(Flaw::Malformed) })
    }

    /// Takes the rest of a string, after its first quote.
    fn end_of_string(&mut self) -> Result<usize, Flaw> {
        let (json, mut at) = (self.json, self.at);
        if self.strings == Strings::Checked {
            self.at = checked::closing_quote(json, at - 1);
            return self.expect(b'"').map(|quote| quote + 1);
        }
        loop {
            // The byte after an escaped backslash only looks escaped, so it may be no stop although it ends the string.
            if json[at - 1] != b'\\' {
                let stop = self.next_stop(at);
                at = stop - usize::from(json[stop - 1] == b'\\');
            }
            at += match json[at..] {
                [b'"', ..] => break,
                [b'\\', b'n' | b'"' | b'\\' | b't' | b'r' | b'/' | b'b' | b'f', ..] => 2,
                [b'\\', b'u', a, b, c, d, ..] if [a, b, c, d].iter().all(u8::is_ascii_hexdigit) => 6,
                [] | [b'\\' | ..b' ', ..] => return Err(Flaw::Malformed),
                _ => 1,
            };
        }
        self.at = at + 1;
        Ok(self.at)
    }

    /// The end of the input is a stop too.
    #[inline]
    fn next_stop(&mut self, at: usize) -> usize {
        let (mut block, mut skipped) = ((at - 1) / BLOCK_BYTES, (at - 1) % BLOCK_BYTES);
        loop {
            if block != self.block {
                (self.block, self.stops) = (block, stops(&self.json[block * BLOCK_BYTES..]));
            }
            match self.stops >> skipped {
                0 => (block, skipped) = (block + 1, 0),
                stops => return 1 + block * BLOCK_BYTES + skipped + stops.trailing_zeros() as usize,
            }
        }
    }

    fn end_of_word(&mut self, begin: usize) -> Result<usize, Flaw> {
        let rest = match &self.json[begin..] {
            [b't', b'r', b'u', b'e', rest @ ..]
            | [b'f', b'a', b'l', b's', b'e', rest @ ..]
            | [b'n', b'u', b'l', b'l', rest @ ..] => rest,
            number => after_number(number).ok_or(Flaw::Malformed)?,
        };
        self.at = self.json.len() - rest.len();
        Ok(self.at)
    }
}

fn after_number(json: &[u8]) -> Option<&[u8]> {
    fn after_digits(json: &[u8]) -> Option<&[u8]> {
        let digits = json.iter().take_while(|byte| byte.is_ascii_digit()).count();
        (digits > 0).then(|| &json[digits..])
    }
    let whole = json.strip_prefix(b"-").unwrap_or(json);
    let rest = whole.strip_prefix(b"0").or_else(|| after_digits(whole))?;
    match rest.strip_prefix(b".").map_or(Some(rest), after_digits)? {
        [b'e' | b'E', b'+' | b'-', exponent @ ..] | [b'e' | b'E', exponent @ ..] => after_digits(exponent),
        rest => Some(rest),
    }
}

/// A bit for each stop in the block that follows the first byte. A short block is filled with control characters.
#[inline]
fn stops(bytes: &[u8]) -> u64 {
    let mut filled;
    let window = match bytes.first_chunk::<{ 1 + BLOCK_BYTES }>() {
        Some(window) => window,
        None => {
            filled = [0; 1 + BLOCK_BYTES];
            filled[..bytes.len()].copy_from_slice(bytes);
            &filled
        }
    };
    let of = |lane: usize| {
        let load = |from: usize| u8x16::from_array(window[from..].as_chunks().0[lane]);
        let (is_escaped, bytes) = (load(0).simd_eq(u8x16::splat(b'\\')), load(1));
        let is = |byte| bytes.simd_eq(u8x16::splat(byte));
        let is_control = bytes.min(u8x16::splat(0x1f)).simd_eq(bytes);
        let is_stop = (is_escaped & !(is(b'n') | is(b't') | is(b'r'))) ^ is(b'"');
        u64::from((is_stop | is_control).to_bitmask()) << (16 * lane)
    };
    of(0) | of(1) | of(2) | of(3)
}

const BLOCK_BYTES: usize = u64::BITS as usize;

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use serde::de::IgnoredAny;
    use serde_json::Value;

    #[test]
    fn depth_counts_brackets_outside_of_strings() {
        let nested = |depth: usize| format!("{}{}", "[".repeat(depth), "]".repeat(depth));
        assert_eq!(check(nested(DEPTH_MAX).as_bytes()), Ok(()));
        assert_eq!(check(nested(DEPTH_MAX + 1).as_bytes()), Err(Flaw::TooDeep));
        assert_eq!(check("{\"a\":".repeat(100_000).as_bytes()), Err(Flaw::TooDeep));
        assert_eq!(check(format!(r#"{{"a":"\"{}"}}"#, "[".repeat(1000)).as_bytes()), Ok(()));
    }

    /// Strings are long enough for their escapes to lie across the ends of blocks.
    pub(super) fn value() -> impl Strategy<Value = Value> {
        let text = || "([n \"\\\\\n\t\u{1}é{}:,]|a{1,40}){0,20}";
        let plain = prop_oneof![
            text().prop_map(Value::from),
            any::<Option<bool>>().prop_map(Value::from),
            (-20..20).prop_map(Value::from),
            prop::sample::select(&[0.5, -1e300, 2.5e-7][..]).prop_map(Value::from),
        ];
        plain.prop_recursive(4, 24, 4, move |inner| {
            let fields = prop::collection::vec((text(), inner.clone()), 0..4).prop_map(Value::from_iter);
            prop_oneof![prop::collection::vec(inner, 0..4).prop_map(Value::from), fields]
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(1_000))]

        #[test]
        fn it_accepts_what_serde_json_does(value in value(), place: prop::sample::Index) {
            let json = format!("{value:#}");
            prop_assert_eq!((check(json.as_bytes()), compact(&json)), (Ok(()), value.to_string()));
            prop_assert_eq!(walk(json.as_bytes(), Strings::Checked, |_, _| ()), Ok(()));
            let (before, after) = json.as_bytes().split_at(place.index(json.len()));
            let bytes = b"\"\\/nu{}[],:0-+.eE \x0c\x1f\x7f\xff".chunks(1).chain([&b""[..]]);
            let changed = bytes.flat_map(|new| [after, &after[1..], b""].map(|rest| [before, new, rest].concat()));
            for json in changed {
                let is_valid = serde_json::from_slice::<IgnoredAny>(&json).is_ok();
                prop_assert_eq!(check(&json).is_ok(), is_valid, "{}", json.escape_ascii());
            }
        }
    }
}
