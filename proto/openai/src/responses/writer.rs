//! Writes a response of the Responses API from the pieces of a chat completion.
//!
//! The output has an item for each run of thoughts, each message and each call. Thoughts and messages end when something
//! else begins. Calls end with the response, because pieces of several calls may alternate.
//!
//! The `encrypted_content` of thoughts carries what the server has attached so far. The rest follows in a last item of
//! reasoning, never in the first: many clients look for the text or the call there.

mod hosted;

use super::built_in::BuiltIn;
use super::citations::FoundFiles;
use super::earlier::{RESPONSE, item_id};
use super::request::Echo;
use super::tools::custom_input;
use super::wire::{Body, Call, Detail, Event, Failed, Fields, Incomplete, Item, Part, Response, Status};
use crate::assemble::BrokenResponse;
use crate::error::ErrorObject;
use crate::reply::Finish;
use crate::translate::carrier::Carrier;
use crate::translate::functions::{ClientTool, ToolKind};
use crate::translate::reader::{End, Piece};
use crate::translate::{Writer, to_json, write_event};
use std::mem::discriminant;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    Plain,
    /// The client may send only the `encrypted_content` of thoughts back, and providers reject results without them.
    CarriedThoughts,
    /// The text is a summary, and the only item carries it.
    Compaction,
}

pub(super) struct ResponseWriter {
    /// The id of the request.
    id: String,
    echo: Echo,
    mode: Mode,
    /// What no item carries yet.
    carrier: Carrier,
    /// The number of the next event. Atomic, so that events can borrow from the writer.
    sequence: AtomicU64,
    /// When the response was created, and by which model; `None` before it has begun.
    head: Option<(u64, String)>,
    items: Vec<Item>,
    /// The index of the message or the thoughts that further text may belong to.
    open: Option<usize>,
    /// The index of the item of each call.
    calls: Vec<usize>,
    /// The same for the calls of hosted tools.
    hosted_calls: Vec<usize>,
    /// The functions of MCP servers, which become its first items.
    listings: Vec<Body>,
    /// What its text may cite.
    found_files: FoundFiles,
    /// The client wants the results of each `file_search_call`.
    shows_results: bool,
    status: Status,
    end: End,
    is_output_taken: bool,
    is_background: bool,
}

impl Writer for ResponseWriter {
    fn add(&mut self, piece: Piece<'_>, out: &mut Vec<u8>) {
        match piece {
            Piece::Begin { created, model, .. } => {
                let queued_at = self.head.take().map(|(created, _)| created);
                (self.head, self.status) =
                    (Some((queued_at.unwrap_or(created), model.to_owned())), Status::InProgress);
                if queued_at.is_none() {
                    self.write_state("response.created", None, out);
                }
                self.write_state("response.in_progress", None, out);
                self.write_listings(out);
            }
            Piece::Text { text, .. } if self.mode == Mode::Compaction => self.carrier.text.push_str(text),
            _ if self.mode == Mode::Compaction => {}
            Piece::Attached(attached) => self.carrier.attached.extend(attached),
            Piece::Reasoning(delta) => {
                let at = self.append(Part::ReasoningText { text: String::new() }, delta, out);
                if self.mode == Mode::CarriedThoughts {
                    self.carrier.text.push_str(delta);
                }
                self.write_inside("response.reasoning_text.delta", at, Detail::Delta { delta }, out);
            }
            Piece::Text { text: delta, logprobs } => {
                let at = self.append(empty_text(), delta, out);
                if let Some(Part::OutputText { logprobs: all, .. }) = self.parts_mut(at).last_mut() {
                    all.extend(logprobs.iter().map(|one| (*one).to_owned()));
                }
                self.write_inside(
                    "response.output_text.delta",
                    at,
                    Detail::TextDelta { delta, logprobs },
                    out,
                );
            }
            Piece::Refusal(delta) => {
                let at = self.append(Part::Refusal { refusal: String::new() }, delta, out);
                self.write_inside("response.refusal.delta", at, Detail::Delta { delta }, out);
            }
            Piece::Call { id, tool } => self.begin_call(id, tool, out),
            Piece::HostedCall { id, tool, arguments, round } => {
                self.begin_hosted(id, tool, arguments, round, out);
            }
            Piece::HostedResult { call, result } => self.end_hosted(self.hosted_calls[call], result, out),
            Piece::Arguments { call, text: delta } => {
                let at = self.calls[call];
                match &mut self.items[at].body {
                    Body::FunctionCall { arguments, .. } => {
                        arguments.push_str(delta);
                        self.write_inside(
                            "response.function_call_arguments.delta",
                            at,
                            Detail::Delta { delta },
                            out,
                        );
                    }
                    // It is still inside of JSON, and is sent when that is complete.
                    Body::CustomToolCall { input: arguments, .. } | Body::BuiltInCall { arguments, .. } => {
                        arguments.push_str(delta);
                    }
                    _ => {}
                }
            }
        }
    }

