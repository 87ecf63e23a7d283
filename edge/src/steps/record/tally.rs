//! Counts a request for the voters, which make findings and plots of it. They get more exact causes than metrics do.

use super::Record;
use crate::base::metrics::Finished;
use crate::base::outcome::{Cause, Fault};
use crate::base::refusal::Refusal;
use crate::base::tenant_table::{Caller, TenantEntry};
use crate::features::issuers::health::RejectedToken;
use crate::steps::admitted::Plan;
use routing::{NoRoute, RoutingTable};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use telemetry::cause::ExactCause;
use telemetry::dependency::{Dependency, Service, Uses};
use telemetry::report::Blame;
use telemetry::tally::{Ending, Request};
use types::{IssuerName, KeyId, ModelName, Principal, SubjectId};

/// What only the tally needs to know of a request.
#[derive(Default)]
pub(super) struct Tallied {
    entry: Option<Arc<TenantEntry>>,
    key: Option<KeyId>,
    subject: Option<SubjectId>,
    /// A model that runs nowhere.
    missing: Option<ModelName>,
    exact_cause: Option<(ExactCause, Blame)>,
    pub(super) issuer: Option<IssuerName>,
    /// The issuer or store that has stopped it.
    stopped_by: Option<Box<Dependency>>,
    /// The model that it has asked for, if it may take that model's fallbacks, and why that has not served it.
    with_fallbacks: Option<(ModelName, Option<Cause>)>,
}

impl Tallied {
    pub(super) fn authenticated(&mut self, caller: &Caller) {
        let Principal { key, subject } = caller.principal();
        self.entry = Some(caller.entry.clone());
        self.key = Some(key);
        self.subject = subject;
        if let Some(subject) = &caller.subject {
            self.issuer = subject.rule.as_ref().map(|rule| rule.issuer.clone());
        }
    }

    pub(super) fn principal(&self) -> Option<Principal> {
        Some(Principal { key: self.key?, subject: self.subject })
    }

    pub(super) fn planned(&mut self, model: &ModelName, plan: &Plan) {
        if let Some((asked, refusal)) = &plan.asked {
            self.with_fallbacks = Some((asked.clone(), (asked != model).then(|| refusal.cause())));
        } else if !plan.fallbacks.is_empty() {
            self.with_fallbacks = Some((model.clone(), None));
        }
    }

    pub(super) fn refused(&mut self, refusal: &Refusal) {
        if let Refusal::ExpiredKey(_, key) | Refusal::RevokedKey(_, key) = refusal {
            self.key = Some(*key);
        }
        if let Refusal::StoreUnavailable(Some(region)) = refusal {
            self.stopped_by = Some(Service::StoreResponds.named(region).into());
        }
        if let Refusal::SearchUnavailable { region, .. } | Refusal::UnreadableVectorStore(region) = refusal {
            self.stopped_by = Some(Service::SearchWorks.named(region).into());
        }
        if let Refusal::ToolUnavailable(tool) = refusal {
            self.stopped_by = Some(Service::ToolResponds.named(tool).into());
        }
        self.exact_cause = Some(match refusal {
            Refusal::ExpiredKey(..) => (ExactCause::KeyExpired, Blame::Tenant),
            Refusal::RevokedKey(..) => (ExactCause::KeyRevoked, Blame::Tenant),
            Refusal::ExpiredToken => (ExactCause::TokenExpired, Blame::Tenant),
            Refusal::BadToken(_) | Refusal::UnknownSigner { .. } => {
                (ExactCause::TokenRejected, Blame::Tenant)
            }
            Refusal::FilesNotAllowed | Refusal::NoStore => (ExactCause::FilesNotAllowed, Blame::Tenant),
            Refusal::TooManyRequests | Refusal::TooManyBytes => (ExactCause::TooMuchInFlight, Blame::Limit),
            Refusal::GuardBusy => (ExactCause::GuardBusy, Blame::Limit),
            Refusal::StorageFull(_) => (ExactCause::StorageFull, Blame::Limit),
            Refusal::NoRoute(NoRoute::Drained) => (ExactCause::Drained, Blame::Operator),
            // Their causes say all.
            _ => return,
        });
    }

