//! The replicas that the planner has decided on. They are in the intent, so that agents and edges keep to them without a
//! control plane, and the next leader continues where the last one stopped.

use super::deployment::{Deployment, EngineSettings, Needs};
use super::hosted::{Hosted, Launch, Supervision};
use super::node::{Location, OpenAiServer};
use super::prefill::{Prefill, Role};
use super::resource_id::{NodeKey, PoolKey};
use super::scaler::Scaler;
use super::{Dialect, Rare, TargetFit, Version, is_default};
use crate::{BaseUrl, Engine, HardwareName, ModelName, ModelVersion, NodeName, TenantName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The replicas of a scaled model in one region, on one kind of hardware. Only the planner writes it. It refers to
/// nothing, so that it never keeps an operator from removing a node or a model.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Pool {
    #[serde(rename = "pool")]
    pub key: PoolKey,
    /// The version that it is for. Absent while the model has no other pools: the deployed one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<ModelVersion>,
    /// That of its placement.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hardware: Option<HardwareName>,
    /// The track of its version, if its key has another number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version_track: Option<u8>,
    /// Absent: the region's agents.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scaler: Option<Scaler>,
    /// The number of replicas that the scaler is asked for. Absent until the planner has seen those that it has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wanted: Option<u32>,
    /// The tenants of its placement, so that it stays reserved while it outlives that.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tenants: Vec<TenantName>,
    /// No replica can be added now, so edges let no request wait for one.
    #[serde(default)]
    pub is_blocked: bool,
    #[serde(default)]
    pub learned: Learned,
    /// More than one while replicas are being replaced.
    #[serde(default)]
    pub specs: Vec<ReplicaSpec>,
    #[serde(default)]
    pub replicas: Vec<Replica>,
    /// The slots of each replica that are kept for reservations.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub reserved_slots: BTreeMap<NodeName, u32>,
}

/// What the planner has measured, for edges and for the next leader.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Learned {
    /// How long a replica takes to start.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start_ms: Option<u32>,
    /// How long a request holds a slot.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_ms: Option<u32>,
    /// How many requests a replica runs before others have to wait.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slots: Option<u32>,
    /// Only if its deployment has targets.
    #[serde(skip_serializing_if = "is_default")]
    pub targets: TargetFit,
}

/// Everything that a replica is started with. It never changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReplicaSpec {
    /// Unique in its pool.
    pub id: u32,
    pub version: ModelVersion,
    /// The directory that a node must have. Empty if nodes fetch the files, or `engine.args` name them.
    pub source: String,
    pub engine: EngineSettings,
    pub needs: Needs,
    /// Absent unless its deployment has prefill replicas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<Role>,
}

/// One engine, or a group of processes that serves as one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Replica {
    /// Edges know a stock engine as a node of this name.
    pub name: NodeName,
    pub state: ReplicaState,
    /// The `id` of one of the pool's `specs`.
    pub spec: u32,
    /// The agents that run it. The first gets the requests. Empty if no agent does.
    #[serde(default)]
    pub nodes: Vec<NodeName>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub external: Option<External>,
    /// The replicas of other models that have given way to it. It starts when they have drained.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gpus_from: Vec<GpuSource>,
}

/// A replica that has given its GPUs to another model.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GpuSource {
    pub model: ModelName,
    pub replica: NodeName,
}

/// A replica as its scaler knows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct External {
    /// The name of a pod or a node, or the id of an instance.
    pub id: String,
    /// The URL of a pod that has an address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<BaseUrl>,
}

/// What a replica is to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum ReplicaState {
    /// Start, and serve.
    Active,
    /// Start, to fetch its weights before it goes on standby.
    Warming,
    /// Stop or sleep, until an edge wakes it.
    Standby,
    /// Finish its requests, and take no new ones.
    Draining,
    /// It has drained, and its scaler is to remove it.
    Stopping,
}

crate::text_enum! { ReplicaState {
    Active: "active",
    Warming: "warming",
    Standby: "standby",
    Draining: "draining",
    Stopping: "stopping",
} or BadReplicaState }

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("not a state of a replica")]
pub struct BadReplicaState;

impl Pool {
    pub fn new(key: PoolKey, scaler: Option<Scaler>) -> Self {
        let (tenants, learned, specs, replicas) = Default::default();
        Self {
            key,
            version: None,
            hardware: None,
            version_track: None,
            scaler,
            wanted: None,
            tenants,
            is_blocked: false,
            reserved_slots: BTreeMap::new(),
            learned,
            specs,
            replicas,
        }
    }

    /// The track that it shares with the pools of the same version and role on other hardware.
    pub fn track(&self) -> u8 {
        self.version_track.unwrap_or(self.key.track)
    }