    fn finish(&mut self, end: End, out: &mut Vec<u8>) -> Result<(), BrokenResponse> {
        let (status, kind) = match end.finish {
            Finish::Length | Finish::ContentFilter => (Status::Incomplete, "response.incomplete"),
            _ => (Status::Completed, "response.completed"),
        };
        if self.mode == Mode::Compaction {
            // The client would replace its conversation with nothing.
            let encrypted_content = self.carrier.seal().ok_or(BrokenResponse::NoSummary)?;
            self.open = Some(self.begin_item("cmp", Body::Compaction { encrypted_content }, out));
        }
        if self.items.is_empty() {
            // A response without output is an empty text.
            self.append(empty_text(), "", out);
        }
        self.close_open(status, out);
        for at in std::mem::take(&mut self.calls) {
            self.close_call(at, status, out);
        }
        self.write_carrier(out);
        (self.status, self.end) = (status, end);
        self.write_state(kind, None, out);
        Ok(())
    }

    /// Writes `response.failed`, followed by an `error` event, which SDKs raise as an exception.
    fn fail(&mut self, error: &ErrorObject, out: &mut Vec<u8>) {
        self.break_off(Status::Failed);
        let ErrorObject { message, param, code, .. } = error;
        if self.head.is_some() {
            // The API has only few codes for a failed response. The `error` event has the exact one, but a client that
            // polls never sees that.
            let code = code.as_deref().filter(|_| self.is_background).unwrap_or("server_error");
            self.write_state("response.failed", Some(Failed { code, message }), out);
        }
        self.write(
            "error",
            Fields::Error { code: code.as_deref(), message, param: param.as_deref(), error },
            out,
        );
    }

    fn cancel(&mut self, out: &mut Vec<u8>) {
        self.break_off(Status::Cancelled);
        // The API has no event of its own for this, and SDKs take an unknown one for the first that they know.
        self.write_state("response.incomplete", None, out);
    }

    fn whole(&self) -> String {
        to_json(&self.response(None))
    }

    fn take_output(&mut self) -> Option<String> {
        let is_finished = matches!(self.status, Status::Completed | Status::Incomplete);
        (is_finished && !std::mem::replace(&mut self.is_output_taken, true)).then(|| to_json(&self.items))
    }
}

impl ResponseWriter {
    pub(super) fn new(id: &str, echo: Echo, mode: Mode) -> Self {
        Self {
            id: id.to_owned(),
            echo,
            mode,
            carrier: Carrier::default(),
            sequence: AtomicU64::new(0),
            head: None,
            items: Vec::new(),
            open: None,
            calls: Vec::new(),
            hosted_calls: Vec::new(),
            listings: Vec::new(),
            found_files: FoundFiles::default(),
            shows_results: false,
            status: Status::InProgress,
            end: End::default(),
            is_output_taken: false,
            is_background: false,
        }
    }

    /// All events of a response that no model has written.
    pub(super) fn without_output(mut self, created: u64, model: String) -> Vec<u8> {
        let mut out = Vec::new();
        self.head = Some((created, model));
        self.write_state("response.created", None, &mut out);
        self.status = Status::Completed;
        self.write_state("response.completed", None, &mut out);
        out
    }

