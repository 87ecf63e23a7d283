//! The lines of an input file, and those of its results.

use openai::ErrorObject;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// Splits a file into the lines that are not blank.
#[derive(Debug, Default)]
pub struct Splitter {
    unread: Vec<u8>,
    /// Where the next line begins, and how far it is known not to end.
    begin: usize,
    scanned: usize,
    number: u64,
    is_too_long: bool,
    /// For a file of results, whose lines were bounded when they were written.
    is_unbounded: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Line<'a> {
    /// As an editor counts.
    pub number: u64,
    /// `None` if it is too long.
    pub text: Option<&'a [u8]>,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Request {
    pub custom_id: String,
    pub model: String,
    pub body: Vec<u8>,
}

/// Why a batch has failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fault {
    pub code: String,
    pub message: String,
    pub param: Option<String>,
    pub line: Option<u64>,
}

/// Checks all lines before any of them runs.
#[derive(Debug, Default)]
pub struct Validation {
    ids: BTreeSet<String>,
    faults: Vec<Fault>,
    lines: u32,
    models: Vec<(String, u64)>,
}

/// A file whose lines are all well formed.
#[derive(Debug, PartialEq, Eq)]
pub struct Valid {
    pub lines: u32,
    /// Each with the first line that names it.
    pub models: Vec<(String, u64)>,
}

/// Why lines get a result without having run: a code and its message.
pub type Reason = (&'static str, &'static str);

impl Splitter {
    pub fn unbounded() -> Self {
        Self { is_unbounded: true, ..Self::default() }
    }

    /// The bytes that are not part of a returned line yet.
    pub fn unread_bytes(&self) -> usize {
        self.unread.len() - self.begin
    }

    /// Frees them. Returns how many there were, since they have to be pushed again.
    pub fn rewind(&mut self) -> usize {
        let bytes = self.unread_bytes();
        self.unread = Vec::new();
        self.begin = 0;
        self.scanned = 0;
        bytes
    }

    pub fn push(&mut self, bytes: &[u8]) {
        self.unread.drain(..self.begin);
        self.scanned -= std::mem::take(&mut self.begin);
        self.unread.extend_from_slice(bytes);
    }

    /// Ends the last line, which may lack its line break.
    pub fn finish(&mut self) {
        self.push(b"\n");
    }

    /// `None` if it needs more bytes.
    pub fn next_line(&mut self) -> Option<Line<'_>> {
        loop {
            let Some(at) = memchr::memchr(b'\n', &self.unread[self.scanned..]) else {
                if self.unread_bytes() > LINE_BYTES_MAX && !self.is_unbounded {
                    (self.unread, self.begin, self.is_too_long) = (Vec::new(), 0, true);
                }
                self.scanned = self.unread.len();
                return None;
            };
            let (mut begin, end) = (self.begin, self.scanned + at);
            (self.begin, self.scanned, self.number) = (end + 1, end + 1, self.number + 1);
            // Files that were joined have one at the start of each.
            begin += if self.unread[begin..end].starts_with(BOM) { BOM.len() } else { 0 };
            let is_too_long =
                std::mem::take(&mut self.is_too_long) || end - begin > LINE_BYTES_MAX && !self.is_unbounded;
            if is_too_long || !self.unread[begin..end].trim_ascii().is_empty() {
                return Some(Line {
                    number: self.number,
                    text: (!is_too_long).then(|| &self.unread[begin..end]),
                });
            }
        }
    }
}

