//! What one server accepts and needs for one model, as data.
//!
//! A dialect begins as what is known of the server's [`Kind`]. If the server rejects a request, a [`Negotiation`] looks
//! for one of the [`quirks`] that explains it, and [`Lessons`] keep those that did. [`Pinned`] quirks need no rejection.

mod lessons;
mod negotiation;
mod pinned;
mod quirks;
mod turns;

pub use lessons::{Lesson, Lessons};
pub use negotiation::Negotiation;
pub use pinned::Pinned;

use crate::Listing;
use crate::json::Object;
use crate::terms::Terms;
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
    quirks: Quirks,
    /// Quirks that the server has just shown not to have.
    disproved: Quirks,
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

/// Hints and upper limits of the client that a dialect has lowered or left out, as `field=value, field=omitted`.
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
        Self { engine, kind, context, ..Self::default() }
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
            || is_chat && (terms.shape.has_completion_limit || self.omits_limit(terms))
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
        self.quirks.apply(body, terms);
        let changed = before.into_iter().zip(hints(body)).filter(|(before, after)| before != after);
        let told =
            changed.map(|(_, (name, value))| format!("{name}={}", value.as_deref().unwrap_or("omitted")));
        told.collect::<Vec<_>>().join(", ")
    }

    /// Without a limit, a chat ends where the context does. That is before the client's limit, so the limit still holds,
    /// and the edge need not know how many tokens the prompt has.
    fn omits_limit(&self, terms: &Terms) -> bool {
        let least =
            terms.shape.limit.map(|limit| limit.saturating_add(terms.prompt_tokens / ESTIMATE_OFF_BY));
        self.lacks_room || self.kind.checks_room && self.context.is_some_and(|context| least > Some(context))
    }

    fn write_limit(&self, body: &mut Object<'_>, terms: &Terms) {
        let Some(limit) = terms.shape.limit else { return };
        let is_chat = terms.endpoint == Endpoint::Chat;
        if is_chat && self.omits_limit(terms) {
            return LIMITS.into_iter().for_each(|name| body.remove(name));
        }
        let lowered = limit.min(self.limit_max.unwrap_or(limit));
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
            (ToolChoice::Ignored, Demand::NoCall) => {
                ["tools", "tool_choice"].into_iter().for_each(|name| body.remove(name));
            }
            (ToolChoice::Ignored | ToolChoice::OnlyWords, Demand::Call) => {
                quirks::offer_only_chosen(body, terms);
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
pub(crate) mod tests;
