//! One response from several chats. A round ends with calls of hosted tools, and the next one has their results.
//!
//! Text and thoughts reach the writer at once. Calls are held until their round has ended, since only then is it known
//! whether they are whole, and whether guards have passed them. The caller decides what follows a round.

mod next_chat;

use super::carrier::Attachment;
use super::functions::{ClientTool, ToolKind};
use super::reader::{End, Piece};
use super::{Translation, Writer, interrupted};
use crate::assemble::BrokenResponse;
use crate::error::{ErrorObject, code};
use crate::hosted::CallResult;
use crate::reply::{Billed, Finish};
use crate::sse::DONE;

/// What the client has asked for that concerns all rounds together.
#[derive(Debug, Clone, Copy)]
pub struct RoundTerms {
    pub is_streamed: bool,
    pub max_output_tokens: Option<u64>,
    pub max_calls: Option<u64>,
}

/// Where the current round is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RoundState {
    Running,
    /// Its stream has broken, and the client has nothing of it.
    Lost,
    Ended {
        /// A limit or a guard has ended it, so its calls may be incomplete.
        is_cut: bool,
        /// The model has also called tools that the client runs.
        has_client_calls: bool,
    },
    /// The response has ended, or has failed.
    Over,
}

/// A model's call of a hosted tool.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostedCall {
    /// Counts through all rounds, from 0.
    pub number: usize,
    pub tool: HostedTool,
    pub arguments: String,
    /// False if the model knows it only from earlier turns.
    pub is_offered: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HostedTool {
    WebSearch,
    FileSearch,
    /// `label` is the client's name for the server.
    Mcp {
        label: String,
        function: String,
    },
}

/// Why a response ends after a round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    /// As its round has.
    AsRound,
    OutOfTokens,
    /// The model would go on, and may not.
    OutOfRounds,
}

/// What differs in the next round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NextRound {
    pub max_tokens: Option<u64>,
    pub may_call: bool,
}

/// The state of a translation whose request has hosted tools.
pub(super) struct Hosting {
    terms: RoundTerms,
    has_begun: bool,
    /// Of the current round, from 1.
    number: u32,
    /// The hosted calls of earlier rounds.
    earlier_calls: usize,
    /// Of all rounds that have ended.
    usage: Option<Billed>,
    round: Round,
}

#[derive(Default)]
struct Round {
    text: String,
    thoughts: String,
    attached: Vec<Attachment>,
    calls: Vec<HeldCall>,
    /// Set once its stream has ended.
    end: Option<Result<End, ErrorObject>>,
}

struct HeldCall {
    id: String,
    tool: ClientTool,
    arguments: String,
    result: Option<String>,
}

impl Translation {
    /// Makes each round pause at its end, if the model is offered a hosted tool. `terms` is `None` if it may call none.
    pub(crate) fn with_rounds(mut self, terms: Option<RoundTerms>) -> Self {
        if let Some(terms) = terms
            && self.reader.names().has_hosted()
        {
            let round = Round::default();
            let hosting =
                Hosting { terms, has_begun: false, number: 1, earlier_calls: 0, usage: None, round };
            self.hosting = Some(Box::new(hosting));
        }
        self
    }

    /// `None` unless it has rounds.
    pub fn round_terms(&self) -> Option<RoundTerms> {
        Some(self.hosting.as_ref()?.terms)
    }

    /// Whether the model is also offered tools that the client runs.
    pub fn has_client_tools(&self) -> bool {
        self.reader.names().has_own
    }

    pub fn round_state(&self) -> RoundState {
        match &self.hosting {
            _ if self.has_ended => RoundState::Over,
            None => RoundState::Running,
            Some(hosting) => match &hosting.round.end {
                None => RoundState::Running,
                Some(Err(_)) => RoundState::Lost,
                Some(Ok(end)) => RoundState::Ended {
                    is_cut: matches!(end.finish, Finish::Length | Finish::ContentFilter),
                    has_client_calls: hosting.round.calls.iter().any(|call| !call.tool.is_hosted()),
                },
            },
        }
    }

