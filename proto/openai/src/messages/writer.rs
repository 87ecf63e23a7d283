//! Writes a message from the pieces of a chat completion.
//!
//! Blocks are streamed one after the other. Nothing tells that a call is complete before the response ends, so all that
//! comes after the first call is held back until then.
//!
//! The signature of thoughts carries what the server has attached so far. The rest follows as redacted thinking, which is
//! never the first block: many clients look for the text or the call there.

use super::{error, hosted};
use crate::assemble::BrokenResponse;
use crate::error::ErrorObject;
use crate::hosted::CallResult;
use crate::reply::Finish;
use crate::translate::carrier::Carrier;
use crate::translate::conversation::as_object;
use crate::translate::functions::{ClientTool, ToolKind};
use crate::translate::lists::on_one_line;
use crate::translate::reader::{End, Piece};
use crate::translate::{Writer, to_json, write_event};
use serde::Serialize;
use serde_json::Value;
use serde_json::value::RawValue;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Thoughts {
    Shown,
    /// The client has not asked for them, but offers tools. Providers reject the results without the thoughts.
    Carried,
    Dropped,
}

pub(super) struct MessageWriter {
    id: String,
    thoughts: Thoughts,
    /// What no block carries yet.
    carrier: Carrier,
    model: String,
    prompt_tokens: u64,
    blocks: Vec<Block>,
    /// How many blocks have been started. The last of them is still open.
    started: usize,
    /// The index of the block of each call.
    calls: Vec<usize>,
    /// The same for the calls of hosted tools.
    hosted_calls: Vec<usize>,
    /// How many searches have succeeded. `None` before the first call.
    searches: Option<u64>,
    has_refused: bool,
    end: Option<End>,
}

struct Block {
    kind: Kind,
    /// For a call, its arguments.
    text: String,
    /// For thoughts.
    carrier: Option<String>,
}

#[derive(PartialEq, Eq)]
enum Kind {
    Thinking,
    Redacted,
    Text,
    Call {
        id: String,
        name: String,
    },
    /// A search has no server.
    HostedCall {
        id: String,
        name: String,
        server: Option<String>,
    },
    SearchResult {
        id: String,
        content: Value,
    },
    McpResult {
        id: String,
        content: Value,
        is_error: bool,
    },
}

impl Writer for MessageWriter {
    fn add(&mut self, piece: Piece<'_>, out: &mut Vec<u8>) {
        match piece {
            Piece::Begin { model, prompt_tokens, .. } => {
                self.prompt_tokens = prompt_tokens;
                // When Claude Code resumes a session, it drops the thoughts of models with other names than it asks for.
                if self.thoughts == Thoughts::Dropped {
                    model.clone_into(&mut self.model);
                }
                write(&Event::MessageStart { message: self.message() }, out);
            }
            Piece::Reasoning(text) => match self.thoughts {
                Thoughts::Shown => self.append(Kind::Thinking, text, out),
                Thoughts::Carried => self.carrier.text.push_str(text),
                Thoughts::Dropped => {}
            },
            Piece::Attached(attached) => {
                self.carrier.attached.extend(attached);
                let unsigned = |last: &&mut Block| last.kind == Kind::Thinking && last.carrier.is_none();
                if let Some(thoughts) = self.blocks.last_mut().filter(unsigned) {
                    thoughts.carrier = self.carrier.seal();
                }
            }
            Piece::Text { text, .. } => self.append(Kind::Text, text, out),
            Piece::Refusal(text) => {
                self.has_refused = true;
                self.append(Kind::Text, text, out);
            }
            Piece::Call { id, tool } => {
                let at = self.begin(Kind::Call { id: id.to_owned(), name: tool.name.clone() }, out);
                self.calls.push(at);
            }
            Piece::Arguments { call, text } => self.extend(self.calls[call], text, out),
            Piece::HostedCall { id, tool, arguments, .. } => self.begin_hosted(id, tool, arguments, out),
            Piece::HostedResult { call, result } => self.end_hosted(self.hosted_calls[call], result, out),
        }
    }

    fn finish(&mut self, end: End, out: &mut Vec<u8>) -> Result<(), BrokenResponse> {
        if let Some(carrier) = self.carrier.seal().filter(|_| !self.blocks.is_empty()) {
            self.blocks.push(Block { kind: Kind::Redacted, text: String::new(), carrier: Some(carrier) });
        }
        while self.started < self.blocks.len() {
            self.start_next(out);
        }
        self.stop_open(out);
        self.end = Some(end);
        write(&Event::MessageDelta { delta: self.stop(), usage: self.usage() }, out);
        write(&Event::MessageStop, out);
        Ok(())
    }

    fn fail(&mut self, failure: &ErrorObject, out: &mut Vec<u8>) {
        write_event(out, "error", &error::event(failure));
    }

    fn whole(&self) -> String {
        to_json(&self.message())
    }
}

