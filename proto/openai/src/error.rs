//! Errors in the form that OpenAI SDKs expect: `{"error":{"message","type","param","code"}}`.
//!
//! The SDKs choose the exception by HTTP status. `message` is for people, `code` for programs.

pub mod code;

use crate::outline::Outline;
use crate::scan::{self, Flaw, RawJson};
use serde::{Deserialize, Serialize};

/// The object under `error`. The specification requires all four fields.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrorObject {
    pub message: String,
    #[serde(rename = "type")]
    pub kind: String,
    pub param: Option<String>,
    pub code: Option<String>,
}

impl ErrorObject {
    pub fn new(message: impl Into<String>, kind: &str, code: &str) -> Self {
        Self { message: message.into(), kind: kind.to_owned(), param: None, code: Some(code.to_owned()) }
    }

    #[must_use]
    pub fn about(mut self, param: impl Into<String>) -> Self {
        self.param = Some(param.into());
        self
    }

    /// The body of an error response, or the data of an error event in a stream.
    pub fn to_json(&self) -> String {
        #[derive(Serialize)]
        struct Body<'a> {
            error: &'a ErrorObject,
        }
        serde_json::to_string(&Body { error: self }).expect("strings always serialise")
    }
}

/// Why a request was rejected with status 400.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadRequest {
    #[error("the body is not valid JSON: {reason}")]
    NotJson { reason: String },
    #[error("the body is not a valid multipart form: {reason}")]
    NotForm { reason: &'static str },
    #[error("the body is nested deeper than {} levels", crate::scan::DEPTH_MAX)]
    TooDeep,
    #[error("{param}: {reason}")]
    WrongType { param: String, reason: String },
    #[error("the field {param} is required")]
    Missing { param: String },
    /// For endpoints where OpenAI has a default.
    #[error("the field model is required: there is no default model; GET /v1/models lists the names")]
    NoModel,
    #[error("{param} must be {expected}")]
    OutOfRange { param: &'static str, expected: &'static str },
    #[error("{param} is not supported by this model: {reason}")]
    Unsupported { param: &'static str, reason: &'static str },
    #[error(
        "Previous response with id '{id}' not found; it may have expired. Send the whole conversation as `input`"
    )]
    ResponseNotKept { id: String },
    #[error("Item with id '{id}' not found; it may have expired. Send the whole item")]
    ItemNotKept { param: String, id: String },
    /// Not supported, whatever the model.
    #[error("{param} is not supported: {reason}")]
    NotOffered { param: String, reason: &'static str },
    #[error(
        "This model's maximum context length is {context_length} tokens, \
         but the prompt has {prompt_tokens} tokens and asks for up to {max_tokens} more"
    )]
    ContextLengthExceeded { prompt_tokens: u64, max_tokens: u64, context_length: u64 },
    /// Like the error above, but detected before all tokens were counted.
    #[error(
        "This model's maximum context length is {context_length} tokens, \
         but the prompt has at least {prompt_tokens_min} tokens and asks for up to {max_tokens} more"
    )]
    ContextLengthExceededByFar { prompt_tokens_min: u64, max_tokens: u64, context_length: u64 },
}

impl BadRequest {
    pub const STATUS: u16 = 400;

    pub(crate) fn missing(param: impl Into<String>) -> Self {
        Self::Missing { param: param.into() }
    }

    pub(crate) fn not_offered(param: impl Into<String>, reason: &'static str) -> Self {
        Self::NotOffered { param: param.into(), reason }
    }

    pub fn status(&self) -> u16 {
        if matches!(self, Self::ItemNotKept { .. }) { 404 } else { Self::STATUS }
    }

    /// The error for the client. Its `type` is always `invalid_request_error`.
    pub fn to_error(&self) -> ErrorObject {
        let (code, param) = match self {
            Self::NotJson { .. } => (code::INVALID_JSON, None),
            Self::NotForm { .. } => (code::INVALID_FORM, None),
            Self::TooDeep => (code::JSON_TOO_DEEP, None),
            Self::WrongType { param, .. } => (code::INVALID_TYPE, Some(param.as_str())),
            Self::Missing { param } => (code::MISSING_REQUIRED_PARAMETER, Some(param.as_str())),
            Self::ResponseNotKept { .. } => (code::PREVIOUS_RESPONSE_NOT_FOUND, Some("previous_response_id")),
            Self::ItemNotKept { param, .. } => (code::ITEM_NOT_FOUND, Some(param.as_str())),
            Self::NoModel => (code::MISSING_REQUIRED_PARAMETER, Some("model")),
            Self::OutOfRange { param, .. } => (code::INVALID_VALUE, Some(*param)),
            Self::Unsupported { param, .. } => (code::UNSUPPORTED_PARAMETER, Some(*param)),
            Self::NotOffered { param, .. } => (code::UNSUPPORTED_PARAMETER, Some(param.as_str())),
            Self::ContextLengthExceeded { .. } | Self::ContextLengthExceededByFar { .. } => {
                (code::CONTEXT_LENGTH_EXCEEDED, None)
            }
        };
        let error = ErrorObject::new(self.to_string(), "invalid_request_error", code);
        match param {
            Some(param) => error.about(param),
            None => error,
        }
    }
}