    /// Makes it a background response. Returns the events that it has before any engine begins.
    pub(super) fn queue(&mut self, created: u64, model: String) -> Vec<u8> {
        let mut out = Vec::new();
        (self.head, self.status, self.is_background) = (Some((created, model)), Status::Queued, true);
        self.write_state("response.created", None, &mut out);
        self.write_state("response.queued", None, &mut out);
        out
    }

    /// Writes an item for what no other carries.
    fn write_carrier(&mut self, out: &mut Vec<u8>) {
        if let encrypted_content @ Some(_) = self.carrier.seal() {
            let at = self.begin_item(
                "rs",
                Body::Reasoning { summary: [], content: Vec::new(), encrypted_content },
                out,
            );
            self.close_item(at, Status::Completed, out);
        }
    }

    fn break_off(&mut self, status: Status) {
        self.status = status;
        for item in self.items.iter_mut().filter(|item| item.status == Status::InProgress) {
            // A search has no other status for that.
            item.status =
                if let Body::WebSearchCall { .. } = item.body { Status::Failed } else { Status::Incomplete };
        }
    }

    /// Adds text to the last part, or to `new` if that is of another kind. Returns the index of its item.
    fn append(&mut self, new: Part, more: &str, out: &mut Vec<u8>) -> usize {
        let (prefix, body) = match new {
            Part::ReasoningText { .. } => {
                ("rs", Body::Reasoning { summary: [], content: Vec::new(), encrypted_content: None })
            }
            _ => ("msg", Body::Message { role: "assistant", content: Vec::new() }),
        };
        let open = self.open.filter(|at| discriminant(&self.items[*at].body) == discriminant(&body));
        let at = open.unwrap_or_else(|| self.begin_item(prefix, body, out));
        self.open = Some(at);
        if self.parts(at).last().map(discriminant) != Some(discriminant(&new)) {
            self.close_part(at, out);
            if let Body::Message { content, .. } | Body::Reasoning { content, .. } = &mut self.items[at].body
            {
                content.push(new);
            }
            let part = self.parts(at).last().expect("it was just added");
            self.write_inside("response.content_part.added", at, Detail::Part { part }, out);
        }
        if let Some(
            Part::OutputText { text, .. } | Part::Refusal { refusal: text } | Part::ReasoningText { text },
        ) = self.parts_mut(at).last_mut()
        {
            text.push_str(more);
        }
        at
    }

    fn begin_call(&mut self, id: &str, tool: &ClientTool, out: &mut Vec<u8>) {
        let (call_id, arguments) = (id.to_owned(), String::new());
        let call = |call_id| Call { call_id, namespace: tool.namespace.clone(), name: tool.name.clone() };
        let (prefix, body) = match (tool.kind, BuiltIn::named(&tool.name)) {
            (ToolKind::BuiltIn, Some(tool)) => {
                (tool.prefix, Body::BuiltInCall { call_id, fields: tool.call(""), tool, arguments })
            }
            (ToolKind::Custom, _) => ("ctc", Body::CustomToolCall { call: call(call_id), input: arguments }),
            _ => ("fc", Body::FunctionCall { call: call(call_id), arguments }),
        };
        let at = self.begin_item(prefix, body, out);
        self.calls.push(at);
    }

    fn begin_item(&mut self, prefix: &str, body: Body, out: &mut Vec<u8>) -> usize {
        self.close_open(Status::Completed, out);
        let at = self.items.len();
        self.items.push(Item { id: item_id(prefix, &self.id, at), status: Status::InProgress, body });
        self.write(
            "response.output_item.added",
            Fields::Item { output_index: at, item: &self.items[at] },
            out,
        );
        at
    }

    fn close_open(&mut self, status: Status, out: &mut Vec<u8>) {
        if let Some(at) = self.open.take() {
            self.close_part(at, out);
            if let Body::Reasoning { encrypted_content, .. } = &mut self.items[at].body {
                *encrypted_content = self.carrier.seal();
            }
            self.close_item(at, status, out);
        }
    }