    pub fn spec(&self, replica: &Replica) -> Option<&ReplicaSpec> {
        self.specs.iter().find(|spec| spec.id == replica.spec)
    }

    pub fn node(&self, name: &NodeName) -> NodeKey {
        NodeKey { region: self.key.region.clone(), node: name.clone() }
    }

    /// Its replica of this name, if edges tell that from others. They reach the built-in engine as its agent.
    pub fn replica_named(&self, key: &NodeKey) -> Option<&Replica> {
        let replica = self.replicas.iter().find(|replica| replica.name == key.node)?;
        let is_pod = matches!(self.scaler, Some(Scaler::Kubernetes(_)));
        (self.key.region == key.region && (is_pod || self.server(replica).is_some())).then_some(replica)
    }

    /// A replica as the server that edges send requests to. `None` for the built-in engine, which is reached as its
    /// agent, for a pod without an address, and for a node that an operator has added.
    pub fn server(&self, replica: &Replica) -> Option<OpenAiServer> {
        let (spec, model) = (self.spec(replica)?, &self.key.model);
        let location = match replica.nodes.first() {
            Some(agent) => {
                let supervision = Supervision::Launch(spec.launch(model)?);
                Location::Hosted(Arc::new(Hosted { agent: agent.clone(), supervision }))
            }
            None => Location::Url(replica.external.as_ref()?.url.clone()?),
        };
        let (served_as, secret) = match &self.scaler {
            Some(Scaler::Kubernetes(pods)) => (pods.served_as.clone(), pods.secret.clone()),
            _ => (spec.engine.flag(spec.engine.name_flags()).and_then(|name| name.parse().ok()), None),
        };
        Some(OpenAiServer {
            location,
            models: vec![model.clone()],
            served_as: Rare::from(BTreeMap::from_iter(served_as.map(|name| (model.clone(), name)))),
            slots: spec.engine.slots,
            secret,
            key: None,
            dialect: Dialect::Auto,
            quirks: Vec::new(),
            version: Some(spec.version),
            role: spec.role,
            from_tokens: None,
            bootstrap_port: spec.bootstrap_port(&replica.name),
        })
    }
}

impl ReplicaSpec {
    /// `version` is that of the deployment.
    pub fn new(id: u32, deployment: &Deployment, version: Option<&Version>) -> Self {
        let Deployment { engine, needs, .. } = deployment;
        let is_read =
            |it: &&Version| it.origin.is_none() && (engine.kind.stock().is_none() || it.engine.is_some());
        let source = version.filter(is_read).map(|version| version.source.clone()).unwrap_or_default();
        Self {
            id,
            version: deployment.served_version(),
            source,
            engine: engine.clone(),
            needs: needs.clone(),
            role: deployment.prefill.as_ref().map(|_| Role::Decode),
        }
    }

    /// Only for a prefill replica of SGLang.
    pub fn bootstrap_port(&self, replica: &NodeName) -> Option<u16> {
        let has_one = self.role == Some(Role::Prefill) && self.engine.kind.stock() == Some(Engine::Sglang);
        has_one.then(|| Prefill::bootstrap_port(replica))
    }

    /// The paths that a node must have.
    pub fn files(&self) -> impl Iterator<Item = &str> {
        let model = self.source.strip_prefix("file://").or(self.engine.model_path());
        model.into_iter().chain(self.needs.files.iter().map(String::as_str))
    }

    /// How an agent starts it; `None` for the built-in engine.
    pub fn launch(&self, model: &ModelName) -> Option<Launch> {
        let settings = &self.engine;
        let mut launch = Launch {
            engine: settings.kind.stock()?,
            args: settings.args.clone(),
            env: settings.env.clone(),
            start_seconds: settings.start_seconds(),
            hang_seconds: settings.hang_seconds.unwrap_or(Launch::HANG_SECONDS),
        };
        if settings.flag(settings.name_flags()).is_none() {
            launch.args.extend([settings.name_flags()[0].to_owned(), model.to_string()]);
        }
        let role = self.role.and_then(|role| role.flag(launch.engine));
        if let Some(flag) = role.filter(|[name, _]| settings.flag(&[name]).is_none()) {
            launch.args.extend(flag.map(str::to_owned));
        }
        if settings.sleep
            && let Some((flag, variable)) = launch.engine.demands().sleep
        {
            launch.args.push(flag.to_owned());
            // It also opens dangerous paths, but the engine listens on loopback and its agent passes none of them on.
            launch.env.insert(variable.to_owned(), "1".to_owned());
        }
        Some(launch)
    }
}

impl ReplicaState {
    pub fn is_leaving(self) -> bool {
        matches!(self, Self::Draining | Self::Stopping)
    }
}
