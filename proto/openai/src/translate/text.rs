//! The text of a message. Most of an agent's request is such text, and goes into the chat with its escapes as they are.

use crate::error::{BadRequest, parse_within};
use memchr::memmem::Finder;
use serde::{Serialize, Serializer};
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::sync::LazyLock;

pub(crate) enum Text<'a> {
    /// A string of JSON, which cannot fail to decode.
    Escaped(&'a RawValue),
    Plain(Cow<'a, str>),
}

impl<'a> Text<'a> {
    /// Fails unless it is a string. `param` is its path in the body.
    pub(crate) fn read(json: &'a RawValue, param: impl FnOnce() -> String) -> Result<Self, BadRequest> {
        // Such an escape may be half of a character, and makes other alphabets twice as long for estimates.
        static NUMBERED: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(br"\u"));
        if json.get().starts_with('"') && NUMBERED.find(json.get().as_bytes()).is_none() {
            Ok(Self::Escaped(json))
        } else {
            parse_within(json, &param()).map(Self::Plain)
        }
    }

    /// Perhaps with escapes.
    pub(super) fn as_bytes(&self) -> &[u8] {
        match self {
            Self::Escaped(json) => &json.get().as_bytes()[1..json.get().len() - 1],
            Self::Plain(text) => text.as_bytes(),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.as_bytes().is_empty()
    }

    /// `start` must have no character that JSON can escape.
    pub(crate) fn starts_with(&self, start: &str) -> bool {
        self.as_bytes().starts_with(start.as_bytes())
    }

    pub(crate) fn into_plain(self) -> Cow<'a, str> {
        match self {
            Self::Escaped(json) => serde_json::from_str(json.get()).unwrap_or_default(),
            Self::Plain(text) => text,
        }
    }

    pub(crate) fn append(&mut self, between: &str, more: Self) {
        let mut text = std::mem::replace(self, Self::Plain("".into())).into_plain();
        text.to_mut().extend([between, &more.into_plain()]);
        *self = Self::Plain(text);
    }
}

impl Serialize for Text<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Escaped(json) => json.serialize(to),
            Self::Plain(text) => to.serialize_str(text),
        }
    }
}
