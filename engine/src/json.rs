//! Parses the JSON that clients send for templates and grammars, within a limit for each request.

use openai::BadRequest;
use serde_json::Value;

#[derive(Debug, Default)]
pub struct JsonReader {
    bytes: usize,
}

impl JsonReader {
    pub fn read(&mut self, text: &str, param: &'static str) -> Result<Value, BadRequest> {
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
