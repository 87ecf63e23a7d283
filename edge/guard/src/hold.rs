//! Holds the events of a response until their text is checked.
//!
//! Each string of a choice is part of a channel: its content, its thoughts, the arguments of one call, and so on. An
//! event is released whole and in order, when all its channels are cleared up to its end. The first check of a model
//! comes after a few words, so that text begins early. Later ones come in larger steps.

use crate::call_numbers::{CallNumbers, LonePiece};
use crate::fold::{self, Fold, Reading};
use crate::parts::is_setting;
use crate::patterns::{Found, Patterns, Rule};
use openai::sse::{DONE, split_events, write_event};
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

/// `M` is the caller's note of how far the response has come with some events.
#[derive(Debug)]
pub struct Hold<M> {
    is_chat: bool,
    /// A completion has more than were asked for if it has several prompts.
    choices: u64,
    channels: BTreeMap<Name, Channel>,
    calls: CallNumbers,
    held: VecDeque<PendingEvent<M>>,
    text_bytes: usize,
    held_bytes: usize,
    /// How much new text makes a check due. `None` without a model.
    step: Option<usize>,
    /// The last chunk or the whole response, without its choices.
    frame: Map<String, Value>,
    /// The last value of each field that a server has added to its chunks.
    extra: Map<String, Value>,
    /// The last text of the choice that is being read.
    joined: String,
    /// The choices of which the client has got something, and the end.
    begun: BTreeSet<u64>,
    ended: BTreeSet<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Unreadable {
    #[error("the response is not JSON")]
    NotJson,
    #[error("the response is too long")]
    TooLong,
}

/// A choice, the path within it, and how it is read.
type Name = (u64, String, Reading);

#[derive(Debug, Default)]
struct Channel {
    fold: Fold,
    text: String,
    /// Models have passed the text up to here.
    checked: usize,
    /// For each set of patterns, no match begins before this.
    searched: Vec<usize>,
    /// Its choice has ended, or has gone on to another channel.
    is_closed: bool,
    is_searched: bool,
}

/// An event that is not sent until its text is checked.
#[derive(Debug)]
struct PendingEvent<M> {
    event: Vec<u8>,
    ends: Vec<(Name, usize)>,
    /// Its choices, and whether each ends.
    choices: Vec<(u64, bool)>,
    mark: Option<M>,
}

impl<M> Hold<M> {
    pub fn new(is_chat: bool, choices: u64, has_model: bool) -> Self {
        let (channels, held, frame, extra, ended, begun) = Default::default();
        let step = has_model.then_some(STEP_FIRST);
        Self {
            is_chat,
            choices,
            channels,
            held,
            calls: CallNumbers::default(),
            text_bytes: 0,
            held_bytes: 0,
            step,
            frame,
            extra,
            joined: String::new(),
            begun,
            ended,
        }
    }

    /// Takes events as the edge writes them: each ends with an empty line, and has its data on one line.
    pub fn push(&mut self, events: &[u8], mark: M) -> Result<(), Unreadable> {
        self.push_events(events, Some(mark))
    }

    pub(crate) fn push_events(&mut self, events: &[u8], mark: Option<M>) -> Result<(), Unreadable> {
        split_events(events).try_for_each(|event| self.push_event(event))?;
        if mark.is_some() {
            self.held.push_back(PendingEvent {
                event: Vec::new(),
                ends: Vec::new(),
                choices: Vec::new(),
                mark,
            });
        }
        Ok(())
    }

    pub(crate) fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// Takes from an earlier hold what it needs to end the response, since no event may have got here yet.
    pub(crate) fn learn_from(&mut self, earlier: &Self) {
        self.choices = self.choices.max(earlier.choices);
        if self.frame.is_empty() {
            self.frame.clone_from(&earlier.frame);
        }
    }

    /// Takes a whole response, which the caller keeps.
    pub fn push_whole(&mut self, json: &[u8]) -> Result<(), Unreadable> {
        self.read(json, Vec::new()).map(drop)
    }

    /// No more text follows.
    pub fn close(&mut self) {
        self.channels.values_mut().for_each(Channel::close);
    }

