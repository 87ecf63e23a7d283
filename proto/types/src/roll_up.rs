//! Usage in sums, as edges report it and the usage ledger counts it.

use crate::id::{BadId, KeyId, UserId, from_hex, write_hex};
use crate::money::Price;
use crate::name::{ModelName, NodeName, RegionName, TenantName};
use crate::text::{debug_as_text, text_form};
use crate::version::ModelVersion;
use schemars::JsonSchema;
use std::fmt;
use std::str::FromStr;

/// Identifies a usage log of an edge. It is random; an edge that cannot continue a log begins a new one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct LogId(pub [u8; 16]);

/// An edge, as `<region>/<name>`, the names in its certificate.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct EdgeId {
    pub region: RegionName,
    pub name: NodeName,
}

/// The sums of the records `first..=last` of a log. Records are numbered from 1, without gaps.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RollUp {
    pub log: LogId,
    pub edge: EdgeId,
    pub first: u64,
    pub last: u64,
    pub lines: Vec<UsageLine>,
}

/// Usage of one key with one model version in one region during one hour.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UsageLine {
    pub tenant: TenantName,
    pub key: KeyId,
    pub model: ModelName,
    pub version: ModelVersion,
    /// The region that served the requests.
    pub region: RegionName,
    /// Hours since 1970.
    pub hour: u32,
    pub mode: Mode,
    pub user: Option<UserId>,
    pub sums: Sums,
}

/// How requests were served.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mode {
    #[default]
    Online,
    /// As lines of a batch, or as background responses with a completion window.
    Batch,
    /// From the response cache alone.
    Cached,
}

crate::text_enum! { Mode {
    Online: "online",
    Batch: "batch",
    Cached: "cached",
} }

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize, JsonSchema)]
pub struct Sums {
    pub requests: u64,
    pub prompt_tokens: u64,
    /// Prompt tokens that were in the engine's cache.
    pub cached_tokens: u64,
    pub completion_tokens: u64,
    /// Billionths of the currency.
    pub cost_nanos: u64,
    /// Requests to versions without a price.
    #[serde(rename = "unpriced")]
    pub unpriced_requests: u64,
    /// The tokens of what came from the response cache. They are in no other count, and no tally has any.
    #[serde(skip)]
    pub saved_tokens: u64,
}

/// The ledger's response to a roll-up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RolledUp {
    /// All records up to `last` are counted.
    Applied { last: u64 },
    /// The roll-up was counted before, and so were all records up to `last`.
    Repeated { last: u64 },
    /// Nothing was counted: the ledger needs the log's record `next` first. Send a roll-up that begins there.
    Expected { next: u64 },
    /// Nothing was counted.
    Refused(RollUpRefusal),
}

/// Why a roll-up was not counted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RollUpRefusal {
    #[error("malformed: {0}")]
    Malformed(String),
    #[error("the usage log belongs to edge {0}")]
    OtherEdge(EdgeId),
    #[error("too many lines; the maximum is {most}")]
    TooManyLines { most: u64 },
    /// May succeed later.
    #[error("the ledger already tracks {most} usage logs, the maximum")]
    TooManyLogs { most: u64 },
    /// May succeed later.
    #[error("the ledger is full ({most} rows)")]
    Full { most: u64 },
    /// Succeeds without its older lines.
    #[error("too old: the ledger accepts usage from hour {oldest} on")]
    TooOld { oldest: u32 },
    /// Succeeds later, or once the clocks are right.
    #[error("in the future: the ledger accepts usage up to hour {newest}")]
    Ahead { newest: u32 },
}

/// What usage can be grouped by.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Dimension {
    Tenant,
    Key,
    Model,
    Version,
    Region,
    Day,
    Hour,
    Mode,
    User,
}

crate::text_enum! { Dimension {
    Tenant: "tenant",
    Key: "key",
    Model: "model",
    Version: "version",
    Region: "region",
    Day: "day",
    Hour: "hour",
    Mode: "mode",
    User: "user",
} or BadDimension }

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("must be tenant, key, model, version, region, day, hour, mode or user")]
pub struct BadDimension;

/// In place of the tenant, model and other names, for usage that was counted without details because the log was full.
pub const UNKNOWN: &str = "unknown";

impl Sums {
    pub fn for_request(
        price: Option<Price>,
        prompt_tokens: u64,
        cached_tokens: u64,
        completion_tokens: u64,
    ) -> Self {
        let cost = price.map(|price| price.cost(prompt_tokens, cached_tokens, completion_tokens).0);
        Self {
            requests: 1,
            prompt_tokens,
            cached_tokens,
            completion_tokens,
            cost_nanos: cost.unwrap_or(0),
            unpriced_requests: u64::from(cost.is_none()),
            saved_tokens: 0,
        }
    }

    pub fn add(&mut self, more: &Self) {
        let pairs = self.all_mut().into_iter().zip(more.all());
        // Reports are bounded far below an overflow; should one occur, it must not cause a panic.
        pairs.for_each(|(sum, more)| *sum = sum.saturating_add(more));
    }

    /// Takes a part out of these sums, and returns it. No sum gives more than it has.
    #[must_use]
    pub fn take(&mut self, part: &Self) -> Self {
        let mut taken = *part;
        for (sum, taken) in self.all_mut().into_iter().zip(taken.all_mut()) {
            *taken = (*taken).min(*sum);
            *sum -= *taken;
        }
        taken
    }

    /// Prompt and output tokens.
    pub fn tokens(&self) -> u64 {
        self.prompt_tokens.saturating_add(self.completion_tokens)
    }

    pub fn largest(&self) -> u64 {
        self.all().into_iter().max().unwrap_or(0)
    }

    /// Lowers each sum to `max` if it is larger.
    #[must_use]
    pub fn at_most(mut self, max: u64) -> Self {
        self.all_mut().into_iter().for_each(|sum| *sum = (*sum).min(max));
        self
    }

    fn all(mut self) -> [u64; 7] {
        self.all_mut().map(|sum| *sum)
    }

    fn all_mut(&mut self) -> [&mut u64; 7] {
        let Self {
            requests,
            prompt_tokens,
            cached_tokens,
            completion_tokens,
            cost_nanos,
            unpriced_requests,
            saved_tokens,
        } = self;
        [
            requests,
            prompt_tokens,
            cached_tokens,
            completion_tokens,
            cost_nanos,
            unpriced_requests,
            saved_tokens,
        ]
    }
}

impl fmt::Display for LogId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_hex(f, &self.0)
    }
}

impl FromStr for LogId {
    type Err = BadId;

    fn from_str(text: &str) -> Result<Self, BadId> {
        from_hex(text).map(Self).ok_or(BadId { kind: "log id", shape: "32 lower-case hexadecimal digits" })
    }
}

impl fmt::Display for EdgeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.region, self.name)
    }
}

impl FromStr for EdgeId {
    type Err = BadId;

    fn from_str(text: &str) -> Result<Self, BadId> {
        let parsed = || {
            let (region, name) = text.split_once('/')?;
            Some(Self { region: region.parse().ok()?, name: name.parse().ok()? })
        };
        parsed().ok_or(BadId { kind: "edge", shape: "<region>/<name>" })
    }
}

text_form! { LogId EdgeId }
debug_as_text! { LogId EdgeId }
