//! Reads the parts of requests, with bounds on their number.

use crate::error::{BadRequest, parse_within};
use crate::scan::{self, RawJson};
use serde::de::{self, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::fmt;
use std::marker::PhantomData;

/// Removes whitespace between tokens, because a line break would end the event's data.
pub(crate) fn on_one_line(value: &RawValue) -> Box<RawValue> {
    match scan::compact(value.get()) {
        same if same.len() == value.get().len() => value.to_owned(),
        compact => RawValue::from_string(compact).expect("space outside of strings means nothing"),
    }
}

/// A string or a list.
pub(crate) enum TextOr<'a, T> {
    Text(Cow<'a, str>),
    List(Vec<T>),
}

impl<'de: 'a, 'a, T: Deserialize<'de>> Deserialize<'de> for TextOr<'a, T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct Either<'a, T>(PhantomData<TextOr<'a, T>>);
        impl<'de: 'a, 'a, T: Deserialize<'de>> Visitor<'de> for Either<'a, T> {
            type Value = TextOr<'a, T>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a string or a list")
            }

            fn visit_borrowed_str<E: de::Error>(self, text: &'de str) -> Result<Self::Value, E> {
                Ok(TextOr::Text(Cow::Borrowed(text)))
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<Self::Value, E> {
                Ok(TextOr::Text(Cow::Owned(text.to_owned())))
            }

            fn visit_seq<A: SeqAccess<'de>>(self, list: A) -> Result<Self::Value, A::Error> {
                all_of(list).map(TextOr::List)
            }
        }
        from.deserialize_any(Either(PhantomData))
    }
}

/// The parts of a message's content; `None` if it is a string instead, which is not decoded.
pub(crate) fn parts_of<'a, T: Deserialize<'a>>(
    content: RawJson<'a>,
    param: &str,
) -> Result<Option<Vec<T>>, BadRequest> {
    if content.get().starts_with('"') {
        return Ok(None);
    }
    Ok(match parse_within(content, param)? {
        TextOr::Text(_) => None,
        TextOr::List(parts) => Some(parts),
    })
}

/// A list with at most [`LIST_MAX`] elements.
pub(crate) struct List<T>(pub(crate) Vec<T>);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for List<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct Seq<T>(PhantomData<T>);
        impl<'de, T: Deserialize<'de>> Visitor<'de> for Seq<T> {
            type Value = List<T>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a list")
            }

            fn visit_seq<A: SeqAccess<'de>>(self, list: A) -> Result<Self::Value, A::Error> {
                all_of(list).map(List)
            }
        }
        from.deserialize_seq(Seq(PhantomData))
    }
}

fn all_of<'de, T: Deserialize<'de>, A: SeqAccess<'de>>(mut list: A) -> Result<Vec<T>, A::Error> {
    let mut all = Vec::new();
    while let Some(one) = list.next_element()? {
        if all.len() == LIST_MAX {
            return Err(de::Error::custom(format_args!("must have at most {LIST_MAX} items")));
        }
        all.push(one);
    }
    Ok(all)
}

/// Counts the parts of all messages of a request.
#[derive(Default)]
pub(crate) struct PartCount(usize);

impl PartCount {
    /// `param` is the field that has the messages.
    pub(crate) fn add(&mut self, parts: usize, param: &'static str) -> Result<(), BadRequest> {
        self.0 += parts;
        match self.0 {
            ..=PARTS_MAX => Ok(()),
            _ => Err(BadRequest::OutOfRange { param, expected: "made of fewer parts" }),
        }
    }
}

/// Far more than real conversations have. An item needs much more memory than its bytes in the request.
pub(crate) const LIST_MAX: usize = 10_000;
/// For all items together: two for each.
const PARTS_MAX: usize = 2 * LIST_MAX;
