//! Finds the token usage in a response while it is forwarded.

use super::Meter;
use serde_json::Value;

/// Searches for `usage` in a response that arrives in parts. The response is not kept, since embeddings can have
/// megabytes.
///
/// The response is JSON, or server-sent events with JSON, whose framing has no quotes or brackets. The last `usage`
/// counts.
///
/// Only a field of the outermost object counts: an inner one may be text from the client, for example in the documents
/// that a rerank returns.
#[derive(Debug, Default)]
pub struct UsageSearch {
    depth: u32,
    /// Inside of a string; true after a backslash.
    string: Option<bool>,
    /// The beginning of the last string, long enough to compare it with the names of [`Field`].
    name: Vec<u8>,
    field: Option<Field>,
    /// The part of its value that has arrived.
    value: Vec<u8>,
    results: u64,
    pub meter: Meter,
    pub measures: Measures,
}

/// What a response says about audio and images.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Measures {
    /// From its `usage`, where they may be rounded.
    pub seconds: Option<f64>,
    pub duration: Option<f64>,
    pub size: Option<String>,
    /// The length of its longest complete `data`.
    pub results: u64,
    pub has_error: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Field {
    Usage,
    Duration,
    Size,
    Data,
    Error,
}

impl UsageSearch {
    pub fn new(meter: Meter) -> Self {
        Self { meter, ..Self::default() }
    }

    pub fn read(&mut self, part: &[u8]) {
        let mut rest = part;
        while let Some((&byte, after)) = rest.split_first() {
            // Skips long strings quickly, such as images.
            if self.string == Some(false) && !self.keeps_value() && self.name.len() > NAME_BYTES_MAX {
                let Some(at) = memchr::memchr2(b'"', b'\\', rest) else { return };
                if at > 0 {
                    rest = &rest[at..];
                    continue;
                }
            }
            self.step(byte);
            rest = after;
        }
    }

    fn step(&mut self, byte: u8) {
        if self.string.is_none() && self.depth == 1 && matches!(byte, b',' | b'}') {
            self.end_field();
        } else if self.keeps_value() {
            self.value.push(byte);
        }
        match (self.string, byte) {
            (Some(true), _) => self.string = Some(false),
            (Some(false), b'\\') => {
                self.string = Some(true);
                self.note(byte);
            }
            (Some(false), b'"') => self.string = None,
            (Some(false), _) => self.note(byte),
            (None, b'"') => {
                self.string = Some(false);
                self.name.clear();
            }
            (None, b':') if self.depth == 1 => {
                self.field = match &self.name[..] {
                    b"usage" => Some(Field::Usage),
                    b"duration" => Some(Field::Duration),
                    b"size" => Some(Field::Size),
                    b"data" => Some(Field::Data),
                    b"error" => Some(Field::Error),
                    _ => None,
                };
            }
            (None, b'{' | b'[') => {
                self.results += u64::from(self.depth == 2 && self.field == Some(Field::Data));
                self.depth = self.depth.saturating_add(1);
            }
            (None, b'}' | b']') => self.depth = self.depth.saturating_sub(1),
            _ => {}
        }
    }

    fn keeps_value(&self) -> bool {
        !matches!(self.field, None | Some(Field::Data)) && self.value.len() < VALUE_BYTES_MAX
    }

    fn end_field(&mut self) {
        let (json, measures) = (std::mem::take(&mut self.value), &mut self.measures);
        let Some(field) = self.field.take() else { return };
        let value: Value = serde_json::from_slice(&json).unwrap_or_default();
        let number =
            |it: &Value| it.as_f64().or_else(|| it.as_str()?.parse().ok()).filter(|it: &f64| *it > 0.0);
        match field {
            Field::Usage => {
                measures.seconds = number(&value["seconds"]).or(measures.seconds);
                if let (true, Ok(usage)) = (value.is_object(), serde_json::from_slice(&json)) {
                    self.meter.report((&usage, true), false);
                }
            }
            Field::Duration => measures.duration = number(&value),
            Field::Error => measures.has_error |= json.trim_ascii() != b"null",
            Field::Size => measures.size = value.as_str().map(str::to_owned),
            Field::Data => measures.results = measures.results.max(std::mem::take(&mut self.results)),
        }
    }

