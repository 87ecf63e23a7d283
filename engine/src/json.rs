//! JSON of clients whose keys keep their order, within a limit for each request.

use indexmap::IndexMap;
use openai::BadRequest;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Json {
    Text(String),
    List(Vec<Json>),
    Object(IndexMap<String, Json>),
    Other(serde_json::Value),
}

/// Parses the JSON in one request.
#[derive(Debug, Default)]
pub struct JsonReader {
    bytes: usize,
}

impl JsonReader {
    pub fn read(&mut self, text: &str, param: &'static str) -> Result<Json, BadRequest> {
        self.bytes += text.len();
        if self.bytes > BYTES_MAX {
            let expected = "shorter: tools, calls, thoughts and template arguments may have 2 MiB together";
            return Err(BadRequest::OutOfRange { param, expected });
        }
        serde_json::from_str(text)
            .map_err(|error| BadRequest::WrongType { param: param.to_owned(), reason: error.to_string() })
    }
}

/// More than fits into a context of 128 Ki tokens. Parsed, it can take fifty times as much memory.
const BYTES_MAX: usize = 2 << 20;
