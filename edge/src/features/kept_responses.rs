//! The [responses](client::responses) that tenants keep: finds those that a request refers to, and keeps new ones.
//!
//! This edge has a copy of its own responses, so a conversation that stays here needs no voter.
//!
//! What a subject keeps begins with a line that names it. Edges of earlier releases cannot parse that, so they show it to
//! nobody.

use crate::Edge;
use crate::base::parse;
use crate::base::refusal::Refusal;
use crate::base::tenant_table::Caller;
use bytes::Bytes;
use client::responses::remote::Unreachable;
use client::responses::store::{Retention, RetentionRules};
use client::responses::{Items, ItemsId, SWEEP_EVERY};
use openai::responses::{Earlier, References};
use std::sync::Arc;
use std::time::Duration;
use types::{Owner, Principal, RequestId};

/// A response that is to be kept when it is complete.
pub(crate) struct Keeper {
    pub(crate) edge: Arc<Edge>,
    pub(crate) owner: Owner,
    /// `None` if it belongs to the whole tenant.
    pub(crate) subject: Option<Principal>,
    pub(crate) id: RequestId,
    pub(crate) input: String,
}

impl Edge {
    /// Fetches the referenced responses that are still stored.
    pub(crate) async fn add_earlier_responses(
        &self,
        owner: &Owner,
        caller: &Caller,
        references: References,
        earlier: &mut Earlier,
    ) -> Result<(), Refusal> {
        let id = |is_input| move |id: String| Some(ItemsId { response: id.parse().ok()?, is_input });
        let outputs = references.outputs.into_iter().filter_map(id(false));
        let ids = references.previous.and_then(id(true)).into_iter().chain(outputs).collect();
        for (id, kept) in self.find_kept(owner, ids).await? {
            let Some(json) = json_for(caller, &kept) else { continue };
            let json = parse::read(&owner.tenant, &kept.slice_ref(json), <[u8]>::to_vec).await;
            let lists = if id.is_input { &mut earlier.inputs } else { &mut earlier.outputs };
            lists.insert(id.response.to_string(), json);
        }
        Ok(())
    }

    /// Looks at this edge, and then at the voters.
    async fn find_kept(&self, owner: &Owner, mut ids: Vec<ItemsId>) -> Result<Vec<Items>, Refusal> {
        let keep = self.keeps_responses_for(owner).unwrap_or_default();
        let mut found = self.kept_responses.lock().get(owner, &ids, keep, self.clock.uptime());
        found.sort_by_key(|(id, _)| *id);
        ids.retain(|id| found.binary_search_by_key(id, |(id, _)| *id).is_err());
        if !ids.is_empty() {
            let residency = self.tenants.residency(&owner.tenant);
            let fetched = self.kept_at_voters.fetch(owner, &ids, residency.regions()).await;
            found.extend(fetched.map_err(|Unreachable| Refusal::KeptResponsesUnreachable)?);
        }
        Ok(found)
    }

    /// Erases what may no longer be kept. Never returns.
    pub(crate) async fn keep_sweeping_responses(self: Arc<Self>) {
        loop {
            tokio::time::sleep(SWEEP_EVERY).await;
            let mut store = self.kept_responses.lock();
            if store.bytes() > 0 {
                let grace = self.stores.grace(&self.region);
                let wall = self.stores.clocks(self.clock.wall()).earlier;
                let orders = self.stores.orders();
                let rules = RetentionRules { orders: &orders, grace, wall };
                let retention = |owner: &Owner| {
                    Retention::new(owner, &self.region, self.keeps_responses_for(owner), &rules)
                };
                store.sweep(retention, self.clock.uptime());
            }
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
        let Self { edge, owner, subject, id, input } = self;
        let policy = edge.tenants.policy_of_owner(&owner);
        let Some(policy) = policy.filter(|policy| policy.keep_responses_seconds.is_some()) else { return };
        let bytes = input.len() + output.len();
        let to_items = move |(is_input, json): (bool, String)| {
            (ItemsId { response: id, is_input }, with_owner(&json, subject))
        };
        let items: [Items; 2] =
            parse::work(&owner.tenant, bytes, move || [(true, input), (false, output)].map(to_items)).await;
        if policy.keeps_responses_in(&edge.region).is_some() {
            for items in &items {
                edge.kept_responses.lock().put_unshared(&owner, items.clone(), edge.clock.uptime());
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

/// Its buffer has no spare room, which the store would not count.
fn with_owner(json: &str, subject: Option<Principal>) -> Bytes {
    let marked = match subject {
        Some(subject) => [&first_line(subject), json].concat(),
        None => [json, OF_TENANT].concat(),
    };
    marked.into()
}

/// The list of items, if the caller may have it.
fn json_for<'a>(caller: &Caller, kept: &'a [u8]) -> Option<&'a [u8]> {
    if !kept.starts_with(b"[") {
        return kept.strip_prefix(first_line(caller.principal()).as_bytes());
    }
    let is_foreign = caller.storing_subject().is_some() && kept.ends_with(OF_TENANT.as_bytes());
    (!is_foreign).then_some(kept)
}

fn first_line(subject: Principal) -> String {
    format!("subject {subject}\n")
}

/// Ends the items of the whole tenant. Those of earlier releases lack it, and may be any subject's.
const OF_TENANT: &str = " ";
/// A voter in the same region takes a millisecond. This is enough for a first connection to a distant one.
const COPY_WAIT: Duration = Duration::from_secs(1);
