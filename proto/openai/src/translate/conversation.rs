//! Collects the messages of a chat in the form that the strictest chat templates and providers accept.
//!
//! - There is at most one system message, at the beginning.
//! - No role has two messages in a row, and no turn of the model is empty.
//! - Each call has one result, which is text. Results follow their calls directly, in the order of the calls.
//! - The arguments of a call are a JSON object.
//!
//! What a client appends to its conversation is appended to the chat, so the prompt keeps the prefix that engines cached.

use super::call_ids::{CallIds, for_server};
use super::carrier::{Carrier, Fields, Holder};
use super::message::{Call, Invocation, Message, Part};
use super::names::Origin;
use super::text::PARAGRAPH;
use serde::de::IgnoredAny;
use serde_json::json;
use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};

#[derive(Default)]
pub(crate) struct Conversation<'a> {
    entries: Vec<Entry<'a>>,
    /// The index of the latest turn of the model.
    last_turn: usize,
    /// Whether further items of the model belong to that turn.
    is_turn_open: bool,
    /// By id: the latest turn that has such calls, and their numbers in it. Clients may have repeated an id.
    calls: BTreeMap<String, (usize, VecDeque<usize>)>,
    /// Clients move carriers within a turn, so these are given to their calls at the end.
    attached: BTreeMap<Holder, Fields>,
}

pub(crate) struct Finished<'a> {
    pub(crate) messages: Vec<Message<'a>>,
    /// Where each message comes from.
    pub(crate) origins: Vec<Origin>,
    pub(crate) ids: CallIds,
}

struct Entry<'a> {
    origin: Origin,
    message: Message<'a>,
    /// For each call of the message.
    results: Vec<Option<(Origin, Vec<Part<'a>>)>>,
}

impl<'a> Conversation<'a> {
    pub(crate) fn say(&mut self, origin: Origin, role: Cow<'a, str>, content: Vec<Part<'a>>) {
        match &*role {
            "system" | "developer" => self.instruct(origin, content),
            "assistant" => {
                // Providers cut the model's text into parts in the middle of sentences, for citations.
                let mut said = Message::default();
                said.extend(content, "");
                self.turn(origin).message.extend(said.content, PARAGRAPH);
            }
            _ => self.push(origin, Message::new(role, content)),
        }
    }

    /// Adds earlier thoughts of the model. Templates decide whether it sees them again.
    pub(crate) fn think(&mut self, origin: Origin, thoughts: &str) {
        if !thoughts.is_empty() {
            let turn = &mut self.turn(origin).message;
            for field in [&mut turn.reasoning, &mut turn.reasoning_content] {
                field.get_or_insert_default().push_str(thoughts);
            }
        }
    }

    /// Gives the current turn back what its server had attached to it.
    pub(crate) fn restore(&mut self, origin: Origin, carrier: Carrier) {
        self.think(origin, &carrier.text);
        for (holder, name, value) in carrier.attached {
            match holder {
                Holder::Message => self.turn(origin).message.attached.insert(name, value),
                holder => self.attached.entry(holder).or_default().insert(name, value),
            };
        }
    }

    /// `name` is that of the function in the chat.
    pub(crate) fn call(&mut self, origin: Origin, id: &str, name: String, arguments: Cow<'a, str>) {
        let function = Invocation { name, arguments: as_object(arguments), attached: Fields::new() };
        let turn = self.turn(origin);
        let number = turn.results.len();
        turn.results.push(None);
        turn.message.tool_calls.push(Call { id: id.to_owned(), function, attached: Fields::new() });
        let (turn, numbers) = self.calls.entry(id.to_owned()).or_default();
        if std::mem::replace(turn, self.last_turn) != self.last_turn {
            numbers.clear();
        }
        numbers.push_back(number);
    }

    pub(crate) fn answer_call(&mut self, origin: Origin, id: &str, content: Vec<Part<'a>>) {
        self.is_turn_open = false;
        if let Some((turn, numbers)) = self.calls.get_mut(id) {
            let number = numbers[0];
            if numbers.len() > 1 {
                numbers.pop_front();
            }
            let is_latest = *turn == self.last_turn;
            let is_still_calling = !self.entries[self.last_turn].results.is_empty();
            let result = &mut self.entries[*turn].results[number];
            if is_latest || is_still_calling && result.is_none() {
                return result.get_or_insert((origin, Vec::new())).1.extend(content);
            }
        }
        // The client has dropped the call, or the model has answered since: it would not notice a change back there.
        let heading = Part::text(format!("Result of tool call {}:", for_server(id)));
        self.push(origin, Message::new("user", [heading].into_iter().chain(content).collect()));
    }

