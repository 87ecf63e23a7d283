//! Reads the errors of servers, each of which has a form of its own, and tells what has caused them.

use crate::error::ErrorObject;
use crate::error::code;
use serde_json::Value;

/// An error that a server has sent. Only the client may see its words, because they may quote the prompt.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.summary())]
pub struct ServerError {
    pub status: u16,
    pub cause: Cause,
    pub error: ErrorObject,
    pub body: Vec<u8>,
    /// The finish reason that stands for the error.
    finish_reason: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// Every server would reject the request.
    Request,
    /// The server says that it or its model cannot do what is asked. Another may.
    Unsupported,
    /// The server has no capacity.
    NoRoom,
    /// The server lacks the path or the model. Such requests must not open its circuit breaker.
    NotHere,
    /// The edge's key or account, which is none of the client's business.
    Account,
    /// An internal error. Only other requests show whether this one or the server is at fault.
    Unclear,
    Server,
}

impl ServerError {
    pub fn new(status: u16, body: Vec<u8>) -> Self {
        let error = ErrorObject::from_engine(&body);
        Self { status, cause: Cause::classify(status, &error), error, body, finish_reason: None }
    }

    /// An error in a response with status 200. Servers write the real status into it.
    pub fn in_band(data: &[u8]) -> Self {
        let body = serde_json::from_slice(data).unwrap_or_default();
        let error = error_in(&body);
        let number = |value: &Value| value.as_u64().or_else(|| value.as_str()?.parse().ok());
        let numbers = ["code", "status", "status_code", "http_status_code"].map(|name| number(&error[name]));
        let status = numbers.into_iter().flatten().find(|status| (400..600).contains(status));
        let kind = error["type"].as_str().or(body["error_type"].as_str());
        let is_request = matches!(kind, Some("invalid_request_error" | "BadRequestError" | "validation"));
        Self::new(status.map_or(if is_request { 400 } else { 500 }, |status| status as u16), data.to_vec())
    }

    pub(super) fn gave_up(reason: &str, cause: Cause) -> Self {
        // Only the last word is known to come from a list.
        let reason = reason.rsplit([':', ' ']).next().unwrap_or(reason);
        let message = format!("the server aborted with the finish reason {reason:?}");
        let error = ErrorObject::new(message, "server_error", code::UPSTREAM_FAILED);
        let (body, finish_reason) = (error.to_json().into(), Some(reason.to_owned()));
        Self { status: 500, cause, error, body, finish_reason }
    }

    /// Stands for a response with status 200 that has nothing in it.
    pub fn no_result() -> Self {
        let error =
            ErrorObject::new("the server's response has no result", "server_error", code::UPSTREAM_FAILED);
        Self {
            status: 500,
            cause: Cause::Unclear,
            body: error.to_json().into(),
            error,
            finish_reason: Some(String::new()),
        }
    }

    pub(super) fn ignored_tool_choice() -> Self {
        let message = "the model did not follow `tool_choice`, which its server does not support";
        let error = ErrorObject::new(message, "invalid_request_error", code::UNSUPPORTED_PARAMETER);
        Self::new(400, error.about("tool_choice").to_json().into())
    }

    /// Whether it came as a finish reason, so that the server had accepted the request.
    pub fn is_finish_reason(&self) -> bool {
        self.finish_reason.is_some()
    }

    /// Whether the server might accept the request in another form.
    pub fn is_rejection(&self) -> bool {
        matches!(self.cause, Cause::Request | Cause::Unsupported | Cause::Unclear)
            && !self.is_finish_reason()
            && !self.is_filtered()
    }

    /// What it is about, in lower case: its field, its code and the start of its message. Quotes of the request come later.
    pub fn words(&self) -> String {
        words(&self.error)
    }

    /// Whether a content filter has rejected the request.
    pub fn is_filtered(&self) -> bool {
        says(&self.words(), FILTERED)
    }

    /// Whether both say the same, but for ids and other numbers.
    pub fn is_like(&self, other: &Self) -> bool {
        let gist = |one: &Self| {
            let words = one.words();
            let plain =
                words.split_whitespace().filter(|word| !word.contains(|one: char| one.is_ascii_digit()));
            plain.take(GIST_WORDS).collect::<String>()
        };
        self.status == other.status && gist(self) == gist(other)
    }

    /// The server's words for the client, if it may read them.
    pub fn reason(&self) -> Option<String> {
        let is_told = !matches!(self.status, 401 | 403 | 407) && self.error.message != NO_MESSAGE;
        is_told.then(|| self.error.message.chars().take(MESSAGE_SHOWN_MAX).collect())
    }

    fn summary(&self) -> String {
        match self.finish_reason {
            Some(_) => self.error.message.clone(),
            None => format!("the server returned {}", self.status),
        }
    }
}

