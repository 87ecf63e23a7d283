//! The fields of a request that the edge needs for routing, admission and forwarding.
//!
//! The engine validates all other fields.

use crate::error::{BadRequest, parse};
use crate::outline::Outline;
use crate::request::StreamOptions;
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::borrow::Cow;

/// Fields that chat and completions requests have in common.
#[derive(Debug, Clone, PartialEq)]
pub struct RequestView {
    pub model: String,
    /// Whether the client wants a stream. The edge itself always requests one.
    pub stream: bool,
    pub include_usage: bool,
    /// Maximum number of tokens to generate, if the client set one.
    pub max_tokens: Option<u64>,
    /// Number of answers.
    pub n: u64,
    pub seed: Option<i64>,
    /// Whether it has `priority` or `cache_salt`, which are subject to the tenant's policy.
    pub has_policy_fields: bool,
    pub outline: Outline,
}

impl RequestView {
    pub fn parse(body: &[u8]) -> Result<Self, BadRequest> {
        let wire: Wire<'_> = parse(body)?;
        let outline = Outline::of(body);
        outline.check_spelling()?;
        let n = wire.n.unwrap_or(1);
        if !(1..=N_MAX).contains(&n) {
            return Err(BadRequest::OutOfRange { param: "n", expected: "from 1 to 128" });
        }
        Ok(Self {
            model: wire.model.into_owned(),
            stream: wire.stream.unwrap_or(false),
            include_usage: wire.stream_options.and_then(|options| options.include_usage).unwrap_or(false),
            max_tokens: wire.max_completion_tokens.or(wire.max_tokens),
            n,
            seed: wire.seed,
            has_policy_fields: wire.priority.is_some() || wire.cache_salt.is_some(),
            outline,
        })
    }
}

#[derive(Deserialize)]
#[serde(expecting = "an object")]
struct Wire<'a> {
    #[serde(borrow)]
    model: Cow<'a, str>,
    stream: Option<bool>,
    stream_options: Option<StreamOptions>,
    max_tokens: Option<u64>,
    max_completion_tokens: Option<u64>,
    n: Option<u64>,
    seed: Option<i64>,
    priority: Option<IgnoredAny>,
    cache_salt: Option<IgnoredAny>,
    // Not needed, but named here so that duplicates are rejected.
    #[serde(rename = "messages")]
    _messages: Option<IgnoredAny>,
    #[serde(rename = "prompt")]
    _prompt: Option<IgnoredAny>,
}

/// OpenAI's limit.
const N_MAX: u64 = 128;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_fields_are_ignored() {
        let body =
            br#"{"model":"house","messages":[{"role":"user","content":"hi"}],"stream":true,"unknown":[1]}"#;
        let view = RequestView::parse(body).unwrap();
        assert_eq!(view.model, "house");
        assert!(view.stream && !view.include_usage);
        assert_eq!((view.n, view.max_tokens), (1, None));
    }

    #[test]
    fn errors_name_the_field() {
        let code = |body: &str| {
            let error = RequestView::parse(body.as_bytes()).unwrap_err().to_error();
            (error.code.unwrap(), error.param)
        };
        let at = |param: &str| Some(param.to_owned());
        assert_eq!(code("{"), ("invalid_json".into(), None));
        assert_eq!(code(""), ("invalid_json".into(), None));
        assert_eq!(code("\u{feff}{}"), ("invalid_json".into(), None));
        assert_eq!(code("{}"), ("missing_required_parameter".into(), at("model")));
        assert_eq!(code("[]"), ("invalid_type".into(), at("body")));
        assert_eq!(code(r#"{"model":7}"#), ("invalid_type".into(), at("model")));
        assert_eq!(code(r#"{"model":"m","stream":"yes"}"#), ("invalid_type".into(), at("stream")));
        assert_eq!(code(r#"{"model":"m","max_tokens":-1}"#), ("invalid_type".into(), at("max_tokens")));
        assert_eq!(code(r#"{"model":"m","max_tokens":1.5}"#), ("invalid_type".into(), at("max_tokens")));
        assert_eq!(code(r#"{"model":"m","n":0}"#), ("invalid_value".into(), at("n")));
        assert_eq!(
            code(r#"{"model":"m","stream_options":{"include_usage":1}}"#),
            ("invalid_type".into(), at("stream_options.include_usage"))
        );
        let bomb = format!(r#"{{"model":"m","x":{}"#, "[".repeat(100_000));
        assert_eq!(code(&bomb), ("json_too_deep".into(), None));
        let list = RequestView::parse(b"[]").unwrap_err().to_string();
        assert!(!list.contains("struct"), "{list}");
        let long = format!(r#"{{"model":"m","stream":"{}"}}"#, "x".repeat(1_000_000));
        assert!(RequestView::parse(long.as_bytes()).unwrap_err().to_string().len() < 300);
    }

    #[test]
    fn a_model_in_two_spellings_is_refused() {
        for other in ["Model", "MODEL", r"\u004dodel"] {
            let body = format!(r#"{{"model":"a", "{other}" : "b"}}"#);
            assert_eq!(RequestView::parse(body.as_bytes()).unwrap_err().to_error().param.unwrap(), "model");
        }
        let deeper = br#"{"metadata":{"Model":"b"},"model":"Model","stop":["MODEL"]}"#;
        assert_eq!(RequestView::parse(deeper).unwrap().model, "Model");
    }

    #[test]
    fn invalid_text_and_duplicates_are_rejected() {
        for body in [&b"{\"model\":\"\xff\"}"[..], br#"{"model":"\ud800"}"#, br#"{"model":"a","model":"b"}"#]
        {
            assert!(RequestView::parse(body).is_err());
        }
        assert!(RequestView::parse(br#"{"model":"m","max_tokens":1e999}"#).is_err());
    }
}
