//! Errors in the form that Anthropic's SDKs expect: `{"type":"error","error":{"type","message"}}`.

use crate::error::ErrorObject;
use serde_json::{Value, json};

/// The status and the body for an error that OpenAI's clients would get with `status`.
pub fn translate(status: u16, error: &ErrorObject, request_id: &str) -> (u16, String) {
    let status = match (status, error.code.as_deref()) {
        (503, Some("no_capacity")) => 529,
        (429, Some("insufficient_quota")) => 402,
        (422, _) => 400,
        _ => status,
    };
    let mut body = from_status(status, error);
    body["request_id"] = request_id.into();
    (status, body.to_string())
}

/// The data of an `error` event, for which there is no status.
pub(super) fn event(error: &ErrorObject) -> Value {
    let status = match (error.kind.as_str(), error.code.as_deref()) {
        (_, Some("no_capacity")) => 529,
        (_, Some("rate_limit_exceeded")) => 429,
        ("server_error", _) => 500,
        _ => 400,
    };
    from_status(status, error)
}

fn from_status(status: u16, error: &ErrorObject) -> Value {
    let kind = match status {
        401 => "authentication_error",
        402 => "billing_error",
        403 => "permission_error",
        404 => "not_found_error",
        413 => "request_too_large",
        429 => "rate_limit_error",
        529 => "overloaded_error",
        500.. => "api_error",
        _ => "invalid_request_error",
    };
    // Agents shorten their conversation when they read this.
    let opening = if error.is_context_exceeded() { "prompt is too long: " } else { "" };
    json!({ "type": "error", "error": { "type": kind, "message": format!("{opening}{}", error.message) } })
}
