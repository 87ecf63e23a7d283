//! Tenants. A tenant and a policy of its own look like one object here; [`history`] is what a new tenant inherits.

pub mod history;
pub mod limits_met;
mod writers;

use crate::error::{Conflict, Error, Invalid, Result};
use crate::limits::LimitsChange;
use crate::patch::{MapPatch, Patch, given, or_default};
use crate::resources::{Resources, all, check_revision, find, require};
use crate::{Cluster, Plan, cluster_version, stores};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use types::intent::{
    EnginePriority, ErasureScope, Kind, Limits, NearLimit, OnStale, Policy, PromptCache, Resource,
    ResourceId, Resume, Revision, SearchModels, Stored, Tenant, Transcripts,
};
use types::{
    ClusterVersion, GuardName, ModelName, PolicyName, Priority, RegionName, StoredId, SubjectId, TenantName,
    ToolName, UnixMs,
};

/// As many as a tenant can have running.
const CANCELLED_MAX: usize = 100;

#[derive(Debug, Clone, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewTenant {
    pub name: TenantName,
    #[serde(flatten)]
    pub settings: TenantChange,
}

/// An absent field keeps its value, and null restores its default. The fields after `policy` go into a policy that only this tenant may have.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct TenantChange {
    /// For all regions, models and keys together.
    #[serde(deserialize_with = "LimitsChange::or_none")]
    #[schemars(with = "Option<LimitsChange>")]
    pub limits: LimitsChange,
    /// Additional limits for single models; null removes all limits of a model.
    #[serde(deserialize_with = "given")]
    pub model_limits: MapPatch<ModelName, LimitsChange>,
    /// The only models that its keys may use; null for all.
    #[serde(deserialize_with = "given")]
    pub models: Patch<Vec<ModelName>>,
    /// The private models that exist for it.
    #[serde(deserialize_with = "or_default")]
    pub private_models: Option<Vec<ModelName>>,
    /// Whether edges reject all of its requests.
    #[serde(deserialize_with = "or_default")]
    pub suspended: Option<bool>,
    /// Edges reject the tokens of this subject from now on.
    pub suspend_subject: Option<SubjectId>,
    /// Ends the suspension of this subject.
    pub unsuspend_subject: Option<SubjectId>,
    /// Whether each of its keys may read the usage and limits of the whole tenant.
    #[serde(deserialize_with = "or_default")]
    pub share_usage: Option<bool>,
    /// The guards that check its requests and responses.
    #[serde(deserialize_with = "or_default")]
    pub guards: Option<Vec<GuardName>>,
    /// The hosted tools that its requests may use.
    #[serde(deserialize_with = "or_default")]
    pub tools: Option<Vec<ToolName>>,
    /// True empties its response cache at all edges, as every change of a tenant does.
    pub clear_cache: bool,
    /// Cancels one of its batches.
    pub cancel_batch: Option<StoredId>,
    /// An existing policy, such as that of a plan, in place of the following fields; null for none.
    #[serde(deserialize_with = "given")]
    pub policy: Patch<PolicyName>,
    /// The regions that may serve the tenant; null for all.
    #[serde(deserialize_with = "given")]
    pub regions: Patch<Vec<RegionName>>,
    /// Priority when capacity is short.
    #[serde(deserialize_with = "or_default")]
    pub priority: Option<Priority>,
    /// How a stream continues after its engine fails.
    #[serde(deserialize_with = "or_default")]
    pub resume: Option<Resume>,
    /// How limits apply while the control plane is unreachable.
    #[serde(deserialize_with = "or_default")]
    pub on_stale: Option<OnStale>,
    /// What happens shortly before a limit is reached; null for nothing.
    #[serde(deserialize_with = "given")]
    pub near_limit: Patch<NearLimit>,
    /// More names that clients may request, and the model that each stands for; null removes a name.
    #[serde(deserialize_with = "given")]
    pub aliases: MapPatch<ModelName, ModelName>,
    /// The `priority` that servers without an agent get.
    #[serde(deserialize_with = "or_default")]
    pub engine_priority: Option<EnginePriority>,
    /// Whether the tenant shares cached prompts with others.
    #[serde(deserialize_with = "or_default")]
    pub prompt_cache: Option<PromptCache>,
    /// How long responses of `/v1/responses` are stored; null or 0 erases them and stores none.
    #[serde(deserialize_with = "given")]
    pub keep_responses_seconds: Patch<u32>,
    /// Whether a model's fallbacks may respond in its place, at their own prices.
    #[serde(deserialize_with = "or_default")]
    pub fallbacks: Option<bool>,
    /// Whether requests may have the fields that engines accept from routers, such as `kv_transfer_params`.
    #[serde(deserialize_with = "or_default")]
    pub engine_fields: Option<bool>,
    /// Whether the leader suspends a key whose use is suddenly far above its own peak.
    #[serde(deserialize_with = "or_default")]
    pub suspend_suspicious_keys: Option<bool>,
    /// How long edges answer a repeated request from their cache; null or 0 empties it and turns it off.
    #[serde(deserialize_with = "given")]
    pub cache_seconds: Patch<u32>,
    /// How long the files of batches are kept; null or 0 erases all files and batches, and allows none.
    #[serde(deserialize_with = "given")]
    pub keep_files_seconds: Patch<u32>,
    /// Whether the planner adds replicas for a batch that would otherwise miss its window.
    #[serde(deserialize_with = "or_default")]
    pub scale_for_batches: Option<bool>,
    /// Whether the subjects of tokens store files, batches and responses for the whole tenant.
    #[serde(deserialize_with = "or_default")]
    pub subjects_share: Option<bool>,
    /// Whether arguments of tool calls stream at once, also where a stream then cannot be resumed inside of a call.
    #[serde(deserialize_with = "or_default")]
    pub live_tool_calls: Option<bool>,
    /// Whether requests may choose a `service_tier`, such as `flex`: the class and the price of batches.
    #[serde(deserialize_with = "or_default")]
    pub service_tiers: Option<bool>,
    /// The model that embeds for its vector stores. Null allows none.
    #[serde(deserialize_with = "given")]
    pub embedder: Patch<ModelName>,
    /// The model that orders the results of their searches.
    #[serde(deserialize_with = "given")]
    pub reranker: Patch<ModelName>,
    /// Which of its chats are kept, and for how long. Only an admin may keep more. Null erases them with their exports, and keeps none.
    #[serde(deserialize_with = "given")]
    pub transcripts: Patch<Transcripts>,
}