impl Cause {
    fn classify(status: u16, error: &ErrorObject) -> Self {
        let words = words(error);
        match status {
            // Larger than a whole limit. A pause would only hit other requests.
            429 if words.contains("request too large") => Self::Request,
            429 | 503 => Self::NoRoom,
            // OpenRouter
            404 if words.contains("no endpoints found that") => Self::Unsupported,
            404 | 405 => Self::NotHere,
            400 | 403 | 500 if says(&words, FILTERED) => Self::Request,
            // LM Studio
            400 if words.contains("model has crashed") => Self::Server,
            401..=403 | 407 => Self::Account,
            // These concern the server's own state.
            408 | 409 | 425 => Self::Server,
            // TGI answers 424 when its model has failed.
            424 | 500 | 501 if says(&words, BROKEN) => Self::Server,
            424 | 500 | 501 if error.is_context_exceeded() => Self::Unsupported,
            424 | 500 | 501 if says(&words, UNSUPPORTED) || says(&words, UNREADABLE) => Self::Unsupported,
            424 | 500 | 501 => Self::Unclear,
            400..500 if says(&words, UNSUPPORTED) && !error.is_context_exceeded() => Self::Unsupported,
            400..500 => Self::Request,
            _ => Self::Server,
        }
    }
}

impl ErrorObject {
    /// The error in any body. A context that is too long gets OpenAI's code and sentence, because frameworks shorten the
    /// conversation or change the model by them.
    pub fn from_engine(bytes: &[u8]) -> Self {
        // Plain text, or the start of a body that was too long.
        let start = String::from_utf8_lossy(&bytes[..bytes.len().min(MESSAGE_SHOWN_MAX)]);
        let plain = || Some(start.trim()).filter(|text| !text.starts_with('<'));
        let body = serde_json::from_slice(bytes).unwrap_or_else(|_| plain().into());
        let error = error_in(&body);
        let text = |value: &Value| value.as_str().filter(|text| !text.is_empty()).map(str::to_owned);
        // Validators send lists of what is wrong.
        let any = |value: &Value| {
            text(value).or_else(|| (value.is_array() || value.is_object()).then(|| value.to_string()))
        };
        let message = [&error["message"], &error["detail"]].into_iter().find_map(any);
        let elsewhere = [&body["error"], &body["x_groq"]["error"], &body["base_resp"]["status_msg"], &body];
        let mut message =
            message.or_else(|| elsewhere.into_iter().find_map(text)).unwrap_or(NO_MESSAGE.into());
        // OpenRouter has the words of the provider there.
        message.extend(text(&error["metadata"]["raw"]).map(|raw| format!(": {raw}")));
        let number = error["code"].as_u64().map(|code| code.to_string());
        let read = Self {
            message,
            kind: text(&error["type"]).unwrap_or_else(|| "invalid_request_error".to_owned()),
            param: text(&error["param"]),
            code: text(&error["code"]).or(number).or_else(|| Some("invalid_request".to_owned())),
        };
        if !read.is_context_exceeded() && !is_about_context(&words(&read)) {
            return read;
        }
        let message = match error["n_ctx"].as_u64() {
            _ if read.message.contains(CONTEXT_SENTENCE) => read.message,
            Some(tokens) => format!("{CONTEXT_SENTENCE} {tokens} tokens: {}", read.message),
            None => format!("{CONTEXT_SENTENCE} exceeded: {}", read.message),
        };
        Self { param: read.param, ..Self::new(message, "invalid_request_error", CONTEXT_CODE) }
    }

    pub fn is_context_exceeded(&self) -> bool {
        self.code.as_deref() == Some(CONTEXT_CODE)
    }
}

/// The object with the error's fields.
fn error_in(body: &Value) -> &Value {
    let places = [&body["error"], &body[0]["error"], &body["choices"][0]["error"]];
    places.into_iter().find(|error| error.is_object()).unwrap_or(body)
}

fn words(error: &ErrorObject) -> String {
    let fields = error.param.iter().chain(&error.code).flat_map(|field| field.chars().chain([' ']));
    fields.chain(error.message.chars()).take(WORDS_CHARS_MAX).map(|one| one.to_ascii_lowercase()).collect()
}

fn says(words: &str, phrases: &[&str]) -> bool {
    phrases.iter().any(|phrase| words.contains(phrase))
}

/// Each version of each engine has its own sentence, but all name the context, its size, and too much.
fn is_about_context(words: &str) -> bool {
    let is_too_much =
        says(words, &["exceed", "longer", "greater", "more than", "maximum", "only", "too l", "overflow"]);
    let context = ["context length", "context size", "context window", "context of", "context limit"];
    let other_names = [
        "model length",
        "max_model_len",
        "prompt length",
        "remaining tokens",
        "input length",
        "input token count",
        "model token limit",
    ];
    is_too_much && (says(words, &context) || says(words, &other_names))
        || says(
            words,
            &[
                "prompt is too long",
                "prompt too long",
                "input is too long",
                "range of input length",
                "`inputs` tokens +",
                "`inputs` must have less",
            ],
        )
}

