//! What the edge reads and changes in the messages of a realtime session: the model, the length of audio, and usage.
//!
//! The edge counts the audio itself, because vLLM's usage covers only its first chunk.

use crate::error::{BadRequest, parse};
use serde::Deserialize;
use serde_json::Value;
use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

pub const PATH: &str = "/v1/realtime";

pub struct Session {
    /// The name that the client has used.
    model: String,
    served_name: String,
    audio_bytes_per_second: u64,
    audio_microseconds: u64,
    /// The lengths of the pieces that are no valid samples, and that the server may yet reject. In microseconds.
    /// `None` once they were too many, since an error could then be about one that is missing.
    malformed: Option<BinaryHeap<Reverse<u64>>>,
    /// What a model that converses has reported, which includes its context.
    reported_input: u64,
    reported_output: u64,
    /// Since the last usage. Each counts as a token, in case the client leaves before the next one.
    deltas: u64,
    /// What was left out of the client's last message, which it has yet to be told.
    left_out: Option<BadRequest>,
}

/// The fields are named here so that duplicates are rejected: a server might read the other one.
#[derive(Deserialize)]
#[serde(expecting = "an object")]
struct Event<'a> {
    #[serde(rename = "type", borrow)]
    kind: Cow<'a, str>,
    #[serde(borrow)]
    audio: Option<Text<'a>>,
}

#[derive(Deserialize)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

impl Session {
    pub fn new(model: String, served_name: String) -> Self {
        let (audio_microseconds, reported_input, reported_output, deltas) = Default::default();
        Self {
            model,
            served_name,
            audio_bytes_per_second: VLLM_BYTES_PER_SECOND,
            audio_microseconds,
            malformed: Some(BinaryHeap::new()),
            reported_input,
            reported_output,
            deltas,
            left_out: None,
        }
    }

    /// The input and output tokens so far.
    pub fn tokens(&self, per_second: u64) -> (u64, u64) {
        let counted = self.audio_microseconds.saturating_mul(per_second).div_ceil(1_000_000);
        (counted.max(self.reported_input), self.reported_output.saturating_add(self.deltas))
    }

    /// Counts a message of the client. Returns what the server gets instead, unless it gets the message as it is.
    pub fn read_client(&mut self, message: &[u8]) -> Result<Option<String>, BadRequest> {
        let event: Event<'_> = parse(message)?;
        if event.kind == "input_audio_buffer.append" {
            let audio = event.audio.ok_or_else(|| BadRequest::missing("audio"))?.0;
            let microseconds = self.count(&audio);
            if let Some(malformed) = &mut self.malformed
                && !has_whole_samples(&audio)
            {
                malformed.push(Reverse(microseconds));
                self.malformed.take_if(|malformed| malformed.len() > MALFORMED_MAX);
            }
            return Ok(None);
        }
        // It is written again, so that the server reads exactly what the edge has read.
        let mut event: Value = parse(message)?;
        for pointer in MODELS {
            let Some(model) = event.pointer_mut(pointer).filter(|model| !model.is_null()) else { continue };
            if *model != self.model && *model != self.served_name {
                let param = pointer[1..].replace('/', ".");
                // Voice agents ask for transcripts by default, in the update that has their instructions.
                let Some(setting) = pointer.strip_suffix("/model").filter(|it| it.ends_with("transcription"))
                else {
                    return Err(BadRequest::not_offered(param, "a session keeps the model of its URL"));
                };
                event.pointer_mut(setting).map(Value::take);
                let why = "a session keeps the model of its URL, so the update applies without transcripts";
                self.left_out = Some(BadRequest::not_offered(param, why));
                continue;
            }
            *model = self.served_name.as_str().into();
        }
        let parts = event["item"]["content"].as_array().into_iter().flatten();
        for audio in parts.filter_map(|part| part["audio"].as_str()) {
            self.count(audio);
        }
        // Only the server can make audio cheaper, since it may ignore what the client says.
        self.audio_bytes_per_second =
            self.audio_bytes_per_second.min(bytes_per_second(&event["session"]).unwrap_or(u64::MAX));
        Ok(Some(event.to_string()))
    }

    pub fn take_left_out(&mut self) -> Option<BadRequest> {
        self.left_out.take()
    }

