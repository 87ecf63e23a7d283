//! What edges tell each other about crashed engines, and what they suspend for it. None of it is stored.

use crate::{ModelName, ModelVersion, NodeKey, TenantName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// What a request has in common with others, and what can therefore be blamed for a crash.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RequestSource {
    /// `None` for a request with Rhumb's own text.
    pub tenant: Option<TenantName>,
    /// The base, if it has an adapter.
    pub model: ModelName,
    pub version: ModelVersion,
    pub adapter: Option<ModelName>,
}

/// Says that requests of one source were at an engine when it crashed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CrashWitness {
    pub node: NodeKey,
    /// The number of the exit, if an agent tells it.
    pub exit: Option<u64>,
    pub source: RequestSource,
    /// No other request has arrived at the engine after it.
    pub was_last: bool,
    /// Its adapter has ever completed a client's request. Without an adapter: its source has, since an engine crashed.
    pub has_served: bool,
    /// Set if it stands for a single request that has been at several crashes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<SuspectRequest>,
}

/// A request that has been at several crashes, and has not been completed since.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SuspectRequest {
    /// A hash of the request's id.
    pub id: u64,
    /// Two for each crash, or one if its stream had begun.
    pub points: u32,
    /// At later crashes, the order of arrival is that of a race among retries.
    pub was_last_at_first_crash: bool,
    /// No other tenant's request explains its crashes.
    pub is_rejected: bool,
}

/// Witnesses with their ages in milliseconds, the newest first.
pub type CrashReports = Vec<(u32, CrashWitness)>;

/// Requests that edges keep from engines, because engines have crashed with them.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct Suspension {
    pub kind: SuspensionKind,
    /// Null for a version.
    pub tenant: Option<TenantName>,
    /// A model or an adapter.
    pub model: ModelName,
    /// Null unless only this version is concerned.
    pub version: Option<ModelVersion>,
    /// The crashes that are blamed on it.
    pub crashes: u32,
    /// Until it ends by itself.
    pub seconds_left: u64,
}

/// What is suspended, from the narrowest to the widest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum SuspensionKind {
    /// Repeats of one body.
    Request,
    Adapter,
    /// All adapters of the tenant that have completed no request yet.
    UntriedAdapters,
    /// The tenant's use of one version of a model.
    Tenant,
    /// It gets only the requests that no other version can take.
    Version,
}

crate::text_enum! { SuspensionKind {
    Request: "request",
    Adapter: "adapter",
    UntriedAdapters: "untried-adapters",
    Tenant: "tenant",
    Version: "version",
} }

/// Selects suspensions. Without a field, it selects all.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SuspensionFilter {
    /// Only those of this tenant.
    pub tenant: Option<TenantName>,
    /// Only those of this model or adapter.
    pub model: Option<ModelName>,
}

impl SuspensionFilter {
    pub fn matches(&self, suspension: &Suspension) -> bool {
        (self.tenant.is_none() || self.tenant == suspension.tenant)
            && self.model.as_ref().is_none_or(|model| *model == suspension.model)
    }
}

impl fmt::Display for SuspensionFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.tenant, &self.model) {
            (None, None) => write!(f, "all suspensions"),
            (Some(tenant), None) => write!(f, "the suspensions of tenant/{tenant}"),
            (None, Some(model)) => write!(f, "the suspensions of model/{model}"),
            (Some(tenant), Some(model)) => write!(f, "the suspensions of tenant/{tenant} for model/{model}"),
        }
    }
}

impl SuspensionKind {
    /// In words for its clients and for operators.
    pub fn effect(self) -> &'static str {
        match self {
            Self::Request => "repeats of the request are rejected",
            Self::Adapter => "the adapter is suspended",
            Self::UntriedAdapters => "the tenant's adapters that have not served yet are suspended",
            Self::Tenant => "the tenant's use of the model is suspended",
            Self::Version => "the version gets only requests that no other can take",
        }
    }
}

/// The page of an edge with its [`Suspension`]s.
pub const SUSPENSIONS_PATH: &str = "/suspensions";
/// The most witnesses in a report or a briefing, which they enlarge by 80 KB.
pub const WITNESSES_MAX: usize = 256;
