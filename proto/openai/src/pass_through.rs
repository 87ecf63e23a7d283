//! Pass-through endpoints. The edge reads only the model's name from the request and the usage from the response.

use crate::engine_fields;
use crate::error::{BadRequest, parse_outlined};
use crate::multipart::{self, Form};
use serde::Deserialize;
use serde_json::{Value, json};
use std::borrow::Cow;

/// Their paths. An engine refuses those that its model does not support.
pub const PATHS: [&str; 19] = [
    "/v1/embeddings",
    COHERE_EMBED,
    "/v1/images/generations",
    "/v1/images/edits",
    "/v1/images/variations",
    "/v1/audio/speech",
    "/v1/audio/transcriptions",
    "/v1/audio/translations",
    "/v1/moderations",
    "/v1/rerank",
    "/v2/rerank",
    "/v1/score",
    "/v1/decisions",
    "/v1/classify",
    "/classify",
    "/pooling",
    "/tokenize",
    "/v1/videos/sync",
    VOICES,
];
/// Embeddings in the form of Cohere.
pub const COHERE_EMBED: &str = "/v2/embed";
/// The only one whose method is GET.
pub const VOICES: &str = "/v1/audio/voices";

/// Returns the path if it is one of [`PATHS`].
pub fn path(text: &str) -> Option<&'static str> {
    PATHS.into_iter().find(|path| *path == text)
}

/// What the edge reads of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Summary {
    pub model: String,
    /// All of a form counts as files.
    pub file_bytes: usize,
    /// A field that is [meant for routers](engine_fields).
    pub engine_field: Option<String>,
    /// The end user that it names.
    pub user: Option<Vec<u8>>,
}

/// Reads a body, which is JSON or a form.
pub fn read(content_type: &str, body: &[u8]) -> Result<Summary, BadRequest> {
    #[derive(Deserialize)]
    #[serde(expecting = "an object")]
    struct View<'a> {
        #[serde(borrow)]
        model: Option<Cow<'a, str>>,
    }
    let (model, file_bytes, engine_field, user) = if multipart::is_form(content_type) {
        let form = Form::parse(content_type, body)?;
        // Some parsers trim a name, and read `a[b]` and `a.b` as fields of `a`.
        let mut names = form
            .0
            .iter()
            .flat_map(|(name, _)| name.split(['[', ']', '.']))
            .map(|name| name.trim().replace('\\', ""));
        let is_reserved = |name: &String| {
            engine_fields::is_reserved(name.as_bytes()) || engine_fields::holds_fields(name.as_bytes())
        };
        let user = form.text("user").ok().flatten().filter(|user| !user.is_empty()).map(Vec::from);
        (form.text("model")?.map(Cow::Borrowed), body.len(), names.find(is_reserved), user)
    } else {
        let (view, outline) = parse_outlined::<View<'_>>(body)?;
        outline.check_spelling()?;
        let user = outline.user(body).map(Cow::into_owned);
        (view.model, outline.file_bytes, outline.engine_field, user)
    };
    Ok(Summary { model: model.ok_or(BadRequest::NoModel)?.into_owned(), file_bytes, engine_field, user })
}

/// Whether a response has no entry in the list of its results.
pub fn has_empty_list(body: &[u8]) -> bool {
    let json: Value =
        serde_json::from_slice(if body.len() <= EMPTY_BYTES_MAX { body } else { &[] }).unwrap_or_default();
    ["data", "results", "choices"]
        .iter()
        .any(|name| json.get(name).is_some_and(|list| list.is_null() || *list == json!([])))
}

/// A longer response has a result, and is not parsed.
const EMPTY_BYTES_MAX: usize = 1 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn model_is_found_in_any_body() {
        let json = br#"{"input":["a"],"encoding_format":"base64","model":"m","n":{"odd":1}}"#;
        assert_eq!(read("application/json", json).unwrap().model, "m");
        let error = read("application/json", br#"{"input":"a"}"#).unwrap_err().to_error();
        assert_eq!(error.param.as_deref(), Some("model"));
        assert!(read("application/json", br#"{"model":"a","model":"b"}"#).is_err());
    }

    #[test]
    fn paths_must_match_exactly() {
        assert_eq!(path("/v1/embeddings"), Some("/v1/embeddings"));
        assert_eq!(path("/v1/embeddings/"), None);
        assert_eq!(path("/v1/audio"), None);
    }
}