    pub fn read_server(&mut self, message: &[u8]) {
        #[derive(Deserialize)]
        struct Head<'a> {
            #[serde(rename = "type", borrow)]
            kind: Cow<'a, str>,
        }
        let Ok(Head { kind }) = serde_json::from_slice(message) else { return };
        if kind.ends_with(".delta") {
            self.deltas += 1;
            return;
        }
        let event: Value = serde_json::from_slice(message).unwrap_or_default();
        // The error does not say which piece it is about. Taking the shortest gives back no audio that was accepted.
        if kind == "error"
            && (event["code"] == INVALID_AUDIO || event["error"]["param"] == "audio")
            && let Some(Reverse(microseconds)) = self.malformed.as_mut().and_then(BinaryHeap::pop)
        {
            self.audio_microseconds -= microseconds;
        }
        if kind.contains("session.") && event["session"].is_object() {
            self.audio_bytes_per_second =
                bytes_per_second(&event["session"]).unwrap_or(OPENAI_BYTES_PER_SECOND);
        }
        let (usage, of_response) = (&event["usage"], &event["response"]["usage"]);
        self.reported_input =
            self.reported_input.saturating_add(of_response["input_tokens"].as_u64().unwrap_or(0));
        let counts = [&usage["completion_tokens"], &usage["output_tokens"], &of_response["output_tokens"]];
        if let Some(output) = counts.into_iter().find_map(Value::as_u64) {
            (self.reported_output, self.deltas) = (self.reported_output.saturating_add(output), 0);
        }
    }

    /// Returns the length of the audio in microseconds.
    fn count(&mut self, base64: &str) -> u64 {
        let microseconds = (decoded_bytes(base64) * 1_000_000).div_ceil(self.audio_bytes_per_second);
        self.audio_microseconds += microseconds;
        microseconds
    }
}

/// The `event_id` of a client's message, which an error about it repeats.
pub fn event_id(message: &[u8]) -> Option<String> {
    #[derive(Deserialize)]
    struct Head {
        event_id: String,
    }
    serde_json::from_slice::<Head>(message)
        .ok()
        .map(|head| head.event_id)
        .filter(|id| id.len() <= EVENT_ID_BYTES_MAX)
}

/// An error of the edge as an event. SDKs reject one without its own `event_id`.
pub fn error_event(id: &str, status: u16, error: &crate::ErrorObject, about: Option<&str>) -> String {
    let mut error = serde_json::json!(error);
    error["event_id"] = about.into();
    serde_json::json!({"type": "error", "event_id": id, "status": status, "error": error, "headers": {}})
        .to_string()
}

fn decoded_bytes(base64: &str) -> u64 {
    base64.trim_end_matches('=').len() as u64 * 3 / 4
}

/// Whether it is plain Base64 of at least one sample of 16 bits, and of no half one. No server rejects that.
fn has_whole_samples(base64: &str) -> bool {
    let digits = base64.trim_end_matches('=');
    // Without an early exit, this checks many bytes at once.
    let is_plain = digits
        .bytes()
        .fold(true, |all, byte| all & (byte.is_ascii_alphanumeric() | (byte == b'+') | (byte == b'/')));
    let bytes = decoded_bytes(base64);
    is_plain && digits.len().next_multiple_of(4) == base64.len() && bytes > 0 && bytes.is_multiple_of(2)
}

/// `None` if the session names no format.
fn bytes_per_second(session: &Value) -> Option<u64> {
    let format = &session["audio"]["input"]["format"];
    match format["type"].as_str().or(session["input_audio_format"].as_str()) {
        Some("audio/pcmu" | "audio/pcma" | "g711_ulaw" | "g711_alaw") => Some(8_000),
        _ => format["rate"].as_u64().map(|rate| 2 * rate.clamp(8_000, 48_000)),
    }
}