    /// The first rule that matches. The sets must be the same in each call.
    pub fn search(&mut self, all: &[&Patterns]) -> Option<Arc<Rule>> {
        for channel in self.channels.values_mut().filter(|channel| !channel.is_searched) {
            channel.searched.resize(all.len(), 0);
            for (patterns, from) in all.iter().zip(&mut channel.searched) {
                match patterns.search(&channel.text, *from, !channel.is_closed) {
                    Found::Match(rule) => return Some(rule),
                    Found::NothingBefore(offset) => *from = offset,
                }
            }
            channel.is_searched = true;
        }
        None
    }

    /// The bytes that the next [`Hold::search`] reads.
    pub fn unsearched_bytes(&self) -> usize {
        let unsearched = self.channels.values().filter(|channel| !channel.is_searched);
        unsearched
            .map(|it| it.text.len().saturating_sub(it.searched.iter().copied().min().unwrap_or(0)))
            .sum()
    }

    /// The bytes that models have not seen.
    pub fn unchecked_bytes(&self) -> usize {
        self.step.map_or(0, |_| self.unchecked().map(|(text, from)| text.len() - from).sum())
    }

    pub fn is_due(&self) -> bool {
        self.step.is_some_and(|step| self.unchecked_bytes() >= step)
    }

    /// Each text that has grown, and where its new part begins.
    pub fn unchecked(&self) -> impl Iterator<Item = (&str, usize)> + Clone {
        self.for_models().filter(|it| it.checked < it.text.len()).map(|it| (it.text.as_str(), it.checked))
    }

    pub fn texts(&self) -> impl Iterator<Item = &str> + Clone {
        self.for_models().map(|channel| channel.text.as_str())
    }

    /// Models have passed all text so far.
    pub fn passed(&mut self) {
        self.channels.values_mut().for_each(|channel| channel.checked = channel.text.len());
        self.step = self.step.map(|step| STEP_MAX.min(2 * step));
    }

    /// The events that may be sent, and the last mark among them. Call [`Hold::search`] first.
    pub fn release(&mut self) -> (Vec<u8>, Option<M>) {
        let (mut events, mut last) = (Vec::new(), None);
        let (channels, has_model) = (&self.channels, self.step.is_some());
        let is_cleared = |held: &mut PendingEvent<M>| {
            held.ends
                .iter()
                .all(|(name, end)| channels[name].is_cleared(*end, has_model && name.2 != Reading::Apart))
        };
        while let Some(PendingEvent { event, choices, mark, .. }) = self.held.pop_front_if(is_cleared) {
            self.held_bytes -= event.len();
            events.extend(event);
            last = mark.or(last);
            for (choice, ends) in choices {
                self.begun.insert(choice);
                self.ended.extend(ends.then_some(choice));
            }
        }
        (events, last)
    }

    /// A chunk without choices, with one more field.
    pub fn chunk_with(&self, name: &str, value: Value) -> Vec<u8> {
        let (mut chunk, mut event) = (self.frame.clone(), Vec::new());
        chunk.extend([("choices".to_owned(), json!([])), (name.to_owned(), value)]);
        write_event(&mut event, None, Value::Object(chunk).to_string().as_bytes());
        event
    }

    /// The chunks that end a stream in place of all that is held.
    pub fn filtered_chunks(&self) -> Vec<u8> {
        let choice = |index| {
            let nothing = match (self.is_chat, self.begun.contains(&index)) {
                (true, false) => ("delta", json!({"role": "assistant", "content": ""})),
                (true, true) => ("delta", json!({})),
                (false, _) => ("text", json!("")),
            };
            self.chunk_with("choices", json!([filtered(index, nothing)]))
        };
        (0..self.choices).filter(|index| !self.ended.contains(index)).flat_map(choice).collect()
    }

    /// The whole response without any of its text.
    pub fn filtered_whole(&self, usage: Value) -> Vec<u8> {
        let nothing = if self.is_chat {
            ("message", json!({"role": "assistant", "content": "", "refusal": null}))
        } else {
            ("text", json!(""))
        };
        let choices = (0..self.choices).map(|index| filtered(index, nothing.clone())).collect();
        let mut whole = self.frame.clone();
        whole.extend([("choices".to_owned(), choices), ("usage".to_owned(), usage)]);
        Value::Object(whole).to_string().into_bytes()
    }

