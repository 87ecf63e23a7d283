//! Counts a request for the voters, which make findings and plots of it. They get more exact causes than metrics do.

use super::Record;
use crate::base::metrics::Finished;
use crate::base::outcome::{Cause, Fault};
use crate::base::refusal::Refusal;
use crate::base::tenant_table::{Caller, TenantEntry};
use routing::{NoRoute, RoutingTable};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use telemetry::report::{Blame, code};
use telemetry::tally::{Ending, Request};
use types::{KeyId, ModelName, Principal, SubjectId};

/// What only the tally needs to know of a request.
#[derive(Default)]
pub(super) struct Tallied {
    entry: Option<Arc<TenantEntry>>,
    key: Option<KeyId>,
    subject: Option<SubjectId>,
    /// A model that runs nowhere.
    missing: Option<ModelName>,
    exact_cause: Option<(&'static str, Blame)>,
}

impl Tallied {
    pub(super) fn authenticated(&mut self, caller: &Caller) {
        let Principal { key, subject } = caller.principal();
        self.entry = Some(caller.entry.clone());
        self.key = Some(key);
        self.subject = subject;
    }

    pub(super) fn refused(&mut self, refusal: &Refusal) {
        (self.exact_cause, self.key) = match refusal {
            Refusal::ExpiredKey(_, key) => (Some((code::KEY_EXPIRED, Blame::Tenant)), Some(*key)),
            Refusal::RevokedKey(_, key) => (Some((code::KEY_REVOKED, Blame::Tenant)), Some(*key)),
            Refusal::NoRoute(NoRoute::Drained) => (Some((code::DRAINED, Blame::Operator)), self.key),
            _ => return,
        };
    }
}

impl Record<'_> {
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
                Some((model.clone(), (code::NO_PLACE, blame)))
            }
            (None, Some(model)) => Some((model.clone(), (code::NO_SERVER, Blame::Operator))),
            (None, None) => {
                tally.once_served(name).map(|model| (model, (code::MODEL_REMOVED, Blame::Tenant)))
            }
        };
        (self.tallied.missing, self.tallied.exact_cause) = found.unzip();
    }

    pub(super) fn add_to_tally(&self, request: &Finished) {
        let (Tallied { entry, key, missing, .. }, ending) = (&self.tallied, self.ending(request));
        let mut tally = self.edge.telemetry.lock();
        // Otherwise addresses from which a key does not work could get it suspended for its owner.
        let is_accepted = !matches!(request.cause, Some(Cause::InvalidKey | Cause::AddressNotAllowed));
        // A batch is far above any peak, and is meant to be.
        if let Some(key) = key.filter(|_| is_accepted && self.line.is_none()) {
            let tokens = request.prompt_tokens.saturating_add(request.completion_tokens);
            tally.count_activity(
                Principal { key, subject: self.tallied.subject },
                self.client.map(|it| it.ip()),
                tokens,
                request.cause == Some(Cause::Blocked),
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
            (Cause::ClientGone, _) if has_waited => return Ending::Error(code::GAVE_UP, Blame::Unclear),
            (Cause::ClientGone, _) => return Ending::Left,
            // Batch requests are meant to yield.
            (Cause::NoSpareCapacity, _) if self.tallied.exact_cause.is_none() => return Ending::Left,
            (Cause::RejectedByServer, _) => Blame::Unclear,
            (_, Fault::Capacity | Fault::Engine | Fault::Edge) => Blame::Operator,
            (_, Fault::Limit) => Blame::Limit,
            (_, Fault::Client | Fault::None) => Blame::Tenant,
        };
        let (code, blame) = self.tallied.exact_cause.unwrap_or((cause.as_str(), blame));
        Ending::Error(code, blame)
    }
}
