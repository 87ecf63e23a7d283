//! Anthropic's Message Batches. They are stored and run like any batch; this converts what goes in and comes out.

use crate::job::{Order, State, Status};
use crate::lines::{self, Line, Validation};
use openai::BadRequest;
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use types::{StoredId, UnixMs};

/// The requests of a new batch, as the lines of an input file.
pub struct NewMessageBatch {
    pub input: Vec<u8>,
    pub lines: u32,
    pub models: Vec<String>,
}

impl NewMessageBatch {
    pub fn parse(body: &[u8]) -> Result<Self, BadRequest> {
        #[derive(Deserialize)]
        #[serde(expecting = "an object")]
        struct Wire<'a> {
            #[serde(borrow)]
            requests: Vec<Request<'a>>,
        }
        #[derive(Deserialize)]
        #[serde(expecting = "an object")]
        struct Request<'a> {
            custom_id: String,
            #[serde(borrow)]
            params: &'a RawValue,
        }
        let Wire { requests } = openai::error::parse(body)?;
        let mut input = Vec::with_capacity(body.len());
        let mut validation = Validation::default();
        for (number, Request { custom_id, params }) in (0..).zip(requests) {
            let begin = input.len();
            let head =
                format!(r#"{{"custom_id":{},"method":"POST","url":"{ENDPOINT}","body":"#, json!(custom_id));
            input.extend(head.as_bytes());
            lines::push_on_one_line(&mut input, params.get().as_bytes());
            input.extend(b"}\n");
            if !validation.add(&Line { number, text: Some(&input[begin..]) }, ENDPOINT) {
                break;
            }
        }
        let valid = validation.finish().map_err(|faults| {
            let (param, reason) = match faults.first().and_then(|fault| Some((fault.line?, fault))) {
                Some((number, fault)) => {
                    (format!("requests[{number}]"), fault.message.replace("body", "params"))
                }
                None => ("requests".to_owned(), "it must have at least one request".to_owned()),
            };
            BadRequest::WrongType { param, reason }
        })?;
        Ok(Self {
            input,
            lines: valid.lines,
            models: valid.models.into_iter().map(|(name, _)| name).collect(),
        })
    }
}

/// `time` writes a time as RFC 3339.
pub fn for_client(order: &Order, state: &State, time: impl Fn(UnixMs) -> String) -> Value {
    let id = format!("{PREFIX}{}", order.id);
    let has_ended = state.status.has_ended();
    let unfinished = order.lines.unwrap_or(state.lines).saturating_sub(state.results());
    let processing = if has_ended { 0 } else { unfinished };
    let errored = (state.failed + unfinished - processing).saturating_sub(state.cancelled + state.expired);
    let at = |status| state.times.get(&status).copied().map(&time);
    json!({
        "id": id,
        "type": "message_batch",
        "processing_status": match state.status {
            _ if has_ended => "ended",
            Status::Cancelling => "canceling",
            _ => "in_progress",
        },
        "request_counts": {
            "processing": processing,
            "succeeded": state.completed,
            "errored": errored,
            "canceled": state.cancelled,
            "expired": state.expired,
        },
        "created_at": time(order.id.created()),
        "expires_at": time(order.expires()),
        "ended_at": if has_ended { at(state.status) } else { None },
        "cancel_initiated_at": at(Status::Cancelling),
        "archived_at": Value::Null,
        // An edge does not know the scheme and the path by which its clients reach it. SDKs resolve this against theirs.
        "results_url": has_ended.then(|| format!("{PATH}/{id}/results")),
    })
}

/// Converts one line of a file of results. `None` if it is damaged.
pub fn result(line: &[u8]) -> Option<Vec<u8>> {
    #[derive(Deserialize)]
    struct Stored<'a> {
        #[serde(borrow)]
        custom_id: &'a RawValue,
        #[serde(borrow)]
        response: Option<Response<'a>>,
        error: Option<Unrun>,
    }
    #[derive(Deserialize)]
    struct Response<'a> {
        status_code: u16,
        #[serde(borrow)]
        body: &'a RawValue,
    }
    #[derive(Deserialize)]
    struct Unrun {
        code: String,
        message: String,
    }
    let Stored { custom_id, response, error } = serde_json::from_slice(line).ok()?;
    let result = match (response, error) {
        (Some(Response { status_code: ..400, body }), _) => format!(r#"{{"type":"succeeded","message":{body}}}"#),
        (Some(Response { body, .. }), _) => format!(r#"{{"type":"errored","error":{body}}}"#),
        (None, error) => match error? {
            Unrun { code, .. } if code == lines::CANCELLED.0 => json!({"type": "canceled"}),
            Unrun { code, .. } if code == lines::EXPIRED.0 => json!({"type": "expired"}),
            Unrun { message, .. } => {
                json!({"type": "errored", "error": {"type": "error", "error": {"type": "api_error", "message": message}}})
            }
        }
        .to_string(),
    };
    Some(format!("{{\"custom_id\":{custom_id},\"result\":{result}}}\n").into())
}

pub fn parse_id(text: &str) -> Option<StoredId> {
    text.strip_prefix(PREFIX)?.parse().ok()
}

pub const PATH: &str = "/v1/messages/batches";
pub const ENDPOINT: &str = "/v1/messages";
pub const PREFIX: &str = "msgbatch_";
