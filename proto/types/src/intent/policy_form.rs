//! A [`Policy`] as files and JSON have it, with the meaning of each field.

use super::is_default;
use super::rare::Rare;
use super::resource::{Policy, Resume, SearchModels};
use super::transcripts::Transcripts;
use super::treatment::{EnginePriority, NearLimit, OnStale, PromptCache};
use crate::name::{ModelName, PolicyName, RegionName};
use crate::units::Priority;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// How requests of the tenants that use this policy are treated.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct PolicyForm {
    name: PolicyName,
    /// Data residency: the regions that may serve the requests. Absent: all.
    #[serde(default, skip_serializing_if = "Rare::is_nothing")]
    regions: Rare<Option<Vec<RegionName>>>,
    #[serde(default)]
    priority: Priority,
    #[serde(default)]
    resume: Resume,
    /// What happens to limits while the quota allocator cannot be reached.
    #[serde(default)]
    on_stale: OnStale,
    /// What happens before a limit refuses requests. Absent: nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    near_limit: Option<NearLimit>,
    /// What servers without an agent get as the `priority` of a request.
    #[serde(default, skip_serializing_if = "is_default")]
    engine_priority: EnginePriority,
    /// Whose cached prompts a request may use.
    #[serde(default, skip_serializing_if = "is_default")]
    prompt_cache: PromptCache,
    /// More names that clients may request, and the model that each stands for.
    #[serde(default, skip_serializing_if = "Rare::is_nothing")]
    aliases: Rare<BTreeMap<ModelName, ModelName>>,
    /// How long later requests can refer to a response of the Responses API. Absent: none is kept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    keep_responses_seconds: Option<u32>,
    /// A model's `fallbacks` and `long_context` may respond in its place, at their own prices.
    #[serde(default, skip_serializing_if = "is_default")]
    fallbacks: bool,
    /// Requests may have the fields that engines accept from routers, such as `kv_transfer_params`.
    #[serde(default, skip_serializing_if = "is_default")]
    engine_fields: bool,
    /// The leader suspends a key whose use is suddenly far above its own peak.
    #[serde(default, skip_serializing_if = "is_default")]
    suspend_suspicious_keys: bool,
    /// How long edges answer a request from their cache, if it is the same as an earlier one. Absent: never.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cache_seconds: Option<u32>,
    /// How long files are kept, and vector stores after their last use. Absent: there can be no files and no batches.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    keep_files_seconds: Option<u32>,
    /// The planner adds replicas for a batch that would otherwise miss its window.
    #[serde(default, skip_serializing_if = "is_default")]
    scale_for_batches: bool,
    /// The subjects of tokens store files, batches and responses for the whole tenant, as keys with a secret do.
    #[serde(default, skip_serializing_if = "is_default")]
    subjects_share: bool,
    /// Arguments of tool calls stream at once, also where a stream then cannot be resumed inside of a call.
    #[serde(default, skip_serializing_if = "is_default")]
    live_tool_calls: bool,
    /// Requests may choose a `service_tier`, such as `flex`: the class and the price of batches.
    #[serde(default, skip_serializing_if = "is_default")]
    service_tiers: bool,
    /// The model that embeds the files of vector stores, and their queries. Absent: there can be no vector stores.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    embedder: Option<ModelName>,
    /// The model that orders the results of their searches.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    reranker: Option<ModelName>,
    /// Which chats are kept, and for how long. Only an admin may set or raise it. Absent: none.
    #[serde(default, skip_serializing_if = "Rare::is_nothing")]
    transcripts: Rare<Option<Transcripts>>,
}

impl From<PolicyForm> for Policy {
    fn from(form: PolicyForm) -> Self {
        Self {
            name: form.name,
            regions: form.regions,
            priority: form.priority,
            resume: form.resume,
            on_stale: form.on_stale,
            near_limit: form.near_limit,
            engine_priority: form.engine_priority,
            prompt_cache: form.prompt_cache,
            aliases: form.aliases,
            keep_responses_seconds: form.keep_responses_seconds,
            fallbacks: form.fallbacks,
            engine_fields: form.engine_fields,
            suspend_suspicious_keys: form.suspend_suspicious_keys,
            cache_seconds: form.cache_seconds,
            keep_files_seconds: form.keep_files_seconds,
            scale_for_batches: form.scale_for_batches,
            subjects_share: form.subjects_share,
            live_tool_calls: form.live_tool_calls,
            service_tiers: form.service_tiers,
            transcripts: form.transcripts,
            search: SearchModels { embedder: form.embedder, reranker: form.reranker }.into(),
        }
    }
}

impl From<Policy> for PolicyForm {
    fn from(policy: Policy) -> Self {
        Self {
            name: policy.name,
            regions: policy.regions,
            priority: policy.priority,
            resume: policy.resume,
            on_stale: policy.on_stale,
            near_limit: policy.near_limit,
            engine_priority: policy.engine_priority,
            prompt_cache: policy.prompt_cache,
            aliases: policy.aliases,
            keep_responses_seconds: policy.keep_responses_seconds,
            fallbacks: policy.fallbacks,
            engine_fields: policy.engine_fields,
            suspend_suspicious_keys: policy.suspend_suspicious_keys,
            cache_seconds: policy.cache_seconds,
            keep_files_seconds: policy.keep_files_seconds,
            scale_for_batches: policy.scale_for_batches,
            subjects_share: policy.subjects_share,
            live_tool_calls: policy.live_tool_calls,
            service_tiers: policy.service_tiers,
            transcripts: policy.transcripts,
            embedder: policy.search.embedder.clone(),
            reranker: policy.search.reranker.clone(),
        }
    }
}