/// Parses a body. Only if that fails, it is parsed again with a slower parser that finds the wrong field.
pub fn parse<'a, T: Deserialize<'a>>(json: &'a [u8]) -> Result<T, BadRequest> {
    parse_scanned(json, scan::check(json).err())
}

/// The same, and the body's outline from the pass that checks its depth.
pub(crate) fn parse_outlined<'a, T: Deserialize<'a>>(json: &'a [u8]) -> Result<(T, Outline), BadRequest> {
    let outline = Outline::from_body(json);
    Ok((parse_scanned(json, outline.flaw)?, outline))
}

pub(crate) fn parse_scanned<'a, T: Deserialize<'a>>(
    json: &'a [u8],
    flaw: Option<Flaw>,
) -> Result<T, BadRequest> {
    if flaw == Some(Flaw::TooDeep) {
        return Err(BadRequest::TooDeep);
    }
    // serde_json would check each string by itself, and more slowly.
    let text = check_utf8(json)?;
    let parsed = if flaw.is_none() { scan::from_checked(text) } else { serde_json::from_str(text) };
    parsed.map_err(|error| traced::<T>(json, "", &error))
}

/// Servers would reject, replace or drop such bytes, each in its own way.
pub(crate) fn check_utf8(json: &[u8]) -> Result<&str, BadRequest> {
    simdutf8::basic::from_utf8(json).map_err(|_| {
        let at = str::from_utf8(json).map_or_else(|error| error.valid_up_to(), str::len);
        BadRequest::NotJson { reason: format!("it is not valid UTF-8 at byte {at}") }
    })
}

/// Parses a part of a body, whose depth has been checked as a whole. `root` is its path in the body, for errors.
pub(crate) fn parse_within<'a, T: Deserialize<'a>>(
    json: impl Into<RawJson<'a>>,
    root: &str,
) -> Result<T, BadRequest> {
    let json = json.into().get();
    scan::from_checked(json).map_err(|error| traced::<T>(json.as_bytes(), root, &error))
}

fn traced<'a, T: Deserialize<'a>>(json: &'a [u8], root: &str, first: &serde_json::Error) -> BadRequest {
    let mut again = serde_json::Deserializer::from_slice(json);
    match serde_path_to_error::deserialize::<_, T>(&mut again) {
        Err(traced) if traced.inner().is_data() => {
            at_field(&within(root, &traced.path().to_string()), traced.inner())
        }
        _ => BadRequest::NotJson { reason: first.to_string() },
    }
}

/// The path of a field in the whole body. Empty for the body itself.
fn within(root: &str, path: &str) -> String {
    match path {
        "." => root.to_owned(),
        path if root.is_empty() || path.starts_with('[') => format!("{root}{path}"),
        path => format!("{root}.{path}"),
    }
}

fn at_field(path: &str, error: &serde_json::Error) -> BadRequest {
    let message = error.to_string();
    // The position in the text is not needed, because the field is named.
    let reason = message.rsplit_once(" at line ").map_or(message.as_str(), |(reason, _)| reason);
    if let Some(field) = reason.strip_prefix("missing field `").and_then(|rest| rest.split('`').next()) {
        let param = if path.is_empty() { field.to_owned() } else { format!("{path}.{field}") };
        return BadRequest::Missing { param };
    }
    let param = if path.is_empty() { "body".to_owned() } else { path.to_owned() };
    let largest = [("expected u32", u64::from(u32::MAX)), ("expected u64", u64::MAX)];
    let reason = match largest.into_iter().find(|(expected, _)| reason.ends_with(expected)) {
        Some((_, largest)) => format!("must be a whole number from 0 to {largest}"),
        None => reason.chars().take(REASON_MAX).collect(),
    };
    BadRequest::WrongType { param, reason }
}

/// serde quotes the wrong value, which may be megabytes long.
const REASON_MAX: usize = 200;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_has_all_four_fields() {
        let error = ErrorObject::new("no", "invalid_request_error", "invalid_api_key");
        assert_eq!(
            error.to_json(),
            r#"{"error":{"message":"no","type":"invalid_request_error","param":null,"code":"invalid_api_key"}}"#
        );
    }
}