/// A tenant, with its policy and the defaults filled in.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "TenantWithPolicy")]
pub struct Row {
    pub name: TenantName,
    /// Null if the tenant has the defaults.
    pub policy: Option<PolicyName>,
    /// The regions that may serve the tenant; null for all.
    pub regions: Option<Vec<RegionName>>,
    /// Priority when capacity is short.
    pub priority: Priority,
    /// How a stream continues after its engine fails.
    pub resume: Resume,
    /// How limits apply while the control plane is unreachable.
    pub on_stale: OnStale,
    /// What happens shortly before a limit is reached; null for nothing.
    pub near_limit: Option<NearLimit>,
    /// More names that clients may request, and the model that each stands for.
    pub aliases: BTreeMap<ModelName, ModelName>,
    /// The `priority` that servers without an agent get.
    pub engine_priority: EnginePriority,
    /// Whether the tenant shares cached prompts with others.
    pub prompt_cache: PromptCache,
    /// How long responses of `/v1/responses` are stored; null if none are.
    pub keep_responses_seconds: Option<u32>,
    /// Whether a model's fallbacks may respond in its place, at their own prices.
    pub fallbacks: bool,
    /// Whether requests may have the fields that engines accept from routers, such as `kv_transfer_params`.
    pub engine_fields: bool,
    /// Whether the leader suspends a key whose use is suddenly far above its own peak.
    pub suspend_suspicious_keys: bool,
    /// How long edges answer a repeated request from their cache; null if they never do.
    pub cache_seconds: Option<u32>,
    /// How long the files of batches are kept; null if it can have no files and no batches.
    pub keep_files_seconds: Option<u32>,
    /// Whether the planner adds replicas for a batch that would otherwise miss its window.
    pub scale_for_batches: bool,
    /// Whether the subjects of tokens store files, batches and responses for the whole tenant.
    pub subjects_share: bool,
    /// Whether arguments of tool calls stream at once, also where a stream then cannot be resumed inside of a call.
    pub live_tool_calls: bool,
    /// Whether requests may choose a `service_tier`, such as `flex`: the class and the price of batches.
    pub service_tiers: bool,
    /// The model that embeds for its vector stores. Null: it can have none.
    pub embedder: Option<ModelName>,
    /// The model that orders the results of their searches.
    pub reranker: Option<ModelName>,
    /// Which of its chats are kept, and for how long; null if none are.
    pub transcripts: Option<Transcripts>,
    /// For all regions, models and keys together.
    pub limits: Limits,
    /// Additional limits for single models.
    pub model_limits: BTreeMap<ModelName, Limits>,
    /// The only models that its keys may use; null for all.
    pub models: Option<Vec<ModelName>>,
    /// The private models that exist for it.
    pub private_models: Vec<ModelName>,
    /// Whether edges reject all of its requests.
    pub suspended: bool,
    /// The subjects whose tokens edges reject.
    pub suspended_subjects: Vec<SubjectId>,
    /// Whether each of its keys may read the usage and limits of the whole tenant.
    pub share_usage: bool,
    /// The guards that check its requests and responses. Those of a region apply too, at its edges.
    pub guards: Vec<GuardName>,
    /// The hosted tools that its requests may use.
    pub tools: Vec<ToolName>,
    pub created_unix_ms: UnixMs,
    /// The write that last changed the tenant; in the admin API, the tenant or its policy.
    pub revision: Revision,
    /// The write that last changed the tenant or its policy. An expected revision is compared with this.
    #[serde(skip)]
    pub last_revision: Revision,
}

