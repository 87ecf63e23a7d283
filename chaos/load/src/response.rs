//! Reads responses of servers, event by event, and decides their result. Pure.

use crate::record::{Outcome, Received};
use openai::sse::{DONE, Framer};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;
use std::time::Duration;

/// A stream so far.
#[derive(Debug, Default)]
pub struct Stream {
    framer: Framer,
    last_text: Option<Duration>,
    /// The server has reported usage, whose numbers replace our count.
    usage_came: bool,
}

/// What a piece of a stream means for the whole stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    GoOn,
    /// `[DONE]` came, after some text.
    Served,
    /// It ended early, with this code.
    Ended(String),
}

#[derive(Deserialize)]
struct Event {
    #[serde(default)]
    choices: Option<Vec<Choice>>,
    usage: Option<Usage>,
    error: Option<ServerError>,
    /// Old versions of vLLM send `error` here and the details alongside it.
    object: Option<String>,
}

/// Servers leave out what they do not count.
#[derive(Deserialize)]
struct Usage {
    prompt_tokens: Option<u64>,
    completion_tokens: Option<u64>,
}

#[derive(Deserialize)]
struct Choice {
    delta: Option<Message>,
    message: Option<Message>,
    text: Option<String>,
    finish_reason: Option<String>,
}

/// Complete or partial. Reasoning models stream their thoughts under one of two names.
#[derive(Deserialize)]
struct Message {
    content: Option<String>,
    reasoning_content: Option<String>,
    reasoning: Option<String>,
    tool_calls: Option<Vec<IgnoredAny>>,
}

#[derive(Deserialize)]
struct ServerError {
    /// Text from OpenAI, a number from vLLM.
    code: Option<Value>,
    #[serde(rename = "type")]
    kind: Option<String>,
}

#[derive(Deserialize)]
struct Whole {
    choices: Vec<Choice>,
    usage: Option<Usage>,
}

#[derive(Deserialize)]
struct Refused {
    error: ServerError,
}

/// An event of the Responses API.
#[derive(Deserialize)]
struct TurnEvent {
    #[serde(rename = "type")]
    kind: String,
    delta: Option<String>,
    response: Option<TurnResponse>,
    /// Only an error that has one rejects the turn; any other breaks it.
    status: Option<u16>,
    error: Option<ServerError>,
    code: Option<String>,
}

#[derive(Deserialize)]
struct TurnResponse {
    id: Option<String>,
    usage: Option<TurnUsage>,
    error: Option<ServerError>,
}

#[derive(Deserialize)]
struct TurnUsage {
    input_tokens: Option<u64>,
    output_tokens: Option<u64>,
}

impl Stream {
    /// `now` counts from the start of the run.
    pub fn read(&mut self, bytes: &[u8], seen: &mut Received, now: Duration) -> Step {
        if self.framer.push(bytes).is_err() {
            return Step::Ended("event_too_long".to_owned());
        }
        while let Some(event) = self.framer.next_event() {
            let Some(data) = event.data else { continue };
            if data == DONE {
                return match seen.first_token {
                    Some(_) => Step::Served,
                    None => Step::Ended("empty".to_owned()),
                };
            }
            let Ok(event) = serde_json::from_slice::<Event>(data) else {
                return Step::Ended("bad_event".to_owned());
            };
            if let Some(error) = &event.error {
                return Step::Ended(error.code());
            }
            if event.object.as_deref() == Some("error") {
                return Step::Ended("error".to_owned());
            }
            if let Some(usage) = event.usage {
                self.usage_came |= usage.completion_tokens.is_some();
                usage.note(seen);
            }
            let choices = event.choices.unwrap_or_default();
            if choices.iter().any(Choice::has_text) {
                self.count_text(seen, now);
                let texts = choices.iter().filter_map(|it| it.delta.as_ref()?.content.as_deref());
                seen.text_hash = texts.flat_map(str::bytes).fold(seen.text_hash, mix);
            }
            if let Some(code) = choices.iter().find_map(Choice::failure) {
                return Step::Ended(code);
            }
        }
        Step::GoOn
    }