impl MessageWriter {
    /// `model` is the name in the request.
    pub(super) fn new(id: &str, model: &str, thoughts: Thoughts) -> Self {
        Self {
            id: format!("msg_{id}"),
            thoughts,
            carrier: Carrier::default(),
            model: model.to_owned(),
            prompt_tokens: 0,
            blocks: Vec::new(),
            started: 0,
            calls: Vec::new(),
            hosted_calls: Vec::new(),
            searches: None,
            has_refused: false,
            end: None,
        }
    }

    fn begin_hosted(&mut self, id: &str, tool: &ClientTool, arguments: &str, out: &mut Vec<u8>) {
        // What the server has attached belongs to this turn of the model, and not to that of the next round.
        if let carrier @ Some(_) = self.carrier.seal() {
            self.blocks.push(Block { kind: Kind::Redacted, text: String::new(), carrier });
            self.start_next(out);
        }
        let id = hosted::block_id(tool.kind == ToolKind::Search, id);
        let at =
            self.begin(Kind::HostedCall { id, name: tool.name.clone(), server: tool.namespace.clone() }, out);
        // The response goes on after a call with broken arguments, so SDKs must be able to parse them.
        self.extend(at, &as_object(arguments.into()), out);
        self.hosted_calls.push(at);
    }

    fn end_hosted(&mut self, at: usize, result: &CallResult, out: &mut Vec<u8>) {
        let Kind::HostedCall { id, server, .. } = &self.blocks[at].kind else { return };
        let id = id.clone();
        let is_error = result.failure.is_some();
        let kind = if server.is_none() {
            *self.searches.get_or_insert(0) += u64::from(!is_error);
            Kind::SearchResult { id, content: hosted::search_content(result) }
        } else {
            Kind::McpResult { id, content: hosted::mcp_content(result), is_error }
        };
        self.begin(kind, out);
    }

    fn append(&mut self, kind: Kind, text: &str, out: &mut Vec<u8>) {
        let at = match self.blocks.last() {
            Some(last) if last.kind == kind => self.blocks.len() - 1,
            _ => self.begin(kind, out),
        };
        self.extend(at, text, out);
    }

    fn begin(&mut self, kind: Kind, out: &mut Vec<u8>) -> usize {
        self.blocks.push(Block { kind, text: String::new(), carrier: None });
        if self.calls.is_empty() {
            self.start_next(out);
        }
        self.blocks.len() - 1
    }

    fn extend(&mut self, at: usize, text: &str, out: &mut Vec<u8>) {
        self.blocks[at].text.push_str(text);
        if at < self.started {
            self.write_delta(at, text, out);
        }
    }

    fn start_next(&mut self, out: &mut Vec<u8>) {
        self.stop_open(out);
        let (index, block) = (self.started, &self.blocks[self.started]);
        write(&Event::ContentBlockStart { index, content_block: block.with("", "") }, out);
        if !block.text.is_empty() {
            self.write_delta(index, &block.text, out);
        }
        self.started += 1;
    }

    fn stop_open(&self, out: &mut Vec<u8>) {
        let Some(index) = self.started.checked_sub(1) else { return };
        if self.blocks[index].kind == Kind::Thinking {
            let signature = self.blocks[index].signature();
            write(&Event::ContentBlockDelta { index, delta: Delta::Signature { signature } }, out);
        }
        write(&Event::ContentBlockStop { index }, out);
    }

    fn write_delta(&self, index: usize, text: &str, out: &mut Vec<u8>) {
        let delta = match self.blocks[index].kind {
            Kind::Thinking => Delta::Thinking { thinking: text },
            Kind::Text | Kind::Redacted | Kind::SearchResult { .. } | Kind::McpResult { .. } => {
                Delta::Text { text }
            }
            Kind::Call { .. } | Kind::HostedCall { .. } => Delta::InputJson { partial_json: text },
        };
        write(&Event::ContentBlockDelta { index, delta }, out);
    }

    fn message(&self) -> Message<'_> {
        Message {
            id: &self.id,
            role: "assistant",
            model: &self.model,
            content: self.blocks.iter().map(|block| block.with(&block.text, block.signature())).collect(),
            stop: self.stop(),
            usage: self.usage(),
        }
    }

    fn stop(&self) -> Stop<'_> {
        let Some(end) = &self.end else { return Stop::default() };
        let reason = match end.finish {
            Finish::Length => "max_tokens",
            Finish::ContentFilter => "refusal",
            _ if self.has_refused => "refusal",
            // Engines say `stop` after a call that the client has demanded.
            _ if !self.calls.is_empty() => "tool_use",
            _ if end.is_paused => "pause_turn",
            _ if end.stop.is_some() => "stop_sequence",
            _ => "end_turn",
        };
        let stop_sequence = end.stop.as_deref().filter(|_| reason == "stop_sequence");
        Stop { stop_reason: Some(reason), stop_sequence, rhumb: end.rhumb.as_deref() }
    }

    fn usage(&self) -> Usage {
        let counted = self.end.as_ref().and_then(|end| end.usage);
        let (prompt, cached, output_tokens) = counted
            .map_or((self.prompt_tokens, 0, 0), |usage| (usage.prompt, usage.cached, usage.completion));
        // Here, cached tokens are not a part of the input, but beside it.
        let input_tokens = prompt.saturating_sub(cached);
        let server_tool_use = self
            .searches
            .map(|web_search_requests| ServerToolUse { web_search_requests, web_fetch_requests: 0 });
        Usage {
            input_tokens,
            cache_creation_input_tokens: 0,
            cache_read_input_tokens: cached,
            output_tokens,
            server_tool_use,
        }
    }
}