    fn for_models(&self) -> impl Iterator<Item = &Channel> + Clone {
        self.channels
            .iter()
            .filter(|((_, path, reading), _)| *reading != Reading::Apart && path != JOINED)
            .map(|(_, channel)| channel)
    }

    fn push_event(&mut self, event: &[u8]) -> Result<(), Unreadable> {
        let held = match data_of(event)? {
            None => PendingEvent { event: event.to_vec(), ends: Vec::new(), choices: Vec::new(), mark: None },
            Some(data) => self.read(&event[data], event.to_vec())?,
        };
        self.held_bytes += held.event.len();
        self.held.push_back(held);
        Ok(())
    }

    fn read(&mut self, json: &[u8], event: Vec<u8>) -> Result<PendingEvent<M>, Unreadable> {
        let mut chunk: Map<String, Value> = fold::parse(json).map_err(|_| Unreadable::NotJson)?;
        let mut held = PendingEvent { event, ends: Vec::new(), choices: Vec::new(), mark: None };
        // The joined text has the other reading.
        self.calls.renumber(&mut chunk, self.is_chat && self.choices <= 1, LonePiece::FirstCall);
        let choices = match chunk.shift_remove("choices") {
            Some(Value::Array(choices)) => choices,
            None | Some(Value::Null) => Vec::new(),
            Some(_) => return Err(Unreadable::NotJson),
        };
        for choice in &choices {
            // Some servers give their only choice another index in each chunk.
            let index = choice["index"].as_u64().filter(|_| !self.is_chat || self.choices > 1).unwrap_or(0);
            if index >= CHANNELS_MAX as u64 {
                return Err(Unreadable::TooLong);
            }
            self.choices = self.choices.max(index + 1);
            let first = held.ends.len();
            self.joined.clear();
            self.add((index, String::new()), "", choice, &mut held.ends);
            let ends = choice["finish_reason"].as_str().is_some_and(|reason| !reason.is_empty());
            let used: Vec<&Name> = held.ends[first..].iter().map(|(name, _)| name).collect();
            // Servers send the tokens of text that they hold back themselves.
            let goes_on = used.iter().any(|(_, path, _)| !path.starts_with("/logprobs"));
            // The arguments of several calls may alternate.
            let is_left = |name: &Name| {
                name.0 == index
                    && (ends || goes_on && !used.contains(&name) && !name.1.ends_with("/arguments"))
            };
            self.channels
                .iter_mut()
                .filter(|(name, _)| is_left(name))
                .for_each(|(_, channel)| channel.close());
            held.choices.push((index, ends));
        }
        for (key, value) in
            chunk.iter().filter(|(key, _)| !FRAME.contains(&key.as_str()) && !NO_TEXT.contains(&key.as_str()))
        {
            // Servers repeat fields such as `citations` in each chunk.
            if self.extra.len() > CHANNELS_MAX
                || self.extra.insert(key.clone(), value.clone()).as_ref() != Some(value)
            {
                self.add((NO_CHOICE, key.clone()), key, value, &mut held.ends);
                self.channels
                    .range_mut((NO_CHOICE, String::new(), Reading::Prose)..)
                    .for_each(|(_, it)| it.close());
            }
        }
        if !choices.is_empty() {
            chunk.retain(|name, _| FRAME.contains(&name.as_str()));
            self.frame = chunk;
        }
        if self.text_bytes + self.held_bytes > BYTES_MAX || self.channels.len() > CHANNELS_MAX {
            Err(Unreadable::TooLong)
        } else {
            Ok(held)
        }
    }