    /// The same for a message on a WebSocket. Returns the result of the turn, once it has one.
    pub fn read_turn(&mut self, message: &[u8], seen: &mut Received, now: Duration) -> Option<Outcome> {
        let broke = |seen: &Received, code: &str| Some(Outcome::from_early_end(seen, Some(UPGRADED), code));
        let Ok(TurnEvent { kind, delta, response, status, mut error, code }) =
            serde_json::from_slice(message)
        else {
            return broke(seen, "bad_event");
        };
        if let Some(response) = response {
            seen.request_id = response.id.as_deref().map(word);
            if let Some(TurnUsage { input_tokens, output_tokens }) = response.usage {
                Usage { prompt_tokens: input_tokens, completion_tokens: output_tokens }.note(seen);
            }
            error = error.or(response.error);
        }
        if let Some(text) = delta.filter(|text| !text.is_empty()) {
            self.count_text(seen, now);
            seen.text_hash = text.bytes().fold(seen.text_hash, mix);
        }
        match kind.as_str() {
            // A response that reaches its number of tokens is incomplete.
            "response.completed" | "response.incomplete" if seen.first_token.is_some() => {
                Some(Outcome::Served)
            }
            "response.completed" | "response.incomplete" => broke(seen, "empty"),
            "response.failed" | "error" => {
                let code = error.map_or_else(|| word(&code.unwrap_or_default()), |error| error.code());
                match status.filter(|_| seen.first_token.is_none()) {
                    Some(status) => Some(Outcome::from_status(status, code)),
                    None => broke(seen, &code),
                }
            }
            _ => None,
        }
    }

    fn count_text(&mut self, seen: &mut Received, now: Duration) {
        if !self.usage_came {
            seen.output_tokens += 1;
        }
        seen.first_token.get_or_insert(now);
        if let Some(last) = self.last_text.replace(now)
            && seen.gaps.len() < GAPS_MAX
        {
            let gap = now.saturating_sub(last).as_micros();
            seen.gaps.push(u32::try_from(gap).unwrap_or(u32::MAX));
        }
    }
}

/// The body of a whole response with status 200.
pub fn whole(body: &[u8], seen: &mut Received) -> Outcome {
    let response = serde_json::from_slice::<Whole>(body).ok().filter(|response| !response.choices.is_empty());
    let Some(Whole { choices, usage }) = response else {
        return Outcome::from_early_end(seen, Some(200), "bad_answer");
    };
    if let Some(usage) = usage {
        usage.note(seen);
    }
    if let Some(code) = choices.iter().find_map(Choice::failure) {
        return Outcome::from_early_end(seen, Some(200), &code);
    }
    if choices.iter().any(Choice::has_text) {
        Outcome::Served
    } else {
        Outcome::from_early_end(seen, Some(200), "empty")
    }
}

/// The body of a response with another status.
pub fn refused(status: u16, body: &[u8]) -> Outcome {
    let code = serde_json::from_slice::<Refused>(body).map(|refused| refused.error.code());
    Outcome::from_status(status, code.unwrap_or_else(|_| "none".to_owned()))
}

impl Usage {
    fn note(&self, seen: &mut Received) {
        seen.prompt_tokens = self.prompt_tokens.unwrap_or(seen.prompt_tokens);
        seen.output_tokens = self.completion_tokens.unwrap_or(seen.output_tokens);
    }
}

impl Choice {
    /// Tool calls count as text, since the model wrote them token by token.
    fn has_text(&self) -> bool {
        let is_text = |text: &Option<String>| text.as_ref().is_some_and(|text| !text.is_empty());
        let has_text = |message: &Message| {
            is_text(&message.content)
                || is_text(&message.reasoning_content)
                || is_text(&message.reasoning)
                || message.tool_calls.as_ref().is_some_and(|calls| !calls.is_empty())
        };
        is_text(&self.text) || [&self.delta, &self.message].into_iter().flatten().any(has_text)
    }

    /// Some servers end a failed response normally and only report the failure here.
    fn failure(&self) -> Option<String> {
        let reason = self.finish_reason.as_deref()?;
        matches!(reason, "error" | "abort").then(|| format!("finish_{reason}"))
    }
}

impl ServerError {
    fn code(&self) -> String {
        let code = match &self.code {
            Some(Value::String(code)) => Some(code.clone()),
            Some(Value::Number(code)) => Some(code.to_string()),
            _ => self.kind.clone(),
        };
        word(&code.unwrap_or_default())
    }
}

/// Makes text from a server safe for terminals and tables.
pub fn word(text: &str) -> String {
    let is_plain = |letter: &char| letter.is_ascii_alphanumeric() || "_-.:/".contains(*letter);
    let word: String = text.chars().filter(is_plain).take(WORD_CHARS_MAX).collect();
    if word.is_empty() { "error".to_owned() } else { word }
}

fn mix(hash: u64, byte: u8) -> u64 {
    (hash ^ u64::from(byte)).wrapping_mul(FNV_PRIME)
}

