//! Counts the tokens of answers from servers without an agent.
//!
//! The numbers come from the answer's `usage` if there is one, or else from its token ids. Without both, each chunk with
//! text counts as one token.

use crate::response::lenient::{Field, Object};
use crate::response::stream::StreamError;
use memchr::memchr2;
use serde::Deserialize;
use serde::de::{Deserializer, IgnoredAny, MapAccess, Visitor};
use serde_json::Value;
use serde_json::value::RawValue;
use std::fmt;
use std::ops::Range;
use std::time::Duration;

/// The tokens of an answer so far.
#[derive(Debug)]
pub(crate) struct Counted {
    pub(crate) prompt_tokens: u64,
    pub(crate) cached_tokens: u64,
    pub(crate) completion_tokens: u64,
    /// Whether the server has counted the prompt and the answer.
    has_prompt: bool,
    has_completion: bool,
    pattern: Pattern,
}

/// The last chunk with a single piece of text. Most chunks of a stream differ only in that text, and need not be parsed
/// if they match.
#[derive(Debug, Default)]
struct Pattern {
    chunk: Vec<u8>,
    /// The range of the text between its quotes.
    text: Range<usize>,
}

/// The meaning of a response's status.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Head {
    /// The answer follows.
    Answer,
    /// The server has no capacity. Another may have some.
    NoRoom,
    /// The server does not have the path or the model. Another may have it.
    NotHere,
    /// The server refuses the request itself. Others would refuse it too.
    Refusal,
    /// The server failed or rejected this edge. The request is not at fault.
    Fault,
}

impl Head {
    pub(crate) fn of(status: u16) -> Self {
        match status {
            200 => Self::Answer,
            429 | 503 => Self::NoRoom,
            // Not a fault: otherwise requests for a missing model could open the server's circuit breaker for all
            // clients.
            404 | 405 => Self::NotHere,
            // These concern this edge's account, not the client's, or the server's own state. TGI answers 424 when its
            // model has failed.
            401..=403 | 407..=409 | 424 | 425 => Self::Fault,
            400..500 => Self::Refusal,
            _ => Self::Fault,
        }
    }
}

/// Reads `retry-after` in seconds, or OpenAI's header in milliseconds. Dates are ignored, because clocks differ.
pub(crate) fn retry_after(seconds: Option<&str>, millis: Option<&str>) -> Option<Duration> {
    let millis = millis.and_then(|millis| millis.trim().parse().ok()).map(Duration::from_millis);
    let wait = millis.or_else(|| seconds?.trim().parse().ok().map(Duration::from_secs))?;
    // No limit lasts longer than a month, and any clock can add that.
    Some(wait.min(Duration::from_secs(31 * 24 * 3600)))
}

impl Counted {
    /// Uses an estimate of the prompt's length until the server reports it.
    pub(crate) fn new(prompt_tokens: u64) -> Self {
        Self {
            prompt_tokens,
            cached_tokens: 0,
            completion_tokens: 0,
            has_prompt: false,
            has_completion: false,
            pattern: Pattern::default(),
        }
    }

    /// The tokens of the prompt, if the server has reported them.
    pub(crate) fn reported_prompt(&self) -> Option<u64> {
        self.has_prompt.then_some(self.prompt_tokens)
    }

    /// Whether the server has counted the tokens of the answer.
    pub(crate) fn is_exact(&self) -> bool {
        self.has_completion
    }

    /// Takes the numbers of token ids that the server has sent so far.
    pub(crate) fn ids(&mut self, prompt: Option<u64>, completion: Option<u64>) {
        if let (Some(prompt), false) = (prompt, self.has_prompt) {
            (self.has_prompt, self.prompt_tokens) = (true, prompt);
        }
        if let Some(completion) = completion {
            (self.has_completion, self.completion_tokens) = (true, completion.max(self.completion_tokens));
        }
    }

