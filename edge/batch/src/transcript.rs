//! A transcript: one chat and its response, as one line of JSON. An object in a store has many of one tenant.
//!
//! The fields of the [`Head`] come first, so that an erasure reads only those. The request and the response follow as they
//! were sent, which takes no parser. The other two APIs are kept as the chats that they were translated to.

mod media;

pub use media::without_media;

use memchr::memmem::Finder;
use openai::outline::FIELDS_MAX;
use openai::sse::{DONE, Framer};
use openai::translate::joined::JoinedChat;
use openai::{Outline, Usage};
use serde::{Deserialize, Serialize};
use std::sync::LazyLock;
use types::intent::Person;
use types::{KeyId, ModelName, RequestId, SubjectId, UnixMs, UserId};

/// The stored form. Fields may be added.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    /// That of its usage record.
    pub id: RequestId,
    pub unix_ms: UnixMs,
    /// The model that has served it.
    pub model: ModelName,
    pub key: KeyId,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<SubjectId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<UserId>,
    pub outcome: Outcome,
    /// Images, audio or files were left out of its request.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub media_omitted: bool,
}

/// In the words of usage records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    Complete,
    ClientGone,
    #[serde(other)]
    CutOff,
}

/// Collects a response while it is sent.
#[derive(Default)]
pub enum Recording {
    #[default]
    Empty,
    Whole(Vec<u8>),
    Stream(Box<(Framer, JoinedChat)>),
    TooLarge,
    /// It has a chunk that cannot be read.
    Unreadable,
}

impl Head {
    /// `None` if the line is damaged.
    pub fn from_line(line: &[u8]) -> Option<Self> {
        let end = memchr::memmem::find(line, REQUEST)?;
        serde_json::from_slice(&[&line[..end], b"}"].concat()).ok()
    }

    pub fn persons(&self) -> impl Iterator<Item = Person> {
        self.subject.map(Person::Subject).into_iter().chain(self.user.map(Person::User))
    }

    /// Adds the line of this transcript to an object.
    pub fn write_line(&self, request: &[u8], response: &[u8], object: &mut Vec<u8>) {
        let start = object.len();
        serde_json::to_writer(&mut *object, self).expect("names and numbers always serialise");
        object.pop();
        for part in [REQUEST, request, RESPONSE, response, b"}"] {
            object.extend_from_slice(part);
        }
        // Valid JSON has line breaks only between its tokens.
        let mut rest = &mut object[start..];
        while let Some(at) = memchr::memchr2(b'\n', b'\r', rest) {
            rest[at] = b' ';
            rest = &mut rest[at..];
        }
        object.push(b'\n');
    }
}

impl Recording {
    pub fn add_whole(&mut self, json: &[u8]) {
        *self = if json.len() > RESPONSE_BYTES_MAX { Self::TooLarge } else { Self::Whole(json.to_vec()) };
    }

