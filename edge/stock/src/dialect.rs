//! What one server accepts and needs for one model, as data.
//!
//! A dialect begins as what is known of the server's [`Kind`], with its [`Pinned`] quirks. If the server rejects a request,
//! a [`Negotiation`] looks for a [`Change`] that explains it, mostly one of the [`quirks`]. [`Lessons`] keep the changes that
//! a [`Probe`] has shown to be needed. [`edits`] applies quirks, with the help of [`turns`] and [`schemas`].

mod change;
mod edits;
mod lessons;
mod negotiation;
mod pinned;
mod probe;
mod quirks;
mod schemas;
mod turns;

pub use change::{Change, Trial};
pub use lessons::{Lesson, Lessons, Prober, Reply};
pub use negotiation::Negotiation;
pub use pinned::Pinned;
pub use probe::Probe;

use crate::json::Object;
use crate::terms::Terms;
use crate::{Abilities, Listing};
use openai::Endpoint;
use openai::view::Demand;
use quirks::Quirks;
use types::Engine;

#[derive(Debug, Clone, Copy, Default)]
pub struct Dialect {
    /// Set if the server accepts the extensions of its engine.
    pub(crate) engine: Option<Engine>,
    pub(crate) kind: Kind,
    pub(crate) context: Option<u64>,
    /// `None` until the server has been probed.
    pub(crate) abilities: Option<Abilities>,
    quirks: Quirks,
    /// Its operator has turned learning off.
    is_fixed: bool,
    /// Its context, if it rejects a token limit that this has no room for.
    room: Option<u64>,
    /// The most tokens that it generates for one request.
    limit_max: Option<u64>,
    /// This request's token limit is more than the context has room for.
    lacks_room: bool,
}

/// What a server does without saying so.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Kind {
    /// It ends each complete stream with a finish reason and `[DONE]`.
    pub(crate) ends_strictly: bool,
    /// It rejects a token limit that the context has no room for, instead of stopping there.
    checks_room: bool,
    tool_choice: ToolChoice,
    /// A whole response begins with the text that it was asked to continue.
    pub(crate) repeats_prefill: bool,
    /// Its usage counts only one of several choices.
    pub(crate) counts_one_choice: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum ToolChoice {
    #[default]
    Unknown,
    Enforced,
    /// It reads the choice of one function as `auto`, and ignores `required` if its template has no tools.
    OnlyWords,
    Ignored,
}

const ENGINE: Kind = Kind {
    ends_strictly: true,
    checks_room: false,
    tool_choice: ToolChoice::Enforced,
    repeats_prefill: false,
    counts_one_choice: false,
};
const VLLM: Kind = Kind { checks_room: true, ..ENGINE };
const SGLANG: Kind = VLLM;
const LLAMA_CPP: Kind =
    Kind { tool_choice: ToolChoice::OnlyWords, repeats_prefill: true, counts_one_choice: true, ..ENGINE };
const OLLAMA: Kind = Kind { tool_choice: ToolChoice::Ignored, ..ENGINE };

/// What a dialect has lowered or left out of the client's request, as `field=value, field=omitted`.
pub type Adjusted = String;

impl Dialect {
    /// Before anything was learned. `engine` is that of the listing, unless the server rejects its extensions.
    pub fn from_listing(listing: &Listing, engine: Option<Engine>, served_name: &str) -> Self {
        let kind = match listing.engine {
            Some(Engine::Vllm) => VLLM,
            Some(Engine::Sglang) => SGLANG,
            Some(Engine::LlamaCpp) => LLAMA_CPP,
            None if listing.is_ollama => OLLAMA,
            None => Kind::default(),
        };
        let context = listing.engine.and_then(|_| listing.model(served_name)?.context);
        Self { engine, kind, context, room: context.filter(|_| kind.checks_room), ..Self::default() }
    }

    pub fn with_abilities(self, abilities: Option<Abilities>) -> Self {
        Self { abilities, ..self }
    }

    pub(crate) fn accepts_usage(&self) -> bool {
        !self.quirks.has(quirks::USAGE)
    }

    /// The engine, if it may be asked for token ids.
    pub(crate) fn engine_with_ids(&self) -> Option<Engine> {
        self.engine.filter(|_| !self.quirks.has(quirks::IDS))
    }

    /// Whether [`Self::apply`] may change the request.
    pub(crate) fn may_change(&self, terms: &Terms) -> bool {
        let is_chat = terms.endpoint == Endpoint::Chat;
        !self.quirks.is_empty()
            || self.limit_max.is_some()
            || is_chat && terms.shape.has_completion_limit
            || self.omits_limit(terms)
            || terms.shape.demand != Demand::Nothing
                && matches!(self.kind.tool_choice, ToolChoice::OnlyWords | ToolChoice::Ignored)
    }