    /// Counts one chunk of a stream. Returns whether it has content: a chunk that only opens the answer does not show
    /// that the engine is generating.
    pub(crate) fn chunk(&mut self, data: &[u8]) -> Result<bool, StreamError> {
        if self.pattern.fits(data) {
            self.completion_tokens += u64::from(!self.has_completion);
            return Ok(true);
        }
        // Checking UTF-8 once is faster than letting serde_json check each string.
        let json = std::str::from_utf8(data);
        let chunk = match json {
            Ok(json) => serde_json::from_str(json),
            // Some servers send incomplete characters in fields that are not read here.
            Err(_) => serde_json::from_slice(data),
        };
        let chunk: Chunk<'_> = chunk.map_err(|_| StreamError::WrongFormat)?;
        if !chunk.error.is_empty() {
            return Err(in_band(data));
        }
        let is_chunk = !chunk.id.is_empty() || !chunk.object.is_empty() || chunk.usage.0.is_some();
        // The last chunk of some servers has only the usage.
        let choices = chunk.choices.or(is_chunk.then(Vec::new)).ok_or(StreamError::WrongFormat)?;
        let with_content = choices.iter().filter(|choice| choice.has_content()).count();
        if !self.has_completion {
            self.completion_tokens += with_content as u64;
        }
        if let (Ok(json), [choice], None) = (json, &choices[..], &chunk.usage.0)
            && let Some(text) = choice.text()
        {
            self.pattern.learn(json, text);
        }
        self.record_usage(chunk.usage.0.as_ref());
        Ok(with_content > 0 || choices.iter().any(|choice| !choice.finish_reason.is_empty()))
    }

    /// Counts a whole answer.
    pub(crate) fn whole(&mut self, body: &[u8]) -> Result<(), StreamError> {
        let answer: Whole = serde_json::from_slice(body).map_err(|_| StreamError::WrongFormat)?;
        if !answer.error.is_empty() {
            return Err(in_band(body));
        }
        self.record_usage(answer.usage.0.as_ref());
        Ok(())
    }

    fn record_usage(&mut self, usage: Option<&Usage>) {
        let Some(usage) = usage else { return };
        // Some servers send a running total with every chunk, so this replaces the numbers.
        if let Some(prompt) = usage.prompt() {
            (self.has_prompt, self.prompt_tokens) = (true, prompt);
        }
        if let Some(completion) = usage.completion() {
            (self.has_completion, self.completion_tokens) = (true, completion);
        }
        self.cached_tokens = usage.cached().min(self.prompt_tokens);
    }
}

/// What an error says that comes in an answer with status 200. The servers know the status only then, and write it into
/// the error.
fn in_band(data: &[u8]) -> StreamError {
    let error = serde_json::from_slice::<Value>(data).unwrap_or_default()["error"].take();
    let number = |value: &Value| value.as_u64().or_else(|| value.as_str()?.parse().ok());
    let status = [&error["code"], &error["status"]].into_iter().find_map(number);
    let is_request = matches!(error["type"].as_str(), Some("invalid_request_error" | "BadRequestError"));
    let status =
        status.and_then(|status| u16::try_from(status).ok()).unwrap_or(if is_request { 400 } else { 500 });
    match Head::of(status) {
        Head::Refusal => StreamError::Refused { status, body: data.to_vec() },
        Head::NoRoom | Head::NotHere => StreamError::NotServed(status),
        Head::Answer | Head::Fault => StreamError::EngineError,
    }
}

impl Pattern {
    /// Whether a chunk differs from the pattern only in its text, and has some.
    fn fits(&self, data: &[u8]) -> bool {
        let (before, after) = (&self.chunk[..self.text.start], &self.chunk[self.text.end..]);
        let text = data.strip_prefix(before).and_then(|rest| rest.strip_suffix(after));
        text.is_some_and(|text| !text.is_empty() && !self.chunk.is_empty() && is_plain(text))
    }

    /// Makes a chunk the pattern if its text is plain. `value` must be a part of `json`.
    fn learn(&mut self, json: &str, value: &RawValue) {
        let Some(text) = value.get().strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) else {
            return;
        };
        if text.is_empty() || json.len() > PATTERN_BYTES_MAX || !is_plain(text.as_bytes()) {
            return;
        }
        // `text` is borrowed from `json`, so the difference is its offset.
        let begin = text.as_ptr() as usize - json.as_ptr() as usize;
        self.text = begin..begin + text.len();
        self.chunk.clear();
        self.chunk.extend_from_slice(json.as_bytes());
    }
}

/// Whether the bytes between the quotes of a JSON string are its text, without escapes.
fn is_plain(text: &[u8]) -> bool {
    memchr2(b'"', b'\\', text).is_none()
        && text.iter().all(|byte| *byte >= b' ')
        && std::str::from_utf8(text).is_ok()
}

