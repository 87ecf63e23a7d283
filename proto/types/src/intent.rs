//! The resources that operators configure. The control plane replicates them and sends them to edges and agents.
//!
//! | Module | Content |
//! |---|---|
//! | [`resource`], [`node`], [`hosted`], [`dialect`] | the kinds of resources and their fields |
//! | [`deployment`], [`scaling`], [`scaler`] | what runs a model, how many replicas, and who starts them |
//! | [`version`], [`rollout`], [`split`] | the versions of a model, and which traffic each gets |
//! | [`prefill`] | servers that compute prompts for others |
//! | [`adapter`] | a tenant's LoRA adapter |
//! | [`hardware`] | the kinds of hardware of a deployment |
//! | [`schedule`] | a deployment's `min` by the clock |
//! | [`reservation`] | the capacity that it keeps for a tenant |
//! | [`targets`] | the latency that a deployment promises |
//! | [`pool`] | the replicas that the planner has decided on |
//! | [`domain`], [`dns_record`], [`domain_keys`] | the global name, its zone, and its keys and certificates |
//! | [`guard`], [`guard_rule`] | what checks prompts and responses |
//! | [`issuer`] | whose tokens stand for API keys |
//! | [`tool`] | the MCP servers that edges call for models |
//! | [`transcripts`] | the chats that are kept of a tenant |
//! | [`gpu_job`] | programs that run on idle GPUs |
//! | [`storage`] | former stores, and the orders to erase or adopt what tenants have stored |
//! | [`resource_id`] | how a resource is named, for example `tenant/acme` |
//! | [`kind_rules`], [`ties`] | the row of each kind, and how a resource is tied to others |
//! | [`limits`], [`treatment`] | limits, and the choices of a policy |
//! | [`policy_field`] | the row of each field of a policy |
//! | [`since`], [`older_edges`] | the cluster version that each field needs, and what is done about older edges |
//! | [`rare`], [`expiry`] | memory-saving forms of the fields of tenants and keys |
//! | [`write`] | changes, and why they are rejected |
//! | [`removal`] | what the control plane remembers of removed resources |
//! | [`revision`], [`restore`] | versions of the whole configuration, and how they go on after a restore |

pub mod adapter;
pub mod deployment;
pub mod dialect;
pub mod dns_record;
pub mod domain;
pub mod domain_keys;
pub mod expiry;
pub mod gpu_job;
pub mod guard;
pub mod guard_rule;
pub mod hardware;
pub mod hosted;
pub mod issuer;
pub mod key;
pub mod kind_rules;
pub mod limits;
pub mod node;
pub mod older_edges;
pub mod policy_field;
mod policy_form;
pub mod pool;
pub mod prefill;
pub mod rare;
pub mod removal;
pub mod reservation;
pub mod resource;
pub mod resource_id;
pub mod restore;
pub mod revision;
pub mod rollout;
pub mod scaler;
pub mod scaling;
pub mod schedule;
pub mod since;
pub mod split;
pub mod storage;
pub mod targets;
pub mod ties;
pub mod tool;
pub mod transcripts;
pub mod treatment;
pub mod version;
pub mod write;

pub use adapter::Adapter;
pub use deployment::{Deployment, EngineKind, EngineSettings, Needs, Placement};
pub use dialect::Dialect;
pub use dns_record::{DnsRecord, RecordKind, RecordValue};
pub use domain::{Acme, Challenge, Domain, Frontend};
pub use domain_keys::{AcmeState, Certificate, DnsKey, Proof};
pub use expiry::Expiry;
pub use gpu_job::{GpuJob, JobBase, JobEnd, JobOutcome, Placeholder};
pub use guard::{Guard, GuardMode, OnFailure, Speaks, Threshold, UnreadableKind};
pub use guard_rule::{GuardRule, ReadyRule, RuleAction, TextRole};
pub use hardware::{Hardware, HardwareNeeds};
pub use hosted::{Hosted, Launch, Supervision};
pub use issuer::{Issuer, Rule, RuleName};
pub use key::{Key, KeyExtras, Rotation};
pub use kind_rules::{Comeback, IntentFollower, KindRules, KindSecret, KindWriter};
pub use limits::{BadLimit, ExtraBudget, Limit, Limits};
pub use node::{Agent, Location, Node, NodeKind, OpenAiServer};
pub use older_edges::{EdgePrecaution, EdgeRequirement};
pub use policy_field::{FieldRight, FieldWriter, PolicyField, PolicyFieldRules};
pub use pool::{External, GpuSource, Learned, Pool, Replica, ReplicaSpec, ReplicaState};
pub use prefill::{Prefill, Role};
pub use rare::Rare;
pub use removal::Removal;
pub use reservation::Reservation;
pub use resource::{
    Drain, Freeze, Model, Policy, Region, Resource, Resume, SearchModels, Stored, Tenant, Zone,
};
pub use resource_id::{BadResourceId, DrainScope, Kind, NodeKey, PoolKey, ResourceId};
pub use restore::Restore;
pub use revision::{Incarnation, Position, Revision};
pub use rollout::{Evaluation, Finding, Golden, Milestone, Rollout, RolloutSettings, RolloutState};
pub use scaler::Scaler;
pub use scaling::{Fixed, Scaling, Weights};
pub use schedule::{ScheduledMin, TimeOfDay, Weekday};
pub use split::{Share, Split, Traffic};
pub use storage::{Adoption, Erasure, ErasureKey, ErasureScope, FormerStore, Person, StorageOrders};
pub use targets::{TargetFit, Targets};
pub use tool::{Serves, Tool};
pub use transcripts::{ExportName, Transcripts};
pub use treatment::{BadNearLimit, BadOnStale, EnginePriority, NearAction, NearLimit, OnStale, PromptCache};
pub use version::{ModelFile, Version, VersionEngine, VersionSettings};
pub use write::{
    CHANGES_MAX, Change, ClientId, Event, Expect, Fault, Operation, Reason, Write, is_large_loss,
};

pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