impl NewTenant {
    /// A policy, if the tenant needs one, and the tenant.
    pub fn resources(&self) -> Vec<Resource> {
        let policy = self.settings.changes_policy().then(|| Policy::named(policy_name(&self.name)));
        self.settings.apply_to(Tenant::named(self.name.clone()), policy)
    }

    /// Whether it exists already, with exactly these settings.
    pub async fn exists(&self, cluster: &Cluster) -> Result<bool> {
        match read_one(cluster, &self.name).await {
            Err(Error::NotFound(_)) => Ok(false),
            known => Ok(Plan::put(&known?, self.resources()).is_empty()),
        }
    }

    /// The write fails if the tenant exists. It may have existed before.
    pub fn plan(&self) -> Plan {
        Plan::put(&Resources::new(), self.resources()).allowing_removed()
    }
}

impl TenantChange {
    /// `known` has the tenant and its policy, or the policy of its name. A change of the policy also needs its other users.
    pub fn plan(
        &self,
        known: &Resources,
        name: &TenantName,
        expected: Option<Revision>,
        version: ClusterVersion,
    ) -> Result<Plan> {
        row(known, name, expected)?;
        let (tenant, stored) = require::<Tenant>(known, &ResourceId::Tenant(name.clone()))?;
        let policy = self.changes_policy().then(|| changeable_policy(known, tenant)).transpose()?;
        // A new policy is meant, also if a removed one had its name.
        let mut plan = Plan::put(known, self.apply_to(tenant.clone(), policy)).allowing_removed();
        // A policy of its own would be in the way when the tenant needs one again.
        if self.policy.as_ref().is_some_and(|new| *new != tenant.policy) {
            let Plan { differences, expects_shrink } = Plan::remove(own_policy(known, name));
            plan.differences.extend(differences);
            plan.expects_shrink = expects_shrink;
        }
        for scope in self.erases().filter(|scope| version >= scope.since()) {
            plan.differences.extend(stores::order(known, (tenant, stored), scope, Vec::new()).differences);
        }
        Ok(plan)
    }

