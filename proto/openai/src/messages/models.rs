//! `GET /v1/models` and `GET /v1/models/{id}` for Anthropic's SDKs.

use serde::Serialize;

#[derive(Debug, Serialize)]
#[serde(tag = "type", rename = "model")]
pub struct Model<'a> {
    id: &'a str,
    display_name: &'a str,
    /// RFC 3339.
    created_at: String,
    lifecycle: &'static str,
}

/// All models on one page.
#[derive(Debug, Serialize)]
pub struct ModelList<'a> {
    first_id: Option<&'a str>,
    last_id: Option<&'a str>,
    has_more: bool,
    data: Vec<Model<'a>>,
}

impl<'a> Model<'a> {
    pub fn new(id: &'a str, created_at: String) -> Self {
        Self { id, display_name: id, created_at, lifecycle: "active" }
    }
}

impl<'a> ModelList<'a> {
    pub fn new(data: Vec<Model<'a>>) -> Self {
        let [first_id, last_id] = [data.first(), data.last()].map(|model| Some(model?.id));
        Self { first_id, last_id, has_more: false, data }
    }
}