impl Line<'_> {
    pub fn parse(&self, endpoint: &str) -> Result<Request, Fault> {
        #[derive(Deserialize)]
        #[serde(expecting = "an object")]
        struct Wire<'a> {
            custom_id: Option<String>,
            method: Option<String>,
            url: Option<String>,
            #[serde(borrow)]
            body: Option<&'a RawValue>,
        }
        #[derive(Deserialize)]
        #[serde(expecting = "an object")]
        struct Body {
            model: Option<String>,
            stream: Option<bool>,
        }
        let text =
            self.text.ok_or_else(|| self.fault("line_too_long", None, "the line is longer than 32 MiB"))?;
        if matches!(text, [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0, ..] | [_, 0, ..]) {
            return Err(self.fault(NOT_JSON, None, "the file is in UTF-16; save it as UTF-8"));
        }
        // serde would also read the fields from a list.
        if !text.trim_ascii_start().starts_with(b"{") {
            return Err(self.fault(NOT_JSON, None, "each line must be one whole JSON object"));
        }
        let unreadable = |bad: openai::BadRequest| {
            let ErrorObject { message, param, .. } = bad.to_error();
            let message = message.replacen("the body", "the line", 1).replace("line 1 column", "column");
            self.fault(NOT_JSON, param.as_deref(), &message)
        };
        let wire: Wire<'_> = openai::error::parse(text).map_err(unreadable)?;
        let missing = |param| {
            self.fault("missing_required_parameter", Some(param), &format!("the field {param} is required"))
        };
        let (custom_id, json) = (
            wire.custom_id.ok_or_else(|| missing("custom_id"))?,
            wire.body.ok_or_else(|| missing("body"))?.get(),
        );
        if !json.starts_with('{') {
            return Err(self.fault(NOT_JSON, Some("body"), "body must be an object"));
        }
        let body: Body = openai::error::parse(json.as_bytes()).map_err(unreadable)?;
        for (holds, code, param, message) in [
            (
                (1..=ID_BYTES_MAX).contains(&custom_id.len()),
                "invalid_value",
                "custom_id",
                "custom_id must be 1 to 512 bytes long",
            ),
            (wire.method.as_deref() == Some("POST"), "invalid_method", "method", "method must be POST"),
            (
                wire.url.as_deref() == Some(endpoint),
                "mismatched_url",
                "url",
                "url must be the endpoint of the batch",
            ),
            (body.stream != Some(true), "invalid_value", "body.stream", "the lines of a batch cannot stream"),
        ] {
            holds.then_some(()).ok_or_else(|| self.fault(code, Some(param), message))?;
        }
        Ok(Request { custom_id, model: body.model.ok_or_else(|| missing("body.model"))?, body: json.into() })
    }

    fn fault(&self, code: &str, param: Option<&str>, message: &str) -> Fault {
        let short = |text: &str| text.chars().take(SHOWN_CHARS_MAX).collect();
        Fault {
            code: code.to_owned(),
            message: short(message),
            param: param.map(short),
            line: Some(self.number),
        }
    }
}

impl Validation {
    /// Returns whether further lines are of interest.
    pub fn add(&mut self, line: &Line<'_>, endpoint: &str) -> bool {
        self.lines += 1;
        let fault = match line.parse(endpoint) {
            _ if self.lines > LINES_MAX => {
                Some(line.fault("too_many_lines", None, "a batch has at most 50,000 lines"))
            }
            Ok(Request { custom_id, model, .. }) => {
                let model = String::from_iter(model.chars().take(SHOWN_CHARS_MAX));
                let is_new = self.models.iter().all(|(known, _)| *known != model);
                if !self.ids.insert(custom_id) {
                    Some(line.fault(
                        "duplicate_custom_id",
                        Some("custom_id"),
                        "an earlier line has this custom_id",
                    ))
                } else if is_new && self.models.len() == MODELS_MAX {
                    Some(line.fault(
                        "invalid_value",
                        Some("body.model"),
                        "a batch names at most 1,000 models",
                    ))
                } else {
                    self.models.extend(is_new.then_some((model, line.number)));
                    None
                }
            }
            Err(fault) => Some(fault),
        };
        self.faults.extend(fault);
        self.faults.len() < FAULTS_MAX && self.lines <= LINES_MAX
    }

    pub fn finish(self) -> Result<Valid, Vec<Fault>> {
        let empty = || {
            vec![Fault {
                code: "empty_file".to_owned(),
                message: "the file has no lines".to_owned(),
                param: None,
                line: None,
            }]
        };
        match self {
            Self { lines: 0, .. } => Err(empty()),
            Self { faults, .. } if !faults.is_empty() => Err(faults),
            Self { lines, models, .. } => Ok(Valid { lines, models }),
        }
    }
}