    /// Whether a round has ended, and the response has not.
    pub fn is_between_rounds(&self) -> bool {
        !self.has_ended && self.hosting.as_ref().is_some_and(|hosting| hosting.round.end.is_some())
    }

    /// The usage of all rounds that have ended.
    pub fn usage_of_rounds(&self) -> Billed {
        self.hosting.as_ref().and_then(|hosting| hosting.usage).unwrap_or_default()
    }

    /// The hosted calls of the round that has ended.
    pub fn hosted_calls(&self) -> Vec<HostedCall> {
        let Some(hosting) = &self.hosting else { return Vec::new() };
        let public = |(number, call): (usize, &HeldCall)| HostedCall {
            number,
            tool: match call.tool.clone() {
                ClientTool { kind: ToolKind::Search, .. } => HostedTool::WebSearch,
                ClientTool { kind: ToolKind::FileSearch, .. } => HostedTool::FileSearch,
                ClientTool { namespace, name, .. } => {
                    HostedTool::Mcp { label: namespace.unwrap_or_default(), function: name }
                }
            },
            arguments: call.arguments.clone(),
            is_offered: self.reader.names().is_offered(&call.tool),
        };
        (hosting.earlier_calls..).zip(hosting.round.hosted()).map(public).collect()
    }

    /// Tells the client of those calls. Each then needs an [`answer`](Self::answer).
    pub fn begin_calls(&mut self, out: &mut Vec<u8>) {
        let Some(hosting) = &self.hosting else { return };
        for HeldCall { id, tool, arguments, .. } in hosting.round.hosted() {
            self.writer.add(Piece::HostedCall { id, tool, arguments, round: hosting.number }, out);
        }
    }

    /// Gives a call that has begun its result. A second result is ignored.
    pub fn answer(&mut self, number: usize, result: &CallResult, out: &mut Vec<u8>) {
        let Some(hosting) = &mut self.hosting else { return };
        let hosted = hosting.round.calls.iter_mut().filter(|call| call.tool.is_hosted());
        let mut numbered = (hosting.earlier_calls..).zip(hosted);
        if let Some((_, call)) = numbered.find(|(own, call)| *own == number && call.result.is_none()) {
            call.result = Some(result.text.clone());
            self.writer.add(Piece::HostedResult { call: number, result }, out);
        }
    }

    /// Begins the next round, and returns its chat. `chat` is that of the round that has ended.
    pub fn next_round(&mut self, chat: &[u8], next: NextRound) -> Vec<u8> {
        let Some(hosting) = &mut self.hosting else { return chat.to_vec() };
        let round = std::mem::take(&mut hosting.round);
        hosting.number += 1;
        hosting.earlier_calls += round.hosted().count();
        self.reader.start_again();
        next_chat::after(chat, round, self.reader.names(), next)
    }

    /// Whether the current round is not complete, and the client has nothing of it.
    pub fn can_restart_round(&self) -> bool {
        let is_silent = self.hosting.as_ref().is_some_and(|hosting| hosting.round.is_silent());
        is_silent && matches!(self.round_state(), RoundState::Running | RoundState::Lost)
    }

    /// Forgets the current round so that it can be asked again. Returns whether it could.
    pub fn restart_round(&mut self) -> bool {
        let (true, Some(hosting)) = (self.can_restart_round(), &mut self.hosting) else { return false };
        hosting.round = Round::default();
        self.events = Default::default();
        self.reader.start_again();
        true
    }

    /// Ends the response after a round. It fails if that round was lost.
    pub fn end_rounds(&mut self, ending: Ending, out: &mut Vec<u8>) {
        let Some(hosting) = self.hosting.as_mut().filter(|_| !self.has_ended) else { return };
        let Some(end) = hosting.round.end.take() else { return };
        self.has_ended = true;
        let finished = end.and_then(|mut end| {
            let own = hosting.round.calls.iter().filter(|call| !call.tool.is_hosted());
            for (call, HeldCall { id, tool, arguments, .. }) in own.enumerate() {
                self.writer.add(Piece::Call { id, tool }, out);
                if !arguments.is_empty() {
                    self.writer.add(Piece::Arguments { call, text: arguments }, out);
                }
            }
            end.usage = hosting.usage;
            end.is_paused = ending == Ending::OutOfRounds;
            if ending == Ending::OutOfTokens {
                end.finish = Finish::Length;
            }
            self.writer.finish(end, out).map_err(interrupted)
        });
        if let Err(error) = finished {
            self.writer.fail(&error, out);
        }
    }

