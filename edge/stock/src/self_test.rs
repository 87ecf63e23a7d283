//! A request for one token. Its response shows that an engine generates, how it is configured, and whether it accepts
//! the fields that edges add.

use crate::json::Object;
use serde_json::json;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SelfTest {
    /// The engine's version, and for vLLM a hash of its configuration.
    pub fingerprint: Option<String>,
    /// Old versions, and some gateways in front of an engine, refuse fields that they do not know.
    pub refuses_extensions: bool,
}

impl SelfTest {
    pub const PATH: &str = "/v1/completions";

    pub fn request(model: &str) -> String {
        let body = json!({
            "model": model, "prompt": "Hello", "max_tokens": 1, "temperature": 0,
            "return_token_ids": true, "cache_salt": "rhumb",
        });
        body.to_string()
    }

    pub fn from_response(status: u16, body: &[u8]) -> Self {
        let text = String::from_utf8_lossy(body);
        let names_field = ["return_token_ids", "cache_salt"].iter().any(|field| text.contains(field));
        Self {
            fingerprint: Object::parse(&text).and_then(|response| {
                response.get("system_fingerprint").or_else(|| response.get("build_info"))
            }),
            refuses_extensions: matches!(status, 400 | 422) && names_field,
        }
    }
}