const CONTEXT_CODE: &str = code::CONTEXT_LENGTH_EXCEEDED;
const CONTEXT_SENTENCE: &str = "This model's maximum context length is";
const NO_MESSAGE: &str = "the engine rejected the request";
/// How OpenAI, Azure, OpenRouter, DeepSeek and Alibaba report a content filter.
const FILTERED: &[&str] = &[
    "content_filter",
    "content_policy",
    "content management policy",
    "was flagged",
    "content exists risk",
    "data_inspection",
];
const UNSUPPORTED: &[&str] =
    &["not support", "n't support", "unsupported", "requires --", "not a multimodal"];
/// What llama.cpp and vLLM report as internal errors, although the request or the model's output is the cause.
const UNREADABLE: &[&str] = &["template", "jinja", "failed to parse", "failed to load image", "too large"];
const BROKEN: &[&str] = &[
    "cuda",
    "nccl",
    "out of memory",
    "enginecore",
    "overloaded",
    "timed out",
    "timeout",
    "deadline",
    "try again",
    "retry",
];
const WORDS_CHARS_MAX: usize = 600;
const GIST_WORDS: usize = 24;
const MESSAGE_SHOWN_MAX: usize = 1000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_context_that_is_too_long_reads_the_same_from_every_engine() {
        for (body, begins) in [
            (
                r#"{"error":{"message":"This model's maximum context length is 2048 tokens. However","code":400}}"#,
                "2048 tokens. ",
            ),
            (
                r#"{"error":{"message":"request (9 tokens) exceeds the available context size","n_ctx":8}}"#,
                "8 tokens: ",
            ),
            (
                r#"{"object":"error","message":"The input (9 tokens) is longer than the model's context length"}"#,
                "exceeded: ",
            ),
            (
                r#"{"error":"Input validation error: `inputs` tokens + `max_new_tokens` must be <= 8"}"#,
                "exceeded: ",
            ),
            (r#"{"error":{"message":"However, the model's context length is only 8 tokens"}}"#, "exceeded: "),
            (
                r#"[{"error":{"message":"The input token count (9) exceeds the maximum number allowed"}}]"#,
                "exceeded: ",
            ),
            (r#"{"error":"Trying to keep 9 tokens, which is greater than the context size"}"#, "exceeded: "),
            ("Input is too long for requested model.", "exceeded: "),
        ] {
            let error = ErrorObject::from_engine(body.as_bytes());
            assert!(error.is_context_exceeded(), "{body}");
            assert!(error.message.starts_with(&format!("{CONTEXT_SENTENCE} {begins}")), "{}", error.message);
        }
        let other = ErrorObject::from_engine(br#"{"error":{"message":"no","code":400,"param":"n"}}"#);
        assert_eq!(other, ErrorObject::new("no", "invalid_request_error", "400").about("n"));
    }

    #[test]
    fn the_reason_is_found_in_any_form() {
        for body in [
            r#"[{"error":{"code":400,"message":"no top_k"}}]"#,
            r#"{"detail":[{"loc":["body"],"msg":"no top_k"}]}"#,
            r#"{"object":"error","message":{"detail":[{"msg":"no top_k"}]}}"#,
            r#"{"error":{"message":"Provider returned error","metadata":{"raw":"no top_k"}}}"#,
            r#"{"choices":[{"error":{"message":"no top_k"},"finish_reason":"error"}]}"#,
            "no top_k\n",
        ] {
            assert!(ErrorObject::from_engine(body.as_bytes()).message.contains("no top_k"), "{body}");
        }
    }

    #[test]
    fn status_and_words_tell_the_cause() {
        for (status, message, cause) in [
            (400, "temperature must be at most 2", Cause::Request),
            (400, "\\\"auto\\\" tool choice requires --enable-auto-tool-choice", Cause::Unsupported),
            (500, "image input is not supported", Cause::Unsupported),
            (500, "Jinja Exception: Conversation roles must alternate", Cause::Unsupported),
            (500, "CUDA error: operation not supported", Cause::Server),
            (500, "context deadline exceeded", Cause::Server),
            (500, "You can retry your request", Cause::Server),
            (500, "list index out of range", Cause::Unclear),
            (502, "list index out of range", Cause::Server),
            (403, "Your input was flagged for violence", Cause::Request),
            (403, "this key is not supported", Cause::Account),
            (429, "Request too large: Limit 30000, Requested 50000", Cause::Request),
            (404, "No endpoints found that support image input", Cause::Unsupported),
            (429, "maximum context length tokens per minute", Cause::NoRoom),
        ] {
            let body = format!(r#"{{"error":{{"message":"{message}"}}}}"#);
            assert_eq!(ServerError::new(status, body.into()).cause, cause, "{status} {message}");
        }
    }
}
