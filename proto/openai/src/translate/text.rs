//! The text of a message. Most of an agent's request is such text, and goes into the chat with its escapes as they are.

use crate::error::{BadRequest, parse_within};
use crate::scan::RawJson;
use memchr::memmem::Finder;
use serde::{Serialize, Serializer};
use std::borrow::Cow;
use std::ops::Range;
use std::sync::LazyLock;

pub(crate) enum Text<'a> {
    /// A string of JSON, which cannot fail to decode.
    Escaped(RawJson<'a>),
    Plain(Cow<'a, str>),
    /// Several texts as one string of JSON, with its quotes.
    Joined(String),
}

impl<'a> Text<'a> {
    /// Fails unless it is a string. `param` is its path in the body.
    pub(crate) fn read(json: RawJson<'a>, param: impl FnOnce() -> String) -> Result<Self, BadRequest> {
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
            Self::Joined(json) => &json.as_bytes()[1..json.len() - 1],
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
            Self::Joined(json) => serde_json::from_str(&json).unwrap_or_default(),
        }
    }

    /// `between` is spelled as in JSON.
    pub(crate) fn append(&mut self, between: &str, more: Self) {
        let mut json = std::mem::replace(self, Self::Plain("".into())).into_json().into_owned();
        json.pop();
        json.extend([between, &more.into_json()[1..]]);
        *self = Self::Joined(json);
    }

    fn into_json(self) -> Cow<'a, str> {
        match self {
            Self::Escaped(json) => json.get().into(),
            Self::Plain(text) => serde_json::to_string(&text).expect("it is a string").into(),
            Self::Joined(json) => json.into(),
        }
    }
}

impl Serialize for Text<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Escaped(json) => json.serialize(to),
            Self::Plain(text) => to.serialize_str(text),
            Self::Joined(json) => RawJson::written_here(json).serialize(to),
        }
    }
}

/// Where the client's parts are in the text of a translated message. `escaped` is its JSON, without quotes.
pub fn parts_of(escaped: &str) -> impl Iterator<Item = Range<usize>> {
    static BORDER: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(BETWEEN_PARTS));
    let is_escape =
        |at: &usize| escaped[..*at].bytes().rev().take_while(|byte| *byte == b'\\').count() % 2 == 0;
    let ends = BORDER.find_iter(escaped.as_bytes()).filter(is_escape).chain([escaped.len()]);
    ends.scan(0, |start, end| Some(std::mem::replace(start, end + BETWEEN_PARTS.len())..end))
}

/// An empty line, which joins two messages.
pub(super) const PARAGRAPH: &str = r"\n\n";
/// An empty line in a spelling of its own, which joins the parts of one message. So guards can find a value across them.
pub(super) const BETWEEN_PARTS: &str = r"\n\u000A";
