//! Reads what servers send: chunks, whole responses, errors and usage. No other module does, so chats, translations and
//! the ledger agree.
//!
//! It accepts what OpenAI's SDKs accept, which is nearly any object. A [`Reader`] decides once how a response has ended:
//!
//! | Result | When |
//! |---|---|
//! | complete | each choice has a [`Finish`] and the body ends properly, or `[DONE]` follows some content |
//! | given up | an error that is the server's, a finish reason such as `abort`, or an early end |
//! | the request's fault | an error whose [`Cause`] says so |

mod calls;
pub(crate) mod chunk;
mod error;
mod finish;
pub(crate) mod lenient;
pub(crate) mod pattern;
mod search;
mod usage;

pub use chunk::as_text;
pub use error::{Cause, ServerError};
pub use finish::Finish;
pub use search::{Measures, UsageSearch};
pub use usage::{Billed, Meter};

use crate::sse::Event;
use crate::view::Demand;
use calls::Calls;
use chunk::{Choice, Chunk};
use pattern::Pattern;

/// Reads one response of a server.
#[derive(Debug)]
pub struct Reader {
    expected: Expected,
    pub meter: Meter,
    /// A bit for each choice, by its index.
    begun: u128,
    finished: u128,
    has_content: bool,
    /// It has a tool call, or a good reason for having none.
    meets_call: bool,
    calls: Calls,
    /// It continues what the client has from another stream.
    is_resumed: bool,
    pattern: Pattern,
}

/// What a complete response must have.
#[derive(Debug, Clone, Copy, Default)]
pub struct Expected {
    pub choices: u64,
    /// The server always ends with a finish reason and `[DONE]`.
    pub is_strict: bool,
    /// Its usage counts only one of several choices.
    pub counts_one_choice: bool,
    /// Set if the server is not known to enforce it.
    pub demand: Demand,
    /// The most tokens of a choice.
    pub limit: Option<u64>,
}

/// What a chunk has.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Read {
    /// A chunk that only opens the response has none, and does not show that the engine is generating.
    pub has_content: bool,
    pub has_choices: bool,
    pub has_usage: bool,
    /// It has a finish reason.
    pub finishes: bool,
    /// A bit for each choice that claims a regular end in the middle of a tool call.
    pub cut_calls: u128,
}

/// Why a response is not complete. The text never quotes the server, which may quote the prompt.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Incomplete {
    #[error(transparent)]
    Error(#[from] Box<ServerError>),
    #[error("the response does not have the format of the OpenAI API")]
    Malformed,
    #[error("the stream ended without a finish reason")]
    Unfinished,
}

impl Reader {
    pub fn new(expected: Expected, meter: Meter) -> Self {
        let (pattern, calls, is_resumed) =
            (Pattern::default(), Calls::default(), meter.billed().completion > 0);
        Self {
            expected,
            meter,
            begun: 0,
            finished: 0,
            has_content: false,
            meets_call: false,
            calls,
            is_resumed,
            pattern,
        }
    }

    /// Reads the data of one event other than `[DONE]`.
    pub fn chunk(&mut self, data: &[u8]) -> Result<Read, Incomplete> {
        if let Some(bytes) = self.pattern.text_bytes(data) {
            self.more_text(bytes);
            return Ok(Read { has_content: true, has_choices: true, ..Read::default() });
        }
        let json = chunk::as_text(data);
        let chunk = Chunk::parse(&json)?;
        let read = self.read(&chunk, false)?;
        if let ([choice], false) = (chunk.choices(), read.has_usage || read.finishes)
            && let Some(text) = choice.only_text()
        {
            self.pattern.learn(&json, text);
        }
        Ok(read)
    }

    /// Stands for a chunk that differs from one that was read only in its text, and has neither a finish reason nor usage.
    pub fn more_text(&mut self, bytes: usize) {
        self.meter.piece(bytes);
    }

    /// Goes with [`Self::more_text`] if the text belongs to the arguments of a call of the first choice.
    pub fn more_arguments(&mut self, call: u32, text: &str) {
        self.calls.add(0, call.into(), text);
    }

    /// The choices that have begun and have no finish reason.
    pub fn unfinished(&self) -> impl Iterator<Item = u32> {
        (0..u128::BITS).filter(|index| (self.begun & !self.finished) >> index & 1 == 1)
    }

    /// Fails if an event has an error beside its data. SDKs skip those, and would call the response complete.
    pub fn check(event: &Event<'_>) -> Result<(), Incomplete> {
        if let Some(error) = event.error {
            return Err(Box::new(ServerError::in_band(error)).into());
        }
        let stray = event.stray.map(chunk::as_text);
        match stray.as_deref().map(Chunk::parse) {
            Some(Err(error @ Incomplete::Error(_))) => Err(error),
            _ => Ok(()),
        }
    }