    /// To say that nothing is kept is an order to erase, unlike a file that only lacks the line.
    fn erases(&self) -> impl Iterator<Item = ErasureScope> {
        let is_none = |seconds: Patch<u32>| matches!(seconds, Some(None | Some(0)));
        let scopes = [
            (ErasureScope::Files, is_none(self.keep_files_seconds)),
            (ErasureScope::Responses, is_none(self.keep_responses_seconds)),
            (ErasureScope::Transcripts, self.transcripts == Some(None)),
        ];
        scopes.into_iter().filter_map(|(scope, is_erased)| is_erased.then_some(scope))
    }

    pub fn check(&self) -> Result<()> {
        if self.policy.is_some() && self.changes_policy() {
            return Err(Invalid::Request(
                "policy: cannot be combined with the settings that a policy has".to_owned(),
            )
            .into());
        }
        Ok(())
    }

    fn apply_to(&self, tenant: Tenant, policy: Option<Policy>) -> Vec<Resource> {
        let mut model_limits = BTreeMap::clone(&tenant.model_limits);
        if self.model_limits == Some(None) {
            model_limits.clear();
        }
        for (model, change) in self.model_limits.iter().flatten().flatten() {
            let kept = model_limits.remove(model).unwrap_or_default();
            let limits = change.map(|change| change.apply_to(kept)).filter(|limits| !limits.is_empty());
            model_limits.extend(limits.map(|limits| (model.clone(), limits)));
        }
        let mut cancelled = tenant.cancelled_batches.to_vec();
        cancelled.extend(self.cancel_batch.clone().filter(|id| !tenant.cancelled_batches.contains(id)));
        cancelled.drain(..cancelled.len().saturating_sub(CANCELLED_MAX));
        let mut subjects = tenant.suspended_subjects.to_vec();
        subjects.extend(self.suspend_subject.filter(|id| !tenant.suspended_subjects.contains(id)));
        subjects.retain(|id| self.unsuspend_subject != Some(*id));
        let tenant = Tenant {
            name: tenant.name,
            policy: policy
                .as_ref()
                .map(|policy| policy.name.clone())
                .or(self.policy.clone().unwrap_or(tenant.policy)),
            limits: self.limits.apply_to(*tenant.limits).into(),
            model_limits: model_limits.into(),
            models: self.models.clone().map_or(tenant.models, Into::into),
            private_models: self.private_models.clone().map_or(tenant.private_models, Into::into),
            suspended: self.suspended.unwrap_or(tenant.suspended),
            share_usage: self.share_usage.unwrap_or(tenant.share_usage),
            guards: self.guards.clone().map_or(tenant.guards, Into::into),
            cache_generation: tenant.cache_generation.wrapping_add(self.clear_cache.into()),
            cancelled_batches: cancelled.into(),
            suspended_subjects: subjects.into(),
            tools: self.tools.clone().map_or(tenant.tools, Into::into),
        };
        let policy = policy.map(|policy| Resource::Policy(self.apply_to_policy(policy)));
        policy.into_iter().chain([Resource::Tenant(tenant)]).collect()
    }

    fn apply_to_policy(&self, policy: Policy) -> Policy {
        let mut aliases = BTreeMap::clone(&policy.aliases);
        if self.aliases == Some(None) {
            aliases.clear();
        }
        for (name, model) in self.aliases.clone().into_iter().flatten().flatten() {
            aliases.remove(&name);
            aliases.extend(model.map(|model| (name, model)));
        }
        let keep_responses_seconds = self.keep_responses_seconds.unwrap_or(policy.keep_responses_seconds);
        Policy {
            name: policy.name,
            regions: self.regions.clone().map_or(policy.regions, Into::into),
            priority: self.priority.unwrap_or(policy.priority),
            resume: self.resume.unwrap_or(policy.resume),
            on_stale: self.on_stale.unwrap_or(policy.on_stale),
            near_limit: self.near_limit.unwrap_or(policy.near_limit),
            aliases: aliases.into(),
            engine_priority: self.engine_priority.unwrap_or(policy.engine_priority),
            prompt_cache: self.prompt_cache.unwrap_or(policy.prompt_cache),
            keep_responses_seconds: keep_responses_seconds.filter(|seconds| *seconds > 0),
            fallbacks: self.fallbacks.unwrap_or(policy.fallbacks),
            engine_fields: self.engine_fields.unwrap_or(policy.engine_fields),
            suspend_suspicious_keys: self.suspend_suspicious_keys.unwrap_or(policy.suspend_suspicious_keys),
            cache_seconds: self.cache_seconds.unwrap_or(policy.cache_seconds).filter(|seconds| *seconds > 0),
            keep_files_seconds: self
                .keep_files_seconds
                .unwrap_or(policy.keep_files_seconds)
                .filter(|seconds| *seconds > 0),
            scale_for_batches: self.scale_for_batches.unwrap_or(policy.scale_for_batches),
            subjects_share: self.subjects_share.unwrap_or(policy.subjects_share),
            live_tool_calls: self.live_tool_calls.unwrap_or(policy.live_tool_calls),
            service_tiers: self.service_tiers.unwrap_or(policy.service_tiers),
            search: SearchModels {
                embedder: self.embedder.clone().unwrap_or_else(|| policy.search.embedder.clone()),
                reranker: self.reranker.clone().unwrap_or_else(|| policy.search.reranker.clone()),
            }
            .into(),
            transcripts: self.transcripts.map_or(policy.transcripts, Into::into),
        }
    }
}