/// The status of a request that opens a WebSocket, and so of the turns that begin on it.
pub const UPGRADED: u16 = 101;
/// In longer streams, later gaps are not measured.
const GAPS_MAX: usize = 1 << 16;
const FNV_PRIME: u64 = 0x100_0000_01b3;
const WORD_CHARS_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Kind;

    const ROLE: &str = r#"{"choices":[{"delta":{"role":"assistant","content":""}}],"usage":null}"#;
    const TEXT: &str = r#"{"choices":[{"delta":{"content":"a\n"}}],"usage":null}"#;
    const USAGE: &str =
        r#"{"choices":[],"usage":{"prompt_tokens":9,"completion_tokens":4,"total_tokens":13}}"#;

    /// Events that arrive one by one, 10 ms apart from 10 ms on.
    fn read(events: &[&str]) -> (Step, Received) {
        let (mut stream, mut seen) = (Stream::default(), Received::default());
        for (at, event) in events.iter().enumerate() {
            let now = Duration::from_millis(10 * (at as u64 + 1));
            let step = stream.read(format!("data: {event}\n\n").as_bytes(), &mut seen, now);
            if step != Step::GoOn {
                return (step, seen);
            }
        }
        (Step::GoOn, seen)
    }

    fn ended(code: &str) -> Step {
        Step::Ended(code.to_owned())
    }

    #[test]
    fn a_stream_is_served_by_its_done_alone() {
        let (step, seen) = read(&[ROLE, TEXT, TEXT, TEXT, USAGE, "[DONE]"]);
        assert_eq!(step, Step::Served);
        assert_eq!(seen.first_token, Some(Duration::from_millis(20)), "a role is no text");
        assert_eq!(seen.gaps, [10_000, 10_000]);
        assert_eq!((seen.prompt_tokens, seen.output_tokens), (9, 4), "the server's count");
        let (step, seen) = read(&[ROLE, TEXT, TEXT, USAGE]);
        assert_eq!((step, seen.output_tokens), (Step::GoOn, 4));
        assert_eq!(read(&[ROLE, TEXT, TEXT]).1.output_tokens, 2, "without a count, events with text");
    }

    #[test]
    fn an_error_within_a_stream_is_never_served() {
        let interrupted =
            r#"{"error":{"message":"m","type":"server_error","param":null,"code":"stream_interrupted"}}"#;
        assert_eq!(read(&[ROLE, TEXT, interrupted, "[DONE]"]).0, ended("stream_interrupted"));
        assert_eq!(read(&[TEXT, r#"{"error":{"message":"m","code":500}}"#, "[DONE]"]).0, ended("500"));
        assert_eq!(read(&[TEXT, r#"{"object":"error","message":"m"}"#, "[DONE]"]).0, ended("error"));
        assert_eq!(read(&[TEXT, "{", "[DONE]"]).0, ended("bad_event"));
        assert_eq!(read(&["[DONE]"]).0, ended("empty"), "nothing is not a response");
    }

    #[test]
    fn a_response_without_text_is_empty() {
        assert_eq!(read(&[ROLE, "[DONE]"]).0, ended("empty"));
        assert_eq!(read(&[ROLE, USAGE, "[DONE]"]).0, ended("empty"));
        let mut seen = Received::default();
        for empty in [r#"{"choices":[{}]}"#, r#"{"choices":[{"message":{"content":""}}]}"#] {
            assert_eq!(
                whole(empty.as_bytes(), &mut seen),
                Outcome::from_early_end(&seen, Some(200), "empty"),
                "{empty}"
            );
        }
        let call = r#"{"choices":[{"message":{"content":null,"tool_calls":[{"id":"a"}]}}]}"#;
        assert_eq!(whole(call.as_bytes(), &mut seen), Outcome::Served);
    }

    #[test]
    fn a_response_that_its_server_gave_up_is_never_served() {
        for reason in ["error", "abort"] {
            let event = format!(r#"{{"choices":[{{"delta":{{}},"finish_reason":"{reason}"}}]}}"#);
            let code = format!("finish_{reason}");
            assert_eq!(read(&[TEXT, &event, "[DONE]"]).0, ended(&code));
            let mut seen = Received::default();
            let body =
                format!(r#"{{"choices":[{{"message":{{"content":"a"}},"finish_reason":"{reason}"}}]}}"#);
            assert_eq!(whole(body.as_bytes(), &mut seen), Outcome::from_early_end(&seen, Some(200), &code));
        }
        let stop = r#"{"choices":[{"delta":{},"finish_reason":"stop"}]}"#;
        assert_eq!(read(&[TEXT, stop, "[DONE]"]).0, Step::Served);
    }

    #[test]
    fn what_a_server_leaves_out_of_its_usage_is_missing_and_nothing_more() {
        for (usage, tokens) in [
            ("{}", (0, 1)),
            (r#"{"prompt_tokens":9}"#, (9, 1)),
            (r#"{"prompt_tokens":9,"completion_tokens":null}"#, (9, 1)),
            (r#"{"completion_tokens":4,"prompt_tokens_details":{}}"#, (0, 4)),
        ] {
            let event = format!(r#"{{"choices":[],"usage":{usage}}}"#);
            let (step, seen) = read(&[TEXT, &event, "[DONE]"]);
            assert_eq!((step, (seen.prompt_tokens, seen.output_tokens)), (Step::Served, tokens), "{usage}");
            let mut seen = Received::default();
            let body = format!(r#"{{"choices":[{{"text":"a"}}],"usage":{usage}}}"#);
            assert_eq!(whole(body.as_bytes(), &mut seen), Outcome::Served, "{usage}");
        }
    }

    #[test]
    fn other_servers_text_is_text() {
        for text in [
            r#"{"choices":[{"delta":{"tool_calls":[{"index":0,"function":{"arguments":"{"}}]}}]}"#,
            r#"{"choices":[{"text":"a"}]}"#,
            r#"{"choices":[{"delta":{"reasoning_content":"a"}}]}"#,
            r#"{"choices":[{"delta":{"content":null,"reasoning":"a"}}]}"#,
        ] {
            assert!(read(&[text]).1.first_token.is_some(), "{text}");
        }
    }

    #[test]
    fn whole_responses_and_refusals_are_read() {
        let mut seen = Received::default();
        let response =
            br#"{"choices":[{"message":{"content":"a"}}],"usage":{"prompt_tokens":9,"completion_tokens":4}}"#;
        assert_eq!((whole(response, &mut seen), seen.output_tokens), (Outcome::Served, 4));
        for bad in [&b"{}"[..], b"", b"<html>", br#"{"choices":[]}"#] {
            assert_eq!(whole(bad, &mut seen).kind(), Kind::Failed);
        }
        let refusal = refused(429, br#"{"error":{"code":"rate_limit_exceeded","type":"tokens"}}"#);
        assert_eq!(refusal, Outcome::from_status(429, "rate_limit_exceeded".to_owned()));
        assert_eq!(refused(502, b"<html>"), Outcome::from_status(502, "none".to_owned()));
    }

    #[test]
    fn a_turn_is_served_by_its_last_event_alone() {
        let turn = |events: &[&str]| {
            let (mut stream, mut seen) = (Stream::default(), Received::default());
            let outcome =
                events.iter().find_map(|it| stream.read_turn(it.as_bytes(), &mut seen, Duration::ZERO));
            (
                outcome.map(|it| (it.kind(), it.cause().map(|cause| cause.code.clone()).unwrap_or_default())),
                seen,
            )
        };
        let is = |kind, code: &str| Some((kind, code.to_owned()));
        let text = r#"{"type":"response.output_text.delta","delta":"a\n"}"#;
        let end = r#"{"type":"response.incomplete","response":{"id":"r","usage":{"input_tokens":9,"output_tokens":4}}}"#;
        let (outcome, seen) = turn(&[text, text, end]);
        assert_eq!((outcome, seen.prompt_tokens, seen.output_tokens), (is(Kind::Served, ""), 9, 4));
        assert_eq!(seen.text_hash, read(&[TEXT, TEXT]).1.text_hash);
        let failed = r#"{"type":"response.failed","response":{"error":{"code":"c"}}}"#;
        let refusal = r#"{"type":"error","status":429,"error":{"code":"c"}}"#;
        for (events, expected) in [
            (&[text][..], None),
            (&[end], is(Kind::Failed, "empty")),
            (&[text, failed, end], is(Kind::Broken, "c")),
            (&[text, r#"{"type":"error","code":"c"}"#, end], is(Kind::Broken, "c")),
            (&[text, "{", end], is(Kind::Broken, "bad_event")),
            (&[refusal], is(Kind::Refused, "c")),
            (&[text, refusal], is(Kind::Broken, "c")),
        ] {
            assert_eq!(turn(events).0, expected, "{events:?}");
        }
    }

    #[test]
    fn an_untrusted_error_code_cannot_write_to_the_terminal() {
        assert_eq!(word("\u{1b}[2Ja b"), "2Jab");
        assert_eq!(word("\n"), "error");
        assert_eq!(word(&"x".repeat(1000)).len(), WORD_CHARS_MAX);
    }
}
