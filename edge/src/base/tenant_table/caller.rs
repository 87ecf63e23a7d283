//! What the rows of a [`Caller`] allow its request.

use super::{Caller, Stamp, is_among, may_know};
use crate::features::guards::table::{CompiledGuard, GuardModel, GuardTable};
use ::quota::Subject;
use routing::RoutingTable;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use types::intent::{
    EnginePriority, Key, Limits, NearLimit, OnStale, Policy, PromptCache, Resume, Tenant, Transcripts,
};
use types::{KeyId, ModelName, Owner, Principal, Priority, RegionName, UnixMs};

impl Caller {
    /// The regions that the tenant's requests may go to; `None` = all.
    pub(crate) fn regions(&self) -> Option<&[RegionName]> {
        self.policy().and_then(|policy| policy.regions.as_deref())
    }

    pub(crate) fn priority(&self) -> Priority {
        match &self.policy {
            _ if self.origin.is_batch() => Priority::Batch,
            Some(policy) => policy.priority,
            None => Priority::default(),
        }
    }

    /// Whether and how a broken stream is resumed.
    pub(crate) fn resume(&self) -> Resume {
        self.policy().map_or(Resume::default(), |policy| policy.resume)
    }

    /// Whether its tool calls are never held.
    pub(crate) fn has_live_calls(&self) -> bool {
        self.policy().is_some_and(|policy| policy.live_tool_calls)
    }

    /// What happens to its limits while no voter grants credit.
    pub(crate) fn on_stale(&self) -> OnStale {
        self.policy().map_or(OnStale::default(), |policy| policy.on_stale)
    }

    /// What happens near a limit, before requests are refused.
    pub(crate) fn near_limit(&self) -> Option<NearLimit> {
        self.policy().and_then(|policy| policy.near_limit)
    }

    /// Calls `each` with all limits that apply to a request for `model`, and with their subject.
    pub(crate) fn each_limits(&self, model: &str, mut each: impl FnMut(&dyn Fn() -> Subject, &Limits)) {
        each(&|| Subject::Tenant, &self.row.limits);
        // There are at most a few, so a search is fast.
        let for_model = self.row.model_limits.iter().find(|(name, _)| name.as_str() == model);
        if let Some((name, limits)) = for_model {
            each(&|| Subject::Model(name.clone()), limits);
        }
        each(&|| Subject::Key(self.key.id), &self.key.limits);
    }

    pub(crate) fn engine_priority(&self) -> EnginePriority {
        self.policy().map_or(EnginePriority::default(), |policy| policy.engine_priority)
    }

    pub(crate) fn prompt_cache(&self) -> PromptCache {
        self.policy().map_or(PromptCache::default(), |policy| policy.prompt_cache)
    }

    /// Rejects a field that is meant for routers, unless the tenant is trusted with those.
    pub(crate) fn check_field(&self, engine_field: Option<String>) -> Result<(), openai::BadRequest> {
        let forbidden = engine_field.filter(|_| !self.policy().is_some_and(|policy| policy.engine_fields));
        forbidden.map_or(Ok(()), |name| Err(openai::engine_fields::rejection(name)))
    }

    /// Whether the tenant names guards, or the region where the request has arrived does.
    pub(crate) fn is_guarded(&self, here: &RegionName) -> bool {
        let has_region =
            |table: &Arc<GuardTable>| table.of_regions.contains_key(self.origin.arrived_in(here));
        !self.row.guards.is_empty() || self.guards.as_ref().is_some_and(has_region)
    }

    /// `None` if one of them is missing, so that no request may pass.
    pub(crate) fn guards(&self, here: &RegionName) -> Option<Vec<Arc<CompiledGuard>>> {
        let table = self.guards.as_ref()?;
        let of_region = table.of_regions.get(self.origin.arrived_in(here));
        let names: BTreeSet<_> = self.row.guards.iter().chain(of_region.into_iter().flatten()).collect();
        names.into_iter().map(|name| table.by_name.get(name).cloned()).collect()
    }