impl Block {
    fn signature(&self) -> &str {
        self.carrier.as_deref().unwrap_or(SIGNATURE)
    }

    fn with<'a>(&'a self, text: &'a str, signature: &'a str) -> Content<'a> {
        match &self.kind {
            Kind::Thinking => Content::Thinking { thinking: text, signature },
            Kind::Redacted => Content::RedactedThinking { data: self.signature() },
            Kind::Text => Content::Text { text },
            Kind::Call { id, name } => Content::ToolUse { id, name, input: input(text) },
            Kind::HostedCall { id, name, server: None } => {
                Content::ServerToolUse { id, name, input: input(text) }
            }
            Kind::HostedCall { id, name, server: Some(server_name) } => {
                Content::McpToolUse { id, name, server_name, input: input(text) }
            }
            Kind::SearchResult { id, content } => Content::WebSearchToolResult { tool_use_id: id, content },
            Kind::McpResult { id, content, is_error } => {
                Content::McpToolResult { tool_use_id: id, is_error: *is_error, content }
            }
        }
    }
}

/// The input must be an object, also if the model was cut off or wrote nonsense.
fn input(arguments: &str) -> Box<RawValue> {
    on_one_line(serde_json::from_str(&as_object(arguments.into())).expect("it has been checked"))
}

fn write(event: &Event<'_>, out: &mut Vec<u8>) {
    let name = match event {
        Event::MessageStart { .. } => "message_start",
        Event::ContentBlockStart { .. } => "content_block_start",
        Event::ContentBlockDelta { .. } => "content_block_delta",
        Event::ContentBlockStop { .. } => "content_block_stop",
        Event::MessageDelta { .. } => "message_delta",
        Event::MessageStop => "message_stop",
    };
    write_event(out, name, event);
}

#[derive(Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Event<'a> {
    MessageStart { message: Message<'a> },
    ContentBlockStart { index: usize, content_block: Content<'a> },
    ContentBlockDelta { index: usize, delta: Delta<'a> },
    ContentBlockStop { index: usize },
    MessageDelta { delta: Stop<'a>, usage: Usage },
    MessageStop,
}

#[derive(Serialize)]
#[serde(tag = "type", rename = "message")]
struct Message<'a> {
    id: &'a str,
    role: &'static str,
    model: &'a str,
    content: Vec<Content<'a>>,
    #[serde(flatten)]
    stop: Stop<'a>,
    usage: Usage,
}

#[derive(Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Content<'a> {
    Thinking { thinking: &'a str, signature: &'a str },
    RedactedThinking { data: &'a str },
    Text { text: &'a str },
    ToolUse { id: &'a str, name: &'a str, input: Box<RawValue> },
    ServerToolUse { id: &'a str, name: &'a str, input: Box<RawValue> },
    McpToolUse { id: &'a str, name: &'a str, server_name: &'a str, input: Box<RawValue> },
    WebSearchToolResult { tool_use_id: &'a str, content: &'a Value },
    McpToolResult { tool_use_id: &'a str, is_error: bool, content: &'a Value },
}

#[derive(Serialize)]
#[serde(tag = "type")]
enum Delta<'a> {
    #[serde(rename = "thinking_delta")]
    Thinking { thinking: &'a str },
    #[serde(rename = "signature_delta")]
    Signature { signature: &'a str },
    #[serde(rename = "text_delta")]
    Text { text: &'a str },
    #[serde(rename = "input_json_delta")]
    InputJson { partial_json: &'a str },
}

#[derive(Default, Serialize)]
struct Stop<'a> {
    stop_reason: Option<&'static str>,
    stop_sequence: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    rhumb: Option<&'a RawValue>,
}

#[derive(Serialize)]
struct Usage {
    input_tokens: u64,
    cache_creation_input_tokens: u64,
    cache_read_input_tokens: u64,
    output_tokens: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    server_tool_use: Option<ServerToolUse>,
}

#[derive(Serialize)]
struct ServerToolUse {
    web_search_requests: u64,
    web_fetch_requests: u64,
}

/// Clients drop thoughts without a signature. This one carries nothing.
const SIGNATURE: &str = "unsigned";