impl Row {
    /// `known` has its policy.
    pub fn new(known: &Resources, (tenant, stored): (&Tenant, &Stored)) -> Self {
        let kept =
            tenant.policy.clone().and_then(|name| require::<Policy>(known, &ResourceId::Policy(name)).ok());
        // Without `..`, so that a new field cannot be left out of the row.
        let Policy {
            name: _,
            regions,
            priority,
            resume,
            on_stale,
            near_limit,
            aliases,
            engine_priority,
            prompt_cache,
            keep_responses_seconds,
            fallbacks,
            engine_fields,
            suspend_suspicious_keys,
            cache_seconds,
            keep_files_seconds,
            scale_for_batches,
            subjects_share,
            live_tool_calls,
            service_tiers,
            search,
            transcripts,
        } = kept.map_or_else(|| Policy::named(policy_name(&tenant.name)), |(policy, _)| policy.clone());
        let Tenant {
            name,
            policy,
            limits,
            model_limits,
            models,
            private_models,
            suspended,
            share_usage,
            guards,
            cache_generation: _,
            cancelled_batches: _,
            suspended_subjects,
            tools,
        } = tenant.clone();
        Self {
            name,
            policy,
            regions: Option::clone(&regions),
            priority,
            resume,
            on_stale,
            near_limit,
            aliases: BTreeMap::clone(&aliases),
            engine_priority,
            prompt_cache,
            keep_responses_seconds,
            fallbacks,
            engine_fields,
            suspend_suspicious_keys,
            cache_seconds,
            keep_files_seconds,
            scale_for_batches,
            subjects_share,
            live_tool_calls,
            service_tiers,
            embedder: search.embedder.clone(),
            reranker: search.reranker.clone(),
            transcripts: *transcripts,
            limits: *limits,
            model_limits: BTreeMap::clone(&model_limits),
            models: (*models).clone(),
            private_models: private_models.to_vec(),
            suspended,
            suspended_subjects: suspended_subjects.to_vec(),
            share_usage,
            guards: guards.to_vec(),
            tools: tools.to_vec(),
            created_unix_ms: stored.created_unix_ms,
            revision: stored.revision,
            last_revision: kept.map_or(stored.revision, |(_, policy)| policy.revision.max(stored.revision)),
        }
    }
}

pub async fn get(cluster: &Cluster, name: &TenantName) -> Result<Row> {
    row(&read_one(cluster, name).await?, name, None)
}

pub async fn list(cluster: &Cluster) -> Result<Vec<Row>> {
    Ok(rows(&cluster.read(KINDS).await?))
}

pub fn rows(known: &Resources) -> Vec<Row> {
    all(known).map(|tenant| Row::new(known, tenant)).collect()
}

pub async fn plan_change(
    cluster: &Cluster,
    name: &TenantName,
    change: &TenantChange,
    expected: Option<Revision>,
) -> Result<Plan> {
    let known = if change.changes_policy() || change.policy.is_some() {
        cluster.read(KINDS).await?
    } else {
        read_one(cluster, name).await?
    };
    // Only an order depends on it.
    let version = if change.erases().next().is_some() {
        cluster_version::current(cluster).await?
    } else {
        ClusterVersion::FIRST
    };
    change.plan(&known, name, expected, version)
}

