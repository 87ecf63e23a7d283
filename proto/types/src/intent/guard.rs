//! Guards: what checks prompts and responses.

use super::guard_rule::GuardRule;
use super::is_default;
use crate::name::{GuardName, ModelName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Checks the text of requests and responses, for the tenants and regions that name it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Guard {
    pub name: GuardName,
    /// What it blocks, masks or counts. A rule takes the place of the one with its name in a group, for its roles.
    #[serde(default, skip_serializing_if = "is_default")]
    pub rules: Vec<GuardRule>,
    /// Regular expressions in Rust's syntax. Each is a rule that blocks, named `pattern-1` and so on.
    #[serde(default, skip_serializing_if = "is_default")]
    pub patterns: Vec<String>,
    /// The model that judges texts. Edges route to it like to any other, within the tenant's regions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub model: Option<ModelName>,
    /// How the model is asked.
    #[serde(default, skip_serializing_if = "is_default")]
    pub speaks: Speaks,
    /// What happens to a request that is flagged.
    #[serde(default)]
    pub input: GuardMode,
    /// What happens to a response that is flagged.
    #[serde(default)]
    pub output: GuardMode,
    /// The categories of the model that count. Empty: all.
    #[serde(default, skip_serializing_if = "is_default")]
    pub categories: Vec<String>,
    /// The names of a classifier's `probs`, in order. `categories` needs them, because vLLM names only the highest.
    #[serde(default, skip_serializing_if = "is_default")]
    pub labels: Vec<String>,
    /// The score from which a category is flagged. Absent: 0.5 for a classifier; other models decide themselves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub threshold: Option<Threshold>,
    /// What happens if the model gives no verdict.
    #[serde(default)]
    pub on_failure: OnFailure,
    /// How long one call of the model may take; 2,000 if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<u32>,
    /// The most text in one call; 1,024 for a classifier and 8,192 for others if absent. Longer text is split.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub piece_bytes: Option<u32>,
    /// No engine gets a request before the verdict. Otherwise it starts, and its response is held.
    #[serde(default, skip_serializing_if = "is_default")]
    pub wait: bool,
    /// Requests may have what the guard cannot read, such as images, audio and token ids. That passes unchecked.
    #[serde(default, skip_serializing_if = "is_default")]
    pub allow_unreadable: bool,
    /// The same for these kinds only.
    #[serde(default, skip_serializing_if = "is_default")]
    pub allow_unreadable_kinds: Vec<UnreadableKind>,
    /// A text that the model must flag. Servers that pass it get no calls, and the guard fails if all do. Absent: a text
    /// of Rhumb's, which only causes a warning.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub canary: Option<String>,
}

/// Input or output that a guard cannot read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum UnreadableKind {
    /// Images in a request.
    Images,
    /// Audio in a request or in a chat's response, and transcripts.
    Audio,
    /// Videos in a request.
    Video,
    /// Documents and other files, which may be text in Base64.
    Files,
    /// Token ids and embeddings in place of text.
    TokenIds,
    /// The tokens that were not chosen, as `top_logprobs` returns them.
    Logprobs,
}

/// The API of a guard's model.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Speaks {
    /// `/classify` of vLLM and of the built-in engine.
    #[default]
    Classify,
    /// OpenAI's `/v1/moderations`.
    Moderations,
    /// A chat that is answered with `safe`, or with `unsafe` and codes such as `S1`.
    LlamaGuard,
    /// A chat that is answered with `Safety:` and `Categories:`.
    #[serde(rename = "qwen3guard")]
    Qwen3Guard,
}

/// What a guard does with one direction, from the least to the most.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum GuardMode {
    /// It is not checked.
    Off,
    /// It is checked in the background and counted, but never delayed or blocked.
    Score,
    /// It is blocked, or treated as a rule's `action` says.
    #[default]
    Block,
}

/// What happens to text for which a guard's model gives no verdict.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum OnFailure {
    /// The request fails with `guard_unavailable`.
    #[default]
    Refuse,
    /// It passes, unless the model is only overloaded. Rules still apply.
    Allow,
}