#[derive(Deserialize)]
struct Chunk<'a> {
    #[serde(borrow)]
    choices: Option<Vec<Choice<'a>>>,
    #[serde(default)]
    usage: Object<Usage>,
    #[serde(default)]
    error: Field,
    #[serde(default)]
    id: Field,
    #[serde(default)]
    object: Field,
}

#[derive(Deserialize)]
struct Whole {
    #[serde(default)]
    usage: Object<Usage>,
    #[serde(default)]
    error: Field,
}

#[derive(Deserialize)]
struct Choice<'a> {
    #[serde(borrow)]
    delta: Option<Delta<'a>>,
    #[serde(borrow)]
    text: Option<&'a RawValue>,
    #[serde(default)]
    finish_reason: Field,
}

/// A piece of an answer.
#[derive(Default)]
struct Delta<'a> {
    content: Option<&'a RawValue>,
    /// It has other content, such as thoughts, tool calls, sound or pictures.
    has_more: bool,
}

#[derive(Deserialize)]
#[serde(field_identifier, rename_all = "lowercase")]
enum DeltaKey {
    Role,
    Content,
    #[serde(other)]
    Other,
}

impl<'de: 'a, 'a> Deserialize<'de> for Delta<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(DeltaVisitor)
    }
}

struct DeltaVisitor;

impl<'de> Visitor<'de> for DeltaVisitor {
    type Value = Delta<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a piece of an answer")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Delta<'de>, A::Error> {
        let mut delta = Delta::default();
        while let Some(key) = map.next_key()? {
            match key {
                DeltaKey::Role => drop(map.next_value::<IgnoredAny>()?),
                DeltaKey::Content => delta.content = map.next_value()?,
                // New kinds of content get new fields, and an answer of a new kind must not wait for its end.
                DeltaKey::Other => delta.has_more |= !map.next_value::<Field>()?.is_empty(),
            }
        }
        Ok(delta)
    }
}

impl<'a> Choice<'a> {
    /// The text of a single piece.
    fn text(&self) -> Option<&'a RawValue> {
        self.text.or_else(|| self.delta.as_ref()?.content)
    }

    fn has_content(&self) -> bool {
        let is_non_empty =
            |value: &RawValue| serde_json::from_str(value.get()).is_ok_and(|field: Field| !field.is_empty());
        let delta = self.delta.as_ref();
        let texts = [self.text, delta.and_then(|delta| delta.content)];
        texts.into_iter().flatten().any(is_non_empty) || delta.is_some_and(|delta| delta.has_more)
    }
}

#[derive(Deserialize)]
struct Usage {
    #[serde(default)]
    prompt_tokens: Field,
    /// Absent for embeddings.
    #[serde(default)]
    completion_tokens: Field,
    #[serde(default)]
    total_tokens: Field,
    #[serde(default)]
    prompt_tokens_details: Object<Details>,
    #[serde(default)]
    completion_tokens_details: Object<Details>,
}

#[derive(Deserialize)]
struct Details {
    #[serde(default)]
    cached_tokens: Field,
    #[serde(default)]
    reasoning_tokens: Field,
}

impl Usage {
    /// The tokens of the prompt. None has zero, so that means that they were not counted.
    fn prompt(&self) -> Option<u64> {
        self.prompt_tokens.count().filter(|tokens| *tokens > 0)
    }

    /// The tokens of the answer. Zero means the same, because an answer without any content costs nothing anyway.
    fn completion(&self) -> Option<u64> {
        let completion = self.completion_tokens.count()?;
        let details = self.completion_tokens_details.0.as_ref();
        let reasoning = details.and_then(|details| details.reasoning_tokens.count()).unwrap_or(0);
        // Some providers count thoughts beside the answer, and charge for them. The total tells which ones.
        let with_reasoning = completion + reasoning;
        let is_beside = self.total_tokens.count() == Some(self.prompt().unwrap_or(0) + with_reasoning);
        Some(if is_beside { with_reasoning } else { completion }).filter(|tokens| *tokens > 0)
    }

    fn cached(&self) -> u64 {
        self.prompt_tokens_details.0.as_ref().and_then(|details| details.cached_tokens.count()).unwrap_or(0)
    }
}

/// Enough for a chunk of one token. Longer chunks are rare, and are always parsed.
const PATTERN_BYTES_MAX: usize = 1024;

