//! Turns a completion into the rest of a chat, with the parsers of the server.
//!
//! vLLM's parsers cannot begin inside of a tool call. But its derender endpoint parses any ids from the start of a
//! response, and keeps no state itself. So the ids of the completion go there in batches, and come back as chunks.
//!
//! Some parsers expect one token at a time, and lose parts of a batch. So what they return is checked at both ends.

use crate::chunk::PROMPT_IDS;
use crate::json::{Object, to_json};
use crate::transcript::{Channel, Transcript};
use serde::de::IgnoredAny;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use types::engine::demands::Flags;

pub const PATH: &str = "/v1/chat/completions/derender";

/// Whether these flags of vLLM name a parser of tool calls that is known to read several tokens at once correctly.
pub fn suits_parser(flags: Flags<'_>) -> bool {
    matches!(flags.value(&["--tool-call-parser"]), Some("glm47" | "hermes" | "qwen3_coder"))
}

#[derive(Debug)]
pub struct Derender {
    /// What all requests have in common: an object without its last brace.
    common: String,
    /// What the last reply has given for the next request, as JSON.
    state: String,
    /// The prompt of the completion. `None` once the server has reported another one.
    prompt: Option<Vec<u32>>,
    /// The ids that are not parsed yet.
    ids: Vec<u32>,
    finish: Option<Finish>,
    /// The completion's chunk with the usage.
    usage: Option<Vec<u8>>,
    /// The chunk with the response so far. It waits until the server has shown that it generates more.
    beginning: Option<Value>,
    /// The arguments of each call, as the parser has given them.
    arguments: BTreeMap<u64, String>,
    /// How many characters of the client's content, apart from white space, the parser has yet to give.
    deferred: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Finish {
    Stop,
    Length,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the server has not parsed the tokens with which it continues the response")]
pub struct Unparsed;

impl Derender {
    /// Has the server parse the response so far. If that has calls, only they are repeated in the chunks: its thoughts and
    /// text have ended, and parsers trim them differently if they read everything at once.
    pub(crate) async fn begin<Reply: Future<Output = Option<Vec<u8>>>>(
        chat: &Object<'_>,
        prompt: &[u32],
        transcript: &Transcript,
        post: &impl Fn(&'static str, String) -> Reply,
    ) -> Option<Self> {
        let mut common = Object::default();
        common.set("stream", true);
        common.set_json("model", chat.json("model")?.to_owned());
        common.set(PROMPT_IDS, prompt);
        common.set_json("chat_request", chat.to_json());
        let mut common = common.to_json();
        common.pop();
        let mut derender = Self {
            common,
            state: "null".to_owned(),
            prompt: Some([prompt, &transcript.ids].concat()),
            ids: transcript.ids.clone(),
            finish: None,
            usage: None,
            beginning: None,
            arguments: BTreeMap::new(),
            deferred: 0,
        };
        let reply = post(PATH, derender.request()).await?;
        let mut beginning = derender.chunk_in(&reply)?;
        if transcript.has_calls() {
            let delta = beginning["choices"][0]["delta"].as_object_mut()?;
            let visible = |text: &str| text.chars().filter(|it| !it.is_whitespace()).count();
            let repeated = delta.get("content").and_then(Value::as_str).map_or(0, visible);
            derender.deferred = visible(&transcript.content).saturating_sub(repeated);
            delta.retain(|name, _| name == "tool_calls");
        }
        let is_repeated = |(channel, text): (&Channel, &String)| match channel {
            Channel::ToolArguments(call) => {
                derender.arguments.get(&u64::from(*call)).is_some_and(|it| it.starts_with(text))
            }
            Channel::ToolName(call) => derender.arguments.contains_key(&u64::from(*call)),
            Channel::Content | Channel::Field(_) => true,
        };
        if !transcript.other.iter().all(is_repeated) {
            return None;
        }
        Some(Self { beginning: Some(beginning), ..derender })
    }

    /// Reads the data of an event of the completion. Returns false for errors and all else that does not belong to it.
    pub fn read(&mut self, data: &[u8]) -> bool {
        let Ok(chunk) = serde_json::from_slice::<Object<'_>>(data) else { return false };
        let Some(choices) = chunk.get::<Vec<Object<'_>>>("choices").filter(|_| !chunk.is_set("error")) else {
            return false;
        };
        let Some(choice) = choices.first() else {
            self.usage = Some(data.to_vec());
            return true;
        };
        let Some(ids) = choice.get::<Vec<u32>>("token_ids") else { return false };
        if let Some(reported) = choice.get::<Vec<u32>>(PROMPT_IDS) {
            self.prompt.take_if(|sent| *sent != reported);
        }
        self.finish = match choice.get::<String>("finish_reason").as_deref() {
            None => None,
            Some("stop") => Some(Finish::Stop),
            Some("length") => Some(Finish::Length),
            Some(_) => return false,
        };
        self.ids.extend(ids);
        true
    }

    /// Whether there are ids to parse before the stream ends. The last ones wait for its usage.
    pub fn has_ids(&self) -> bool {
        !self.ids.is_empty() && self.finish.is_none()
    }

    /// The body for [`PATH`]. It stays the same until [`Self::read`] or [`Self::chunks`], so it can be sent again.
    pub fn request(&self) -> String {
        // It would print the token that ends the response as text.
        let end = self.ids.len().saturating_sub(usize::from(self.finish == Some(Finish::Stop)));
        let reason = self.finish.map(|finish| if finish == Finish::Stop { "stop" } else { "length" });
        let chunk =
            json!({"choices": [{"index": 0, "token_ids": &self.ids[..end], "finish_reason": reason}]});
        format!(r#"{},"generate_chunk":{chunk},"stream_state":{}}}"#, self.common, self.state)
    }

    /// Reads the reply to that request, and returns the next chunks of the chat.
    pub fn chunks(&mut self, reply: &[u8]) -> Result<Vec<Vec<u8>>, Unparsed> {
        self.prompt.as_ref().ok_or(Unparsed)?;
        let chunk = self.chunk_in(reply).ok_or(Unparsed)?;
        let is_whole = |text: &String| text.is_empty() || serde_json::from_str::<IgnoredAny>(text).is_ok();
        if self.finish == Some(Finish::Stop) && !self.arguments.values().all(is_whole) {
            return Err(Unparsed);
        }
        let parsed = self.beginning.take().into_iter().chain([chunk]);
        Ok(parsed.map(|chunk| to_json(chunk).into_bytes()).chain(self.usage.take()).collect())
    }

    fn chunk_in(&mut self, reply: &[u8]) -> Option<Value> {
        let reply: Object<'_> = serde_json::from_slice(reply).ok()?;
        let mut chunk: Value = reply.get("chunk")?;
        remove_empty_fields(&mut chunk);
        let choice = chunk.pointer_mut("/choices/0")?.as_object_mut()?;
        let mut delta = choice.remove("delta").filter(Value::is_object)?;
        for call in delta["tool_calls"].as_array().into_iter().flatten() {
            let more = call["function"]["arguments"].as_str().unwrap_or_default();
            *self.arguments.entry(call["index"].as_u64()?).or_default() += more;
        }
        if let Some(Value::String(content)) = delta.get_mut("content") {
            self.drop_deferred(content);
        }
        // It says `tool_calls` even if the limit has cut one off.
        let reason = match self.finish {
            Some(Finish::Length) => json!("length"),
            Some(Finish::Stop) if !self.arguments.is_empty() => json!("tool_calls"),
            _ => json!(choice.get("finish_reason")),
        };
        self.state = reply.json("stream_state")?.to_owned();
        let ids = std::mem::take(&mut self.ids);
        chunk["choices"] = json!([{"index": 0, "delta": delta, "finish_reason": reason, "token_ids": ids}]);
        Some(chunk)
    }

    /// A parser that reads text between two calls together with them gives it only with a later batch.
    fn drop_deferred(&mut self, content: &mut String) {
        content.retain(|character| {
            let is_new = self.deferred == 0;
            self.deferred = self.deferred.saturating_sub(usize::from(!character.is_whitespace()));
            is_new
        });
    }
}

/// Its chunks have each field that a chat's may have. Some clients overwrite the name of a call with such a null.
fn remove_empty_fields(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(remove_empty_fields),
        Value::Object(fields) => {
            fields.retain(|_, value| !value.is_null() && !value.as_array().is_some_and(Vec::is_empty));
            fields.values_mut().for_each(remove_empty_fields);
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::task::{Context, Poll, Waker};

    fn reply(content: &str, arguments: &str) -> Vec<u8> {
        let delta =
            json!({"content": content, "tool_calls": [{"index": 0, "function": {"arguments": arguments}}]});
        json!({"chunk": {"choices": [{"delta": delta}]}, "stream_state": {}}).to_string().into_bytes()
    }

    /// The client has `So. Next.` and `{"a":`.
    fn begin(content: &str, arguments: &str) -> Option<Derender> {
        let mut transcript = Transcript::default();
        transcript.add_text(Channel::Content, "So. Next.");
        transcript.add_text(Channel::ToolArguments(0), r#"{"a":"#);
        let chat = Object::parse(r#"{"model":"m"}"#).unwrap();
        let post = |_, _| std::future::ready(Some(reply(content, arguments)));
        let begun = std::pin::pin!(Derender::begin(&chat, &[1], &transcript, &post));
        let Poll::Ready(derender) = begun.poll(&mut Context::from_waker(Waker::noop())) else {
            panic!("nothing waits")
        };
        derender
    }

    #[test]
    fn a_parser_that_loses_arguments_fails_and_one_that_defers_text_repeats_none() {
        assert!(begin("So.", "{").is_none());
        let end = |content, arguments| {
            let mut derender = begin("So.", r#"{"a":"#).unwrap();
            assert!(derender.read(br#"{"choices":[{"token_ids":[2,3],"finish_reason":"stop"}]}"#));
            let last: Value =
                serde_json::from_slice(&derender.chunks(&reply(content, arguments))?[1]).unwrap();
            Ok(last["choices"][0]["delta"]["content"].clone())
        };
        assert_eq!(end("\nNext. More.", "1}"), Ok(json!(" More.")));
        assert_eq!(end("", "1"), Err(Unparsed));
    }

    #[test]
    fn nothing_is_delivered_of_a_completion_that_has_another_prompt() {
        for (prompt, is_delivered) in [(1, true), (2, false)] {
            let mut derender = begin("So.", r#"{"a":"#).unwrap();
            let chunk = json!({"choices": [{"token_ids": [2], "prompt_token_ids": [prompt]}]});
            assert!(derender.read(chunk.to_string().as_bytes()));
            assert_eq!(derender.chunks(&reply("", "1")).is_ok(), is_delivered);
        }
    }
}