    /// The response as one object, after [`end_rounds`](Self::end_rounds).
    pub fn whole_of_rounds(&self) -> String {
        self.writer.whole()
    }

    /// Reads one event of a round's stream. An error ends the response, also between rounds.
    pub(super) fn event_of_round(&mut self, data: &[u8], out: &mut Vec<u8>) -> Result<(), ErrorObject> {
        let Self { hosting: Some(hosting), reader, writer, .. } = self else { return Ok(()) };
        let is_running = hosting.round.end.is_none();
        if data.starts_with(b"{\"error\"") {
            let error = ErrorObject::from_engine(data);
            if is_running
                && hosting.round.is_silent()
                && error.code.as_deref() == Some(code::STREAM_INTERRUPTED)
            {
                hosting.round.end = Some(Err(error));
                return Ok(());
            }
            return Err(error);
        }
        if is_running && data == DONE {
            let end = reader.end(&mut |piece| hosting.add(piece, &mut **writer, out));
            hosting.ended(end.map_err(interrupted)?);
        } else if is_running {
            reader.chunk(data, &mut |piece| hosting.add(piece, &mut **writer, out)).map_err(interrupted)?;
        }
        Ok(())
    }

    /// Reads a round that is not streamed.
    pub(super) fn whole_round(&mut self, chat: &[u8]) -> Result<(), BrokenResponse> {
        let Self { hosting: Some(hosting), reader, writer, .. } = self else { return Ok(()) };
        let mut unsent = Vec::new();
        reader.whole(chat, &mut |piece| hosting.add(piece, &mut **writer, &mut unsent))?;
        let end = reader.end(&mut |piece| hosting.add(piece, &mut **writer, &mut unsent))?;
        hosting.ended(end);
        Ok(())
    }
}

impl Hosting {
    fn add(&mut self, piece: Piece<'_>, writer: &mut dyn Writer, out: &mut Vec<u8>) {
        let round = &mut self.round;
        match &piece {
            Piece::Begin { .. } if std::mem::replace(&mut self.has_begun, true) => return,
            Piece::Call { id, tool } => {
                let (id, tool) = ((*id).to_owned(), (*tool).clone());
                return round.calls.push(HeldCall { id, tool, arguments: String::new(), result: None });
            }
            Piece::Arguments { call, text } => return round.calls[*call].arguments.push_str(text),
            Piece::Text { text, .. } | Piece::Refusal(text) => round.text.push_str(text),
            Piece::Reasoning(text) => round.thoughts.push_str(text),
            Piece::Attached(attached) => round.attached.extend_from_slice(attached),
            Piece::Begin { .. } | Piece::HostedCall { .. } | Piece::HostedResult { .. } => {}
        }
        writer.add(piece, out);
    }

    fn ended(&mut self, end: End) {
        if let Some(Billed { prompt, cached, completion, reasoning }) = end.usage {
            let sum = self.usage.get_or_insert_default();
            sum.prompt = sum.prompt.saturating_add(prompt);
            sum.cached = sum.cached.saturating_add(cached);
            sum.completion = sum.completion.saturating_add(completion);
            sum.reasoning = sum.reasoning.saturating_add(reasoning);
        }
        self.round.end = Some(Ok(end));
    }
}

impl Round {
    fn hosted(&self) -> impl Iterator<Item = &HeldCall> {
        self.calls.iter().filter(|call| call.tool.is_hosted())
    }

    /// Whether the writer has got nothing of it.
    fn is_silent(&self) -> bool {
        self.text.is_empty() && self.thoughts.is_empty() && self.attached.is_empty()
    }
}
