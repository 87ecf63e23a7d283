//! Something that needs an operator's attention. Commands, the console and alerts all show the same ones.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use types::admin::Word;
use types::intent::DrainScope;
use types::{RegionName, UnixMs};

/// Something that needs an operator's attention.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Finding {
    /// False for a warning: something that will be a fault later, or that only a tenant can change.
    pub is_fault: bool,
    /// What is wrong, for people to read.
    pub problem: String,
    /// What to do about it.
    pub next: String,
    /// A word such as `model-outage` or `node`. With `subject`, it identifies a finding while its text changes.
    pub kind: Word,
    /// The name of the model, tenant, node or region that it is about; may be empty.
    pub subject: String,
    /// For what clients get, the most frequent cause, such as `upstream_failed`; otherwise empty.
    pub cause: Word,
    /// The region whose processes it is about, if there is one.
    pub region: Option<RegionName>,
    /// When it began; null in its first seconds, and if no voter knows.
    pub since_unix_ms: Option<UnixMs>,
    /// A drain that would help. It is only advised if it hurts nobody.
    #[serde(skip)]
    pub drain: Option<DrainScope>,
}

impl Finding {
    pub fn fault(problem: impl Into<String>, next: impl Into<String>) -> Self {
        Self { is_fault: true, problem: problem.into(), next: next.into(), ..Self::default() }
    }

    pub fn warning(problem: impl Into<String>, next: impl Into<String>) -> Self {
        Self { is_fault: false, ..Self::fault(problem, next) }
    }

    #[must_use]
    pub fn about(self, kind: &'static str, subject: impl ToString) -> Self {
        Self { kind: kind.into(), subject: subject.to_string(), ..self }
    }

    #[must_use]
    pub fn in_region(self, region: &RegionName) -> Self {
        Self { region: Some(region.clone()), ..self }
    }

    #[must_use]
    pub fn since(self, since_unix_ms: Option<UnixMs>) -> Self {
        Self { since_unix_ms, ..self }
    }

    #[must_use]
    pub fn helped_by(self, drain: DrainScope) -> Self {
        Self { drain: Some(drain), ..self }
    }

    pub fn is_same(&self, other: &Self) -> bool {
        self.kind == other.kind && self.subject == other.subject
    }
}
