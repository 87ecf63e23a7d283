//! The named rules of a guard, and those that Rhumb has ready.

use super::is_default;
use crate::name::GuardRuleName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What a guard searches for, in whose text, and what it does with a match.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GuardRule {
    /// Errors, metrics and placeholders show it. Without `pattern`, it names a ready rule such as `card`, or one of
    /// their groups: `secrets` and `personal-data`.
    pub name: GuardRuleName,
    /// A regular expression in Rust's syntax. If it has a group `(?<value>…)`, only that part is masked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pattern: Option<String>,
    /// What happens to a match. Where the guard only scores, it is counted.
    #[serde(default)]
    pub action: RuleAction,
    /// Whose text is searched. Empty: all.
    #[serde(default, skip_serializing_if = "is_default")]
    pub roles: Vec<TextRole>,
}

/// What happens to a match.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum RuleAction {
    /// The request is rejected, or the response ends.
    #[default]
    Block,
    /// It is replaced by a placeholder such as `[CARD_1]`.
    Mask,
    /// It passes, and metrics and explanations name the rule.
    Count,
}

/// Who has written a text, as the request says.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum TextRole {
    /// Instructions, and the definitions of tools and formats.
    System,
    /// The user's messages, and input that has no role, such as that of embeddings.
    User,
    /// The response, and earlier ones in the request.
    Assistant,
    /// The results of tools.
    Tool,
}

/// A rule whose pattern comes with Rhumb. An edge cannot run one that it does not know, so a new one needs a cluster
/// version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadyRule {
    AwsKey,
    AzureKey,
    GoogleKey,
    AnthropicKey,
    OpenAiKey,
    HuggingFaceToken,
    RhumbKey,
    GitHubToken,
    GitLabToken,
    NpmToken,
    PyPiToken,
    SlackToken,
    StripeKey,
    PrivateKey,
    Jwt,
    BearerToken,
    UrlPassword,
    Email,
    Phone,
    Card,
    Iban,
}

impl GuardRule {
    /// Stands for a rule in the findings of a guard's model.
    pub const MODEL: &str = "model";
    /// The entries of `patterns` are named by this and their number, from 1.
    pub const UNNAMED: &str = "pattern-";
}

impl ReadyRule {
    /// The rule with this name, or all rules of the group.
    pub fn named(name: &str) -> impl Iterator<Item = Self> {
        Self::ALL.into_iter().filter(move |rule| rule.as_str() == name || rule.group() == name)
    }

    pub fn group(self) -> &'static str {
        match self {
            Self::AwsKey
            | Self::AzureKey
            | Self::GoogleKey
            | Self::AnthropicKey
            | Self::OpenAiKey
            | Self::HuggingFaceToken
            | Self::RhumbKey
            | Self::GitHubToken
            | Self::GitLabToken
            | Self::NpmToken
            | Self::PyPiToken
            | Self::SlackToken
            | Self::StripeKey
            | Self::PrivateKey
            | Self::Jwt
            | Self::BearerToken
            | Self::UrlPassword => "secrets",
            Self::Email | Self::Phone | Self::Card | Self::Iban => "personal-data",
        }
    }
}

crate::text_enum! { ReadyRule {
    AwsKey: "aws-key",
    AzureKey: "azure-key",
    GoogleKey: "google-key",
    AnthropicKey: "anthropic-key",
    OpenAiKey: "openai-key",
    HuggingFaceToken: "huggingface-token",
    RhumbKey: "rhumb-key",
    GitHubToken: "github-token",
    GitLabToken: "gitlab-token",
    NpmToken: "npm-token",
    PyPiToken: "pypi-token",
    SlackToken: "slack-token",
    StripeKey: "stripe-key",
    PrivateKey: "private-key",
    Jwt: "jwt",
    BearerToken: "bearer-token",
    UrlPassword: "url-password",
    Email: "email",
    Phone: "phone",
    Card: "card",
    Iban: "iban",
} }

crate::text_enum! { RuleAction {
    Block: "block",
    Mask: "mask",
    Count: "count",
} or BadRuleAction }

crate::text_enum! { TextRole {
    System: "system",
    User: "user",
    Assistant: "assistant",
    Tool: "tool",
} or BadTextRole }

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the action must be block, mask or count")]
pub struct BadRuleAction;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a role is system, user, assistant or tool")]
pub struct BadTextRole;
