//! The kinds of resources and their fields. Numbers are integers, so that all replicas compute the same results.

use super::deployment::Deployment;
use super::domain::{Domain, Frontend};
use super::domain_keys::{AcmeState, Certificate, DnsKey};
use super::gpu_job::GpuJob;
use super::guard::Guard;
use super::is_default;
use super::issuer::Issuer;
use super::key::Key;
use super::kind_rules::KindSecret;
use super::limits::Limits;
use super::node::Node;
use super::policy_form::PolicyForm;
use super::pool::Pool;
use super::rare::{Nothing, Rare};
use super::resource_id::{DrainScope, Kind, ResourceId};
use super::revision::Revision;
use super::rollout::Rollout;
use super::split::Split;
use super::storage::{Adoption, Erasure, FormerStore};
use super::tool::Tool;
use super::transcripts::Transcripts;
use super::treatment::{EnginePriority, NearLimit, OnStale, PromptCache};
use super::version::Version;
use crate::access::Role;
use crate::id::{StoredId, SubjectId};
use crate::money::Price;
use crate::name::ToolName;
use crate::name::{GuardName, ModelName, PolicyName, RegionName, TenantName, ZoneName};
use crate::server_key::ServerKey;
use crate::time::UnixMs;
use crate::units::{Place, Priority};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// An independent failure domain with a location.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Region {
    pub name: RegionName,
    /// Millionths of a degree, north positive; within ±90,000,000.
    pub latitude_e6: i32,
    /// Millionths of a degree, east positive; within ±180,000,000.
    pub longitude_e6: i32,
    /// They check all requests that arrive at its edges, wherever those are served.
    #[serde(default, skip_serializing_if = "Rare::is_nothing")]
    pub guards: Rare<Vec<GuardName>>,
    /// Where it keeps the files and batches of tenants: `s3://`, `gs://`, `az://` or `file://`. All edges must reach it.
    /// Absent: a directory on the host of its edge.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store: Option<String>,
    /// How long data that a change has hidden here stays, so that the change can be undone. Absent: three days.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grace_seconds: Option<u32>,
}

/// A part of a region that can fail independently.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Zone {
    pub region: RegionName,
    pub name: ZoneName,
}

/// How requests of the tenants that use this policy are treated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(from = "PolicyForm", into = "PolicyForm")]
pub struct Policy {
    pub name: PolicyName,
    pub regions: Rare<Option<Vec<RegionName>>>,
    pub priority: Priority,
    pub resume: Resume,
    pub on_stale: OnStale,
    pub near_limit: Option<NearLimit>,
    pub engine_priority: EnginePriority,
    pub prompt_cache: PromptCache,
    pub aliases: Rare<BTreeMap<ModelName, ModelName>>,
    pub keep_responses_seconds: Option<u32>,
    pub fallbacks: bool,
    pub engine_fields: bool,
    pub suspend_suspicious_keys: bool,
    pub cache_seconds: Option<u32>,
    pub keep_files_seconds: Option<u32>,
    pub scale_for_batches: bool,
    pub subjects_share: bool,
    pub live_tool_calls: bool,
    pub service_tiers: bool,
    pub search: Rare<SearchModels>,
    pub transcripts: Rare<Option<Transcripts>>,
}

/// The models of a policy's vector stores. They share one pointer, which keeps each stored resource within 128 bytes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SearchModels {
    pub embedder: Option<ModelName>,
    pub reranker: Option<ModelName>,
}

impl Nothing for SearchModels {
    const NOTHING: &'static Self = &Self { embedder: None, reranker: None };
}

/// How a stream may continue after its engine failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Resume {
    /// Only where the exact tokens so far are proven to be the same.
    #[default]
    Exact,
    /// Also where the text so far is the same, but the tokens may differ.
    Approximate,
    /// Not at all: the stream ends with an error.
    Off,
}

