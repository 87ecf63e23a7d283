//! Answers requests of other APIs with chats. So engines need to support only chats, and admission, retries, resumes and
//! billing are the same for all.
//!
//! A request becomes a [`conversation`] of [`message`]s with their [`text`] and its [`functions`], and then a [`chat`].
//! The [`reader`] takes the chat's response apart, with its [`calls`] and [`attachments`], and the `Writer` of an API
//! puts it together again. What the server needs back in the next turn travels in a [`carrier`] and in [`call_ids`].
//! [`names`] translates the fields that errors speak of. With hosted tools, a response has several [`rounds`].

mod attachments;
mod call_ids;
mod calls;
pub(crate) mod carrier;
pub(crate) mod chat;
pub(crate) mod conversation;
pub(crate) mod functions;
pub mod joined;
pub(crate) mod lists;
pub(crate) mod message;
pub mod names;
pub(crate) mod reader;
pub mod rounds;
pub mod text;

use crate::assemble::BrokenResponse;
use crate::error::ErrorObject;
use crate::error::code;
use crate::outline::Outline;
use crate::sse::{DONE, Framer, write_comment};
use names::FieldNames;
use reader::{End, Piece, Reader};
use serde::Serialize;
use std::ops::Range;

/// A request as a chat, and the way back for its response.
pub struct Translated {
    /// The body of the chat request.
    pub chat: Vec<u8>,
    pub outline: Outline,
    pub translation: Translation,
    /// Where the request names its session, which the chat does not.
    pub session: Option<Range<usize>>,
    /// The end user that the request names.
    pub user: Option<Vec<u8>>,
}

/// Translates the response to a chat, as events or as one object.
pub struct Translation {
    events: Framer,
    reader: Reader,
    writer: Box<dyn Writer>,
    names: FieldNames,
    has_ended: bool,
    /// Set if the model is offered hosted tools.
    hosting: Option<Box<rounds::Hosting>>,
}

/// Writes a response in the form of one API. Each method appends the events of a stream to `out`.
pub(crate) trait Writer: Send + Sync {
    fn add(&mut self, piece: Piece<'_>, out: &mut Vec<u8>);
    fn finish(&mut self, end: End, out: &mut Vec<u8>) -> Result<(), BrokenResponse>;
    fn fail(&mut self, error: &ErrorObject, out: &mut Vec<u8>);
    /// Only background responses can be cancelled.
    fn cancel(&mut self, _out: &mut Vec<u8>) {}
    /// The response as one object, after `finish`.
    fn whole(&self) -> String;
    /// The items that later requests can refer to, as a JSON list. Once, and only after `finish`.
    fn take_output(&mut self) -> Option<String> {
        None
    }
}

impl Translation {
    pub(crate) fn new(reader: Reader, writer: impl Writer + 'static, names: FieldNames) -> Self {
        Self {
            events: Framer::default(),
            reader,
            writer: Box::new(writer),
            names,
            has_ended: false,
            hosting: None,
        }
    }

    /// Sets the length of the prompt as far as it is known before the response. Its usage comes only at its end.
    pub fn expect_prompt(&mut self, tokens: u64) {
        self.reader.prompt_tokens = tokens;
    }

    /// The types of the tools that the model is not offered.
    pub fn left_out(&self) -> &[String] {
        self.reader.left_out()
    }

    /// Translates the next bytes of the chat's stream. Comments stay as they are.
    pub fn events(&mut self, chat: &[u8]) -> Vec<u8> {
        let (mut out, mut events) = (Vec::with_capacity(chat.len()), std::mem::take(&mut self.events));
        for piece in chat.chunks(PIECE_BYTES) {
            if events.push(piece).is_err() {
                self.event(b"", &mut out);
                break;
            }
            while let Some(event) = events.next_event() {
                if let Some(comment) = event.comment {
                    write_comment(&mut out, &String::from_utf8_lossy(comment));
                }
                if let Some(data) = event.data {
                    self.event(data, &mut out);
                }
            }
        }
        self.events = events;
        out
    }

    /// The last event of a background response that is cancelled, unless it has ended.
    pub fn cancel(&mut self) -> Vec<u8> {
        let mut out = Vec::new();
        if !std::mem::replace(&mut self.has_ended, true) {
            self.writer.cancel(&mut out);
        }
        out
    }

    /// Translates a whole response. The result is empty if it is only a round.
    pub fn whole(&mut self, chat: &[u8]) -> Result<String, BrokenResponse> {
        if self.hosting.is_some() {
            return self.whole_round(chat).map(|()| String::new());
        }
        // It is read as a stream of one chunk, whose events nobody gets.
        let (writer, mut unsent) = (&mut self.writer, Vec::new());
        self.reader.whole(chat, &mut |piece| writer.add(piece, &mut unsent))?;
        let end = self.reader.end(&mut |piece| writer.add(piece, &mut unsent))?;
        writer.finish(end, &mut unsent)?;
        Ok(writer.whole())
    }

    /// An error about the chat, with the names that the client used. `None` if it names no field that differs.
    pub fn renamed(&self, error: &ErrorObject) -> Option<ErrorObject> {
        self.names.renamed(error)
    }

    pub fn names(&self) -> &FieldNames {
        &self.names
    }

    /// Leaves later errors as they are, because they have the client's names already.
    pub fn stop_renaming(&mut self) {
        self.names = FieldNames::default();
    }

    /// The output of a complete response, for later requests. Returns it once.
    pub fn take_output(&mut self) -> Option<String> {
        self.writer.take_output()
    }

    /// After invalid data the response fails; events after its end are ignored.
    fn event(&mut self, data: &[u8], out: &mut Vec<u8>) {
        if self.has_ended {
            return;
        }
        let read = if self.hosting.is_some() { self.event_of_round(data, out) } else { self.read(data, out) };
        if let Err(error) = read {
            self.has_ended = true;
            self.writer.fail(&self.names.renamed(&error).unwrap_or(error), out);
        }
    }

    fn read(&mut self, data: &[u8], out: &mut Vec<u8>) -> Result<(), ErrorObject> {
        let Self { reader, writer, has_ended, .. } = self;
        match data {
            DONE => {
                *has_ended = true;
                let end = reader.end(&mut |piece| writer.add(piece, out));
                end.and_then(|end| writer.finish(end, out)).map_err(interrupted)
            }
            _ if data.starts_with(b"{\"error\"") => Err(ErrorObject::from_engine(data)),
            _ => reader.chunk(data, &mut |piece| writer.add(piece, out)).map_err(interrupted),
        }
    }
}

fn interrupted(broken: BrokenResponse) -> ErrorObject {
    ErrorObject::new(broken.to_string(), "server_error", code::STREAM_INTERRUPTED)
}

/// Writes an event that has a name.
pub(crate) fn write_event(out: &mut Vec<u8>, name: &str, event: &impl Serialize) {
    out.extend_from_slice(b"event: ");
    out.extend_from_slice(name.as_bytes());
    out.extend_from_slice(b"\ndata: ");
    serde_json::to_writer(&mut *out, event).expect("memory takes every write, and strings always serialise");
    out.extend_from_slice(b"\n\n");
}

pub(crate) fn to_json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("strings and numbers always serialise")
}

/// Well below the most that a framer accepts at once. One write may have more.
const PIECE_BYTES: usize = 256 << 10;
