//! Cuts what guards check into items: each message, tool, document or other field of a request.
//!
//! Nothing is decoded here, so an item that an earlier turn has had costs only its hash.

use crate::fold::{self, Reading};
use bytes::Bytes;
use openai::BadRequest;
use openai::multipart::{self, Form};
use openai::scan::{self, Strings, Token};
use std::ops::Range;

pub use openai::translate::names::Origin as Place;

#[derive(Clone)]
pub enum Source {
    /// JSON or a form.
    Request { content_type: String, body: Bytes },
    /// The texts of a response.
    Response(std::sync::Arc<[String]>),
}

/// A field of a request, or an entry of one that is a list.
#[derive(Clone, Copy)]
pub(crate) struct Item<'a> {
    /// In JSON it is in lower case, because servers in Go ignore the case of names.
    pub(crate) field: &'a str,
    pub(crate) index: Option<usize>,
    /// Where `raw` begins in the body.
    pub(crate) start: usize,
    pub(crate) raw: &'a [u8],
    pub(crate) format: Format,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    Json,
    Form,
    Response,
}

impl Source {
    pub fn json(body: impl Into<Bytes>) -> Self {
        Self::Request { content_type: String::new(), body: body.into() }
    }

    pub fn bytes(&self) -> usize {
        match self {
            Self::Request { body, .. } => body.len(),
            Self::Response(texts) => texts.iter().map(String::len).sum(),
        }
    }

    /// Calls `each` for all items in order, also for both of two fields with one name.
    pub(crate) fn items(
        &self,
        mut each: impl FnMut(Item<'_>) -> Result<(), BadRequest>,
    ) -> Result<(), BadRequest> {
        match self {
            Self::Response(texts) => texts.iter().try_for_each(|text| {
                each(Item {
                    field: "",
                    index: None,
                    start: 0,
                    raw: text.as_bytes(),
                    format: Format::Response,
                })
            }),
            Self::Request { content_type, body } if multipart::is_form(content_type) => {
                Form::parse(content_type, body)?.0.into_iter().try_for_each(|(field, raw)| {
                    let start = raw.as_ptr().addr() - body.as_ptr().addr();
                    each(Item { field, index: None, start, raw, format: Format::Form })
                })
            }
            Self::Request { body, .. } if body.trim_ascii_start().starts_with(b"{") => fields(body, each),
            Self::Request { body, .. } => {
                each(Item { field: "", index: None, start: 0, raw: body, format: Format::Json })
            }
        }
    }
}

impl Item<'_> {
    /// Logs show it, so it never has a name that the client has chosen.
    pub(crate) fn place(&self) -> Option<Place> {
        let field = NAMED_FIELDS.into_iter().find(|known| *known == self.field)?;
        Some(self.index.map_or(Place::Field(field), |index| Place::Item(field, index)))
    }
}

fn fields(body: &[u8], mut each: impl FnMut(Item<'_>) -> Result<(), BadRequest>) -> Result<(), BadRequest> {
    let mut result = Ok(());
    let mut found = |field: &str, index: &mut Option<usize>, range: Range<usize>| {
        if result.is_ok() {
            result = each(Item {
                field,
                index: *index,
                start: range.start,
                raw: &body[range],
                format: Format::Json,
            });
        }
        *index = index.map(|index| index + 1);
    };
    let mut field = String::new();
    let mut index = None;
    let mut opened = 0;
    // The edge rejects a wrong escape where it reads the model. Here one stands for itself.
    let walked = scan::walk(body, Strings::Checked, |depth, token| {
        let item_depth = 1 + usize::from(index.is_some());
        match token {
            Token::Name(range) if depth == 1 => {
                let name = String::from_utf8_lossy(&body[range.start + 1..range.end - 1]);
                field = fold::whole(&name, Reading::Escaped).to_ascii_lowercase();
                index = None;
                if !is_name(&field) {
                    found("", &mut None, range);
                    field.truncate(field.floor_char_boundary(FIELD_BYTES_MAX));
                }
            }
            Token::Open(at) if depth == 2 && body[at] == b'[' => index = Some(0),
            Token::Open(at) if depth == item_depth + 1 => opened = at,
            Token::Close(at) if depth == item_depth + 1 => found(&field, &mut index, opened..at + 1),
            Token::Text(range) | Token::Word(range) if depth == item_depth => {
                found(&field, &mut index, range);
            }
            Token::Name(_) | Token::Open(_) | Token::Close(_) | Token::Text(_) | Token::Word(_) => {}
        }
    });
    walked.map_err(|_| malformed())?;
    result
}

/// The body with other texts in some ranges, which are in order.
pub(crate) fn edited(body: &[u8], edits: &[(Range<usize>, String)]) -> Vec<u8> {
    let mut edited = Vec::with_capacity(body.len() + edits.iter().map(|(_, text)| text.len()).sum::<usize>());
    let mut at = 0;
    for (range, text) in edits {
        edited.extend_from_slice(&body[at..range.start]);
        edited.extend_from_slice(text.as_bytes());
        at = range.end;
    }
    edited.extend_from_slice(&body[at..]);
    edited
}

/// Whether a key looks like the name of a field. Any other key is text.
pub(crate) fn is_name(key: &str) -> bool {
    key.len() <= 40 && key.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

pub(crate) fn malformed() -> BadRequest {
    BadRequest::NotJson { reason: "it is malformed, nested too deeply, or not UTF-8".to_owned() }
}

pub(crate) const FIELD_BYTES_MAX: usize = 64;
const NAMED_FIELDS: [&str; 22] = [
    "messages",
    "input",
    "texts",
    "prompt",
    "suffix",
    "negative_prompt",
    "system",
    "instructions",
    "tools",
    "functions",
    "response_format",
    "prediction",
    "chat_template_kwargs",
    "query",
    "documents",
    "text_1",
    "text_2",
    "user",
    "metadata",
    "stop",
    "prompt_cache_key",
    "safety_identifier",
];