/// A customer, whose usage is counted and billed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Tenant {
    pub name: TenantName,
    /// Absent: all regions, standard priority, exact resume, and limits are held without the quota allocator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub policy: Option<PolicyName>,
    /// For all regions, models and keys together.
    #[serde(default, skip_serializing_if = "Rare::is_nothing")]
    pub limits: Rare<Limits>,
    /// Additional limits for single models.
    #[serde(default, skip_serializing_if = "Rare::is_nothing")]
    pub model_limits: Rare<BTreeMap<ModelName, Limits>>,
    /// The only models that its keys may use. Absent: all.
    #[serde(default, skip_serializing_if = "Rare::is_nothing")]
    pub models: Rare<Option<Vec<ModelName>>>,
    /// The private models that exist for it.
    #[serde(default, skip_serializing_if = "Rare::is_nothing")]
    pub private_models: Rare<Vec<ModelName>>,
    /// Edges reject all of its requests.
    #[serde(default, skip_serializing_if = "is_default")]
    pub suspended: bool,
    /// Each of its keys may read the usage and limits of the whole tenant, besides its own.
    #[serde(default, skip_serializing_if = "is_default")]
    pub share_usage: bool,
    /// They check its requests and responses, at every edge.
    #[serde(default, skip_serializing_if = "Rare::is_nothing")]
    pub guards: Rare<Vec<GuardName>>,
    /// `rhumb tenant clear-cache` raises it. Any change of a tenant empties its response cache, and this one does nothing else.
    #[serde(default, skip_serializing_if = "is_default")]
    pub cache_generation: u32,
    /// The batches that an operator has cancelled most recently.
    #[serde(default, skip_serializing_if = "Rare::is_nothing")]
    pub cancelled_batches: Rare<Vec<StoredId>>,
    /// Edges reject the tokens of these subjects.
    #[serde(default, skip_serializing_if = "Rare::is_nothing")]
    pub suspended_subjects: Rare<Vec<SubjectId>>,
    /// The hosted tools that its requests may use.
    #[serde(default, skip_serializing_if = "Rare::is_nothing")]
    pub tools: Rare<Vec<ToolName>>,
}

/// A model name that clients request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Model {
    pub name: ModelName,
    /// How long a request may wait for its first token, over all attempts; 60 if absent.
    /// Raise it for models with long prompts, lower it if clients prefer an early error.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_token_seconds: Option<u32>,
    /// How long a stream may pause before it ends with an error; 30 if absent. The edge asks
    /// another node for the rest long before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stall_seconds: Option<u32>,
    /// Models to try in this order when it has no capacity, for tenants whose policy allows that.
    #[serde(default, skip_serializing_if = "Rare::is_nothing")]
    pub fallbacks: Rare<Vec<ModelName>>,
    /// The model for their prompts that exceed its context.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub long_context: Option<ModelName>,
    /// It exists only for the tenants that have it in `private_models`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub private: bool,
    /// The lines of batches cost this percentage of its price; 100 if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub batch_price_percent: Option<u32>,
    /// Further names by which all tenants may request it. Limits, lists of models and usage go by its own name.
    #[serde(default, skip_serializing_if = "Rare::is_nothing")]
    pub aliases: Rare<Vec<ModelName>>,
    /// The `max_tokens` of requests that have none. Absent: `largest_max_tokens`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default_max_tokens: Option<u32>,
    /// Edges lower a higher `max_tokens` to this. Absent: the server decides.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub largest_max_tokens: Option<u32>,
    /// What the provider behind its added servers charges the operator, in each region. Only reports of costs use it.
    #[serde(default, skip_serializing_if = "Rare::is_nothing")]
    pub provider_prices: Rare<BTreeMap<RegionName, Price>>,
    /// What it expects before a query when it embeds for a vector store, such as `query: `.
    #[serde(default, skip_serializing_if = "Rare::is_nothing")]
    pub query_prefix: Rare<Option<String>>,
    /// The same before the chunk of a file, such as `passage: `.
    #[serde(default, skip_serializing_if = "Rare::is_nothing")]
    pub document_prefix: Rare<Option<String>>,
}