    /// Writes the events for the end of an item's last part, if it has one.
    fn close_part(&mut self, at: usize, out: &mut Vec<u8>) {
        self.cite_files(at, out);
        let Some(part) = self.parts(at).last() else { return };
        let (kind, detail) = match part {
            Part::OutputText { text, logprobs, .. } => {
                ("response.output_text.done", Detail::Text { text, logprobs })
            }
            Part::Refusal { refusal } => ("response.refusal.done", Detail::Refusal { refusal }),
            Part::ReasoningText { text } => ("response.reasoning_text.done", Detail::Reasoning { text }),
        };
        self.write_inside(kind, at, detail, out);
        self.write_inside("response.content_part.done", at, Detail::Part { part }, out);
    }

    fn close_call(&mut self, at: usize, status: Status, out: &mut Vec<u8>) {
        match &mut self.items[at].body {
            Body::CustomToolCall { input, .. } => *input = custom_input(input),
            Body::BuiltInCall { fields, tool, arguments, .. } => *fields = tool.call(arguments),
            _ => {}
        }
        match &self.items[at].body {
            Body::FunctionCall { call, arguments } => {
                let done = Detail::Arguments { name: &call.name, arguments };
                self.write_inside("response.function_call_arguments.done", at, done, out);
            }
            Body::CustomToolCall { input, .. } => {
                self.write_inside(
                    "response.custom_tool_call_input.delta",
                    at,
                    Detail::Delta { delta: input },
                    out,
                );
                self.write_inside("response.custom_tool_call_input.done", at, Detail::Input { input }, out);
            }
            _ => {}
        }
        self.close_item(at, status, out);
    }

    fn close_item(&mut self, at: usize, status: Status, out: &mut Vec<u8>) {
        self.items[at].status = status;
        self.write(
            "response.output_item.done",
            Fields::Item { output_index: at, item: &self.items[at] },
            out,
        );
    }

    fn parts(&self, at: usize) -> &[Part] {
        match &self.items[at].body {
            Body::Message { content, .. } | Body::Reasoning { content, .. } => content,
            _ => &[],
        }
    }

    fn parts_mut(&mut self, at: usize) -> &mut [Part] {
        match &mut self.items[at].body {
            Body::Message { content, .. } | Body::Reasoning { content, .. } => content,
            _ => &mut [],
        }
    }

    fn response<'a>(&'a self, error: Option<Failed<'a>>) -> Response<'a> {
        let (created_at, model) =
            self.head.as_ref().expect("an answer begins before anything else is written");
        let reason =
            if self.end.finish == Finish::ContentFilter { "content_filter" } else { "max_output_tokens" };
        Response {
            id: format!("{RESPONSE}{}", self.id),
            object: "response",
            created_at: *created_at,
            status: self.status,
            background: self.is_background,
            error,
            incomplete_details: (self.status == Status::Incomplete).then_some(Incomplete { reason }),
            model,
            output: &self.items,
            usage: self.end.usage.map(Into::into),
            echo: &self.echo,
            rhumb: self.end.rhumb.as_deref(),
            moderation: self.end.moderation.as_deref(),
        }
    }

    fn write_state(&self, kind: &'static str, error: Option<Failed<'_>>, out: &mut Vec<u8>) {
        self.write(kind, Fields::State { response: &self.response(error) }, out);
    }

    /// Writes an event about a call, or about the last part of another item.
    fn write_inside(&self, kind: &'static str, at: usize, detail: Detail<'_>, out: &mut Vec<u8>) {
        let (item_id, content_index) = (&self.items[at].id, self.parts(at).len().checked_sub(1));
        self.write(kind, Fields::Inside { item_id, output_index: at, content_index, detail }, out);
    }

    fn write(&self, kind: &'static str, fields: Fields<'_>, out: &mut Vec<u8>) {
        write_event(out, kind, &Event { kind, sequence_number: self.sequence.fetch_add(1, Relaxed), fields });
    }
}

fn empty_text() -> Part {
    Part::OutputText { text: String::new(), annotations: Vec::new(), logprobs: Vec::new() }
}

#[cfg(test)]
mod tests;
