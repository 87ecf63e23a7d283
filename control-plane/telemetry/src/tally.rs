//! Counts requests at an edge. Names come from its tables, never from a request, so a scanner adds nothing here.

use crate::activity::Activities;
use crate::cause::ExactCause;
use crate::dependency::{Dependency, Uses};
use crate::frame::Counts;
use crate::report::{Blame, Errors, ModelRow, Outcomes, Report, Slice};
use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::mem::take;
use std::net::IpAddr;
use std::time::Duration;
use types::{KeyId, ModelName, Money, Monotonic, NodeKey, Principal, RegionName, TenantName};

pub struct Tally {
    boot: u64,
    number: u64,
    began: Monotonic,
    models: BTreeMap<Option<ModelName>, ModelRow>,
    /// With the slice until which each is reported.
    tenants: BTreeMap<TenantName, (Outcomes, u64)>,
    failed_attempts: BTreeMap<NodeKey, u64>,
    /// When each model was last served.
    served: BTreeMap<ModelName, BTreeMap<RegionName, Monotonic>>,
    closed: VecDeque<Closed>,
    keys: Activities,
    subjects: Activities,
    pub dependencies: Uses,
}

/// A request that has ended.
pub struct Request<'a> {
    pub tenant: Option<&'a TenantName>,
    /// Whether this edge has served its tenant before.
    pub was_served: bool,
    pub key: Option<KeyId>,
    pub model: Option<&'a ModelName>,
    pub region: &'a RegionName,
    pub ending: Ending,
    pub stopped_by: Option<&'a Dependency>,
    pub first_token: Option<Duration>,
    pub is_slow: bool,
    /// The mean, after the first token.
    pub per_token: Option<Duration>,
    pub prompt_tokens: u64,
    pub output_tokens: u64,
    pub cost: Money,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    Served,
    /// The client has left early, which says nothing.
    Left,
    Error(&'static str, Blame),
}

struct Closed {
    slice: Slice,
    ended: Monotonic,
    deliveries: u8,
}

impl Tally {
    pub fn new(boot: u64, now: Monotonic) -> Self {
        let (number, models, tenants, failed_attempts, served, closed, keys, subjects) = Default::default();
        Self {
            boot,
            number,
            began: now,
            models,
            tenants,
            failed_attempts,
            served,
            closed,
            keys,
            subjects,
            dependencies: Uses::default(),
        }
    }

    pub fn count(&mut self, request: &Request<'_>) {
        let error = match request.ending {
            Ending::Error(code, blame) => Some(Errors {
                code: code.into(),
                blame,
                count: 1,
                tenant: request.tenant.cloned(),
                model: request.model.cloned(),
                key: request.key,
                stopped_by: request.stopped_by.cloned(),
            }),
            Ending::Served | Ending::Left => None,
        };
        match request.tenant {
            Some(tenant) => self.count_for_tenant(tenant, request, error.as_ref()),
            // Anybody can send those.
            None if error.as_ref().is_none_or(|it| it.blame != Blame::Operator) => return,
            None => {}
        }
        let mut model = request.model.cloned();
        if self.models.len() >= MODELS_MAX && !self.models.contains_key(&model) {
            model = None;
        }
        let ModelRow { regions, outcomes, .. } = self.models.entry(model).or_insert_with_key(|model| {
            ModelRow { model: model.clone(), regions: BTreeMap::new(), outcomes: Outcomes::default() }
        });
        add(regions.entry(request.region.clone()).or_default(), request);
        outcomes.served += u64::from(request.ending == Ending::Served);
        outcomes.slow += u64::from(request.is_slow);
        error.filter(Errors::is_about_model).inspect(|error| error.add_to(&mut outcomes.errors));
    }

    fn count_for_tenant(&mut self, tenant: &TenantName, request: &Request<'_>, error: Option<&Errors>) {
        let Some(error) = error else {
            if let Some((outcomes, _)) = self.tenants.get_mut(tenant) {
                outcomes.served += u64::from(request.ending == Ending::Served);
            }
            return;
        };
        // A new tenant that has yet to get a request right is in no trouble.
        let is_of_interest = request.was_served
            || error.blame == Blame::Operator
            || error.code == ExactCause::KeyExpired.as_str();
        if is_of_interest && (self.tenants.len() < TENANTS_MAX || self.tenants.contains_key(tenant)) {
            let (outcomes, until) = self.tenants.entry(tenant.clone()).or_default();
            error.add_to(&mut outcomes.errors);
            *until = self.number + FOLLOWED_SLICES;
        }
    }

    /// For a request whose key was accepted.
    pub fn count_activity(
        &mut self,
        sender: Principal,
        client: Option<IpAddr>,
        tokens: u64,
        is_blocked: bool,
    ) {
        let activities = if sender.subject.is_some() { &mut self.subjects } else { &mut self.keys };
        activities.count(sender, client, tokens, is_blocked);
    }

