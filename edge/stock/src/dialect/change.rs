//! One change of a dialect: a quirk, or something that concerns the token limit.

use super::Dialect;
use super::quirks::{self, Loss, QUIRKS};
use crate::json::Object;
use crate::terms::Terms;
use openai::reply::ServerError;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// By its place in the table.
    Quirk(usize),
    LimitMax(u64),
    /// The context has no room for the limit of this request.
    NoLimit,
    /// The server rejects a limit that a context of this size has no room for.
    Context(u64),
}

/// A change, with the fields and values for which it is tried.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Trial {
    pub(super) change: Change,
    /// The fields of its probe; `None` if it can have none.
    pub(super) sample: Option<String>,
}

impl Trial {
    /// Keeps the ones whose probes have the same fields and values as this request.
    pub fn for_request(mut trials: Vec<Self>, terms: &Terms, body: &[u8]) -> Vec<Self> {
        let Ok(body) = terms.read(body) else { return Vec::new() };
        trials.retain(|it| it.change.sample(&body, terms, &Dialect::default()) == it.sample);
        trials
    }
}

impl Change {
    /// The changes that the rejection of a request with this token limit names.
    pub(super) fn named_in(error: &ServerError, limit: Option<u64>, dialect: &Dialect) -> Vec<Self> {
        let words = error.words();
        let names_limit = LIMIT_NAMES.iter().any(|name| words.contains(name));
        let limit = limit.map_or(0, |limit| limit.min(dialect.limit_max.unwrap_or(limit)));
        if error.error.is_context_exceeded() {
            return Vec::from_iter((names_limit || limit >= LIMIT_LARGE).then_some(Self::NoLimit));
        }
        let stated = largest_below(limit, &words).filter(|_| names_limit);
        let usual = (names_limit && stated.is_none() && limit > LIMIT_USUAL).then_some(LIMIT_USUAL);
        let quirks = quirks::named_in(&words).map(Self::Quirk);
        stated.map(Self::LimitMax).into_iter().chain(quirks).chain(usual.map(Self::LimitMax)).collect()
    }

    /// What probes look for when a rejection names nothing. The client of a chat has chosen its limit itself.
    pub(super) fn guessed(terms: &Terms) -> Vec<Self> {
        let usual = terms.is_translated.then_some(Self::LimitMax(LIMIT_USUAL));
        quirks::guessed().map(Self::Quirk).chain(usual).collect()
    }

    /// Whether its probes have few forms, whatever clients send.
    pub(super) fn has_few_probes(self) -> bool {
        self.is_guessed() && !matches!(self, Self::Quirk(at) if QUIRKS[at].copies_keywords())
    }

    pub(super) fn is_guessed(self) -> bool {
        self == Self::LimitMax(LIMIT_USUAL) || matches!(self, Self::Quirk(at) if QUIRKS[at].is_guessed)
    }

    /// What a probe needs in order to be rejected like this request, as a JSON object.
    pub(super) fn sample(self, body: &Object<'_>, terms: &Terms, known: &Dialect) -> Option<String> {
        let fields = match self {
            Self::Quirk(at) => QUIRKS[at].sample(body)?,
            Self::LimitMax(_) => format!(r#"{{"max_tokens":{}}}"#, rounded_down(terms.shape.limit?)),
            Self::NoLimit if known.room.is_some() => return None,
            Self::NoLimit | Self::Context(_) => {
                return Some(format!(r#"{{"max_tokens":{BEYOND_ANY_CONTEXT}}}"#));
            }
        };
        super::probe::like(&fields, body, terms)
    }

    /// The lesson, if the rejection of a probe with this limit names the change.
    pub(super) fn shown_by(self, error: &ServerError, limit: Option<u64>) -> Option<Self> {
        let is_named = Self::named_in(error, limit, &Dialect::default()).contains(&self);
        match self {
            Self::NoLimit if is_named => largest_below(BEYOND_ANY_CONTEXT, &error.words()).map(Self::Context),
            _ => is_named.then_some(self),
        }
    }

    pub(crate) fn applied_to(self, dialect: Dialect) -> Dialect {
        match self {
            Self::Quirk(at) => Dialect { quirks: dialect.quirks.with(at), ..dialect },
            Self::LimitMax(most) => {
                Dialect { limit_max: Some(most.min(dialect.limit_max.unwrap_or(most))), ..dialect }
            }
            Self::NoLimit => Dialect { lacks_room: true, ..dialect },
            Self::Context(tokens) => Dialect { room: Some(tokens), ..dialect },
        }
    }

    /// Whether the server gets less of the request than the client has sent.
    pub fn loses(self) -> bool {
        match self {
            Self::Quirk(at) => QUIRKS[at].loss != Loss::Nothing,
            Self::LimitMax(_) => true,
            Self::NoLimit | Self::Context(_) => false,
        }
    }

    pub fn name(self) -> String {
        match self {
            Self::Quirk(at) => QUIRKS[at].name.to_owned(),
            Self::LimitMax(most) => format!("at-most-{most}-tokens"),
            Self::NoLimit | Self::Context(_) => "no-room-for-limit".to_owned(),
        }
    }

    pub fn effect(self) -> String {
        match self {
            Self::Quirk(at) => QUIRKS[at].effect.to_owned(),
            Self::LimitMax(most) => format!("lowers token limits to {most}"),
            Self::NoLimit | Self::Context(_) => {
                "enforces a token limit itself if the context has no room for it".to_owned()
            }
        }
    }
}

/// A server that rejects this number rejects the limit too, and clients can ask for only a few such probes.
fn rounded_down(limit: u64) -> u64 {
    let limit = limit.clamp(1, BEYOND_ANY_CONTEXT / 100);
    limit - limit % 10_u64.pow(limit.ilog10())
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

const LIMIT_NAMES: [&str; 10] = [
    "max_tokens",
    "max_completion_tokens",
    "max_new_tokens",
    "maximum tokens",
    "max tokens",
    "tokens per min",
    "maxoutputtokens",
    "output tokens",
    "completion tokens",
    "for the completion",
];
/// A smaller number in an error is a status or a version, and a smaller limit rarely fills a context.
const LIMIT_LARGE: u64 = 512;
/// Nearly every model can generate this many tokens.
pub(super) const LIMIT_USUAL: u64 = 4096;
const BEYOND_ANY_CONTEXT: u64 = 100_000_000;
