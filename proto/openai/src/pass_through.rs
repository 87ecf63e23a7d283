//! Pass-through endpoints. The edge reads only the model's name from the request and the usage from the response.

use crate::error::{BadRequest, parse_outlined};
use crate::multipart;
use serde::Deserialize;
use std::borrow::Cow;

/// Their paths. An engine refuses those that its model does not support.
pub const PATHS: [&str; 9] = [
    "/v1/embeddings",
    "/v1/images/generations",
    "/v1/images/edits",
    "/v1/images/variations",
    "/v1/audio/speech",
    "/v1/audio/transcriptions",
    "/v1/audio/translations",
    "/v1/moderations",
    "/v1/rerank",
];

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
}

/// Reads a body, which is JSON or a form.
pub fn read(content_type: &str, body: &[u8]) -> Result<Summary, BadRequest> {
    #[derive(Deserialize)]
    #[serde(expecting = "an object")]
    struct View<'a> {
        #[serde(borrow)]
        model: Option<Cow<'a, str>>,
    }
    let (model, file_bytes) = match multipart::is_form(content_type) {
        true => (multipart::field(content_type, body, "model")?.map(Cow::Borrowed), body.len()),
        false => {
            let (view, outline) = parse_outlined::<View<'_>>(body)?;
            outline.check_spelling()?;
            (view.model, outline.file_bytes)
        }
    };
    Ok(Summary { model: model.ok_or(BadRequest::NoModel)?.into_owned(), file_bytes })
}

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