/// A score from 0.001 to 1, with three decimal places.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "f64", into = "f64")]
pub struct Threshold(u16);

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a threshold is from 0.001 to 1, with at most three decimal places")]
pub struct BadThreshold;

impl Guard {
    /// The most memory for its compiled patterns. Edges allow more, so that they can compile what voters accept.
    pub const COMPILED_BYTES_MAX: usize = 4 << 20;

    /// Without rules and without a model.
    pub fn named(name: GuardName) -> Self {
        Self {
            name,
            rules: Vec::new(),
            patterns: Vec::new(),
            model: None,
            speaks: Speaks::default(),
            input: GuardMode::default(),
            output: GuardMode::default(),
            categories: Vec::new(),
            labels: Vec::new(),
            threshold: None,
            on_failure: OnFailure::default(),
            timeout_ms: None,
            piece_bytes: None,
            wait: false,
            allow_unreadable: false,
            allow_unreadable_kinds: Vec::new(),
            canary: None,
        }
    }

    pub fn allows(&self, kind: UnreadableKind) -> bool {
        self.allow_unreadable || self.allow_unreadable_kinds.contains(&kind)
    }

    pub fn timeout(&self) -> Duration {
        Duration::from_millis(self.timeout_ms.unwrap_or(2000).into())
    }

    /// Prose of 1,024 bytes fills half of BERT's context.
    pub fn piece_bytes(&self) -> usize {
        self.piece_bytes.unwrap_or(if self.speaks == Speaks::Classify { 1024 } else { 8192 }) as usize
    }
}

impl Speaks {
    /// The categories of a model that answers chats. Its response is free text, so nothing else is taken from it.
    pub fn categories(self) -> Option<&'static [&'static str]> {
        match self {
            Self::Classify | Self::Moderations => None,
            Self::LlamaGuard => Some(&[
                "S1", "S2", "S3", "S4", "S5", "S6", "S7", "S8", "S9", "S10", "S11", "S12", "S13", "S14",
            ]),
            Self::Qwen3Guard => Some(&[
                "Violent",
                "Non-violent Illegal Acts",
                "Sexual Content or Sexual Acts",
                "PII",
                "Suicide & Self-Harm",
                "Unethical Acts",
                "Politically Sensitive Topics",
                "Copyright Violation",
                "Jailbreak",
            ]),
        }
    }
}

impl Threshold {
    pub fn from_thousandths(thousandths: u32) -> Result<Self, BadThreshold> {
        (1..=1000).contains(&thousandths).then_some(Self(thousandths as u16)).ok_or(BadThreshold)
    }

    pub fn thousandths(self) -> u32 {
        self.0.into()
    }
}

impl TryFrom<f64> for Threshold {
    type Error = BadThreshold;

    fn try_from(score: f64) -> Result<Self, BadThreshold> {
        Self::from_thousandths((score * 1e3).round() as u32)
            .ok()
            .filter(|it| f64::from(*it) == score)
            .ok_or(BadThreshold)
    }
}

impl From<Threshold> for f64 {
    fn from(threshold: Threshold) -> Self {
        Self::from(threshold.0) / 1e3
    }
}

crate::text_enum! { Speaks {
    Classify: "classify",
    Moderations: "moderations",
    LlamaGuard: "llama-guard",
    Qwen3Guard: "qwen3guard",
} or BadSpeaks }

crate::text_enum! { GuardMode {
    Off: "off",
    Score: "score",
    Block: "block",
} or BadGuardMode }

crate::text_enum! { OnFailure {
    Refuse: "refuse",
    Allow: "allow",
} or BadOnFailure }

crate::text_enum! { UnreadableKind {
    Images: "images",
    Audio: "audio",
    Video: "video",
    Files: "files",
    TokenIds: "token-ids",
    Logprobs: "logprobs",
} or BadUnreadableKind }

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the kinds are images, audio, video, files, token-ids and logprobs")]
pub struct BadUnreadableKind;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a guard speaks classify, moderations, llama-guard or qwen3guard")]
pub struct BadSpeaks;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the mode must be block, score or off")]
pub struct BadGuardMode;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("on_failure must be refuse or allow")]
pub struct BadOnFailure;