/// Stops new requests to a region or node; running ones finish.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Drain {
    pub scope: DrainScope,
    /// For people. May be empty.
    #[serde(default)]
    pub reason: String,
    /// When the drain ends automatically. Absent: when an operator ends it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until_unix_ms: Option<UnixMs>,
    /// `scope` names a replica, such as a pod of a scaler. The planner replaces it, and the drain ends with it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub pod: bool,
}

/// Stops rollouts and scale-down in the whole cluster. Rollbacks still happen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Freeze {
    /// For people. May be empty.
    #[serde(default)]
    pub reason: String,
    pub until_unix_ms: UnixMs,
}

/// Any resource.
// Large variants are boxed where there are few of them: there may be a million tenants and keys, which would otherwise
// all take the size of the largest variant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Resource {
    Region(Region),
    Zone(Zone),
    Node(Box<Node>),
    Policy(Policy),
    Tenant(Tenant),
    Key(Key),
    Model(Box<Model>),
    Version(Box<Version>),
    Deployment(Box<Deployment>),
    Drain(Drain),
    Pool(Box<Pool>),
    Split(Box<Split>),
    Rollout(Box<Rollout>),
    Freeze(Freeze),
    Domain(Box<Domain>),
    Frontend(Box<Frontend>),
    DnsKey(Box<DnsKey>),
    Certificate(Box<Certificate>),
    Acme(Box<AcmeState>),
    Guard(Box<Guard>),
    Issuer(Box<Issuer>),
    Tool(Box<Tool>),
    FormerStore(FormerStore),
    Erasure(Box<Erasure>),
    Adoption(Adoption),
    #[serde(rename = "job")]
    GpuJob(Box<GpuJob>),
}

/// A resource with the metadata that the control plane adds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Stored {
    pub resource: Resource,
    /// The write that last changed it. A conditional write is compared with this.
    pub revision: Revision,
    /// When it was created, by the clock of the voter that proposed the write.
    pub created_unix_ms: UnixMs,
}

#[deny(clippy::wildcard_enum_match_arm)]
impl Stored {
    /// The resource without its secret.
    pub fn redacted(self: &Arc<Self>) -> Arc<Self> {
        let private_key = ServerKey::Hidden;
        let resource = match &self.resource {
            Resource::Node(node) => node.with_key(private_key).map(|node| Resource::Node(node.into())),
            Resource::DnsKey(it) => Some(Resource::DnsKey(DnsKey { private_key, ..*it.clone() }.into())),
            Resource::Certificate(it) => {
                Some(Resource::Certificate(Certificate { private_key, ..*it.clone() }.into()))
            }
            Resource::Acme(it) => Some(Resource::Acme(AcmeState { account: None, ..*it.clone() }.into())),
            Resource::Region(_)
            | Resource::Zone(_)
            | Resource::Policy(_)
            | Resource::Tenant(_)
            | Resource::Key(_)
            | Resource::Model(_)
            | Resource::Version(_)
            | Resource::Deployment(_)
            | Resource::Drain(_)
            | Resource::Pool(_)
            | Resource::Split(_)
            | Resource::Rollout(_)
            | Resource::Freeze(_)
            | Resource::Domain(_)
            | Resource::Frontend(_)
            | Resource::Guard(_)
            | Resource::Issuer(_)
            | Resource::Tool(_)
            | Resource::FormerStore(_)
            | Resource::Erasure(_)
            | Resource::GpuJob(_)
            | Resource::Adoption(_) => None,
        };
        resource.map_or_else(|| self.clone(), |resource| Arc::new(Self { resource, ..**self }))
    }

    /// The resource with its secret only if that role uses it.
    pub fn shown_to(self: &Arc<Self>, role: Role) -> Arc<Self> {
        match self.resource.kind().rules().secret {
            KindSecret::SentTo(user) if user == role => self.clone(),
            KindSecret::None | KindSecret::SentTo(_) | KindSecret::StaysWithVoters => self.redacted(),
        }
    }
}