#[cfg(test)]
mod tests {
    use super::*;

    fn count(chunks: &[&str]) -> (Vec<bool>, (u64, u64)) {
        let mut counted = Counted::new(100);
        let says = chunks.iter().map(|chunk| counted.chunk(chunk.as_bytes()).unwrap()).collect();
        (says, (counted.prompt_tokens, counted.completion_tokens))
    }

    #[test]
    fn a_chunk_counts_if_it_has_content() {
        let opening =
            r#"{"choices":[{"index":0,"delta":{"role":"assistant","content":""},"finish_reason":null}]}"#;
        let text = r#"{"choices":[{"index":0,"delta":{"content":"hi"}}],"usage":null}"#;
        let thought = r#"{"choices":[{"index":0,"delta":{"reasoning_content":"hm"}}]}"#;
        let call = r#"{"choices":[{"index":0,"delta":{"content":null,"tool_calls":[{"index":0}]}}]}"#;
        let end = r#"{"choices":[{"index":0,"delta":{},"finish_reason":"stop"}]}"#;
        let completion = r#"{"choices":[{"index":0,"text":"a"},{"index":1,"text":"b"}]}"#;
        let sound = r#"{"choices":[{"index":0,"delta":{"audio":{"data":"AAAA"}}}]}"#;
        let chunks = [opening, text, thought, call, completion, sound, end];
        assert_eq!(count(&chunks), (vec![false, true, true, true, true, true, true], (100, 6)));
        let filters = r#"{"choices":[],"prompt_filter_results":[{"prompt_index":0}]}"#;
        assert_eq!(count(&[filters]).0, [false], "the server may still fail before its first token");
    }

    #[test]
    fn a_chunk_that_matches_the_pattern_counts_as_if_it_were_parsed() {
        let seed = fastrand::u64(..);
        let mut rng = fastrand::Rng::with_seed(seed);
        let before = [
            r#"{"id":"c","choices":[{"index":0,"delta":{"content":" word"},"finish_reason":null}],"usage":null}"#,
            r#"{"choices":[{"index":0,"text":"é","logprobs":{"tokens":["x"]}}],"created":7}"#,
            r#"{"choices":[{"delta":{"content":"a","tool_calls":[]},"finish_reason":"stop"}]}"#,
        ];
        let pieces = [
            "\"",
            "\\",
            "\n",
            "é",
            "",
            "word",
            "{",
            "}",
            ",",
            "[]",
            "null",
            "\"usage\":{\"prompt_tokens\":1},",
        ];
        let mut fitted = 0;
        for round in 0..20_000 {
            let before = *rng.choice(&before).unwrap();
            let place = |rng: &mut fastrand::Rng| rng.usize(..=before.len());
            let (from, to) = if rng.bool() {
                let text = before.find([' ', 'é', 'a']).unwrap();
                (text, text + before[text..].find('"').unwrap())
            } else {
                let (one, other) = (place(&mut rng), place(&mut rng));
                (one.min(other), (one.min(other) + 2).min(one.max(other)))
            };
            let piece = rng.choice(&pieces).unwrap().as_bytes();
            let changed = [&before.as_bytes()[..from], piece, &before.as_bytes()[to..]].concat();
            let (mut alone, mut after) = (Counted::new(0), Counted::new(0));
            after.chunk(before.as_bytes()).unwrap();
            fitted += u32::from(after.pattern.fits(&changed));
            after.completion_tokens = 0;
            let counts = |counted: &mut Counted| {
                let says = counted.chunk(&changed).map_err(|error| error.to_string());
                (says, counted.completion_tokens, counted.prompt_tokens, counted.has_completion)
            };
            let chunk = String::from_utf8_lossy(&changed);
            assert_eq!(counts(&mut after), counts(&mut alone), "seed {seed}, round {round}: {chunk}");
        }
        assert!(fitted > 1_000, "seed {seed}: {fitted}");
    }