    /// Reads a response that is not streamed. Its form shows that it is complete, so it needs no finish reason.
    pub fn whole(&mut self, body: &[u8]) -> Result<Read, Incomplete> {
        let json = chunk::as_text(body);
        let chunk = Chunk::parse(&json)?;
        let read = self.read(&chunk, true)?;
        if !read.has_content && !read.finishes && chunk.choices().iter().all(|it| it.turn(true).is_none()) {
            return Err(Box::new(ServerError::no_result()).into());
        }
        self.check_call().map(|()| read)
    }

    /// Decides whether a stream is complete, after `[DONE]` or after a proper end of the body without it.
    pub fn end(&self, has_done: bool) -> Result<(), Incomplete> {
        let is_each_finished = self.finished != 0 && self.finished == self.begun;
        // Some servers name no reason, or give one choice another index in each chunk.
        let may_lack_reason = self.has_content && (self.finished == 0 || self.expected.choices <= 1);
        let is_complete = match (has_done, self.expected.is_strict) {
            (true, is_strict) => is_each_finished || may_lack_reason && !is_strict,
            // Such a server has died, and may have taken the usage with it.
            (false, true) => self.has_finished() && !self.meter.is_completion_estimated(),
            (false, false) => self.has_finished(),
        };
        if is_complete {
            return self.check_call();
        }
        Err(Incomplete::Unfinished)
    }

    /// Whether each choice has a finish reason.
    pub fn has_finished(&self) -> bool {
        self.finished == self.begun && u64::from(self.finished.count_ones()) >= self.expected.choices.max(1)
    }

    fn read(&mut self, chunk: &Chunk<'_>, is_whole: bool) -> Result<Read, Incomplete> {
        let mut read = Read { has_choices: !chunk.choices().is_empty(), ..Read::default() };
        for choice in chunk.choices() {
            read.finishes |= self.finish(choice)?;
            if let Some(turn) = choice.turn(is_whole) {
                // Before the client gets a call that it has forbidden.
                if self.expected.demand == Demand::NoCall && !turn.tool_calls.is_empty() {
                    return Err(Box::new(ServerError::ignored_tool_choice()).into());
                }
                for (place, call) in (0..).zip(&turn.tool_calls) {
                    let arguments =
                        call.function.arguments.map(|json| chunk::text(json).unwrap_or(json.get().into()));
                    let index = call.index.filter(|_| !is_whole).unwrap_or(place);
                    self.calls.add(choice.index(), index, &arguments.unwrap_or_default());
                }
                let is_older_call = turn.other.iter().any(|(name, _)| name == "function_call");
                self.meets_call |= !turn.tool_calls.is_empty() || is_older_call || turn.refusal.is_some();
            }
            if let Some(bytes) = choice.content_bytes(is_whole) {
                read.has_content = true;
                self.meter.piece(bytes);
            }
        }
        self.has_content |= read.has_content;
        if let Some(usage) = chunk.usage() {
            read.has_usage = true;
            self.meter.report(usage, read.has_content && !read.finishes && !is_whole);
            let choices = u64::from(self.begun.count_ones());
            if self.expected.counts_one_choice && choices > 1 {
                self.meter.count_all(choices.div_ceil(self.expected.choices.max(1)));
            }
        }
        if read.finishes || is_whole {
            let cut = chunk.choices().iter().filter(|choice| self.cuts_call(choice, is_whole));
            read.cut_calls = cut.fold(0, |bits, choice| bits | bit(choice));
        }
        Ok(read)
    }

    fn cuts_call(&self, choice: &Choice<'_>, is_whole: bool) -> bool {
        let is_regular =
            choice.finish_reason().map_or(is_whole, |it| Finish::from_reason(&it) == Some(Finish::Stop));
        let limit = self.expected.limit.map(|limit| limit.saturating_mul(self.expected.choices.max(1)));
        let is_at_limit = limit == Some(self.meter.billed().completion);
        is_regular && self.calls.is_cut(choice.index(), self.is_resumed, is_at_limit)
    }

    /// Returns whether the choice has finished.
    fn finish(&mut self, choice: &Choice<'_>) -> Result<bool, Incomplete> {
        let bit = bit(choice);
        self.begun |= bit;
        let Some(reason) = choice.finish_reason() else { return Ok(false) };
        let finish = Finish::from_reason(&reason);
        if let Some(Finish::GaveUp(cause)) = finish {
            return Err(Box::new(ServerError::gave_up(&reason, cause)).into());
        }
        self.meets_call |= matches!(finish, Some(Finish::Length | Finish::ContentFilter));
        self.finished |= bit;
        Ok(true)
    }

    fn check_call(&self) -> Result<(), Incomplete> {
        if self.expected.demand == Demand::Call && !self.meets_call {
            Err(Box::new(ServerError::ignored_tool_choice()).into())
        } else {
            Ok(())
        }
    }
}

fn bit(choice: &Choice<'_>) -> u128 {
    1 << choice.index().min((u128::BITS - 1).into())
}

#[cfg(test)]
mod tests;
