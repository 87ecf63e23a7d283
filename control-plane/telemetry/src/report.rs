//! What an edge tells the voters about its requests, as JSON. Readers skip what they do not know.

use crate::activity::Activity;
use crate::cause::ExactCause;
use crate::dependency::{Dependency, UseRow};
use crate::frame::Counts;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use types::admin::Word;
use types::{KeyId, ModelName, NodeKey, Principal, RegionName, TenantName};

/// The latest seconds of one edge. Voters pass on only its newest report, so each slice is in several.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// Changes when the numbers of the slices start again.
    pub boot: u64,
    pub slices: Vec<Slice>,
}

/// The requests that have ended in about a second.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Slice {
    /// Counts from 1.
    pub number: u64,
    /// Since its end, so that the clock of the edge does not matter.
    pub age_ms: u64,
    pub duration_ms: u64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub models: Vec<ModelRow>,
    /// Only those that have had errors recently, since there can be a million.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub tenants: BTreeMap<TenantName, Outcomes>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub failed_attempts: BTreeMap<NodeKey, u64>,
    /// Some of the keys that were used in the last period, with all that they did in it.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub keys: BTreeMap<Principal, Activity>,
    /// The same for the subjects of tokens. Older voters could not read them among the keys.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub subjects: BTreeMap<Principal, Activity>,
    /// `None` from an older edge.
    pub dependencies: Option<Vec<UseRow>>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ModelRow {
    /// `None` for requests that have ended before their model was known.
    pub model: Option<ModelName>,
    /// By the region that they went to, or else that of the edge.
    pub regions: BTreeMap<RegionName, Counts>,
    /// Without the errors that say nothing about the model.
    pub outcomes: Outcomes,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Outcomes {
    pub served: u64,
    /// Requests whose first token came later than the objective allows.
    pub slow: u64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub errors: Vec<Errors>,
}

/// Requests of one tenant that have ended with the same cause.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Errors {
    /// The text of a [`Cause`](crate::cause::Cause) or an [`ExactCause`].
    pub code: Word,
    pub blame: Blame,
    pub count: u64,
    /// `None` if it is unknown, and for all tenants beyond the first few.
    pub tenant: Option<TenantName>,
    /// The model and the key of the latest one.
    pub model: Option<ModelName>,
    pub key: Option<KeyId>,
    /// The guard, issuer, tool or store that has stopped it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stopped_by: Option<Dependency>,
}

/// Who can end an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Blame {
    Operator,
    /// A server has rejected the request, or its client gave up. It is the server's fault if other tenants get it too.
    Unclear,
    Limit,
    #[serde(other)]
    Tenant,
}

impl Outcomes {
    pub(crate) fn add(&mut self, more: &Self) {
        self.served = self.served.saturating_add(more.served);
        self.slow = self.slow.saturating_add(more.slow);
        more.errors.iter().for_each(|errors| errors.add_to(&mut self.errors));
    }

    pub(crate) fn count(&self, is_meant: impl Fn(&Errors) -> bool) -> u64 {
        Errors::sum(&self.errors, is_meant)
    }
}

impl Errors {
    pub(crate) fn sum(all: &[Self], is_meant: impl Fn(&Self) -> bool) -> u64 {
        all.iter().filter(|it| is_meant(it)).map(|it| it.count).fold(0, u64::saturating_add)
    }

    /// Whether they count against their model, and not only against their tenant.
    pub fn is_about_model(&self) -> bool {
        let may_be_models =
            matches!(self.blame, Blame::Operator | Blame::Unclear) && self.stopped_by.is_none();
        may_be_models || self.code == ExactCause::ModelRemoved.as_str()
    }

    pub(crate) fn add_to(&self, all: &mut Vec<Self>) {
        let is_same = |it: &Self, tenant| it.code == self.code && it.tenant.as_ref() == tenant;
        let is_named = all.len() < NAMED_MAX || all.iter().any(|it| is_same(it, self.tenant.as_ref()));
        let tenant = self.tenant.as_ref().filter(|_| is_named);
        match all.iter().position(|it| is_same(it, tenant)) {
            Some(at) => {
                let count = all[at].count.saturating_add(self.count);
                all[at] = Self { count, tenant: tenant.cloned(), ..self.clone() };
            }
            None if all.len() < CAUSES_MAX => all.push(Self { tenant: tenant.cloned(), ..self.clone() }),
            None => {}
        }
    }
}

/// A finding names a few tenants. An outage can hit a million.
pub const NAMED_MAX: usize = 8;
/// More than there are codes besides.
const CAUSES_MAX: usize = 64;
