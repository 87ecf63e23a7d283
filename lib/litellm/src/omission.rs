//! The settings that are not carried over as they were, and the report that lists them.

use crate::Imported;
use crate::servers::{Secret, SecretSource};
use serde::Serialize;
use std::fmt;
use types::ModelName;

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Omission {
    pub file: String,
    pub line: usize,
    /// Its path, such as `model_list[chat].litellm_params.rpm`. It stands for all settings below it.
    pub setting: String,
    pub effect: Effect,
    #[serde(flatten)]
    pub reason: Reason,
    /// The reason in words.
    pub message: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Effect {
    LeftOut,
    /// It is carried over, but does not act as it did.
    Changed,
    /// It is left out, and Rhumb does its job without a setting.
    NotNeeded,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, thiserror::Error)]
#[serde(rename_all = "kebab-case", tag = "code")]
pub enum Reason {
    #[error("the import knows no counterpart in Rhumb")]
    Unknown,
    /// A setting of LiteLLM that is known, and what to do about it.
    #[error("{advice}")]
    NoCounterpart {
        #[serde(skip)]
        advice: &'static str,
    },
    #[error("its value does not have the form that LiteLLM expects")]
    BadValue,
    #[error("must be a whole number from 1 to {most}")]
    OutOfRange { most: u64 },
    #[error("the same setting in another place overrides it")]
    Overridden,
    #[error("it has no {field}")]
    Missing { field: &'static str },
    #[error("{variable} is not set; set it and import again")]
    UnsetVariable { variable: String },
    #[error("a name or address in it looks like a key, so it is not printed; use `rhumb node add`")]
    LooksLikeKey,
    #[error(
        "Rhumb has no wildcards; list each model, or use `rhumb node add`, which reads a server's models"
    )]
    Wildcard,
    #[error(
        "no OpenAI-compatible API is known for {provider}; if it has one, write openai/MODEL and its api_base"
    )]
    UnknownProvider { provider: String },
    #[error("api_base cannot be used: {problem}")]
    BadAddress { problem: String },
    #[error("edges use the OpenAI-compatible API of {provider}, which has fewer features than its own")]
    CompatibleApi { provider: &'static str },
    #[error("each edge connects to its own host; give the server's address if it runs elsewhere")]
    Loopback,
    #[error(
        "edges send no key over http:// to a host name or public address; use https:// or a private IP address"
    )]
    UnencryptedKey,
    #[error("it is a placeholder, so edges send no key")]
    PlaceholderKey,
    #[error("it has no api_key, so edges send none; LiteLLM would send {variable}")]
    ImplicitKey { variable: String },
    #[error("it is not a valid name in Rhumb, so clients must request {name}")]
    Renamed { name: ModelName },
    #[error("an alias must be a valid name of a model")]
    BadAlias,
    #[error("{model} is not among the imported models")]
    NotImported { model: String },
    #[error("a model cannot be its own fallback, or have one twice")]
    RepeatedFallback,
    #[error("the fallbacks of {model} are not tried after it; add them here")]
    NestedFallbacks { model: ModelName },
    #[error("Rhumb takes at most {most} {what}")]
    TooMany { most: usize, what: &'static str },
    #[error("the model's sum limits the tenant; beyond it, clients get 429 and no fallback")]
    TenantLimit,
    #[error("a limit holds for a whole model, and another of its deployments has none")]
    PartialLimit,
    #[error("it counts for each edge")]
    PerEdge,
    #[error("it limits only the wait for a stream's first token, to {seconds} s")]
    FirstToken { seconds: u32 },
    #[error("a model has one price, that of its first deployment with one")]
    OtherPrice,
    #[error("it is also the price of the model's deployments that have none")]
    SharedPrice,
    #[error("{field} is missing, so those tokens are free")]
    HalfPrice { field: &'static str },
    #[error("it is rounded to six decimal places for a million tokens")]
    RoundedPrice,
    #[error("a price is at most 1 for a token, and a cached token costs no more than another")]
    PriceTooHigh,
    #[error("a budget is for a calendar month; budget_duration must be 30d or 1mo")]
    BudgetPeriod,
    #[error(
        "edges cache embeddings, and chats with temperature 0 or a seed, in their memory for {seconds} s"
    )]
    Cache { seconds: u32 },
}

impl Imported {
    /// What is left to do, for people.
    pub fn report(&self) -> String {
        let mut report = match self.models.len() {
            0 => "no model was imported\n".to_owned(),
            1 => "imported 1 model\n".to_owned(),
            count => format!("imported {count} models\n"),
        };
        let mut section = |title: &str, lines: Vec<String>| {
            if !lines.is_empty() {
                report += &format!("\n{title}:\n  {}\n", lines.join("\n  "));
            }
        };
        for (title, effect) in
            [("left out", Effect::LeftOut), ("changed", Effect::Changed), ("not needed", Effect::NotNeeded)]
        {
            let omissions = self.omissions.iter().filter(|omission| omission.effect == effect);
            section(title, omissions.map(Omission::to_string).collect());
        }
        section(
            "free until they get a price",
            self.unpriced_models.iter().map(ModelName::to_string).collect(),
        );
        section("set at each edge", self.secrets.iter().map(Secret::to_string).collect());
        report
    }
}

impl fmt::Display for Omission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}: {}", self.file, self.line, self.setting, self.message)
    }
}

impl fmt::Display for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.source {
            SecretSource::Variable { variable } => write!(f, "{} to the value of {variable}", self.name),
            SecretSource::Written { file, line } => write!(f, "{} to the key in {file}:{line}", self.name),
        }
    }
}