    #[test]
    fn reported_usage_replaces_counted_tokens() {
        let text = r#"{"choices":[{"delta":{"content":"a b c"}}]}"#;
        let usage = r#"{"choices":[],"usage":{"prompt_tokens":7,"completion_tokens":3,"total_tokens":10}}"#;
        assert_eq!(count(&[text, usage]).1, (7, 3));
        let running = r#"{"choices":[{"delta":{"content":"a b c"}}],"usage":{"prompt_tokens":7,"completion_tokens":3}}"#;
        assert_eq!(count(&[running, running]).1, (7, 3), "a running total is not added up");
        let mut counted = Counted::new(0);
        counted
            .whole(br#"{"id":"x","choices":[{}],"usage":{"prompt_tokens":5,"completion_tokens":2}}"#)
            .unwrap();
        assert_eq!((counted.prompt_tokens, counted.completion_tokens), (5, 2));
    }

    #[test]
    fn answer_stays_valid_whatever_its_usage_is() {
        let counted = |usage: &str| {
            let mut whole = Counted::new(100);
            whole.whole(format!(r#"{{"choices":[{{}}],"usage":{usage}}}"#).as_bytes()).unwrap();
            let text = r#"{"choices":[{"delta":{"content":"a"}}]}"#.to_owned();
            let last = format!(r#"{{"object":"chat.completion.chunk","usage":{usage}}}"#);
            let mut stream = Counted::new(100);
            for chunk in [&text, &text, &last] {
                stream.chunk(chunk.as_bytes()).unwrap();
            }
            [whole, stream].map(|counted| (counted.prompt_tokens, counted.completion_tokens))
        };
        for (usage, expected) in [
            (r#"{"prompt_tokens":7.0,"completion_tokens":3.0,"prompt_tokens_details":[]}"#, [(7, 3); 2]),
            (r#"{"prompt_tokens":7,"completion_tokens":null}"#, [(7, 0), (7, 2)]),
            (r#"{"prompt_tokens":0,"completion_tokens":0,"total_tokens":0}"#, [(100, 0), (100, 2)]),
            (r#"{"prompt_tokens":-1,"completion_tokens":"many"}"#, [(100, 0), (100, 2)]),
            ("7", [(100, 0), (100, 2)]),
            (
                r#"{"prompt_tokens":10,"completion_tokens":4,"total_tokens":19,"completion_tokens_details":{"reasoning_tokens":5}}"#,
                [(10, 9); 2],
            ),
            (
                r#"{"prompt_tokens":10,"completion_tokens":9,"total_tokens":19,"completion_tokens_details":{"reasoning_tokens":5}}"#,
                [(10, 9); 2],
            ),
        ] {
            assert_eq!(counted(usage), expected, "{usage}");
        }
    }

    #[test]
    fn error_in_an_answer_says_whose_fault_it_is() {
        let read = |error: &str| {
            let data = format!(r#"{{"error":{error}}}"#);
            (Counted::new(0).chunk(data.as_bytes()).unwrap_err(), data)
        };
        for refusal in [r#"{"message":"too long","code":400}"#, r#"{"type":"BadRequestError","code":null}"#] {
            let (error, data) = read(refusal);
            assert!(matches!(error, StreamError::Refused { status: 400, body } if body == data.as_bytes()));
        }
        assert!(matches!(read(r#"{"code":"429"}"#).0, StreamError::NotServed(429)));
        for fault in [r#"{"message":"out of memory","code":500}"#, r#""out of memory""#, r#"{"code":401}"#] {
            assert!(matches!(read(fault).0, StreamError::EngineError), "{fault}");
        }
    }

    #[test]
    fn invalid_chunks_and_errors_end_the_answer() {
        let mut counted = Counted::new(0);
        for garbage in ["", "<html>", "[]", "{}", r#"{"choices":1}"#, r#"{"choices":[{"delta":7}]}"#] {
            assert!(matches!(counted.chunk(garbage.as_bytes()), Err(StreamError::WrongFormat)), "{garbage}");
        }
        let error = br#"{"error":{"message":"out of memory"}}"#;
        assert!(matches!(counted.chunk(error), Err(StreamError::EngineError)));
        assert!(matches!(counted.whole(error), Err(StreamError::EngineError)));
        assert!(matches!(counted.whole(b"<html>"), Err(StreamError::WrongFormat)));
    }

    #[test]
    fn retry_after_is_read_in_seconds_or_milliseconds() {
        assert_eq!(retry_after(Some(" 2 "), None), Some(Duration::from_secs(2)));
        assert_eq!(retry_after(Some("2"), Some("1500")), Some(Duration::from_millis(1500)));
        assert_eq!(retry_after(Some("Fri, 20 Nov 2026 21:00:00 GMT"), None), None);
    }
}
