//! Counts how the things that requests depend on work for one edge. [`crate::health`] judges the counts of all edges.

use crate::FindingKind;
use crate::span::QUIET_MAX;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::mem::take;
use types::TenantName;

/// One thing that an edge needs of a guard, an issuer, a tool, a store or a model.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Dependency {
    pub service: Service,
    /// From the edge's tables, never from a request.
    pub name: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Service {
    GuardGivesVerdicts,
    /// Each server of its model flags the canary.
    GuardReads,
    GuardPassesPrompts,
    GuardPassesResponses,
    /// The tokens of customers have the claims that the issuer's settings expect.
    IssuerFitsTokens,
    /// Subjects that were let in still match a rule.
    IssuerHasRules,
    IssuerHasKeys,
    IssuerRenewsKeys,
    StoreResponds,
    /// A model needs none of its fallbacks.
    ModelServesItself,
    PrefillHandsOver,
    AdapterLoads,
    /// Nothing is suspended for crashing the engines of a model.
    EnginesSurvive,
    /// A tool lists its functions, and responds to calls in time.
    ToolResponds,
    /// Its responses are no errors.
    ToolSucceeds,
    /// The vector stores of a region can be searched.
    SearchWorks,
    /// From a newer edge.
    #[serde(other)]
    Unknown,
}

/// How often something has worked, and how often not.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tries {
    pub good: u64,
    pub bad: u64,
}

/// The uses of one dependency in one slice.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UseRow {
    pub dependency: Dependency,
    pub tries: Tries,
    /// Only some for which it has failed recently, since there can be a million.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tenants: BTreeMap<TenantName, Tries>,
    /// Why it has last failed. It never quotes a request.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub why: String,
}

/// The uses since the last report.
#[derive(Default)]
pub struct Uses(BTreeMap<Service, BTreeMap<String, Counted>>);

#[derive(Default)]
struct Counted {
    tries: Tries,
    /// With the number of reports for which each is still followed.
    tenants: BTreeMap<TenantName, (Tries, u64)>,
    why: String,
}

impl Service {
    pub fn named(self, name: impl ToString) -> Dependency {
        Dependency { service: self, name: name.to_string() }
    }

    /// The finding that says that it fails.
    pub fn finding(self) -> Option<FindingKind> {
        Some(match self {
            Self::GuardGivesVerdicts | Self::GuardReads => FindingKind::GuardFails,
            Self::GuardPassesPrompts | Self::GuardPassesResponses => FindingKind::GuardBlocks,
            Self::IssuerFitsTokens => FindingKind::TokensRejected,
            Self::IssuerHasRules => FindingKind::TokensUnmatched,
            Self::IssuerHasKeys | Self::IssuerRenewsKeys => FindingKind::IssuerKeys,
            Self::StoreResponds => FindingKind::StoreFails,
            Self::ModelServesItself => FindingKind::Fallback,
            Self::PrefillHandsOver => FindingKind::Prefill,
            Self::AdapterLoads => FindingKind::Adapter,
            Self::EnginesSurvive => FindingKind::Suspended,
            Self::ToolResponds | Self::ToolSucceeds => FindingKind::ToolFails,
            Self::SearchWorks => FindingKind::SearchFails,
            Self::Unknown => return None,
        })
    }
}

impl Tries {
    pub const GOOD: Self = Self { good: 1, bad: 0 };
    pub const BAD: Self = Self { good: 0, bad: 1 };

    pub(crate) fn bad_share(self) -> f64 {
        self.bad as f64 / (self.bad as f64 + self.good as f64)
    }

    pub(crate) fn add(&mut self, more: Self) {
        self.good = self.good.saturating_add(more.good);
        self.bad = self.bad.saturating_add(more.bad);
    }
}

impl Uses {
    pub fn worked(&mut self, service: Service, name: &str, tenant: &TenantName) {
        self.add(service, name, Tries::GOOD, std::slice::from_ref(tenant), "");
    }

    pub fn failed(&mut self, service: Service, name: &str, tenant: &TenantName, why: &str) {
        self.add(service, name, Tries::BAD, std::slice::from_ref(tenant), why);
    }

    /// Counts tries that are the same for each of these tenants. An empty `why` keeps the earlier one.
    pub fn add(&mut self, service: Service, name: &str, tries: Tries, tenants: &[TenantName], why: &str) {
        let all = self.0.entry(service).or_default();
        // What works must leave room for what fails.
        let room = if tries.bad > 0 { 2 * NAMES_MAX } else { NAMES_MAX };
        if let Some(counted) = all.get_mut(name) {
            counted.add(tries, tenants, why);
        } else if all.len() < room {
            all.entry(name.to_owned()).or_default().add(tries, tenants, why);
        }
    }

    /// Rows that are left out keep their counts, so no voter learns of failures without the successes among them.
    pub(crate) fn report(&mut self) -> Vec<UseRow> {
        let mut used = Vec::new();
        for (service, all) in &mut self.0 {
            all.retain(|_, counted| counted.age());
            used.extend(
                all.iter_mut().filter(|(_, it)| it.tries != Tries::default()).map(|it| (*service, it)),
            );
        }
        used.sort_by_key(|(_, (_, it))| std::cmp::Reverse((it.tries.bad, it.tries.good)));
        used.into_iter()
            .take(REPORTED_MAX)
            .map(|(service, (name, it))| it.take(service.named(name)))
            .collect()
    }
}

impl Counted {
    fn add(&mut self, tries: Tries, tenants: &[TenantName], why: &str) {
        self.tries.add(tries);
        if !why.is_empty() {
            why[..why.floor_char_boundary(WHY_BYTES_MAX)].clone_into(&mut self.why);
        }
        for tenant in tenants {
            if tries.bad > 0 && (self.tenants.len() < TENANTS_MAX || self.tenants.contains_key(tenant)) {
                self.tenants.entry(tenant.clone()).or_default().1 = QUIET_MAX.as_secs();
            }
            if let Some((own, _)) = self.tenants.get_mut(tenant) {
                own.add(tries);
            }
        }
    }

    /// Returns whether anything is left.
    fn age(&mut self) -> bool {
        self.tenants.retain(|_, (_, left)| {
            *left = left.saturating_sub(1);
            *left > 0
        });
        self.tries != Tries::default() || !self.tenants.is_empty()
    }

    fn take(&mut self, dependency: Dependency) -> UseRow {
        let mut active =
            Vec::from_iter(self.tenants.iter_mut().filter(|(_, (it, _))| *it != Tries::default()));
        active.sort_by_key(|(_, (it, _))| std::cmp::Reverse(it.bad));
        let reported = active.into_iter().take(REPORTED_TENANTS_MAX);
        let tenants = reported.map(|(name, (tries, _))| (name.clone(), take(tries))).collect();
        UseRow { dependency, tries: take(&mut self.tries), tenants, why: take(&mut self.why) }
    }
}

/// Of each service.
const NAMES_MAX: usize = 1_000;
/// Of each dependency.
const TENANTS_MAX: usize = 500;
/// With the next two, a slice grows by 60 KB at most.
const REPORTED_MAX: usize = 40;
const REPORTED_TENANTS_MAX: usize = 10;
const WHY_BYTES_MAX: usize = 400;
