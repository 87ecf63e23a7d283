//! Decides what follows each round of a response with hosted tools.
//!
//! ```text
//! round ──► its calls ──► next round ──► … ──► end
//!   ▲ lost │
//!   └──────┘
//! ```
//!
//! The same inputs give the same events, so an edge that takes over a background response arrives at the same state.

use crate::{files, result};
use bytes::Bytes;
use openai::hosted::{self, CallFailure, CallResult, Offer, OfferedFiles};
use openai::translate::Translation;
use openai::translate::rounds::{Ending, HostedCall, HostedTool, NextRound, RoundState, RoundTerms};
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};
use types::ToolName;
use types::intent::{Serves, Tool};

/// The rounds of one response. Each method takes its translation, and appends the client's events to `out`.
#[derive(Debug)]
pub struct Rounds {
    terms: RoundTerms,
    search: Option<ToolName>,
    files: Option<OfferedFiles>,
    /// By label.
    servers: BTreeMap<String, ToolName>,
    chat: Bytes,
    /// Of the current round, from 1.
    number: u32,
    number_max: u32,
    restarts: u32,
    calls_left: u64,
    searches_left: u64,
    /// The calls of the current round that have no result. `None` until they have begun.
    open_calls: Option<BTreeSet<usize>>,
}

#[derive(Debug, PartialEq)]
pub enum Next {
    /// Ask the model, with [`Rounds::chat`].
    Round,
    /// Make these calls, and [answer](Rounds::answer) each.
    Calls(Vec<Call>),
    /// Some calls have no result yet.
    Wait,
    /// The response has ended, or has failed.
    End,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Call {
    /// Counts through all rounds, from 0.
    pub number: usize,
    pub tool: ToolName,
    pub action: Action,
    pub arguments: Map<String, Value>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    Function(String),
    /// The one call of a tool that serves this, like the next.
    WebSearch,
    FileSearch,
    /// A `file_search` that needs no tool.
    SearchVectorStores,
}

impl Action {
    pub fn name(&self) -> &str {
        match self {
            Self::Function(name) => name,
            Self::WebSearch => Serves::WebSearch.as_str(),
            Self::FileSearch | Self::SearchVectorStores => Serves::FileSearch.as_str(),
        }
    }

    /// Whether a model may have this tool do it.
    pub fn is_of(&self, tool: &Tool) -> bool {
        match self {
            Self::Function(name) => tool.calls.contains(name) && tool.serves != Some(Serves::Convert),
            Self::WebSearch => tool.serves == Some(Serves::WebSearch),
            Self::FileSearch => tool.serves == Some(Serves::FileSearch),
            Self::SearchVectorStores => false,
        }
    }
}

impl Rounds {
    /// `None` if the model can call no hosted tool.
    pub fn new(translation: &Translation, offer: &Offer, chat: &Bytes, is_background: bool) -> Option<Self> {
        let terms = translation.round_terms()?;
        let servers = offer.servers.iter().filter_map(|it| Some((it.label.clone(), it.tool.parse().ok()?)));
        Some(Self {
            terms,
            search: offer.search.as_ref().and_then(|search| search.tool.parse().ok()),
            files: offer.files.clone(),
            servers: servers.collect(),
            chat: chat.clone(),
            number: 1,
            number_max: if is_background { BACKGROUND_ROUNDS_MAX } else { ROUNDS_MAX },
            restarts: 0,
            calls_left: terms.max_calls.unwrap_or(u64::MAX),
            searches_left: offer.search.as_ref().and_then(|search| search.max_uses).unwrap_or(u64::MAX),
            open_calls: None,
        })
    }

    /// That of the current round.
    pub fn chat(&self) -> &Bytes {
        &self.chat
    }

    pub fn number(&self) -> u32 {
        self.number
    }

    pub fn is_streamed(&self) -> bool {
        self.terms.is_streamed
    }

    /// Goes on as far as it can without a model or a tool. Call it after each round, and after each result.
    pub fn next(&mut self, translation: &mut Translation, out: &mut Vec<u8>) -> Next {
        let (is_cut, has_client_calls) = match translation.round_state() {
            RoundState::Running => return Next::Round,
            RoundState::Lost if self.start_over(translation) => return Next::Round,
            RoundState::Lost | RoundState::Over => return end(translation, Ending::AsRound, out),
            RoundState::Ended { is_cut, has_client_calls } => (is_cut, has_client_calls),
        };
        if self.open_calls.is_none() {
            let calls = translation.hosted_calls();
            // The last call of a cut round may lack a part, and the others may depend on it.
            if is_cut || calls.is_empty() {
                return end(translation, Ending::AsRound, out);
            }
            if self.number == self.number_max {
                return end(translation, Ending::OutOfRounds, out);
            }
            let allowed = self.begin_calls(calls, translation, out);
            if !allowed.is_empty() {
                return Next::Calls(allowed);
            }
        }
        if self.open_calls.as_ref().is_some_and(|open| !open.is_empty()) {
            return Next::Wait;
        }
        let used = translation.usage_of_rounds().completion;
        match self.terms.max_output_tokens.map(|most| most.saturating_sub(used)) {
            _ if has_client_calls => end(translation, Ending::AsRound, out),
            Some(0) => end(translation, Ending::OutOfTokens, out),
            max_tokens => self.begin_round(translation, max_tokens),
        }
    }