pub async fn plan_remove(cluster: &Cluster, name: &TenantName, expected: Option<Revision>) -> Result<Plan> {
    let mut known = read_one(cluster, name).await?;
    if users(&known, &policy_name(name)).next().is_some() {
        known = cluster.read(KINDS).await?;
    }
    removal(&known, name, expected, cluster_version::current(cluster).await?)
}

/// Also erases what it has stored, and removes the policy of the same name unless other tenants in `known` use it too.
pub fn removal(
    known: &Resources,
    name: &TenantName,
    expected: Option<Revision>,
    version: ClusterVersion,
) -> Result<Plan> {
    row(known, name, expected)?;
    let tenant @ (_, stored) = require::<Tenant>(known, &ResourceId::Tenant(name.clone()))?;
    let mut plan = Plan::remove([stored].into_iter().chain(own_policy(known, name)));
    // Also without a policy that keeps anything, since an earlier one may have.
    if version >= ClusterVersion::ORDERS_ERASURES {
        plan.differences.extend(stores::order(known, tenant, ErasureScope::All, Vec::new()).differences);
    }
    Ok(plan)
}

/// The policy of a tenant's name, if only that tenant uses it.
fn own_policy<'a>(known: &'a Resources, name: &TenantName) -> Option<&'a Stored> {
    let policy = policy_name(name);
    known.get(&ResourceId::Policy(policy.clone())).filter(|_| users(known, &policy).eq([name]))
}

/// A tenant and its policy, at one revision.
pub(crate) async fn read_one(cluster: &Cluster, name: &TenantName) -> Result<Resources> {
    let id = ResourceId::Tenant(name.clone());
    let known = cluster.read_ids(&[&id, &ResourceId::Policy(policy_name(name))]).await?;
    if require::<Tenant>(&known, &id)?.0.policy.as_ref().is_some_and(|policy| *policy != policy_name(name)) {
        cluster.read_ids_and_kinds(&[&id], &[Kind::Policy]).await
    } else {
        Ok(known)
    }
}

fn row(known: &Resources, name: &TenantName, expected: Option<Revision>) -> Result<Row> {
    let id = ResourceId::Tenant(name.clone());
    let row = Row::new(known, require(known, &id)?);
    check_revision(&id, row.last_revision, expected).map(|()| row)
}

/// The policy to change: one that only this tenant has, or a new one.
fn changeable_policy(known: &Resources, tenant: &Tenant) -> Result<Policy> {
    let policy = tenant.policy.clone().unwrap_or_else(|| policy_name(&tenant.name));
    let (id, name) = (ResourceId::Policy(policy.clone()), tenant.name.clone());
    match (&tenant.policy, find::<Policy>(known, &id), users(known, &policy).count()) {
        (None, None, _) => Ok(Policy::named(policy)),
        (None, Some(_), _) => Err(Conflict::PolicyOfOthers { policy, tenant: name }.into()),
        (Some(_), None, _) => Err(Error::NotFound(id)),
        (Some(_), Some(kept), 1) => Ok(kept.clone()),
        (Some(_), Some(_), users) => Err(Conflict::SharedPolicy { policy, tenant: name, users }.into()),
    }
}

fn users<'a>(known: &'a Resources, policy: &'a PolicyName) -> impl Iterator<Item = &'a TenantName> {
    let users = all::<Tenant>(known).filter(move |(tenant, _)| tenant.policy.as_ref() == Some(policy));
    users.map(|(tenant, _)| &tenant.name)
}

pub fn policy_name(tenant: &TenantName) -> PolicyName {
    tenant.as_str().parse().expect("tenants and policies are named by the same pattern")
}