impl Region {
    /// Long enough for a mistake of a Friday to be noticed on Monday.
    pub const GRACE: Duration = Duration::from_hours(72);

    pub fn grace(&self) -> Duration {
        self.grace_seconds.map_or(Self::GRACE, |seconds| Duration::from_secs(seconds.into()))
    }

    pub fn at(name: RegionName, place: Place) -> Self {
        let e6 = |degrees: f64| (degrees * 1e6).round() as i32;
        Self {
            name,
            latitude_e6: e6(place.latitude),
            longitude_e6: e6(place.longitude),
            store: None,
            grace_seconds: None,
            guards: Rare::default(),
        }
    }

    pub fn place(&self) -> Place {
        Place { latitude: f64::from(self.latitude_e6) / 1e6, longitude: f64::from(self.longitude_e6) / 1e6 }
    }
}

impl Policy {
    pub fn named(name: PolicyName) -> Self {
        Self {
            name,
            regions: Rare::default(),
            priority: Priority::default(),
            resume: Resume::default(),
            on_stale: OnStale::default(),
            near_limit: None,
            engine_priority: EnginePriority::default(),
            prompt_cache: PromptCache::default(),
            aliases: Rare::default(),
            keep_responses_seconds: None,
            fallbacks: false,
            engine_fields: false,
            suspend_suspicious_keys: false,
            cache_seconds: None,
            keep_files_seconds: None,
            scale_for_batches: false,
            subjects_share: false,
            live_tool_calls: false,
            service_tiers: false,
            search: Rare::default(),
            transcripts: Rare::default(),
        }
    }

    /// How long a process in this region may keep responses; `None` if it may not have any.
    pub fn keeps_responses_in(&self, region: &RegionName) -> Option<Duration> {
        self.time_in(region, self.keep_responses_seconds?)
    }

    /// The same for the response cache of an edge.
    pub fn caches_in(&self, region: &RegionName) -> Option<Duration> {
        self.time_in(region, self.cache_seconds?)
    }

    /// The same for files in the store of this region.
    pub fn keeps_files_in(&self, region: &RegionName) -> Option<Duration> {
        self.time_in(region, self.keep_files_seconds?)
    }

    /// The same for transcripts and their exports.
    pub fn keeps_transcripts_in(&self, region: &RegionName) -> Option<Duration> {
        self.time_in(region, self.transcripts.as_ref()?.keep_seconds)
    }

    pub fn allows(&self, region: &RegionName) -> bool {
        self.regions.as_ref().is_none_or(|regions| regions.contains(region))
    }

    fn time_in(&self, region: &RegionName, seconds: u32) -> Option<Duration> {
        self.allows(region).then(|| Duration::from_secs(seconds.into()))
    }
}

impl Tenant {
    pub fn named(name: TenantName) -> Self {
        Self {
            name,
            policy: None,
            limits: Rare::default(),
            model_limits: Rare::default(),
            models: Rare::default(),
            private_models: Rare::default(),
            suspended: false,
            share_usage: false,
            guards: Rare::default(),
            cache_generation: 0,
            cancelled_batches: Rare::default(),
            suspended_subjects: Rare::default(),
            tools: Rare::default(),
        }
    }
}

impl Model {
    /// Includes queueing, and the prefill of the longest prompt.
    pub const FIRST_TOKEN_SECONDS: u32 = 60;
    /// Far above the slowest step of a loaded engine, for the case that no other node can take over.
    pub const STALL_SECONDS: u32 = 30;

    pub fn named(name: ModelName) -> Self {
        Self {
            name,
            first_token_seconds: None,
            stall_seconds: None,
            fallbacks: Rare::default(),
            long_context: None,
            private: false,
            batch_price_percent: None,
            provider_prices: Rare::default(),
            aliases: Rare::default(),
            default_max_tokens: None,
            largest_max_tokens: None,
            query_prefix: Rare::default(),
            document_prefix: Rare::default(),
        }
    }
}