    /// Adds the next bytes of a stream.
    pub fn add_events(&mut self, bytes: &[u8]) {
        if let Self::Empty = self {
            *self = Self::Stream(Box::default());
        }
        if bytes.len() > RESPONSE_BYTES_MAX {
            *self = Self::TooLarge;
        }
        let Self::Stream(stream) = self else { return };
        let (events, joined) = &mut **stream;
        let mut is_intact = true;
        for piece in bytes.chunks(PIECE_BYTES) {
            is_intact = is_intact && events.push(piece).is_ok();
            while is_intact && let Some(event) = events.next_event() {
                // An error ends a stream that has broken, which its outcome says.
                let chunk = event.data.filter(|data| *data != DONE && !data.starts_with(br#"{"error""#));
                is_intact = chunk.is_none_or(|chunk| joined.add(chunk).is_ok());
            }
        }
        if joined.bytes() > RESPONSE_BYTES_MAX {
            *self = Self::TooLarge;
        } else if !is_intact {
            *self = Self::Unreadable;
        }
    }

    pub fn bytes(&self) -> usize {
        match self {
            Self::Empty | Self::TooLarge | Self::Unreadable => 0,
            Self::Whole(json) => json.len(),
            Self::Stream(stream) => stream.1.bytes(),
        }
    }

    /// The response as a whole chat completion. `None` if there is none.
    pub fn finish(self, outcome: Outcome, usage: Usage) -> Option<Vec<u8>> {
        match self {
            Self::Empty | Self::TooLarge | Self::Unreadable => None,
            Self::Whole(json) => Some(json),
            Self::Stream(stream) => Some(stream.1.finish(outcome == Outcome::Complete, usage)),
        }
    }
}

/// Whether a request of any API forbids a transcript: it has a `store` other than true or null.
pub fn is_forbidden_by(body: &[u8]) -> bool {
    // Most requests have neither the word, nor an escape that could spell it.
    static SIGNS: LazyLock<[Finder<'_>; 2]> = LazyLock::new(|| [Finder::new("store"), Finder::new(r"\u")]);
    if SIGNS.iter().all(|sign| sign.find(body).is_none()) {
        return false;
    }
    let Outline { fields, .. } = Outline::from_body(body);
    let mut values = fields.iter().filter(|it| *it.name(body) == *b"store").map(|it| &body[it.value.clone()]);
    fields.len() > FIELDS_MAX || values.any(|value| !matches!(value, b"true" | b"null"))
}

/// The lines of an object, each with its end.
pub fn lines(object: &[u8]) -> impl Iterator<Item = &[u8]> {
    object.split_inclusive(|byte| *byte == b'\n')
}

/// The object without the transcripts of some persons. `None` if it has none of them. A damaged line may be theirs, and goes too.
pub fn without_persons(object: &[u8], is_erased: impl Fn(Person) -> bool) -> Option<Vec<u8>> {
    let stays = |line: &&[u8]| Head::from_line(line).is_some_and(|head| !head.persons().any(&is_erased));
    let rest = Vec::from_iter(lines(object).filter(stays)).concat();
    (rest.len() < object.len()).then_some(rest)
}

/// Without its media. A million tokens have about this much.
pub const REQUEST_BYTES_MAX: usize = 4 << 20;
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// Well below the most that a framer accepts at once.
const PIECE_BYTES: usize = 256 << 10;
const REQUEST: &[u8] = br#","request":"#;
const RESPONSE: &[u8] = br#","response":"#;

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use proptest::prelude::*;
    use serde_json::{Value, json};

    pub(crate) fn head(user: u8) -> Head {
        Head {
            id: RequestId::from_random([user; 16]),
            unix_ms: UnixMs(1000),
            model: "m".parse().unwrap(),
            key: KeyId::from_random([0; 10]),
            subject: None,
            user: Some(UserId([user; 8])),
            outcome: Outcome::Complete,
            media_omitted: false,
        }
    }

    #[test]
    fn any_store_but_true_or_null_forbids_a_transcript() {
        for (fields, is_forbidden) in [
            (r#""store": false"#, true),
            (r#""\u0073tore" : false "#, true),
            (r#""store": true, "store": false"#, true),
            (r#""store": "false""#, true),
            (r#""store": true"#, false),
            (r#""store": null"#, false),
            (r#""metadata": {"store": false}"#, false),
            (r#""user": "\"store\": false""#, false),
        ] {
            assert_eq!(
                is_forbidden_by(format!(r#"{{"model": "m", {fields}}}"#).as_bytes()),
                is_forbidden,
                "{fields}"
            );
        }
    }

    #[test]
    fn a_stream_that_has_broken_keeps_what_was_delivered() {
        let chunk = |text| json!({"id": "c", "created": 1, "model": "m", "choices": [{"index": 0, "delta": {"content": text}}]});
        let events = format!(
            ": wait\n\ndata: {}\n\ndata: {}\n\ndata: {{\"error\":{{}}}}\n\n",
            chunk("Hel"),
            chunk("lo")
        );
        let mut recording = Recording::default();
        events.as_bytes().chunks(7).for_each(|piece| recording.add_events(piece));
        let response: Value =
            serde_json::from_slice(&recording.finish(Outcome::CutOff, Usage::new(1, 2)).unwrap()).unwrap();
        assert_eq!(response["choices"][0]["message"]["content"], "Hello");
    }

    proptest! {
        /// Whatever a client sends stays in its own line, and cannot pass for another person's.
        #[test]
        fn an_erasure_takes_exactly_the_lines_of_its_person(requests: [Vec<u8>; 3]) {
            let forged = |request: &[u8]| [request, b"}\n", &serde_json::to_vec(&head(1)).unwrap(), REQUEST].concat();
            let mut objects = [Vec::new(), Vec::new()];
            for (user, request) in (0..).zip(&requests) {
                for object in &mut objects[..if user == 1 { 1 } else { 2 }] {
                    head(user).write_line(&forged(request), b"{}", object);
                }
            }
            let [all, expected] = objects;
            let is_erased = |person| person == Person::User(UserId([1; 8]));
            prop_assert_eq!(lines(&all).count(), 3);
            prop_assert_eq!(without_persons(&expected, is_erased), None);
            prop_assert_eq!(without_persons(&all, is_erased), Some(expected));
        }
    }
}
