//! Decides how one request is sent again after its server has rejected it.
//!
//! If the rejection names something that the edge added or chose, that changes. Otherwise the edge guesses, a group of
//! quirks at a time. A change is tried only if it alters the body, and is learned only if the server then answers.

use super::Dialect;
use super::quirks::{self, Guess, QUIRKS, Quirks};
use crate::terms::Terms;
use openai::Endpoint;
use openai::reply::{Cause, ServerError};

#[derive(Debug, Default)]
pub struct Negotiation {
    pub(super) dialect: Dialect,
    pub(super) steps: Vec<Step>,
    /// The rejection that the last step is a response to.
    rejection: Option<Box<ServerError>>,
    /// The one for the client, if nothing helps.
    reason: Option<Box<ServerError>>,
}

#[derive(Debug)]
pub(super) struct Step {
    pub(super) change: Change,
    /// The server said the same after it, so it may have been needless.
    pub(super) is_doubtful: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Change {
    Named(usize),
    Guessed(Guess, Vec<usize>),
    LimitMax(u64),
    NoLimit,
}

impl Negotiation {
    pub fn new(dialect: Dialect) -> Self {
        Self { dialect, ..Self::default() }
    }

    pub fn dialect(&self) -> Dialect {
        self.dialect
    }

    pub fn has_changed(&self) -> bool {
        !self.steps.is_empty()
    }

    /// Changes the dialect and returns what has changed, or returns the error that stands. `is_repeated` says that an
    /// earlier attempt of the request has met the same error, so that it is no accident.
    pub fn rejected(
        &mut self,
        error: ServerError,
        is_repeated: bool,
        terms: &Terms,
        body: &[u8],
    ) -> Result<String, Box<ServerError>> {
        let is_about_request = matches!(error.cause, Cause::Request | Cause::Unsupported | Cause::Unclear);
        if !is_about_request || error.is_finish_reason() || error.is_filtered() {
            return Err(error.into());
        }
        if let (Some(step), Some(before)) = (self.steps.last_mut(), &self.rejection) {
            step.is_doubtful = before.is_like(&error);
        }
        // What a guess has caused is not the reason why the request failed.
        let has_guessed = self.steps.iter().any(|step| matches!(step.change, Change::Guessed(..)));
        if !has_guessed || error.error.is_context_exceeded() {
            self.reason = Some(error.clone().into());
        }
        let has_tries = self.steps.len() < STEPS_MAX;
        let Some(change) = has_tries.then(|| self.next(&error, is_repeated, terms, body)).flatten() else {
            return Err(self.reason.take().unwrap_or(error.into()));
        };
        self.dialect = change.applied_to(self.dialect);
        let name = change.name();
        self.steps.push(Step { change, is_doubtful: false });
        self.rejection = Some(error.into());
        Ok(name)
    }

