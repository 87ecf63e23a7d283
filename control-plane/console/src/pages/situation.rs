//! What is wrong now: the findings of `rhumb status`, and what they mean for each region.

use crate::Console;
use crate::latest::CachedValue;
use crate::rates::Rates;
use minijinja::Value;
use minijinja::value::Serde;
use operator::Entity;
use operator::graph::Graph;
use operator::scope::Scope;
use operator::status::{Finding, Firsthand, Region, State, Status, advice, incidents};
use std::sync::Arc;
use std::time::Duration;
use types::RegionName;

pub(super) struct Situation {
    pub(super) status: CachedValue<Status>,
    pub(super) rates: Arc<Rates>,
    pub(super) regions: Vec<Region>,
    /// Faults first.
    pub(super) findings: Vec<Finding>,
}

impl Situation {
    pub(super) async fn read(console: &Console, read_timeout: Duration) -> Self {
        let cluster_cache = &console.cluster_cache;
        let (status, firsthand, rates) = tokio::join!(
            cluster_cache.status(read_timeout),
            cluster_cache.firsthand(read_timeout),
            cluster_cache.rates(read_timeout)
        );
        // Old traffic is no traffic.
        let rates = rates.value.filter(|_| rates.staleness.is_none()).unwrap_or_default();
        let (unknown, nothing) = (Status::default(), Firsthand::default());
        let (known, firsthand) = (status.value().unwrap_or(&unknown), firsthand.value().unwrap_or(&nothing));
        let silence = status.staleness.as_ref().and_then(|staleness| staleness.error.as_deref()).map(|why| {
            Finding::fault(
                format!("{why}; requests continue, changes fail"),
                "`rhumb status` names the missing voters",
            )
        });
        let unread = known
            .errors
            .iter()
            .map(|error| Finding::warning(error, "findings may be missing until that works"));
        let mut findings = firsthand
            .merge(silence.into_iter().chain(unread).chain(known.findings.iter().cloned()).collect());
        if advice::is_needed(&findings) {
            let (places, headroom) =
                tokio::join!(cluster_cache.places(read_timeout), cluster_cache.headroom(read_timeout));
            places.value().inspect(|places| advice::add(&mut findings, known, places, headroom.rows()));
        }
        Self { regions: regions(known, firsthand, &findings), status, rates, findings }
    }

    /// Without most tenants.
    pub(super) fn graph(&self) -> Arc<Graph> {
        self.status.value().map(|status| status.graph.clone()).unwrap_or_default()
    }

    /// `fault`, `warning`, `healthy` or `unknown`. The lack of a finding proves nothing by itself.
    pub(super) fn health(&self, entity: &Entity) -> &'static str {
        let current = self.status.value().filter(|_| self.status.staleness.is_none());
        match self.findings.iter().find(|finding| finding.entities.first() == Some(entity)) {
            Some(finding) if finding.is_fault => "fault",
            Some(_) => "warning",
            None if current.is_some_and(|status| status.working.contains(entity)) => "healthy",
            None => "unknown",
        }
    }

    /// What the macro `problems` shows for a page.
    pub(super) fn problems(&self, scope: &Scope) -> Value {
        listed(&scope.findings(&self.findings))
    }
}

/// The first causes, each with its effects.
pub(super) fn listed(findings: &[Finding]) -> Value {
    Serde(Vec::from_iter(incidents(findings).into_iter().take(LISTED_MAX))).into()
}

/// As the voters know them, unless something worse is known.
fn regions(status: &Status, firsthand: &Firsthand, findings: &[Finding]) -> Vec<Region> {
    let unknown =
        |(name, state): (&RegionName, &State)| Region { state: *state, ..Region::new(name.clone(), &[]) };
    let mut regions =
        status.regions.clone().unwrap_or_else(|| firsthand.regions.iter().map(unknown).collect());
    for Region { name, state, .. } in &mut regions {
        match firsthand.regions.get(name) {
            Some(seen) if seen.is_fault() && *state != State::Down => *state = *seen,
            _ if matches!(state, State::Down | State::Drained) => {}
            _ if findings.iter().any(|it| it.is_fault && it.region.as_ref() == Some(name)) => {
                *state = State::Degraded;
            }
            _ => {}
        }
    }
    regions
}

const LISTED_MAX: usize = 25;
