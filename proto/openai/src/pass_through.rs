//! Pass-through endpoints. The edge reads only the model's name from the request and the usage from the answer.

use crate::error::{BadRequest, parse};
use crate::multipart;
use crate::outline::Outline;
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

/// The model's name in a body, which is JSON or a form.
pub fn model<'a>(content_type: &str, body: &'a [u8]) -> Result<Cow<'a, str>, BadRequest> {
    #[derive(Deserialize)]
    #[serde(expecting = "an object")]
    struct View<'a> {
        #[serde(borrow)]
        model: Option<Cow<'a, str>>,
    }
    let model = match multipart::is_form(content_type) {
        true => multipart::field(content_type, body, "model")?.map(Cow::Borrowed),
        false => {
            let view: View<'_> = parse(body)?;
            Outline::of(body).check_spelling()?;
            view.model
        }
    };
    model.ok_or(BadRequest::NoModel)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn model_is_found_in_any_body() {
        let json = br#"{"input":["a"],"encoding_format":"base64","model":"m","n":{"odd":1}}"#;
        assert_eq!(model("application/json", json).unwrap(), "m");
        let error = model("application/json", br#"{"input":"a"}"#).unwrap_err().to_error();
        assert_eq!(error.param.as_deref(), Some("model"));
        assert!(model("application/json", br#"{"model":"a","model":"b"}"#).is_err());
    }

    #[test]
    fn paths_must_match_exactly() {
        assert_eq!(path("/v1/embeddings"), Some("/v1/embeddings"));
        assert_eq!(path("/v1/embeddings/"), None);
        assert_eq!(path("/v1/audio"), None);
    }
}