    /// `None` unless a guard of any tenant has this model.
    pub(crate) fn guard_model(&self, model: &ModelName) -> Option<GuardModel> {
        self.guards.as_ref()?.model(model)
    }

    pub(crate) fn has_service_tiers(&self) -> bool {
        self.policy().is_some_and(|policy| policy.service_tiers)
    }

    pub(crate) fn takes_fallbacks(&self) -> bool {
        self.policy().is_some_and(|policy| policy.fallbacks)
    }

    pub(crate) fn has_cache(&self) -> bool {
        self.policy.as_ref().is_some_and(|policy| policy.cache_seconds.is_some())
    }

    /// How long an edge in this region may cache its responses, and for which state of the tenant.
    pub(crate) fn cache_in(&self, region: &RegionName) -> Option<(Duration, Stamp)> {
        let policy = self.policy.as_ref()?;
        Some((policy.caches_in(region)?, self.row.stamp(policy)))
    }

    pub(crate) fn keeps_files(&self) -> bool {
        self.policy().is_some_and(|policy| policy.keep_files_seconds.is_some())
    }

    pub(crate) fn transcripts(&self) -> Option<Transcripts> {
        *self.policy.as_ref()?.transcripts
    }

    /// `None` unless the tenant may have vector stores.
    pub(crate) fn embedder(&self) -> Option<&ModelName> {
        self.policy().filter(|_| self.keeps_files())?.search.embedder.as_ref()
    }

    pub(crate) fn reranker(&self) -> Option<&ModelName> {
        self.policy()?.search.reranker.as_ref()
    }

    /// How long the store of this region may keep its files.
    pub(crate) fn keeps_files_in(&self, region: &RegionName) -> Option<Duration> {
        self.policy()?.keeps_files_in(region)
    }

    /// `None` unless the tenant keeps responses.
    pub(crate) fn owner_of_responses(&self) -> Option<Owner> {
        self.policy()?.keep_responses_seconds.map(|_| self.row.owner())
    }

    /// The tenant's own names for models.
    pub(crate) fn aliases(&self) -> impl Iterator<Item = &ModelName> {
        self.policy().into_iter().flat_map(|policy| policy.aliases.keys())
    }

    /// The model that a name stands for. Scopes, limits and usage all go by that model. The tenant's own aliases come
    /// before those of models.
    pub(crate) fn resolve<'a>(&'a self, name: &'a str, table: &'a RoutingTable) -> &'a str {
        let own = self.policy().and_then(|policy| policy.aliases.get(name));
        own.or_else(|| table.aliases.get(name)).map_or(name, ModelName::as_str)
    }

    /// The key that the request was sent with.
    pub(crate) fn key_id(&self) -> KeyId {
        self.key.id
    }

    pub(crate) fn principal(&self) -> Principal {
        Principal { key: self.key.id, subject: self.subject.as_ref().map(|subject| subject.id) }
    }

    /// The subject that owns what the request stores. `None` if that belongs to the whole tenant.
    pub(crate) fn storing_subject(&self) -> Option<Principal> {
        let is_private = self.subject.is_some() && !self.policy().is_some_and(|policy| policy.subjects_share);
        is_private.then(|| self.principal())
    }

    pub(crate) fn key(&self) -> &Key {
        &self.key
    }

    pub(crate) fn settings(&self) -> &Tenant {
        &self.row
    }

    /// It tells this tenant from an earlier one of the same name.
    pub(crate) fn created(&self) -> UnixMs {
        self.row.created()
    }

    /// Whether the lists of the key and of its tenant allow the model.
    pub(crate) fn may_use(&self, model: &str) -> bool {
        let allows = |list: Option<&[ModelName]>| list.is_none_or(|list| is_among(list, model));
        allows(self.key.models.as_deref()) && allows(self.row.models.as_deref())
    }

    /// False for a private model of others. `routed` has the private models of the routing table.
    pub(crate) fn may_know(&self, model: &str, routed: &BTreeSet<ModelName>) -> bool {
        may_know(&self.row, model, routed, &self.private_models)
    }

    fn policy(&self) -> Option<&Policy> {
        self.policy.as_deref()
    }
}
