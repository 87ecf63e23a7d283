//! The [responses](client::responses) that tenants keep: finds those that a request refers to, and keeps new ones.
//!
//! This edge has a copy of its own responses, so a conversation that stays here needs no voter.

use crate::Edge;
use crate::base::refusal::Refusal;
use client::responses::remote::Unreachable;
use client::responses::{ItemsId, SWEEP_EVERY};
use openai::responses::{Earlier, References};
use std::sync::Arc;
use std::time::Duration;
use types::{Owner, RequestId};

/// A response that is to be kept when it is complete.
pub(crate) struct Keeper {
    pub(crate) edge: Arc<Edge>,
    pub(crate) owner: Owner,
    pub(crate) id: RequestId,
    pub(crate) input: String,
}

impl Edge {
    /// Fetches the referenced responses that are still stored.
    pub(crate) async fn add_earlier_responses(
        &self,
        owner: &Owner,
        references: References,
        earlier: &mut Earlier,
    ) -> Result<(), Refusal> {
        let id = |is_input| move |id: String| Some(ItemsId { response: id.parse().ok()?, is_input });
        let outputs = references.outputs.into_iter().filter_map(id(false));
        let mut ids: Vec<_> = references.previous.and_then(id(true)).into_iter().chain(outputs).collect();
        let keep = self.keeps_responses_for(owner).unwrap_or_default();
        let mut found = self.kept_responses.lock().get(owner, &ids, keep, self.clock.uptime());
        found.sort_by_key(|(id, _)| *id);
        ids.retain(|id| found.binary_search_by_key(id, |(id, _)| *id).is_err());
        if !ids.is_empty() {
            let residency = self.tenants.residency(&owner.tenant);
            let fetched = self.kept_at_voters.fetch(owner, &ids, residency.regions()).await;
            found.extend(fetched.map_err(|Unreachable| Refusal::KeptResponsesUnreachable)?);
        }
        for (id, json) in found {
            let lists = if id.is_input { &mut earlier.inputs } else { &mut earlier.outputs };
            lists.insert(id.response.to_string(), json.into());
        }
        Ok(())
    }

    /// Erases what may no longer be kept. Never returns.
    pub(crate) async fn keep_sweeping_responses(self: Arc<Self>) {
        loop {
            tokio::time::sleep(SWEEP_EVERY).await;
            let mut store = self.kept_responses.lock();
            store.sweep(|owner| self.keeps_responses_for(owner), self.clock.uptime());
            self.metrics.kept_response_bytes.set(store.bytes().try_into().unwrap_or(i64::MAX));
        }
    }

    /// Gives voters back the copies that they have lost. Never returns.
    pub(crate) async fn keep_refilling_voters(self: Arc<Self>) {
        let (store, remote) = (&self.kept_responses, &self.kept_at_voters);
        let held = |region: &_| {
            let policy = |owner: &_| self.tenants.policy_of_owner(owner);
            store.lock().all(
                |owner| policy(owner).is_some_and(|it| it.keeps_responses_in(region).is_some()),
                self.clock.uptime(),
            )
        };
        remote.keep_refilling(|| store.lock().bytes() == 0, held).await;
    }

    fn keeps_responses_for(&self, owner: &Owner) -> Option<Duration> {
        self.tenants.policy_of_owner(owner)?.keeps_responses_in(&self.region)
    }
}

impl Keeper {
    /// Returns when a voter has a copy, because the client may send its next turn to another edge at once, and this one
    /// may die. The policy of this moment counts.
    pub(crate) async fn keep(self, output: String) {
        let Self { edge, owner, id, input } = self;
        let policy = edge.tenants.policy_of_owner(&owner);
        let Some(policy) = policy.filter(|policy| policy.keep_responses_seconds.is_some()) else { return };
        let items = [(true, input), (false, output)]
            .map(|(is_input, json)| (ItemsId { response: id, is_input }, json.into()));
        if policy.keeps_responses_in(&edge.region).is_some() {
            for items in &items {
                edge.kept_responses.lock().put(&owner, items, edge.clock.uptime());
            }
        }
        // While no voter answers, not every response should wait for one.
        let wait =
            if edge.quotas.contact().is_connected(edge.clock.uptime()) { COPY_WAIT } else { Duration::ZERO };
        if !edge.kept_at_voters.keep(&owner, &items, policy.regions.as_deref(), wait).await {
            edge.metrics.responses_not_copied.inc();
        }
    }
}

/// A voter in the same region takes a millisecond. This is enough for a first connection to a distant one.
const COPY_WAIT: Duration = Duration::from_secs(1);