    fn next(&self, error: &ServerError, is_repeated: bool, terms: &Terms, body: &[u8]) -> Option<Change> {
        let written = |dialect: &Dialect| {
            let asks_for_ids = terms.stream && dialect.engine_with_ids().is_some();
            terms.edit(body, dialect).ok().map(|(edited, _)| (edited, asks_for_ids))
        };
        let sent = written(&self.dialect);
        let is_new = |change: &Change| {
            self.steps.iter().all(|step| step.change != *change)
                && written(&change.applied_to(self.dialect)) != sent
        };
        let words = error.words();
        let names_limit = LIMIT_NAMES.iter().any(|name| words.contains(name));
        let limit = terms.shape.limit.map(|limit| limit.min(self.dialect.limit_max.unwrap_or(limit)));
        if error.error.is_context_exceeded() {
            // Without a limit, a completion has 16 tokens.
            let may_help = terms.endpoint == Endpoint::Chat && (names_limit || limit >= Some(LIMIT_LARGE));
            return may_help.then_some(Change::NoLimit).filter(is_new);
        }
        let stated = limit.filter(|_| names_limit).and_then(|limit| largest_below(limit, &words));
        let usual = (limit > Some(LIMIT_USUAL)).then_some(Change::LimitMax(LIMIT_USUAL));
        let mut named =
            stated.map(Change::LimitMax).into_iter().chain(quirks::named_in(&words).map(Change::Named));
        if let Some(named) = named.find(is_new).or(usual.clone().filter(|_| names_limit)) {
            return Some(named);
        }

        let is_about_more = error.error.param.as_deref().is_some_and(|param| !is_written_by_edge(param));
        let is_clear = is_about_more || CLEAR.iter().any(|word| words.contains(word));
        if is_clear || error.cause == Cause::Unclear && !is_repeated {
            return None;
        }
        let is_tried = |guess: Guess| {
            self.steps.iter().any(|step| matches!(step.change, Change::Guessed(tried, _) if tried == guess))
        };
        let group = |guess: Guess, is_due: bool| {
            let may_have = |at: &usize| {
                QUIRKS[*at].guess == Some(guess)
                    && !self.dialect.disproved.has(*at)
                    && is_new(&Change::Named(*at))
            };
            let quirks: Vec<_> =
                (0..QUIRKS.len()).filter(|at| is_due && !is_tried(guess) && may_have(at)).collect();
            (!quirks.is_empty()).then_some(Change::Guessed(guess, quirks))
        };
        // The client of a chat has chosen its turns and its limit itself.
        group(Guess::Fields, true)
            .or_else(|| group(Guess::Hints, true))
            .or_else(|| group(Guess::Turns, terms.is_translated))
            .or_else(|| group(Guess::Ids, true))
            .or_else(|| group(Guess::Usage, true))
            .or(usual.filter(|_| terms.is_translated))
            .or_else(|| group(Guess::OtherLimit, terms.shape.has_completion_limit))
    }
}

/// The largest limit that an error allows, if it states one below `limit`.
fn largest_below(limit: u64, words: &str) -> Option<u64> {
    let mut numbers: Vec<String> = Vec::new();
    for run in words.split(|one: char| !one.is_ascii_digit() && one != ',') {
        for (at, digits) in run.split(',').enumerate() {
            match numbers.last_mut() {
                // `8,192` is one number, `1,8192` are two.
                Some(last) if at > 0 && digits.len() == 3 => *last += digits,
                _ => numbers.push(digits.to_owned()),
            }
        }
    }
    let numbers = numbers.iter().filter_map(|digits| digits.parse::<u64>().ok());
    let most = numbers.filter(|most| (LIMIT_LARGE..limit).contains(most)).max()?;
    Some(most - u64::from(words.contains("exclusive")))
}

impl Change {
    fn applied_to(&self, dialect: Dialect) -> Dialect {
        match self {
            Self::LimitMax(most) => Dialect { limit_max: Some(*most), ..dialect },
            Self::NoLimit => Dialect { lacks_room: true, ..dialect },
            Self::Named(_) | Self::Guessed(..) => Dialect {
                quirks: self.quirks().iter().copied().fold(dialect.quirks, Quirks::with),
                ..dialect
            },
        }
    }

    pub(super) fn quirks(&self) -> &[usize] {
        match self {
            Self::Named(at) => std::slice::from_ref(at),
            Self::Guessed(_, quirks) => quirks,
            Self::LimitMax(_) | Self::NoLimit => &[],
        }
    }

    fn name(&self) -> String {
        match self {
            Self::LimitMax(most) => format!("at-most-{most}-tokens"),
            Self::NoLimit => super::lessons::NO_ROOM.to_owned(),
            Self::Named(_) | Self::Guessed(..) => {
                self.quirks().iter().map(|at| QUIRKS[*at].name).collect::<Vec<_>>().join(", ")
            }
        }
    }
}

fn is_written_by_edge(param: &str) -> bool {
    param.is_empty() || ["messages", "tools", "body"].iter().any(|field| param.starts_with(field))
}

/// Enough for a server that names one unknown field at a time.
const STEPS_MAX: usize = 8;
const LIMIT_NAMES: [&str; 9] = [
    "max_tokens",
    "max_completion_tokens",
    "max_new_tokens",
    "maximum tokens",
    "max tokens",
    "tokens per min",
    "maxoutputtokens",
    "output tokens",
    "completion",
];
/// A smaller number in an error is a status or a version, and a smaller limit rarely fills a context.
const LIMIT_LARGE: u64 = 512;
/// Nearly every model can generate this many tokens.
const LIMIT_USUAL: u64 = 4096;
/// No quirk helps against a rejection with these words.
const CLEAR: [&str; 7] =
    ["image", "audio", "too long", "too large", "support tools", "tool choice", "tool_choice"];
