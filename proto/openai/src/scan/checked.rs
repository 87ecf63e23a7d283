//! Lets serde read JSON that has been checked already.
//!
//! A translation skips each text two or three times, because it keeps contents as raw JSON until it knows their
//! type. serde_json checks every escape each time, which is half of the work. This only looks for the closing quote, and
//! leaves all that has to be decoded to serde_json.

use super::raw_json::RAW_JSON;
use serde::de::value::{BorrowedStrDeserializer, MapDeserializer};
use serde::de::{DeserializeSeed, Error as _, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, forward_to_deserialize_any};
use serde_json::{Error, Result};
use wide::u8x16;

/// Like `serde_json::from_str` for valid JSON. Errors are those of serde_json, which knows their place.
pub fn from_checked<'a, T: Deserialize<'a>>(json: &'a str) -> Result<T> {
    T::deserialize(&mut Checked(json)).or_else(|_| serde_json::from_str(json))
}

/// What has not been read yet.
struct Checked<'a>(&'a str);

impl<'a> Checked<'a> {
    /// Skips to the next token, and returns its first byte.
    #[inline]
    fn peek(&mut self) -> Option<u8> {
        self.take(self.0.bytes().position(|byte| !matches!(byte, 0..=b' ' | b',' | b':'))?);
        self.0.bytes().next()
    }

    #[inline]
    fn take(&mut self, bytes: usize) -> &'a str {
        let taken;
        (taken, self.0) = self.0.split_at_checked(bytes).unwrap_or_default();
        taken
    }

    /// Takes the next value, with all that it contains.
    fn value(&mut self) -> &'a str {
        self.peek();
        let (json, mut end, mut depth) = (self.0.as_bytes(), 0, 0_usize);
        while let Some(byte) = json.get(end) {
            match byte {
                b'"' => end = closing_quote(json, end),
                b'{' | b'[' => depth += 1,
                b'}' | b']' | b',' | b':' | ..=b' ' if depth == 0 => break,
                b'}' | b']' => depth -= 1,
                _ => {}
            }
            end += 1;
        }
        self.take(end)
    }

    /// Fails if `visit` leaves something before the closing bracket.
    fn in_brackets<T>(&mut self, visit: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        self.take(1);
        let visited = visit(self)?;
        if self.has_more() {
            return Err(Error::custom("too many elements"));
        }
        self.take(1);
        Ok(visited)
    }

    #[inline]
    fn has_more(&mut self) -> bool {
        !matches!(self.peek(), Some(b'}' | b']') | None)
    }
}

/// Finds the closing quote of the string that opens `at`. A quote is escaped if an odd number of backslashes precedes
/// it.
#[inline]
pub(super) fn closing_quote(json: &[u8], mut at: usize) -> usize {
    loop {
        at = next_candidate(json, at + 1);
        let backslashes = || json[..at].iter().rev().take_while(|byte| **byte == b'\\').count();
        if json.get(at).is_none_or(|byte| *byte == b'"' && backslashes() % 2 == 0) {
            return at;
        }
    }
}

/// Skips what cannot close a string: other bytes than quotes, and quotes after exactly one backslash.
#[inline]
fn next_candidate(json: &[u8], mut at: usize) -> usize {
    while let Some(window) = json.get(at.wrapping_sub(2)..).and_then(<[u8]>::first_chunk::<34>) {
        let of = |lane: usize| {
            let is = |from: usize, byte| {
                u8x16::from_array(window[from..].as_chunks().0[lane]).simd_eq(u8x16::splat(byte))
            };
            (is(2, b'"') & (is(0, b'\\') | !is(1, b'\\'))).to_bitmask() << (16 * lane)
        };
        match of(0) | of(1) {
            0 => at += 32,
            found => return at + found.trailing_zeros() as usize,
        }
    }
    at
}

impl<'de> Deserializer<'de> for &mut Checked<'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match self.peek() {
            Some(b'{') => self.in_brackets(|inside| visitor.visit_map(inside)),
            Some(b'[') => self.in_brackets(|inside| visitor.visit_seq(inside)),
            _ => {
                let json = self.value();
                match json.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
                    Some(text) if memchr::memchr(b'\\', text.as_bytes()).is_none() => {
                        visitor.visit_borrowed_str(text)
                    }
                    _ => serde_json::Deserializer::from_str(json).deserialize_any(visitor),
                }
            }
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if self.peek() != Some(b'n') {
            return visitor.visit_some(self);
        }
        self.value();
        visitor.visit_none()
    }

    /// A `RawJson` expects its text, and a `RawValue` a map from its name to that.
    fn deserialize_newtype_struct<V: Visitor<'de>>(self, name: &'static str, visitor: V) -> Result<V::Value> {
        if name == RAW_JSON {
            return visitor.visit_borrowed_str(self.value());
        }
        if !name.ends_with("::RawValue") {
            return visitor.visit_newtype_struct(self);
        }
        visitor.visit_map(MapDeserializer::new(std::iter::once((
            name,
            BorrowedStrDeserializer::new(self.value()),
        ))))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        serde_json::Deserializer::from_str(self.value()).deserialize_enum(name, variants, visitor)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.value();
        visitor.visit_unit()
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf unit unit_struct seq tuple tuple_struct map
        struct identifier
    }
}

impl<'de> SeqAccess<'de> for Checked<'de> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        self.has_more().then(|| seed.deserialize(self)).transpose()
    }
}

impl<'de> MapAccess<'de> for Checked<'de> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value> {
        seed.deserialize(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scan::tests::value;
    use proptest::prelude::*;
    use serde_json::value::RawValue;
    use serde_json::{Value, json};

    #[derive(Debug, Deserialize)]
    #[expect(dead_code, reason = "they are compared as `Debug` prints them")]
    struct Fields<'a> {
        decoded: Value,
        #[serde(borrow)]
        raw: Vec<Option<&'a RawValue>>,
        variant: std::result::Result<Value, ()>,
    }

    #[test]
    fn errors_are_those_of_serde_json() {
        for json in [r#"[1,"a",3]"#, "[1]", r#"[1.0,"a"]"#, r#"[1,"\ud800"]"#, "{}", "null"] {
            let error = serde_json::from_str::<(u8, String)>(json).unwrap_err();
            assert_eq!(from_checked::<(u8, String)>(json).unwrap_err().to_string(), error.to_string());
        }
    }

    proptest! {
        /// Without the fallback, which would hide that serde_json has changed how it reads a `RawValue`.
        #[test]
        fn it_reads_what_serde_json_does(a in value(), b in value()) {
            let fields = json!({ "decoded": a, "ignored": b, "raw": [a, b], "variant": { "Ok": b } });
            for json in [format!("{fields}"), format!(" {fields:#}\n")] {
                let expected = serde_json::from_str::<Fields<'_>>(&json).unwrap();
                let read = Fields::deserialize(&mut Checked(&json)).unwrap();
                prop_assert_eq!(format!("{read:?}"), format!("{expected:?}"));
            }
        }
    }
}
