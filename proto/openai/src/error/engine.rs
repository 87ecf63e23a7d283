//! Reads the errors of engines, each of which has a form of its own.

use super::ErrorObject;
use serde_json::Value;

impl ErrorObject {
    /// The error in any body. A context that is too long gets OpenAI's code and sentence, because frameworks shorten the
    /// conversation or change the model by them.
    pub fn of_engine(body: &[u8]) -> Self {
        let body: Value = serde_json::from_slice(body).unwrap_or_default();
        let error = if body["error"].is_object() { &body["error"] } else { &body };
        let text = |value: &Value| value.as_str().map(str::to_owned);
        let message = [&error["message"], &body["error"], &body["detail"]].into_iter().find_map(text);
        let number = error["code"].as_u64().map(|code| code.to_string());
        let read = Self {
            message: message.unwrap_or_else(|| "the engine refused the request".to_owned()),
            kind: text(&error["type"]).unwrap_or_else(|| "invalid_request_error".to_owned()),
            param: text(&error["param"]),
            code: text(&error["code"]).or(number).or_else(|| Some("invalid_request".to_owned())),
        };
        if !read.is_context_exceeded() && !CONTEXT_PHRASES.iter().any(|phrase| read.message.contains(phrase))
        {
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

const CONTEXT_CODE: &str = "context_length_exceeded";
const CONTEXT_SENTENCE: &str = "This model's maximum context length is";
/// Of vLLM (two), llama.cpp, SGLang and TGI.
const CONTEXT_PHRASES: [&str; 5] = [
    "maximum context length",
    "longer than the maximum model length",
    "exceeds the available context size",
    "longer than the model's context length",
    "`inputs` tokens + `max_new_tokens` must be",
];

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
        ] {
            let error = ErrorObject::of_engine(body.as_bytes());
            assert!(error.is_context_exceeded(), "{body}");
            assert!(error.message.starts_with(&format!("{CONTEXT_SENTENCE} {begins}")), "{}", error.message);
        }
        let other = ErrorObject::of_engine(br#"{"error":{"message":"no","code":400,"param":"n"}}"#);
        assert_eq!(other, ErrorObject::new("no", "invalid_request_error", "400").about("n"));
    }
}