    fn add(
        &mut self,
        (choice, path): (u64, String),
        key: &str,
        value: &Value,
        ends: &mut Vec<(Name, usize)>,
    ) {
        match value {
            Value::String(text) if !text.is_empty() && !is_setting(key, text) => {
                self.text_bytes += text.len();
                // Servers repeat a text under a second name, and in its tokens.
                let is_new = choice != NO_CHOICE && !path.starts_with("/logprobs") && self.joined != *text;
                let joined = is_new
                    .then(|| text.clone_into(&mut self.joined))
                    .map(|()| (JOINED, Reading::for_key(key)));
                for (path, reading) in
                    [(&*path, Reading::for_key(key)), (&path, Reading::Apart)].into_iter().chain(joined)
                {
                    let name = (choice, path.to_owned(), reading);
                    let new = || Channel { fold: Fold::new(reading), ..Channel::default() };
                    let channel = self.channels.entry(name.clone()).or_insert_with(new);
                    // Such as the entries of `citations`, which continue nothing.
                    channel.text.extend((choice == NO_CHOICE).then_some('\n'));
                    channel.fold.push(text, &mut channel.text);
                    (channel.is_closed, channel.is_searched) = (false, false);
                    ends.push((name, channel.text.len() + usize::from(channel.fold.is_waiting())));
                }
            }
            // Clients get them as JSON, with their keys.
            Value::Object(_) | Value::Array(_) if key == "arguments" => {
                self.add((choice, path), key, &Value::String(value.to_string()), ends);
            }
            Value::Array(list) => {
                for (at, entry) in (0..).zip(list) {
                    // A whole response numbers its calls by their place. Tokens and parts continue each other.
                    let index = entry["index"].as_u64().unwrap_or(if key == "tool_calls" { at } else { 0 });
                    self.add((choice, format!("{path}/{index}")), key, entry, ends);
                }
            }
            Value::Object(fields) => {
                for (key, value) in fields.iter().filter(|(key, _)| *key != "top_logprobs") {
                    self.add((choice, format!("{path}/{key}")), key, value, ends);
                }
            }
            _ => {}
        }
    }
}

impl Channel {
    fn close(&mut self) {
        self.fold.finish(&mut self.text);
        (self.is_searched, self.is_closed) = (self.is_searched && self.is_closed, true);
    }

    fn is_cleared(&self, end: usize, has_model: bool) -> bool {
        // An escape may have stood for an invisible character.
        let end = if self.is_closed { end.min(self.text.len()) } else { end };
        let is_searched = self.is_closed || self.searched.iter().all(|searched| end <= *searched);
        is_searched && end <= if has_model { self.checked } else { self.text.len() }
    }
}

/// Where the JSON of an event is, if it has any.
pub(crate) fn data_of(event: &[u8]) -> Result<Option<Range<usize>>, Unreadable> {
    let is_whole = event == b"\n" || event.ends_with(b"\n\n");
    let mut all_data = event.split(|byte| *byte == b'\n').filter_map(|line| line.strip_prefix(b"data:"));
    match (all_data.next().map(<[u8]>::trim_ascii), all_data.next()) {
        (None | Some(DONE), None) if is_whole => Ok(None),
        (Some(data), None) if is_whole => {
            let start = data.as_ptr().addr() - event.as_ptr().addr();
            Ok(Some(start..start + data.len()))
        }
        _ => Err(Unreadable::NotJson),
    }
}

fn filtered(index: u64, (name, nothing): (&str, Value)) -> Value {
    json!({"index": index, name: nothing, "logprobs": null, "finish_reason": "content_filter"})
}

pub(crate) const FRAME: [&str; 5] = ["id", "object", "created", "model", "system_fingerprint"];
pub(crate) const NO_TEXT: [&str; 4] = ["usage", "rhumb", "obfuscation", "service_tier"];
/// For the fields beside `choices`.
pub(crate) const NO_CHOICE: u64 = u64::MAX;
const STEP_FIRST: usize = 64;
const STEP_MAX: usize = 512;
/// Two million tokens of text.
pub(crate) const BYTES_MAX: usize = 8 << 20;
/// Eight texts in two readings for each of 128 choices.
const CHANNELS_MAX: usize = 2048;
/// For patterns, all texts of a choice are also one, because a server may go on with a text in another field.
const JOINED: &str = "";

#[cfg(test)]
pub(crate) mod tests;