/// Where the events of clients name a model: those of vLLM, and the three generations of OpenAI's.
const MODELS: [&str; 5] = [
    "/model",
    "/session/model",
    "/session/audio/input/transcription/model",
    "/session/input_audio_transcription/model",
    "/response/model",
];
/// OpenAI's limit.
const EVENT_ID_BYTES_MAX: usize = 512;
/// vLLM's code for audio that it cannot decode. OpenAI's errors name the field instead.
const INVALID_AUDIO: &str = "invalid_audio";
/// Beyond this, all pieces are billed, whatever the server says.
const MALFORMED_MAX: usize = 1024;
/// Samples have 16 bits. vLLM describes no session, and expects 16 kHz.
const VLLM_BYTES_PER_SECOND: u64 = 32_000;
const OPENAI_BYTES_PER_SECOND: u64 = 48_000;

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn session() -> Session {
        Session::new("speech".to_owned(), "org/voxtral".to_owned())
    }

    #[test]
    fn only_the_server_decides_that_a_second_has_more_bytes() {
        let rate = |rate: u64| json!({"type": "session.updated", "session": {"audio": {"input": {"format": {"rate": rate}}}}});
        let append = json!({"type": "input_audio_buffer.append", "audio": "A".repeat(128_000)});
        for (server, client, seconds) in [
            (json!({"type": "session.created", "id": "s"}), rate(48_000), 3),
            (json!({"type": "session.created", "session": {}}), rate(48_000), 2),
            (rate(48_000), json!({"type": "input_audio_buffer.commit"}), 1),
            (rate(48_000), rate(16_000), 3),
            (rate(48_000), rate(0), 6),
            (
                rate(48_000),
                json!({"type": "session.update", "session": {"input_audio_format": "g711_ulaw"}}),
                12,
            ),
        ] {
            let mut session = session();
            session.read_server(server.to_string().as_bytes());
            session.read_client(client.to_string().as_bytes()).unwrap();
            assert_eq!(session.read_client(append.to_string().as_bytes()), Ok(None));
            assert_eq!(session.tokens(1), (seconds, 0), "{server} {client}");
        }
    }

    #[test]
    fn rejected_audio_is_not_counted_and_pays_for_no_other() {
        let second = "A".repeat(42_664) + "AAA=";
        let odd_seconds = "A".repeat(128_000) + "AA==";
        let with_junk = "A".repeat(128_000) + "!!!!";
        let of_vllm = json!({"type": "error", "error": "Invalid audio data", "code": "invalid_audio"});
        let of_openai = json!({"type": "error", "error": {"code": "invalid_value", "param": "audio"}});
        let other = json!({"type": "error", "code": "unknown_event"});
        for (pieces, errors, tenths) in [
            (vec![&*second, &odd_seconds], vec![&of_vllm], 10),
            (vec![&with_junk, &second], vec![&of_openai], 10),
            (vec![&odd_seconds], vec![&other], 31),
            (vec![&second], vec![&of_vllm, &of_vllm], 10),
            // A server may accept the long one.
            (vec![&with_junk, "A!A="], vec![&of_vllm], 31),
            (vec![&odd_seconds, ""], vec![&of_vllm], 31),
            // Each of these has 9,600 bytes, and no room is left to note the last one.
            ([vec![&with_junk[115_204..]; MALFORMED_MAX], vec![""]].concat(), vec![&of_vllm], 3072),
        ] {
            let mut session = session();
            for audio in &pieces {
                let append = json!({"type": "input_audio_buffer.append", "audio": audio});
                session.read_client(append.to_string().as_bytes()).unwrap();
            }
            for error in &errors {
                session.read_server(error.to_string().as_bytes());
            }
            let lengths = Vec::from_iter(pieces.iter().map(|audio| audio.len()));
            assert_eq!(session.tokens(10).0, tenths, "{lengths:?} {errors:?}");
        }
    }

    #[test]
    fn a_server_reads_no_other_model_and_no_other_audio_than_the_edge() {
        let read = |message: &str| session().read_client(message.as_bytes()).ok();
        let served = Some(Some(r#"{"model":"org/voxtral","type":"session.update"}"#.to_owned()));
        assert_eq!(read(r#"{"model":"other","model":"speech","type":"session.update"}"#), served);
        let transcribed = r#"{"type":"session.update","session":{"audio":{"input":{"transcription":{"model":["other"]}}}}}"#;
        let without = r#"{"type":"session.update","session":{"audio":{"input":{"transcription":null}}}}"#;
        assert_eq!(read(transcribed), Some(Some(without.to_owned())));
        for bad in [
            r#"{"type":"session.update","\u006dodel":"other"}"#,
            r#"{"type":"input_audio_buffer.append","audio":"","audio":"AAAA"}"#,
            r#"{"type":"input_audio_buffer.append","audio":[1]}"#,
            r#"{"type":"input_audio_buffer.append","type":"session.update","model":"other","audio":""}"#,
        ] {
            assert_eq!(read(bad), None, "{bad}");
        }
    }

    #[test]
    fn deltas_count_until_the_server_reports_its_usage() {
        let (mut session, delta) = (session(), json!({"type": "transcription.delta"}));
        let done =
            json!({"type": "transcription.done", "usage": {"prompt_tokens": 39, "completion_tokens": 5}});
        [&delta, &delta, &done, &delta]
            .iter()
            .for_each(|event| session.read_server(event.to_string().as_bytes()));
        assert_eq!(session.tokens(50), (0, 6));
    }
}
