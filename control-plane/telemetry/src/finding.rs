//! Something that needs an operator's attention. Commands, the console and alerts all show the same ones.

use crate::{Entity, FindingKind};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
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
    /// A word such as `model-outage` or `server`. With `subject`, it identifies a finding while its text changes.
    pub kind: Word,
    /// The name of the model, tenant, node or region that it is about; may be empty.
    pub subject: String,
    /// For what clients get, the most frequent cause, such as `upstream_failed`; otherwise empty.
    pub cause: Word,
    /// The region whose processes it is about, if there is one.
    pub region: Option<RegionName>,
    /// When it began; null in its first seconds, and if no voter knows.
    pub since_unix_ms: Option<UnixMs>,
    /// What it is about, and then some of the tenants, keys, models and nodes that it involves.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub entities: Vec<Entity>,
    /// Set if it is only an effect of another finding in the same list.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub caused_by: Option<FindingId>,
    /// The last change, in the minute before it began, to anything that it depends on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after_change: Option<PrecedingChange>,
    /// A drain that would help. It is only advised if it hurts nobody.
    #[serde(skip)]
    pub drain: Option<DrainScope>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct FindingId {
    pub kind: Word,
    pub subject: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PrecedingChange {
    pub unix_ms: UnixMs,
    pub text: String,
    pub by: String,
}

/// A finding that is the effect of no other, with its own effects.
#[derive(Debug, Serialize)]
pub struct Incident<'a> {
    #[serde(flatten)]
    pub cause: &'a Finding,
    pub effects: Vec<&'a Finding>,
}

/// In the order of their causes. An effect whose cause is not in the list stands alone.
pub fn incidents(findings: &[Finding]) -> Vec<Incident<'_>> {
    let causes = findings.iter().filter(|it| it.caused_by.is_none());
    let mut effects = BTreeMap::from_iter(causes.map(|it| (it.id(), Vec::new())));
    let mut alone = Vec::new();
    for finding in findings {
        let of_cause = finding.caused_by.as_ref().and_then(|cause| effects.get_mut(cause));
        of_cause.unwrap_or(&mut alone).push(finding);
    }
    let with_effects = alone
        .into_iter()
        .map(|cause| Incident { cause, effects: effects.remove(&cause.id()).unwrap_or_default() });
    with_effects.collect()
}

impl FindingId {
    pub fn new(kind: FindingKind, subject: impl ToString) -> Self {
        Self { kind: kind.as_str().into(), subject: subject.to_string() }
    }
}

impl Finding {
    pub fn fault(problem: impl Into<String>, next: impl Into<String>) -> Self {
        Self { is_fault: true, problem: problem.into(), next: next.into(), ..Self::default() }
    }

    pub fn warning(problem: impl Into<String>, next: impl Into<String>) -> Self {
        Self { is_fault: false, ..Self::fault(problem, next) }
    }

    #[must_use]
    pub fn about(self, kind: FindingKind, subject: impl ToString) -> Self {
        let finding = self.local(kind.as_str(), subject);
        let own = finding.entity();
        finding.involving(own)
    }

    /// Like [`Self::about`], for what only a command or a sandbox finds. That has no alert and no history.
    #[must_use]
    pub fn local(self, kind: &'static str, subject: impl ToString) -> Self {
        Self { kind: kind.into(), subject: subject.to_string(), ..self }
    }

    #[must_use]
    pub fn involving(mut self, entities: impl IntoIterator<Item = Entity>) -> Self {
        for entity in entities {
            if !self.entities.contains(&entity) {
                self.entities.push(entity);
            }
        }
        self
    }

    /// Makes it an effect of that finding, if there is one.
    #[must_use]
    pub fn effect_of(self, kind: FindingKind, subject: impl ToString) -> Self {
        Self { caused_by: Some(FindingId::new(kind, subject)), ..self }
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

    pub fn id(&self) -> FindingId {
        FindingId { kind: self.kind.clone(), subject: self.subject.clone() }
    }

    pub fn is(&self, kind: FindingKind) -> bool {
        self.kind == kind.as_str()
    }

    /// `None` for a local one, and for one of a newer release.
    pub fn known_kind(&self) -> Option<FindingKind> {
        FindingKind::ALL.into_iter().find(|kind| self.is(*kind))
    }

    /// What it is about. The findings that older releases have stored have this too.
    pub fn entity(&self) -> Option<Entity> {
        let name = self.subject.split(' ').next().filter(|name| !name.is_empty())?;
        Some(self.known_kind()?.entity()?.named(name))
    }

    pub fn is_same(&self, other: &Self) -> bool {
        self.kind == other.kind && self.subject == other.subject
    }
}