const KINDS: &[Kind] = &[Kind::Tenant, Kind::Policy];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::document::tests::known;
    use serde_json::{Value, from_value, json};
    use types::intent::Expect;

    fn plan(text: &str, change: Value) -> Result<Plan> {
        from_value::<TenantChange>(change).unwrap().plan(
            &known(text),
            &"acme".parse().unwrap(),
            None,
            ClusterVersion::NEWEST,
        )
    }

    fn set(text: &str, change: Value) -> String {
        plan(text, change).map_or_else(|error| error.to_string(), |plan| plan.to_string())
    }

    const ACME: &str = "[[tenant]]\nname = 'acme'\nlimits.requests_per_minute = 10\n\
                        model_limits.m.tokens_per_day = 5\n";
    const WITH_POLICY: &str =
        "[[policy]]\nname = 'gold'\npriority = 'batch'\n[[tenant]]\nname = 'acme'\npolicy = 'gold'\n";

    #[test]
    fn a_new_tenant_gets_a_policy_only_if_needed() {
        let new = |tenant| from_value::<NewTenant>(tenant).map(|tenant| tenant.plan().to_string());
        assert_eq!(new(json!({"name": "a", "limits": {"requests_per_minute": 6}})).unwrap(), "+ tenant/a");
        assert_eq!(new(json!({"name": "a", "on_stale": "floor"})).unwrap(), "+ policy/a\n+ tenant/a");
        assert!(new(json!({"name": "a", "rpm": 6})).unwrap_err().to_string().contains("unknown field `rpm`"));
    }

    #[test]
    fn an_absent_limit_stays_and_null_removes_one() {
        assert_eq!(set(ACME, json!({})) + &set(ACME, json!({"limits": {"requests_per_minute": 10}})), "");
        assert_eq!(
            set(ACME, json!({"limits": {"tokens_per_minute": 7, "requests_per_minute": null}})),
            "~ tenant/acme  limits.requests_per_minute: 10 -> (none)\n\
             ~ tenant/acme  limits.tokens_per_minute: (none) -> 7"
        );
        assert_eq!(
            set(ACME, json!({"model_limits": {"m": {"requests_per_minute": 3}}})),
            "~ tenant/acme  model_limits.m.requests_per_minute: (none) -> 3"
        );
        assert_eq!(
            set(ACME, json!({"model_limits": {"m": null}})),
            "~ tenant/acme  model_limits.m.tokens_per_day: 5 -> (none)"
        );
        assert_eq!(set("", json!({})), "tenant/acme: not found");
    }

    #[test]
    fn guards_stay_until_they_are_changed_and_need_no_policy() {
        let guarded = "[[tenant]]\nname = 'acme'\nguards = ['g']\n";
        assert_eq!(set(guarded, json!({"suspended": false})), "");
        assert_eq!(set(guarded, json!({"guards": null})), "~ tenant/acme  guards: [\"g\"] -> (none)");
    }

    #[test]
    fn only_a_policy_of_one_tenant_is_changed() {
        let open = || json!({"on_stale": "open"});
        assert_eq!(set(ACME, open()), "+ policy/acme\n~ tenant/acme  policy: (none) -> \"acme\"");
        assert_eq!(plan(ACME, open()).unwrap().changes()[0].expect, Expect::AbsentOrRemoved);
        assert_eq!(set(WITH_POLICY, open()), "~ policy/gold  on_stale: \"hold\" -> \"open\"");
        let shared = format!("{WITH_POLICY}[[tenant]]\nname = 'beta'\npolicy = 'gold'\n");
        assert!(set(&shared, open()).starts_with("policy/gold: is used by 2 tenants"));
        let other = format!("{ACME}[[policy]]\nname = 'acme'\n");
        assert!(set(&other, open()).starts_with("policy/acme: exists already"));
        assert!(plan(&shared, json!({"limits": {"requests_per_minute": 1}})).is_ok(), "limits are its own");
    }

    #[test]
    fn a_change_of_the_policy_makes_an_expected_revision_stale() {
        let (mut known, name) = (known(WITH_POLICY), "acme".parse().unwrap());
        known.get_mut(&"policy/gold".parse().unwrap()).unwrap().revision = Revision(9);
        assert!(row(&known, &name, Some(Revision(7))).unwrap_err().to_string().contains("is 9, not 7"));
        assert_eq!(row(&known, &name, Some(Revision(9))).unwrap().revision, Revision(7));
    }
}