crate::text_enum! { Resume {
    Exact: "exact",
    Approximate: "approximate",
    Off: "off",
} or BadResume }

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("resume must be exact, approximate or off")]
pub struct BadResume;

impl Resource {
    pub fn id(&self) -> ResourceId {
        match self {
            Self::Region(region) => ResourceId::Region(region.name.clone()),
            Self::Zone(zone) => ResourceId::Zone(zone.region.clone(), zone.name.clone()),
            Self::Node(node) => ResourceId::Node(node.key.clone()),
            Self::Policy(policy) => ResourceId::Policy(policy.name.clone()),
            Self::Tenant(tenant) => ResourceId::Tenant(tenant.name.clone()),
            Self::Key(key) => ResourceId::Key(key.id),
            Self::Model(model) => ResourceId::Model(model.name.clone()),
            Self::Version(version) => ResourceId::Version(version.version),
            Self::Deployment(deployment) => ResourceId::Deployment(deployment.model.clone()),
            Self::Drain(drain) => ResourceId::Drain(drain.scope.clone()),
            Self::Pool(pool) => ResourceId::Pool(pool.key.clone()),
            Self::Split(split) => ResourceId::Split(split.model.clone()),
            Self::Rollout(rollout) => ResourceId::Rollout(rollout.model.clone()),
            Self::Freeze(_) => ResourceId::Freeze,
            Self::Domain(domain) => ResourceId::Domain(domain.name.clone()),
            Self::Frontend(frontend) => ResourceId::Frontend(frontend.host.clone()),
            Self::DnsKey(key) => ResourceId::DnsKey(key.domain.clone(), key.tag),
            Self::Certificate(certificate) => ResourceId::Certificate(certificate.name.clone()),
            Self::Acme(state) => ResourceId::Acme(state.domain.clone()),
            Self::Guard(guard) => ResourceId::Guard(guard.name.clone()),
            Self::Issuer(issuer) => ResourceId::Issuer(issuer.name.clone()),
            Self::Tool(tool) => ResourceId::Tool(tool.name.clone()),
            Self::FormerStore(store) => ResourceId::FormerStore(store.region.clone(), store.replaced.0),
            Self::Erasure(erasure) => ResourceId::Erasure(erasure.name.clone().into()),
            Self::Adoption(adoption) => ResourceId::Adoption(adoption.owner.clone()),
            Self::GpuJob(job) => ResourceId::GpuJob(job.name.clone()),
        }
    }

    pub fn kind(&self) -> Kind {
        match self {
            Self::Region(_) => Kind::Region,
            Self::Zone(_) => Kind::Zone,
            Self::Node(_) => Kind::Node,
            Self::Policy(_) => Kind::Policy,
            Self::Tenant(_) => Kind::Tenant,
            Self::Key(_) => Kind::Key,
            Self::Model(_) => Kind::Model,
            Self::Version(_) => Kind::Version,
            Self::Deployment(_) => Kind::Deployment,
            Self::Drain(_) => Kind::Drain,
            Self::Pool(_) => Kind::Pool,
            Self::Split(_) => Kind::Split,
            Self::Rollout(_) => Kind::Rollout,
            Self::Freeze(_) => Kind::Freeze,
            Self::Domain(_) => Kind::Domain,
            Self::Frontend(_) => Kind::Frontend,
            Self::DnsKey(_) => Kind::DnsKey,
            Self::Certificate(_) => Kind::Certificate,
            Self::Acme(_) => Kind::Acme,
            Self::Guard(_) => Kind::Guard,
            Self::Issuer(_) => Kind::Issuer,
            Self::Tool(_) => Kind::Tool,
            Self::FormerStore(_) => Kind::FormerStore,
            Self::Erasure(_) => Kind::Erasure,
            Self::Adoption(_) => Kind::Adoption,
            Self::GpuJob(_) => Kind::GpuJob,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_resources_are_small() {
        // An `Arc` adds two counts, which makes 128 bytes: a size class of allocators.
        assert!(size_of::<Stored>() <= 112, "{}", size_of::<Stored>());
    }
}
