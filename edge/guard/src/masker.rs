//! Masks the events of a response.
//!
//! Each string of a choice continues a [`channel`]. An event waits until its strings are cleared, and then goes on with its
//! masks. No event is added or dropped, and the same events always give the same result, so another edge can continue a
//! background response.

mod channel;
mod strings;

use crate::call_numbers::{CallNumbers, LonePiece};
use crate::fold::{self, Reading};
use crate::hold::{self, Unreadable};
use crate::patterns::{Patterns, Rule, Unmaskable};
use crate::placeholders::Placeholders;
use channel::{Channel, HELD_BYTES_MAX};
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use strings::Slot;

pub(crate) struct Masker<M> {
    /// Some servers give their only choice another index in each chunk.
    has_one_choice: bool,
    channels: BTreeMap<Name, Channel>,
    calls: CallNumbers,
    held: VecDeque<PendingEvent<M>>,
    pub(crate) held_bytes: usize,
    placeholders: Placeholders,
    /// The objects whose text has a mask. A provider would reject their signature when it comes back.
    unsigned: BTreeSet<Name>,
    /// The rules that have masked something.
    pub(crate) rules: Vec<Arc<Rule>>,
}

/// Why a response cannot go on.
#[derive(Debug)]
pub enum Halt {
    /// The rule blocks it, or has a match that cannot be masked.
    Blocked(Arc<Rule>),
    Unreadable(Unreadable),
}

/// A choice, and a path within it.
type Name = (u64, String);

struct PendingEvent<M> {
    event: Vec<u8>,
    /// Where its JSON is.
    data: Range<usize>,
    /// One for each of its [`strings`], in their order, with the object around it.
    pieces: Vec<(Name, Piece)>,
    mark: Option<M>,
}

enum Piece {
    Of(Name, Range<usize>),
    /// A text that continues nothing.
    Alone(Box<Channel>),
    /// The piece with this number, under a second name.
    Repeated(usize),
    Signature,
}

impl From<Unmaskable> for Halt {
    fn from(Unmaskable(rule): Unmaskable) -> Self {
        Self::Blocked(rule)
    }
}

impl From<Unreadable> for Halt {
    fn from(unreadable: Unreadable) -> Self {
        Self::Unreadable(unreadable)
    }
}

impl<M> Masker<M> {
    pub(crate) fn new(has_one_choice: bool, placeholders: Placeholders) -> Self {
        let (channels, calls, held, unsigned, rules) = Default::default();
        Self { has_one_choice, channels, calls, held, held_bytes: 0, placeholders, unsigned, rules }
    }

    /// Takes events that a hold has read.
    pub(crate) fn push(&mut self, events: &[u8], mark: Option<M>, all: &[&Patterns]) -> Result<(), Halt> {
        for event in openai::sse::split_events(events) {
            self.push_event(event, hold::data_of(event)?.unwrap_or_default(), all, true)?;
        }
        if mark.is_some() {
            self.held.push_back(PendingEvent { event: Vec::new(), data: 0..0, pieces: Vec::new(), mark });
        }
        // Escapes and invisible characters make a text longer than rules see it.
        let is_stuck = self.channels.values().any(|channel| channel.unsearched_bytes() > 16 * HELD_BYTES_MAX);
        if is_stuck || self.held_bytes > hold::BYTES_MAX {
            return Err(Unreadable::TooLong.into());
        }
        Ok(())
    }

    pub(crate) fn push_whole(&mut self, json: &[u8], all: &[&Patterns]) -> Result<(), Halt> {
        self.push_event(json, 0..json.len(), all, false)
    }

    /// No more text follows.
    pub(crate) fn close(&mut self, all: &[&Patterns]) -> Result<(), Halt> {
        Ok(self.channels.values_mut().try_for_each(|channel| channel.close(all))?)
    }

    /// The events that may go on, and the last mark among them.
    pub(crate) fn release(&mut self) -> Result<(Vec<u8>, Option<M>), Halt> {
        let mut events = Vec::new();
        let mut last = None;
        loop {
            let is_cleared = |(_, piece): &(Name, Piece)| match piece {
                Piece::Of(name, range) => range.end <= self.channels[name].cleared,
                Piece::Alone(_) | Piece::Repeated(_) | Piece::Signature => true,
            };
            let Some(pending) = self.held.pop_front_if(|it| it.pieces.iter().all(is_cleared)) else {
                return Ok((events, last));
            };
            let PendingEvent { mut event, data, pieces, mark } = pending;
            self.held_bytes -= event.len();
            let changes = self.changes(pieces);
            if changes.iter().any(Option::is_some) {
                let json = self.changed(&event[data.clone()], changes)?;
                event.splice(data, json.into_bytes());
            }
            events.append(&mut event);
            last = mark.or(last);
        }
    }

