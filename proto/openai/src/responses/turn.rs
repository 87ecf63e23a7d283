//! The Responses API over a WebSocket: a message of the client is a request, and each event of its stream is a message.

use crate::error::{BadRequest, ErrorObject, parse_outlined};
use crate::outline::FIELDS_MAX;
use crate::translate::to_json;
use serde::Deserialize;
use serde_json::json;
use std::borrow::Cow;
use std::collections::BTreeMap;

/// A `response.create`.
#[derive(Debug, PartialEq, Eq)]
pub struct Turn {
    /// False if the client only wants an id to continue from.
    pub generates: bool,
    /// As it would be sent with POST, for a stream.
    pub body: Vec<u8>,
}

/// Turns with the same `stream_id` run in order, and their events repeat it. This is that field with a comma, if any.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Lane(String);

impl Turn {
    /// An error belongs to the lane too, if that can be read.
    pub fn parse(message: &[u8]) -> (Lane, Result<Self, BadRequest>) {
        #[derive(Deserialize)]
        #[serde(expecting = "an object")]
        struct Wire<'a> {
            #[serde(rename = "type")]
            kind: Option<Cow<'a, str>>,
            stream_id: Option<Cow<'a, str>>,
            generate: Option<bool>,
        }
        let (wire, outline) = match parse_outlined::<Wire<'_>>(message) {
            Ok(parsed) => parsed,
            Err(bad) => return (Lane::default(), Err(bad)),
        };
        if wire.stream_id.as_ref().is_some_and(|id| !(1..=STREAM_ID_BYTES_MAX).contains(&id.len())) {
            return (
                Lane::default(),
                Err(BadRequest::OutOfRange { param: "stream_id", expected: "1 to 256 bytes long" }),
            );
        }
        let lane =
            Lane(wire.stream_id.map(|id| format!(r#""stream_id":{},"#, to_json(&id))).unwrap_or_default());
        let checked = match wire.kind.as_deref() {
            _ if outline.fields.len() > FIELDS_MAX => {
                Err(BadRequest::NotJson { reason: "it has too many fields".to_owned() })
            }
            Some("response.create") => Ok(()),
            Some(_) => Err(BadRequest::not_offered("type", "only response.create can be sent")),
            None => Err(BadRequest::missing("type")),
        };
        let turn = |()| {
            let mut body = Vec::with_capacity(message.len());
            body.extend_from_slice(br#"{"stream":true"#);
            for field in outline.fields.iter().filter(|field| *field.name(message) != *b"stream") {
                body.push(b',');
                body.extend_from_slice(&message[field.name.start..field.value.end]);
            }
            body.push(b'}');
            Self { generates: wire.generate != Some(false), body }
        };
        (lane, checked.map(turn))
    }
}

impl Lane {
    /// Calls `send` with the parts of a message for each event. `events` are whole, as a translation writes them.
    pub fn messages(&self, mut events: &[u8], mut send: impl FnMut(&[&[u8]])) {
        while let Some(end) = memchr::memchr(b'\n', events) {
            if let Some(fields) = events[..end].strip_prefix(b"data: {") {
                send(&[b"{", self.0.as_bytes(), fields]);
            }
            events = &events[end + 1..];
        }
    }

    /// The message for an error that would have had this status and these headers.
    pub fn error(&self, status: u16, headers: &[(&str, &str)], error: &ErrorObject) -> String {
        let (mut error, headers) = (json!(error), json!(BTreeMap::from_iter(headers.iter().copied())));
        // OpenAI's SDKs look for the headers inside the error, and Codex beside it.
        error["headers"] = headers.clone();
        format!(r#"{{{}"type":"error","status":{status},"error":{error},"headers":{headers}}}"#, self.0)
    }
}

const STREAM_ID_BYTES_MAX: usize = 256;

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, from_slice};

    #[test]
    fn a_turn_always_streams_and_its_events_repeat_its_lane() {
        let message = br#"{"type":"response.create", "\u0073tream":false, "model":"m", "stream_id":"a\"b", "input" : [1]}"#;
        let (lane, turn) = Turn::parse(message);
        let body: Value = from_slice(&turn.unwrap().body).unwrap();
        assert_eq!((&body["stream"], &body["input"]), (&json!(true), &json!([1])));
        let mut sent = Vec::<Value>::new();
        lane.messages(b": comment\n\nevent: a\ndata: {\"type\":\"a\"}\n\n", |parts| {
            sent.push(from_slice(&parts.concat()).unwrap());
        });
        assert_eq!(sent, [json!({"stream_id": "a\"b", "type": "a"})]);
    }

    #[test]
    fn an_error_names_its_field_and_its_lane() {
        for (message, lane, param) in [
            (json!({"type": "response.steer", "stream_id": "a"}), json!("a"), json!("type")),
            (json!({"type": "response.create", "stream_id": ""}), json!(null), json!("stream_id")),
            (json!({"type": "response.create", "generate": "no"}), json!(null), json!("generate")),
        ] {
            let (found, turn) = Turn::parse(message.to_string().as_bytes());
            let error: Value =
                from_slice(found.error(400, &[], &turn.unwrap_err().to_error()).as_bytes()).unwrap();
            assert_eq!((&error["stream_id"], &error["error"]["param"]), (&lane, &param));
        }
    }
}