    pub fn count_failed_attempt(&mut self, node: &NodeKey) {
        if self.failed_attempts.len() < NODES_MAX || self.failed_attempts.contains_key(node) {
            *self.failed_attempts.entry(node.clone()).or_default() += 1;
        }
    }

    /// The model of this name, if it was served here within a day.
    pub fn once_served(&self, name: &str) -> Option<ModelName> {
        self.served.get_key_value(name).map(|(model, _)| model.clone())
    }

    /// Whether one of these regions has served it for this edge within a day.
    pub fn was_served_in(&self, model: &ModelName, regions: &[RegionName]) -> bool {
        self.served.get(model).is_some_and(|served| regions.iter().any(|region| served.contains_key(region)))
    }

    /// Ends a slice. `has_arrived` says whether a voter has received the report before this one.
    pub fn report(&mut self, has_arrived: bool, now: Monotonic) -> Report {
        self.closed.iter_mut().for_each(|closed| closed.deliveries += u8::from(has_arrived));
        self.closed.retain(|it| it.deliveries < DELIVERIES && now.since(it.ended) <= BACKLOG_MAX);
        self.closed.drain(..self.closed.len().saturating_sub(SLICES_MAX));
        let slice = self.close(now);
        self.closed.push_back(Closed { slice, ended: now, deliveries: 0 });
        let aged = |it: &Closed| Slice { age_ms: now.since(it.ended).as_millis() as u64, ..it.slice.clone() };
        Report { boot: self.boot, slices: self.closed.iter().map(aged).collect() }
    }

    fn close(&mut self, now: Monotonic) -> Slice {
        self.number += 1;
        let models = Vec::from_iter(take(&mut self.models).into_values());
        for ModelRow { model, regions, outcomes } in &models {
            let Some(model) = model.as_ref().filter(|_| outcomes.served > 0) else { continue };
            let served = regions.iter().filter(|(_, it)| it.requests > it.failed + it.rejected + it.limited);
            self.served
                .entry(model.clone())
                .or_default()
                .extend(served.map(|(region, _)| (region.clone(), now)));
        }
        self.served.retain(|_, regions| {
            regions.retain(|_, at| now.since(*at) <= SERVED_MAX);
            !regions.is_empty()
        });
        // Tenants that are left out keep their counts. So no voter learns of errors without the successes among them.
        let mut active =
            Vec::from_iter(self.tenants.iter_mut().filter(|(_, (it, _))| *it != Outcomes::default()));
        active.sort_by_cached_key(|(_, (outcomes, _))| Reverse(outcomes.count(|_| true)));
        let reported = active.into_iter().take(REPORTED_MAX);
        let tenants = reported.map(|(name, (outcomes, _))| (name.clone(), take(outcomes))).collect();
        self.tenants.retain(|_, (_, until)| self.number < *until);
        Slice {
            number: self.number,
            age_ms: 0,
            duration_ms: now.since(std::mem::replace(&mut self.began, now)).as_millis() as u64,
            models,
            tenants,
            failed_attempts: take(&mut self.failed_attempts),
            keys: self.keys.report(self.number),
            subjects: self.subjects.report(self.number),
            dependencies: Some(self.dependencies.report()),
        }
    }
}

fn add(counts: &mut Counts, request: &Request<'_>) {
    counts.requests += 1;
    match request.ending {
        Ending::Served | Ending::Left => {}
        Ending::Error(_, Blame::Operator) => counts.failed += 1,
        Ending::Error(_, Blame::Limit) => counts.limited += 1,
        Ending::Error(_, Blame::Unclear | Blame::Tenant) => counts.rejected += 1,
    }
    counts.prompt_tokens = counts.prompt_tokens.saturating_add(request.prompt_tokens);
    counts.output_tokens = counts.output_tokens.saturating_add(request.output_tokens);
    counts.cost_nanos = counts.cost_nanos.saturating_add(request.cost.0);
    request.first_token.inspect(|wait| counts.first_token.observe(*wait));
    request.per_token.inspect(|time| counts.per_token.observe(*time));
}

/// Edges report, voters pass on, and voters read once a second. Each of them may skip one report.
const DELIVERIES: u8 = 4;
/// Longer than an edge needs to leave a voter that hangs.
pub(crate) const BACKLOG_MAX: Duration = Duration::from_secs(15);
const SLICES_MAX: usize = 20;
/// In one slice. Further ones count as unknown.
const MODELS_MAX: usize = 300;
const REPORTED_MAX: usize = 100;
const NODES_MAX: usize = 100;
const TENANTS_MAX: usize = 10_000;
/// As long as a voter waits for the next error.
const FOLLOWED_SLICES: u64 = crate::span::QUIET_MAX.as_secs();
const SERVED_MAX: Duration = Duration::from_secs(86_400);