/// The result of a line that has run. `version` is that of the model which has responded.
pub fn response(
    custom_id: &str,
    request_id: &str,
    status: u16,
    version: Option<&str>,
    body: &[u8],
) -> Vec<u8> {
    let is_json = std::str::from_utf8(body).is_ok_and(|json| serde_json::from_str::<&RawValue>(json).is_ok());
    let text = (!is_json).then(|| json!(String::from_utf8_lossy(body)).to_string());
    let (custom_id, version) = (json!(custom_id), json!(version));
    let head = format!(
        r#"{{"id":"batch_req_{request_id}","custom_id":{custom_id},"response":{{"status_code":{status},"request_id":"{request_id}","rhumb_version":{version},"body":"#
    );
    let mut line = Vec::with_capacity(head.len() + body.len() + END.len());
    push_on_one_line(&mut line, head.as_bytes());
    push_on_one_line(&mut line, text.as_ref().map_or(body, String::as_bytes));
    line.extend(END);
    line
}

/// The result of one that has not.
pub fn unrun(custom_id: &str, id: &str, (code, message): (&str, &str)) -> Vec<u8> {
    let error = json!({"code": code, "message": message});
    let json = json!({"id": format!("batch_req_{id}"), "custom_id": custom_id, "response": Value::Null, "error": error});
    let mut line = Vec::new();
    push_on_one_line(&mut line, json.to_string().as_bytes());
    line.push(b'\n');
    line
}

/// The reasoning tokens that a chat or a response reports.
pub fn reasoning_tokens(body: &[u8]) -> u64 {
    #[derive(Deserialize)]
    struct Body {
        usage: Value,
    }
    if memchr::memmem::find(body, b"\"reasoning_tokens\"").is_none() {
        return 0;
    }
    let usage = serde_json::from_slice::<Body>(body).map(|body| body.usage).unwrap_or_default();
    let count = |details| usage[details]["reasoning_tokens"].as_u64();
    count("completion_tokens_details").or_else(|| count("output_tokens_details")).unwrap_or(0)
}

/// Adds JSON without anything at which a client splits lines. A line break there is only ever space between its parts.
/// Python's `splitlines` also splits at three characters that can only be in its strings.
pub(crate) fn push_on_one_line(line: &mut Vec<u8>, mut json: &[u8]) {
    while let Some(at) = json.iter().position(|byte| matches!(byte, b'\n' | b'\r' | 0xc2 | 0xe2)) {
        line.extend_from_slice(&json[..at]);
        let (instead, rest): (&[u8], _) = match &json[at..] {
            [b'\n' | b'\r', rest @ ..] => (b"", rest),
            [0xc2, 0x85, rest @ ..] => (b"\\u0085", rest),
            [0xe2, 0x80, 0xa8, rest @ ..] => (b"\\u2028", rest),
            [0xe2, 0x80, 0xa9, rest @ ..] => (b"\\u2029", rest),
            other => other.split_at(1),
        };
        line.extend_from_slice(instead);
        json = rest;
    }
    line.extend_from_slice(json);
}

pub const CANCELLED: Reason = ("batch_cancelled", "the batch was cancelled before this line had a result");
pub const EXPIRED: Reason = ("batch_expired", "this line could not run within the completion window");
const END: &[u8] = b"},\"error\":null}\n";
const MODELS_MAX: usize = 1_000;
const NOT_JSON: &str = "invalid_json_line";
const BOM: &[u8] = b"\xef\xbb\xbf";
/// The largest body of any request.
pub const LINE_BYTES_MAX: usize = 32 << 20;
const LINES_MAX: u32 = 50_000;
pub const FAULTS_MAX: usize = 100;
const ID_BYTES_MAX: usize = 512;
const SHOWN_CHARS_MAX: usize = 256;
