//! What an operator can pin of a server's dialect, where edges would otherwise have to find it out.

use crate::engine::Engine;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The software that edges take a server for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Dialect {
    /// Whatever its list of models shows.
    #[default]
    Auto,
    Vllm,
    Sglang,
    #[serde(rename = "llama.cpp")]
    LlamaCpp,
    Ollama,
    /// None of these, so it gets no extensions of the OpenAI API.
    Generic,
}

crate::text_enum! { Dialect {
    Auto: "auto",
    Vllm: "vllm",
    Sglang: "sglang",
    LlamaCpp: "llama.cpp",
    Ollama: "ollama",
    Generic: "generic",
} or UnknownDialect }

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a dialect is auto, vllm, sglang, llama.cpp, ollama or generic")]
pub struct UnknownDialect;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadQuirks {
    #[error("{0:?} is not a quirk; the quirks are {all}, at-most-N-tokens and {NO_LEARNING}", all = QUIRKS.join(", "))]
    Unknown(String),
    #[error("{0} is listed twice")]
    Twice(String),
    #[error("{0} contradicts {1}")]
    Contradict(String, String),
}

impl Dialect {
    pub fn engine(self) -> Option<Engine> {
        match self {
            Self::Vllm => Some(Engine::Vllm),
            Self::Sglang => Some(Engine::Sglang),
            Self::LlamaCpp => Some(Engine::LlamaCpp),
            Self::Auto | Self::Ollama | Self::Generic => None,
        }
    }
}

/// Only new writes are checked. Edges skip a name that they do not know, so a new quirk needs no new cluster version.
pub fn check_quirks(quirks: &[String]) -> Result<(), BadQuirks> {
    let exclusive_groups: [fn(&str) -> bool; 2] =
        [|name| name.starts_with("only-max-"), |name| token_limit(name).is_some()];
    for (at, name) in quirks.iter().enumerate() {
        if !QUIRKS.contains(&name.as_str()) && token_limit(name).is_none() && name != NO_LEARNING {
            return Err(BadQuirks::Unknown(name.chars().take(NAME_QUOTED_MAX).collect()));
        }
        for earlier in &quirks[..at] {
            if earlier == name {
                return Err(BadQuirks::Twice(name.clone()));
            }
            if exclusive_groups.iter().any(|is_in_group| is_in_group(earlier) && is_in_group(name)) {
                return Err(BadQuirks::Contradict(name.clone(), earlier.clone()));
            }
        }
    }
    Ok(())
}

/// The `N` of the quirk `at-most-N-tokens`.
pub fn token_limit(quirk: &str) -> Option<u64> {
    let digits = quirk.strip_prefix("at-most-")?.strip_suffix("-tokens")?;
    digits.parse().ok().filter(|_| !digits.starts_with(['0', '+']))
}

/// The names in the table of `stock::dialect`, in its order. A test there compares them.
pub const QUIRKS: [&str; 40] = [
    "no-stream-options",
    "no-token-ids",
    "only-max-tokens",
    "only-max-completion-tokens",
    "no-priority",
    "no-effort-max",
    "no-effort-high",
    "no-effort-medium",
    "no-effort-none",
    "no-effort-low",
    "no-effort-with-tools",
    "no-effort",
    "no-verbosity",
    "default-sampling",
    "no-top-k",
    "no-parallel-tool-calls",
    "no-prefill-flags",
    "no-user",
    "plain-functions",
    "needs-descriptions",
    "no-unanchored-patterns",
    "no-large-bounds",
    "plain-schemas",
    "no-named-tool-choice",
    "needs-reasoning-content",
    "needs-thought-signature",
    "no-reasoning-content",
    "no-reasoning",
    "no-attachments",
    "no-null-content",
    "no-empty-results",
    "one-call-per-turn",
    "needs-result-names",
    "short-call-ids",
    "no-developer-role",
    "no-user-after-tool",
    "system-role-first",
    "alternating-roles",
    "no-tool-role",
    "no-system-role",
];
/// Pinned like a quirk, it keeps edges from changing a request that the server has rejected.
pub const NO_LEARNING: &str = "no-learning";
const NAME_QUOTED_MAX: usize = 64;