    /// Counts what only the end of a request shows about its issuer and its model.
    fn count_dependencies(&self, request: &Finished, uses: &mut Uses) {
        let Some(tenant) = &request.tenant else { return };
        if let Some(issuer) = &self.issuer
            && self.entry.is_some()
        {
            uses.worked(Service::IssuerFitsTokens, issuer.as_str(), tenant);
            uses.worked(Service::IssuerHasRules, issuer.as_str(), tenant);
        }
        if let Some(Dependency { service: Service::StoreResponds, name }) = self.stopped_by.as_deref() {
            uses.failed(Service::StoreResponds, name, tenant, "");
        }
        match &self.with_fallbacks {
            Some((model, Some(cause))) => {
                uses.failed(Service::ModelServesItself, model.as_str(), tenant, cause.as_str());
            }
            Some((model, None)) if request.cause.is_none() => {
                uses.worked(Service::ModelServesItself, model.as_str(), tenant);
            }
            Some(_) | None => {}
        }
    }
}

impl Record<'_> {
    /// Notes that a token which is not accepted is that of a customer, and no scanner's.
    pub(crate) fn token_rejected(&mut self, token: RejectedToken, refusal: &Refusal) {
        let RejectedToken { issuer, sender, failed } = token;
        let Some(tenant) = self.edge.tenants.tenant_of_key(sender.key) else { return };
        if let Some(service) = failed {
            self.edge.telemetry.lock().dependencies.failed(
                service,
                issuer.as_str(),
                &tenant,
                &refusal.to_string(),
            );
            self.tallied.stopped_by = Some(service.named(&issuer).into());
        }
        // Its client may get another refusal, for sending too many of these.
        self.tallied.refused(refusal);
        self.tallied.key = Some(sender.key);
        self.tallied.subject = sender.subject;
        self.tallied.issuer = Some(issuer);
        self.tenant = Some(tenant);
    }

    /// The guard, issuer or store that has stopped the request.
    fn stopped_by(&self, cause: Cause) -> Option<Dependency> {
        let guard = |outcome| self.decision.as_ref()?.last_guard(outcome);
        match cause {
            Cause::GuardUnavailable => Some(Service::GuardGivesVerdicts.named(guard("failed")?.0)),
            Cause::Blocked => match guard("blocked")? {
                (guard, true) => Some(Service::GuardPassesPrompts.named(guard)),
                (guard, false) => Some(Service::GuardPassesResponses.named(guard)),
            },
            _ => self.tallied.stopped_by.as_deref().cloned(),
        }
    }

    /// Tells a model that has lost its last server from a name that is misspelled, or not for this tenant.
    pub(crate) fn found_no_model(
        &mut self,
        refusal: &Refusal,
        table: &RoutingTable,
        caller: &Caller,
        name: &str,
    ) {
        if !matches!(refusal, Refusal::UnknownModel { .. }) || !caller.may_know(name, &table.private) {
            return;
        }
        let tally = self.edge.telemetry.lock();
        let found = match (table.models.get_key_value(name), table.unplaced.get(name)) {
            (Some((model, _)), _) => {
                // Otherwise one tenant could page the operator by asking for a model of another continent.
                let regions = table.regions_for(name, &caller.tenant, caller.regions()).unwrap_or_default();
                let blame =
                    if tally.was_served_in(model, &regions) { Blame::Operator } else { Blame::Tenant };
                Some((model.clone(), (ExactCause::NoPlace, blame)))
            }
            (None, Some(model)) => Some((model.clone(), (ExactCause::NoServer, Blame::Operator))),
            (None, None) => {
                tally.once_served(name).map(|model| (model, (ExactCause::ModelRemoved, Blame::Tenant)))
            }
        };
        (self.tallied.missing, self.tallied.exact_cause) = found.unzip();
    }

    pub(super) fn add_to_tally(&self, request: &Finished) {
        let (Tallied { entry, key, missing, .. }, ending) = (&self.tallied, self.ending(request));
        let stopped_by = request.cause.and_then(|cause| self.stopped_by(cause));
        let mut tally = self.edge.telemetry.lock();
        self.tallied.count_dependencies(request, &mut tally.dependencies);
        // Otherwise addresses from which a key does not work could get it suspended for its owner.
        let is_accepted =
            entry.is_some() && !matches!(request.cause, Some(Cause::InvalidKey | Cause::AddressNotAllowed));
        // A batch is far above any peak, and is meant to be.
        if let Some(key) = key.filter(|_| is_accepted && self.line.is_none()) {
            let tokens = request.prompt_tokens.saturating_add(request.completion_tokens);
            tally.count_activity(
                Principal { key, subject: self.tallied.subject },
                self.client.map(|it| it.ip()),
                tokens,
                // What a model writes is no evidence against a key.
                matches!(stopped_by, Some(Dependency { service: Service::GuardPassesPrompts, .. })),
            );
        }
        // Polling the list of models is no success.
        if request.operation.is_none() && request.cause.is_none() {
            return;
        }
        // Only a tenant that was served has its revoked keys remembered.
        let was_served = entry.as_ref().is_none_or(|entry| entry.was_served.load(Relaxed));
        if let (Some(entry), false, Ending::Served) = (entry, was_served, ending) {
            entry.was_served.store(true, Relaxed);
        }
        let further_tokens = u32::try_from(request.completion_tokens.saturating_sub(1)).unwrap_or(u32::MAX);
        let streamed = request.first_token.filter(|_| request.cause.is_none());
        tally.count(&Request {
            tenant: request.tenant.as_ref(),
            was_served,
            key: *key,
            model: request.model.as_ref().or(missing.as_ref()),
            region: self
                .served_by
                .as_ref()
                .or(self.node.as_ref().map(|it| &it.region))
                .unwrap_or(&self.edge.region),
            ending,
            stopped_by: stopped_by.as_ref(),
            first_token: request.first_token.filter(|_| !self.is_batch),
            is_slow: request.is_slow == Some(true),
            per_token: streamed
                .and_then(|first| request.duration.saturating_sub(first).checked_div(further_tokens)),
            prompt_tokens: request.prompt_tokens,
            output_tokens: request.completion_tokens,
            cost: request.cost,
        });
    }

    fn ending(&self, request: &Finished) -> Ending {
        let Some(cause) = request.cause else { return Ending::Served };
        let has_waited = self.attempts > 0 && !self.is_batch && request.duration > self.edge.slow_first_token;
        let blame = match (cause, cause.fault()) {
            (Cause::ClientGone, _) if self.first_token.is_some() => return Ending::Served,
            // An engine that never responds sends no error.
            (Cause::ClientGone, _) if has_waited => {
                return Ending::Error(ExactCause::GaveUp.as_str(), Blame::Unclear);
            }
            (Cause::ClientGone, _) => return Ending::Left,
            // Batch requests are meant to yield.
            (Cause::NoSpareCapacity, _) if self.tallied.exact_cause.is_none() => return Ending::Left,
            (Cause::RejectedByServer, _) => Blame::Unclear,
            (_, Fault::Capacity | Fault::Engine | Fault::Edge) => Blame::Operator,
            (_, Fault::Limit) => Blame::Limit,
            (_, Fault::Client | Fault::None) => Blame::Tenant,
        };
        match self.tallied.exact_cause {
            Some((exact, blame)) => Ending::Error(exact.as_str(), blame),
            None => Ending::Error(cause.as_str(), blame),
        }
    }
}