    /// What the edge has to check in the response, because the server may ignore it.
    pub(crate) fn unenforced(&self, demand: Demand) -> Demand {
        if self.kind.tool_choice == ToolChoice::Enforced { Demand::Nothing } else { demand }
    }

    /// Rewrites a request in this dialect.
    pub(crate) fn apply(&self, body: &mut Object<'_>, terms: &Terms) -> Adjusted {
        let before = hints(body);
        self.write_limit(body, terms);
        self.write_tool_choice(body, terms);
        let losses = edits::apply(self, body, terms);
        let changed = before.into_iter().zip(hints(body)).filter(|(before, after)| before != after);
        let told =
            changed.map(|(_, (name, value))| format!("{name}={}", value.as_deref().unwrap_or("omitted")));
        told.chain(losses.into_iter().map(str::to_owned)).collect::<Vec<_>>().join(", ")
    }

    /// The token limit that a response is held to.
    pub(crate) fn limit(&self, terms: &Terms) -> Option<u64> {
        terms.shape.limit.map(|limit| limit.min(self.limit_max.unwrap_or(limit)))
    }

    /// Without a limit, a chat ends where the context does, so the edge need not know how many tokens the prompt has. It
    /// enforces the limit itself in case it was wrong. A completion without one would have 16 tokens.
    pub(crate) fn omits_limit(&self, terms: &Terms) -> bool {
        let Some(limit) = self.limit(terms).filter(|_| terms.endpoint == Endpoint::Chat) else {
            return false;
        };
        // Agents send a large limit in each turn, and would be rejected in each.
        let prompt = terms.prompt_tokens / if limit > change::LIMIT_USUAL { 1 } else { ESTIMATE_OFF_BY };
        self.lacks_room || self.room.is_some_and(|room| limit.saturating_add(prompt) > room)
    }

    fn write_limit(&self, body: &mut Object<'_>, terms: &Terms) {
        let (Some(limit), Some(lowered)) = (terms.shape.limit, self.limit(terms)) else { return };
        let is_chat = terms.endpoint == Endpoint::Chat;
        if self.omits_limit(terms) {
            return LIMITS.into_iter().for_each(|name| body.remove(name));
        }
        // Many servers ignore the newer name.
        let has_both = is_chat && terms.shape.has_completion_limit;
        for name in LIMITS {
            if has_both || lowered < limit && body.json(name).is_some() {
                body.set(name, lowered);
            }
        }
    }

    fn write_tool_choice(&self, body: &mut Object<'_>, terms: &Terms) {
        match (self.kind.tool_choice, terms.shape.demand) {
            (ToolChoice::Ignored, Demand::NoCall | Demand::RatherNoCall) => {
                ["tools", "tool_choice"].into_iter().for_each(|name| body.remove(name));
            }
            (ToolChoice::Ignored | ToolChoice::OnlyWords, Demand::Call) => {
                edits::offer_only_chosen(body, terms);
            }
            _ => {}
        }
    }
}

/// A chat without its token limit, for an engine whose context has no room for that. `None` if it has none.
pub fn without_limit(chat: &[u8]) -> Option<Vec<u8>> {
    let mut body: Object<'_> = serde_json::from_slice(chat).ok()?;
    LIMITS.into_iter().find_map(|name| body.json(name))?;
    LIMITS.into_iter().for_each(|name| body.remove(name));
    Some(body.to_json().into_bytes())
}

/// The chat without a field that is meant for the edge, and the JSON of that field.
pub fn take_field(chat: &[u8], name: &str) -> Option<(Vec<u8>, String)> {
    let mut body: Object<'_> = serde_json::from_slice(chat).ok()?;
    let taken = body.json(name)?.to_owned();
    body.remove(name);
    Some((body.to_json().into_bytes(), taken))
}

/// What the client is told about if it changes. Only numbers and words of a list change, so they fit into a header.
fn hints(body: &Object<'_>) -> Vec<(&'static str, Option<String>)> {
    let value = |name| body.json(name).map(|json| json.trim_matches('"').to_owned());
    let parallel = ("parallel_tool_calls", value("parallel_tool_calls").filter(|value| value == "false"));
    let others = ["reasoning_effort", "verbosity", "temperature", "top_p", "top_k", "continue_final_message"];
    let limit = ("max_tokens", LIMITS.into_iter().find_map(value));
    [limit, parallel].into_iter().chain(others.map(|name| (name, value(name)))).collect()
}

/// The first one counts.
const LIMITS: [&str; 2] = ["max_completion_tokens", "max_tokens"];
/// A prompt has at least this share of its estimate, unless its client has padded it.
const ESTIMATE_OFF_BY: u64 = 4;

#[cfg(test)]
mod isolation_tests;
#[cfg(test)]
pub(crate) mod tests;