    /// Adds the summary of a conversation that was compacted.
    pub(crate) fn summarise(&mut self, origin: Origin, summary: Cow<'a, str>) {
        let content = vec![Part::text("Summary of the conversation so far:"), Part::text(summary)];
        self.push(origin, Message::new("user", content));
    }

    /// Removes all but the system message.
    pub(crate) fn forget(&mut self) {
        let mut entries = std::mem::take(self).entries;
        entries.retain(|entry| entry.message.role == "system");
        self.entries = entries;
    }

    pub(crate) fn finish(mut self) -> Finished<'a> {
        let ids = CallIds::after(self.calls.into_keys().collect());
        let mut chat = Finished { messages: Vec::new(), origins: Vec::new(), ids };
        let last = self.entries.len().saturating_sub(1);
        for (at, Entry { origin, mut message, mut results }) in self.entries.into_iter().enumerate() {
            if message.role == "assistant" && message.content.is_empty() && results.is_empty() && last > 0 {
                continue;
            }
            if at == last && self.is_turn_open {
                results.clear();
            }
            for call in &mut message.tool_calls {
                let mut take = |holder| self.attached.remove(&holder).unwrap_or_default();
                call.attached = take(Holder::Call(call.id.clone()));
                call.function.attached = take(Holder::Function(call.id.clone()));
                call.id = for_server(&call.id).into_owned();
            }
            let ids: Vec<String> = message.tool_calls.iter().map(|call| call.id.clone()).collect();
            chat.push(origin, message);
            chat.push_results(origin, ids.into_iter().zip(results));
        }
        // Only a message with calls may be without content.
        for message in
            chat.messages.iter_mut().filter(|one| one.content.is_empty() && one.tool_calls.is_empty())
        {
            message.content.push(Part::text(""));
        }
        chat
    }

    /// A later instruction keeps its place, as a message of the user: at the front it would change the whole prompt.
    fn instruct(&mut self, origin: Origin, content: Vec<Part<'a>>) {
        let is_first = self.entries.last().is_none_or(|last| last.message.role == "system");
        let is_text = content.iter().all(|part| part.as_text().is_some());
        let message = Message::new(if is_first && is_text { "system" } else { "user" }, content);
        if is_first || !message.content.is_empty() {
            self.push(origin, message);
        }
    }

    fn turn(&mut self, origin: Origin) -> &mut Entry<'a> {
        if !self.is_turn_open {
            self.push(origin, Message::new("assistant", Vec::new()));
            (self.last_turn, self.is_turn_open) = (self.entries.len() - 1, true);
        }
        &mut self.entries[self.last_turn]
    }

    fn push(&mut self, origin: Origin, message: Message<'a>) {
        self.is_turn_open = false;
        match self.entries.last_mut() {
            Some(last) if last.message.role == "system" && message.role == "system" => {
                last.message.extend(message.content, PARAGRAPH);
            }
            _ => self.entries.push(Entry { origin, message, results: Vec::new() }),
        }
    }
}

impl<'a> Finished<'a> {
    fn push(&mut self, origin: Origin, message: Message<'a>) {
        match self.messages.last_mut() {
            Some(last) if last.role == "user" && message.role == "user" => {
                last.extend(message.content, PARAGRAPH);
            }
            _ => {
                self.messages.push(message);
                self.origins.push(origin);
            }
        }
    }

    /// Images and files from tools follow the last result, as a message of the user.
    fn push_results(
        &mut self,
        turn: Origin,
        results: impl Iterator<Item = (String, Option<(Origin, Vec<Part<'a>>)>)>,
    ) {
        let mut media = Vec::new();
        for (id, result) in results {
            let (origin, content) = result.unwrap_or_else(|| (turn, vec![Part::text(NO_RESULT)]));
            let (texts, others): (Vec<_>, Vec<_>) =
                content.into_iter().partition(|part| part.as_text().is_some());
            media.extend((!others.is_empty()).then_some((origin, others)));
            self.push(origin, Message { tool_call_id: Some(id), ..Message::new("tool", texts) });
        }
        for (origin, content) in media {
            self.push(origin, Message::new("user", content));
        }
    }
}

/// Engines parse the arguments of earlier calls for their templates, so one call that was cut off would make them reject
/// every later turn.
pub(crate) fn as_object(arguments: Cow<'_, str>) -> Cow<'_, str> {
    match arguments.trim_matches([' ', '\t', '\r', '\n']) {
        "" => "{}".into(),
        text if text.starts_with('{') && serde_json::from_str::<IgnoredAny>(text).is_ok() => arguments,
        text => json!({ "invalid_arguments": text }).to_string().into(),
    }
}

const NO_RESULT: &str = "The tool has not returned a result.";
