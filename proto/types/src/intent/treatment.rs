//! The choices of a policy: what happens near a limit or without a quota allocator, and what engines are told.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::num::{IntErrorKind, ParseIntError};
use std::str::FromStr;

/// How an edge enforces a limit when its lease on quota has expired, because it has not reached the quota allocator for
/// some seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum OnStale {
    /// Each region continues with its guaranteed share. All regions together never exceed the limit, but a tenant that
    /// uses a single region gets only that region's share.
    Floor,
    /// Each region continues with twice its guaranteed share, which is the whole limit in total, as long as it can tell
    /// that no other part of the cluster issues quota. Otherwise with its guaranteed share.
    #[default]
    Hold,
    /// The limit is not enforced until the quota allocator is back. For tenants whose refused requests would cost more
    /// than usage above the limit.
    Open,
}

/// What happens to a tenant's requests shortly before a limit refuses them. A response header tells the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "NearLimitFields", into = "NearLimitFields")]
pub struct NearLimit {
    /// Begins when this part of any limit is used, from 50 to 99.
    pub from_percent: u8,
    pub action: NearAction,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NearAction {
    /// Requests run in the next lower priority class.
    LowerClass,
    /// Responses are limited to this length, even if the client allows more.
    CapOutput { max_tokens: u32 },
}

impl NearLimit {
    /// Less would not be near the limit.
    pub const FROM_PERCENT_MIN: u8 = 50;
    /// At 100 %, requests are refused.
    pub const FROM_PERCENT_MAX: u8 = 99;
}

/// The action `cap-output` needs `max_tokens`.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct NearLimitFields {
    from_percent: u8,
    action: ActionName,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    max_tokens: Option<u32>,
}

#[derive(Clone, Copy, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
enum ActionName {
    LowerClass,
    CapOutput,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BadNearLimit {
    #[error("write it as 80%:lower-class or 80%:cap-output=256")]
    Shape,
    #[error("action cap-output needs `max_tokens`, the maximum length of answers")]
    NoMaxTokens,
    #[error("action lower-class has no `max_tokens`")]
    MaxTokens,
    #[error("the number is too large")]
    TooLarge,
}

impl TryFrom<NearLimitFields> for NearLimit {
    type Error = BadNearLimit;

    fn try_from(fields: NearLimitFields) -> Result<Self, BadNearLimit> {
        let NearLimitFields { from_percent, action, max_tokens } = fields;
        let action = match (action, max_tokens) {
            (ActionName::LowerClass, None) => NearAction::LowerClass,
            (ActionName::LowerClass, Some(_)) => return Err(BadNearLimit::MaxTokens),
            (ActionName::CapOutput, Some(max_tokens)) => NearAction::CapOutput { max_tokens },
            (ActionName::CapOutput, None) => return Err(BadNearLimit::NoMaxTokens),
        };
        Ok(Self { from_percent, action })
    }
}

impl From<NearLimit> for NearLimitFields {
    fn from(NearLimit { from_percent, action }: NearLimit) -> Self {
        let (action, max_tokens) = match action {
            NearAction::LowerClass => (ActionName::LowerClass, None),
            NearAction::CapOutput { max_tokens } => (ActionName::CapOutput, Some(max_tokens)),
        };
        Self { from_percent, action, max_tokens }
    }
}

impl fmt::Display for NearLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}%:", self.from_percent)?;
        match self.action {
            NearAction::LowerClass => f.write_str("lower-class"),
            NearAction::CapOutput { max_tokens } => write!(f, "cap-output={max_tokens}"),
        }
    }
}

impl FromStr for NearLimit {
    type Err = BadNearLimit;

    fn from_str(text: &str) -> Result<Self, BadNearLimit> {
        let (percent, action) = text.split_once("%:").ok_or(BadNearLimit::Shape)?;
        let bad = |error: ParseIntError| match error.kind() {
            IntErrorKind::PosOverflow => BadNearLimit::TooLarge,
            _ => BadNearLimit::Shape,
        };
        let from_percent = percent.parse().map_err(bad)?;
        let action = match action.split_once('=') {
            None if action == "lower-class" => NearAction::LowerClass,
            None if action == "cap-output" => return Err(BadNearLimit::NoMaxTokens),
            Some(("cap-output", tokens)) => {
                NearAction::CapOutput { max_tokens: tokens.parse().map_err(bad)? }
            }
            _ => return Err(BadNearLimit::Shape),
        };
        Ok(Self { from_percent, action })
    }
}

crate::text_enum! { OnStale {
    Floor: "floor",
    Hold: "hold",
    Open: "open",
} or BadOnStale }

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("on_stale must be floor, hold or open")]
pub struct BadOnStale;

/// The field `priority`, by which vLLM and SGLang can order their queues.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum EnginePriority {
    /// It is removed, so that no client can put itself first.
    #[default]
    Omit,
    /// It is set by the class of the request.
    Class,
    /// It stays as the client wrote it.
    Client,
}

/// The field `cache_salt`. The time to the first token reveals whether another request had the same prompt and salt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum PromptCache {
    /// Each tenant has its own salt.
    #[default]
    Tenant,
    /// No salt is added, so all tenants with this setting share cached prompts.
    Shared,
}

crate::text_enum! { EnginePriority {
    Omit: "omit",
    Class: "class",
    Client: "client",
} or BadEnginePriority }

crate::text_enum! { PromptCache {
    Tenant: "tenant",
    Shared: "shared",
} or BadPromptCache }

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("engine_priority must be omit, class or client")]
pub struct BadEnginePriority;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("prompt_cache must be tenant or shared")]
pub struct BadPromptCache;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn near_limit_round_trips_as_text_and_json() {
        for text in ["80%:lower-class", "99%:cap-output=256"] {
            let near: NearLimit = text.parse().unwrap();
            assert_eq!(near.to_string(), text);
            let json = serde_json::to_string(&near).unwrap();
            assert_eq!(serde_json::from_str::<NearLimit>(&json).unwrap(), near, "{json}");
        }
        for bad in ["", "80", "80%", "80:lower-class", "-1%:lower-class", "8.5%:lower-class", "80%:lower"] {
            assert_eq!(bad.parse::<NearLimit>(), Err(BadNearLimit::Shape), "{bad}");
        }
        for bad in ["80%:cap-output=", "80%:cap-output=-1"] {
            assert_eq!(bad.parse::<NearLimit>(), Err(BadNearLimit::Shape), "{bad}");
        }
        for bad in ["256%:lower-class", "80%:cap-output=4294967296"] {
            assert_eq!(bad.parse::<NearLimit>(), Err(BadNearLimit::TooLarge), "{bad}");
        }
        assert_eq!("80%:cap-output".parse::<NearLimit>(), Err(BadNearLimit::NoMaxTokens));
    }

    #[test]
    fn near_limit_requires_the_fields_of_its_action() {
        for (text, says) in [
            (r#"{"from_percent": 80, "action": "cap-output"}"#, "needs `max_tokens`"),
            (r#"{"from_percent": 80, "action": "lower-class", "max_tokens": 5}"#, "has no `max_tokens`"),
            (r#"{"from_percent": 300, "action": "lower-class"}"#, "expected u8"),
            (r#"{"from_percent": 80, "action": "refuse"}"#, "unknown variant `refuse`"),
            (r#"{"action": "lower-class"}"#, "missing field `from_percent`"),
        ] {
            let error = serde_json::from_str::<NearLimit>(text).unwrap_err().to_string();
            assert!(error.contains(says), "{text}: {error}");
        }
    }
}