    pub fn answer(
        &mut self,
        number: usize,
        result: &CallResult,
        translation: &mut Translation,
        out: &mut Vec<u8>,
    ) {
        if self.open_calls.as_mut().is_some_and(|open| open.remove(&number)) {
            translation.answer(number, result, out);
        }
    }

    /// False if the client has some of the current round, or that has been lost too often.
    pub fn may_start_over(&self, translation: &Translation) -> bool {
        self.restarts < RESTARTS_MAX && translation.can_restart_round()
    }

    /// Prepares to ask for the current round again, if it may.
    pub fn start_over(&mut self, translation: &mut Translation) -> bool {
        let may = self.may_start_over(translation) && translation.restart_round();
        self.restarts += u32::from(may);
        may
    }

    /// Returns those that may run. The others get their results at once, so that the model can correct itself.
    fn begin_calls(
        &mut self,
        calls: Vec<HostedCall>,
        translation: &mut Translation,
        out: &mut Vec<u8>,
    ) -> Vec<Call> {
        translation.begin_calls(out);
        let mut allowed = Vec::new();
        for call in calls {
            match self.check(&call, allowed.len()) {
                Ok(call) => allowed.push(call),
                Err(refused) => translation.answer(call.number, &refused, out),
            }
        }
        self.open_calls = Some(allowed.iter().map(|call| call.number).collect());
        allowed
    }

    /// Counts the call if it may run. `before` have been allowed in its round.
    fn check(&mut self, call: &HostedCall, before: usize) -> Result<Call, CallResult> {
        let refused = |failure, why| Err(result::failure(failure, why));
        let Some((tool, action)) = self.action(&call.tool).filter(|_| call.is_offered) else {
            return refused(CallFailure::Unavailable, "it is not available in this response.");
        };
        let is_search = action == Action::WebSearch;
        let query = || hosted::query(&call.arguments).filter(|query| !query.trim().is_empty());
        let arguments = match &call.tool {
            HostedTool::WebSearch => {
                query().map(|query| Map::from_iter([("query".to_owned(), query.into())]))
            }
            HostedTool::FileSearch => {
                self.files.as_ref().zip(query()).map(|(it, query)| files::arguments(it, &query))
            }
            HostedTool::Mcp { .. } => serde_json::from_str(&call.arguments).ok(),
        };
        let Some(arguments) = arguments else {
            return refused(
                CallFailure::InvalidToolInput,
                "its arguments are not the JSON object that it takes.",
            );
        };
        if matches!(action, Action::Function(_)) && has_inexact_integer(&call.arguments) {
            return refused(
                CallFailure::InvalidToolInput,
                "an integer in its arguments has more than 64 bits.",
            );
        }
        if self.calls_left == 0 || is_search && self.searches_left == 0 {
            return refused(
                CallFailure::MaxUsesExceeded,
                "no more calls are allowed. Answer with what you have.",
            );
        }
        if before == CALLS_OF_ROUND_MAX {
            return refused(
                CallFailure::MaxUsesExceeded,
                "too many calls were made at once. This one has not run.",
            );
        }
        self.calls_left -= 1;
        self.searches_left -= u64::from(is_search);
        Ok(Call { number: call.number, tool, action, arguments })
    }

    fn action(&self, tool: &HostedTool) -> Option<(ToolName, Action)> {
        Some(match tool {
            HostedTool::WebSearch => (self.search.clone()?, Action::WebSearch),
            HostedTool::FileSearch => match &self.files.as_ref()?.tool {
                Some(tool) => (tool.parse().ok()?, Action::FileSearch),
                None => (ToolName::for_vector_stores(), Action::SearchVectorStores),
            },
            HostedTool::Mcp { label, function } => {
                (self.servers.get(label)?.clone(), Action::Function(function.clone()))
            }
        })
    }

    fn begin_round(&mut self, translation: &mut Translation, max_tokens: Option<u64>) -> Next {
        self.number += 1;
        self.restarts = 0;
        self.open_calls = None;
        let has_hosted = self.calls_left > 0
            && (self.searches_left > 0 || self.files.is_some() || !self.servers.is_empty());
        let may_call = self.number < self.number_max && (has_hosted || translation.has_client_tools());
        self.chat = translation.next_round(&self.chat, NextRound { max_tokens, may_call }).into();
        Next::Round
    }
}

/// A server would get the nearest float in its place.
fn has_inexact_integer(json: &str) -> bool {
    let is_inexact = |word: &str| {
        let digits = word.strip_prefix('-').unwrap_or(word);
        let is_integer = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
        is_integer && word.parse::<i64>().is_err() && word.parse::<u64>().is_err()
    };
    let without_escapes = json.replace(r"\\", "").replace(r#"\""#, "");
    let outside_of_strings = without_escapes.split('"').step_by(2);
    outside_of_strings
        .flat_map(|text| text.split(|it: char| it.is_whitespace() || "[]{},:".contains(it)))
        .any(is_inexact)
}

fn end(translation: &mut Translation, ending: Ending, out: &mut Vec<u8>) -> Next {
    translation.end_rounds(ending, out);
    Next::End
}

/// A client waits for these. In the last one, the model is told to call nothing.
pub const ROUNDS_MAX: u32 = 10;
pub const BACKGROUND_ROUNDS_MAX: u32 = 100;
/// Their results already fill a context of 128,000 tokens.
pub const CALLS_OF_ROUND_MAX: usize = 16;
/// Of one round, which may be what crashes its engines.
pub const RESTARTS_MAX: u32 = 2;