    fn note(&mut self, byte: u8) {
        if self.name.len() <= NAME_BYTES_MAX {
            self.name.push(byte);
        }
    }
}

const NAME_BYTES_MAX: usize = "duration".len();
/// Enough for a few numbers.
const VALUE_BYTES_MAX: usize = 4 << 10;

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn search(parts: &[&[u8]]) -> Option<(u64, u64)> {
        let mut search = UsageSearch::default();
        parts.iter().for_each(|part| search.read(part));
        let billed = search.meter.billed();
        (!search.meter.is_prompt_estimated()).then_some((billed.prompt, billed.completion))
    }

    #[test]
    fn usage_is_found_in_responses_of_real_servers() {
        for (response, expected) in [
            (
                r#"{"data":[{"embedding":[0.1,-2e3]}],"usage":{"prompt_tokens":8,"total_tokens":8}}"#,
                Some((8, 0)),
            ),
            (r#"{"usage": {"total_tokens": 56}, "results":[{"index":0}]}"#, Some((56, 0))),
            (
                r#"{"data":[{"b64_json":"aGk="}],"usage":{"input_tokens":5,"output_tokens":7,"total_tokens":12,"input_tokens_details":{"text_tokens":5}}}"#,
                Some((5, 7)),
            ),
            // The inner `usage` is text from the client.
            (
                r#"{"results":[{"document":{"usage":{"total_tokens":1}}}],"usage":{"total_tokens":9}}"#,
                Some((9, 0)),
            ),
            (
                r#"{"usage":{"total_tokens":9},"results":[{"document":{"usage":{"total_tokens":1}}}]}"#,
                Some((9, 0)),
            ),
            (r#"{"text":"\"usage\":{\"total_tokens\":1}","a":"usage","b":{"total_tokens":1}}"#, None),
            (r#"{"text":"hi","usage":{"type":"duration","seconds":9}}"#, None),
            (r#"{"usage":{"prompt_tokens":8}}"#, Some((8, 0))),
            (
                r#"{"usage":{"prompt_tokens":8,"input_tokens":8,"completion_tokens":2,"output_tokens":2}}"#,
                Some((8, 2)),
            ),
            (
                concat!(
                    "event: transcript.text.delta\ndata: {\"delta\":\"{\"}\n\n: beat\n\n",
                    "data: {\"text\":\"{\",\"usage\":{\"input_tokens\":14,\"output_tokens\":3}}\n\n",
                    "data: [DONE]\n\n"
                ),
                Some((14, 3)),
            ),
            (r#"{"usage":{"prompt_tokens":-1}}"#, None),
            (r#"{"usage":null,"data":[]}"#, None),
            ("}}]\"{usage", None),
        ] {
            assert_eq!(search(&[response.as_bytes()]), expected, "{response}");
        }
    }

    proptest! {
        /// Finds what a JSON parser would, wherever the response is cut and whatever strings are in it.
        #[test]
        fn result_matches_a_json_parser(
            text in ".{0,40}", key in "(usage|u|usages)", tokens in 1..1_000_000_u32, cut in any::<prop::sample::Index>()
        ) {
            let response = serde_json::json!({ "a": [text, { "usage": { "total_tokens": 1 } }], key: { "total_tokens": tokens } });
            let expected = response.get("usage").map(|_| (u64::from(tokens), 0));
            let bytes = response.to_string().into_bytes();
            let (head, tail) = bytes.split_at(cut.index(bytes.len()));
            prop_assert_eq!(search(&[head, tail]), expected);
        }

        #[test]
        fn nothing_panics(parts in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..50), 0..9)) {
            search(&parts.iter().map(Vec::as_slice).collect::<Vec<_>>());
        }
    }
}
