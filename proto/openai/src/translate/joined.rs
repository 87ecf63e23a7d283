//! Joins the chunks that a client was sent into a whole chat completion, whichever server has written them.

use super::call_ids::{CallIds, for_server};
use super::functions::ToolNames;
use super::reader::{Piece, Reader};
use crate::reply::Finish;
use crate::{BrokenResponse, Usage};
use serde_json::json;

/// Keeps texts, thoughts and tool calls, but no logprobs and no media.
pub struct JoinedChat {
    reader: Reader,
    parts: Parts,
}

#[derive(Default)]
struct Parts {
    created: u64,
    model: String,
    content: String,
    reasoning: String,
    refusal: String,
    calls: Vec<JoinedCall>,
    bytes: usize,
}

struct JoinedCall {
    id: String,
    name: String,
    arguments: String,
}

impl Default for JoinedChat {
    fn default() -> Self {
        Self { reader: Reader::new("", ToolNames::default(), CallIds::default()), parts: Parts::default() }
    }
}

impl JoinedChat {
    /// Adds the data of one event.
    pub fn add(&mut self, chunk: &[u8]) -> Result<(), BrokenResponse> {
        self.reader.chunk(chunk, &mut |piece| self.parts.add(&piece))
    }

    /// The size of what it has joined so far.
    pub fn bytes(&self) -> usize {
        self.parts.bytes
    }

    /// A response that is not complete gets no finish reason.
    pub fn finish(mut self, is_complete: bool, usage: Usage) -> Vec<u8> {
        let end = self.reader.end(&mut |piece| self.parts.add(&piece));
        let Parts { created, model, content, reasoning, refusal, calls, bytes: _ } = self.parts;
        let finish_reason = match end.ok().filter(|_| is_complete).map(|end| end.finish) {
            Some(Finish::Stop) if calls.is_empty() => Some("stop"),
            Some(Finish::Stop) => Some("tool_calls"),
            Some(Finish::Length) => Some("length"),
            Some(Finish::ContentFilter) => Some("content_filter"),
            Some(Finish::GaveUp(_)) | None => None,
        };
        let mut message = json!({"role": "assistant", "content": content});
        for (name, text) in [("reasoning_content", reasoning), ("refusal", refusal)] {
            if !text.is_empty() {
                message[name] = text.into();
            }
        }
        if !calls.is_empty() {
            let call = |JoinedCall { id, name, arguments }| json!({"id": id, "type": "function", "function": {"name": name, "arguments": arguments}});
            message["tool_calls"] = calls.into_iter().map(call).collect();
        }
        let choice = json!({"index": 0, "message": message, "finish_reason": finish_reason});
        let whole = json!({"object": "chat.completion", "created": created, "model": model, "choices": [choice], "usage": usage});
        whole.to_string().into_bytes()
    }
}

impl Parts {
    fn add(&mut self, piece: &Piece<'_>) {
        let (joined, text) = match *piece {
            Piece::Begin { created, model, .. } => {
                self.created = created;
                return model.clone_into(&mut self.model);
            }
            Piece::Call { id, tool } => {
                self.bytes += id.len() + tool.name.len();
                let call = JoinedCall {
                    id: for_server(id).into_owned(),
                    name: tool.name.clone(),
                    arguments: String::new(),
                };
                return self.calls.push(call);
            }
            Piece::Text { text, .. } => (&mut self.content, text),
            Piece::Reasoning(text) => (&mut self.reasoning, text),
            Piece::Refusal(text) => (&mut self.refusal, text),
            Piece::Arguments { call, text } => (&mut self.calls[call].arguments, text),
            Piece::Attached(_) | Piece::HostedCall { .. } | Piece::HostedResult { .. } => return,
        };
        joined.push_str(text);
        self.bytes += text.len();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::Value;

    #[test]
    fn the_streams_of_all_dialects_become_the_same_response() {
        let call =
            |arguments: &str| json!({"id": "c1", "function": {"name": "a__b", "arguments": arguments}});
        let thoughts = json!([{"type": "thinking", "thinking": [{"type": "text", "text": "hm"}]}]);
        let mut indexed = [call("{"), call("}")];
        indexed.iter_mut().for_each(|call| call["index"] = 0.into());
        for (deltas, reason) in [
            (json!([{"reasoning_content": "hm"}, {"content": "Hi", "tool_calls": [call("{}")]}]), "stop"),
            (
                json!([{"reasoning": "hm", "content": "Hi"}, {"tool_calls": [indexed[0]]}, {"tool_calls": [indexed[1]]}]),
                "eos",
            ),
            (
                json!([{"content": thoughts}, {"content": [{"text": "Hi"}], "tool_calls": call("{}")}]),
                "tool_use",
            ),
        ] {
            let mut joined = JoinedChat::default();
            let choices = deltas.as_array().unwrap().iter().map(|delta| json!({"delta": delta}));
            for choice in choices.chain([json!({"finish_reason": reason})]) {
                joined.add(json!({"choices": [choice]}).to_string().as_bytes()).unwrap();
            }
            let whole: Value = serde_json::from_slice(&joined.finish(true, Usage::new(1, 2))).unwrap();
            let mut call = call("{}");
            call["type"] = "function".into();
            let message = json!({"role": "assistant", "content": "Hi", "reasoning_content": "hm", "tool_calls": [call]});
            assert_eq!(
                whole["choices"],
                json!([{"index": 0, "message": message, "finish_reason": "tool_calls"}]),
                "{deltas}"
            );
        }
    }
}