    fn push_event(
        &mut self,
        event: &[u8],
        data: Range<usize>,
        all: &[&Patterns],
        may_grow: bool,
    ) -> Result<(), Halt> {
        let mut chunk = if data.is_empty() { Map::new() } else { parse(&event[data.clone()])? };
        self.calls.renumber(&mut chunk, self.has_one_choice, LonePiece::LatestCall);
        let mut pieces = Vec::new();
        // For each channel that grows, the number of its last piece.
        let mut grown = BTreeMap::new();
        strings::each(&mut chunk, self.has_one_choice, &mut |slot| {
            let piece = self.add(&slot, &pieces, &grown);
            if let Piece::Of(name, _) = &piece {
                grown.insert(name.clone(), pieces.len());
            }
            pieces.push(((slot.choice, slot.object().to_owned()), piece));
        });
        for (_, piece) in &mut pieces {
            if let Piece::Alone(channel) = piece {
                channel.close(all)?;
            }
        }
        let ended = strings::ended_choices(&chunk, self.has_one_choice);
        // Servers send the tokens of text that they hold back themselves.
        let going_on = BTreeSet::from_iter(grown.keys().filter(|it| !is_logprobs(&it.1)).map(|it| it.0));
        for (name, channel) in &mut self.channels {
            let has_grown = grown.contains_key(name);
            if has_grown && may_grow {
                channel.search(all)?;
            }
            channel.silent_for =
                if has_grown { 0 } else { channel.silent_for + usize::from(going_on.contains(&name.0)) };
            // The arguments of several calls may alternate in any way.
            let is_left = channel.silent_for >= LEFT_AFTER_EVENTS && !name.1.ends_with("/arguments");
            if is_left || ended.contains(&name.0) || !may_grow {
                channel.close(all)?;
            }
        }
        self.held_bytes += event.len();
        self.held.push_back(PendingEvent { event: event.to_vec(), data, pieces, mark: None });
        Ok(())
    }

    fn add(&mut self, slot: &Slot<'_>, earlier: &[(Name, Piece)], grown: &BTreeMap<Name, usize>) -> Piece {
        if slot.is_signature() {
            return Piece::Signature;
        }
        // Some servers spell a space in tokens as their tokenizer does.
        let text =
            if is_logprobs(slot.path) { slot.text().replace(['▁', 'Ġ'], " ").into() } else { slot.text() };
        let new = || Channel::new(Reading::for_key(slot.key));
        let alone = || {
            let mut channel = Box::new(new());
            channel.text.push_str(&text);
            Piece::Alone(channel)
        };
        let Some(mut name) = slot.channel().map(|path| (slot.choice, path.to_owned())) else {
            return alone();
        };
        if name.1 == strings::THOUGHTS
            && let Some(&number) = grown.get(&name)
            && let (_, Piece::Of(_, range)) = &earlier[number]
        {
            if self.channels[&name].text[range.clone()] == *text {
                return Piece::Repeated(number);
            }
            slot.path.clone_into(&mut name.1);
        }
        let channel = self.channels.entry(name.clone()).or_insert_with(new);
        // With the signature, some servers send the whole text again.
        if slot.is_signed && channel.text == *text {
            return alone();
        }
        let start = channel.text.len();
        channel.text.push_str(&text);
        Piece::Of(name, start..channel.text.len())
    }

    /// The new value for each piece that changes.
    fn changes(&mut self, mut pieces: Vec<(Name, Piece)>) -> Vec<Option<Value>> {
        let mut changes = Vec::<Option<Value>>::new();
        for (object, piece) in &mut pieces {
            // These tokens are left out, so they must take no number.
            let mut unused = Placeholders::default();
            let placeholders = if is_logprobs(&object.1) { &mut unused } else { &mut self.placeholders };
            let mut masked = |channel: &mut Channel, range| {
                channel.masked(range, placeholders, &mut self.rules).map(Value::from)
            };
            let change = match piece {
                Piece::Of(name, range) => {
                    self.channels.get_mut(name).and_then(|it| masked(it, range.clone()))
                }
                Piece::Alone(channel) => {
                    let all = 0..channel.text.len();
                    masked(channel, all)
                }
                Piece::Repeated(number) => changes[*number].clone(),
                Piece::Signature => None,
            };
            if change.is_some() {
                self.unsigned.insert(object.clone());
            }
            changes.push(change);
        }
        for ((object, piece), change) in pieces.iter().zip(&mut changes) {
            if matches!(piece, Piece::Signature) && self.unsigned.contains(object) {
                *change = Some(Value::Null);
            }
        }
        changes
    }

    fn changed(&self, json: &[u8], changes: Vec<Option<Value>>) -> Result<String, Unreadable> {
        let mut chunk = parse(json)?;
        let mut changes = changes.into_iter();
        let mut choices = BTreeSet::new();
        strings::each(&mut chunk, self.has_one_choice, &mut |slot| {
            if let Some(value) = changes.next().flatten() {
                choices.insert(slot.choice);
                slot.replace(value);
            }
        });
        strings::drop_tokens(&mut chunk, self.has_one_choice, &choices);
        Ok(Value::Object(chunk).to_string())
    }
}

fn parse(json: &[u8]) -> Result<Map<String, Value>, Unreadable> {
    fold::parse(json).map_err(|_| Unreadable::NotJson)
}

fn is_logprobs(path: &str) -> bool {
    path.starts_with("/logprobs")
}

/// A text has ended when its choice has had this many events with other texts. Some servers alternate between two.
const LEFT_AFTER_EVENTS: usize = 16;

#[cfg(test)]
pub(crate) mod tests;
