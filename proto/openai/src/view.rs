//! The fields of a request that the edge needs for routing, admission and forwarding.
//!
//! The engine validates all other fields.

use crate::error::{BadRequest, check_utf8, parse_scanned};
use crate::outline::Outline;
use crate::reply::lenient::Field;
use crate::request::StreamOptions;
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use serde_json::value::RawValue;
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
    /// Number of responses.
    pub n: u64,
    pub seed: Option<i64>,
    /// Whether it has `priority` or `cache_salt`, which are subject to the tenant's policy.
    pub has_policy_fields: bool,
    /// It asks for a check of itself, which only a guard can make.
    pub has_moderation: bool,
    has_embeds: bool,
    pub outline: Outline,
    pub shape: Shape,
}

/// What decides whether a request has to be rewritten for a server, and how long its response may pause.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Shape {
    /// The most tokens to generate.
    pub limit: Option<u64>,
    /// The limit has its newer name, `max_completion_tokens`.
    pub has_completion_limit: bool,
    pub has_stream_options: bool,
    pub demand: Demand,
    /// The model may call a tool or think, and some servers send nothing while it does.
    pub may_pause: bool,
    /// Some message has a part that is not text.
    pub has_media: bool,
}

/// What `tool_choice` demands of the response.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Demand {
    #[default]
    Nothing,
    NoCall,
    /// The edge has set `none` itself, after the last allowed call of a hosted tool. It answers a further one with an error.
    RatherNoCall,
    Call,
}

impl Demand {
    fn from_tool_choice(tool_choice: &RawValue) -> Self {
        let choice: Value = serde_json::from_str(tool_choice.get()).unwrap_or_default();
        match choice.as_str().or(choice["type"].as_str()) {
            Some("none") => Self::NoCall,
            Some("required" | "any" | "function" | "custom") => Self::Call,
            _ => Self::Nothing,
        }
    }
}

impl RequestView {
    pub fn parse(body: &[u8]) -> Result<Self, BadRequest> {
        check_utf8(body)?;
        Self::with_outline(body, Outline::from_body(body))
    }

    /// The size of its audio and images. A text without spaces only looks like a file.
    pub fn file_bytes(&self) -> usize {
        if self.shape.has_media || self.has_embeds { self.outline.file_bytes } else { 0 }
    }

    /// The same for a body whose outline is known, like that of a translation.
    pub fn with_outline(body: &[u8], outline: Outline) -> Result<Self, BadRequest> {
        let settings = outline.flaw.is_none().then(|| settings(body, &outline));
        let wire: Wire<'_> = match settings.as_deref().map(serde_json::from_slice) {
            Some(Ok(wire)) => wire,
            // An error names its place in the whole body.
            _ => parse_scanned(body, outline.flaw)?,
        };
        outline.check_spelling()?;
        let n = wire.n.unwrap_or(1);
        if !(1..=N_MAX).contains(&n) {
            return Err(BadRequest::OutOfRange { param: "n", expected: "from 1 to 128" });
        }
        let max_tokens = wire.max_completion_tokens.or(wire.max_tokens);
        let is_effort = |json: &RawValue| json.get() != "\"none\"";
        let may_think = wire.reasoning_effort.is_some_and(is_effort)
            || [wire.reasoning, wire.thinking, wire.include_reasoning].iter().any(Option::is_some);
        let shape = Shape {
            limit: max_tokens,
            has_completion_limit: wire.max_completion_tokens.is_some(),
            has_stream_options: wire.stream_options.is_some(),
            demand: wire
                .tool_choice
                .filter(|_| !wire.tools.is_empty())
                .map(Demand::from_tool_choice)
                .unwrap_or_default(),
            may_pause: may_think || !wire.tools.is_empty() || !wire.functions.is_empty(),
            has_media: outline.has_media,
        };
        Ok(Self {
            shape,
            model: wire.model.into_owned(),
            stream: wire.stream.unwrap_or(false),
            include_usage: wire
                .stream_options
                .flatten()
                .and_then(|options| options.include_usage)
                .unwrap_or(false),
            max_tokens,
            n,
            seed: wire.seed,
            has_policy_fields: wire.priority.is_some() || wire.cache_salt.is_some(),
            has_moderation: wire.moderation.is_some(),
            has_embeds: wire.prompt_embeds.is_some(),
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
    #[serde(default, deserialize_with = "present")]
    stream_options: Option<Option<StreamOptions>>,
    max_tokens: Option<u64>,
    max_completion_tokens: Option<u64>,
    n: Option<u64>,
    seed: Option<i64>,
    priority: Option<IgnoredAny>,
    cache_salt: Option<IgnoredAny>,
    moderation: Option<IgnoredAny>,
    prompt_embeds: Option<IgnoredAny>,
    #[serde(default)]
    tools: Field,
    #[serde(default)]
    functions: Field,
    #[serde(borrow)]
    tool_choice: Option<&'a RawValue>,
    #[serde(borrow)]
    reasoning_effort: Option<&'a RawValue>,
    reasoning: Option<IgnoredAny>,
    thinking: Option<IgnoredAny>,
    include_reasoning: Option<IgnoredAny>,
    // Not needed, but named here so that duplicates are rejected.
    #[serde(rename = "messages")]
    _messages: Option<IgnoredAny>,
    #[serde(rename = "prompt")]
    _prompt: Option<IgnoredAny>,
}

/// The body without its large parts, which the outline has checked, so that serde need not skip them.
fn settings(body: &[u8], outline: &Outline) -> Vec<u8> {
    let (mut settings, mut copied) = (Vec::with_capacity(SETTINGS_BYTES_USUAL), 0);
    for field in &outline.fields {
        let has_content = match &body[field.value.clone()] {
            [b'[', inside @ .., b']'] => !inside.trim_ascii_start().is_empty(),
            [b'"', inside @ .., b'"'] => !inside.is_empty(),
            _ => false,
        };
        if has_content && matches!(&*field.name(body), b"messages" | b"prompt" | b"tools" | b"functions") {
            settings.extend_from_slice(&body[copied..field.value.start]);
            settings.extend_from_slice(b"true");
            copied = field.value.end;
        }
    }
    settings.extend_from_slice(&body[copied..]);
    settings
}

/// Tells a field that is null from one that is missing.
fn present<'de, T: Deserialize<'de>, D: Deserializer<'de>>(from: D) -> Result<Option<T>, D::Error> {
    T::deserialize(from).map(Some)
}

/// OpenAI's limit.
const N_MAX: u64 = 128;
const SETTINGS_BYTES_USUAL: usize = 256;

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
        let blocked = r#"{"model":"m","moderation":{"mode":"block"}}"#;
        assert!(RequestView::parse(blocked.as_bytes()).unwrap().has_moderation);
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
