//! Reads from the intent what this node should run. Pure.

pub(crate) mod assignment;

use assignment::Assignment;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use types::intent::{
    self, Deployment, EngineSettings, GpuJob, NodeKey, NodeKind, OpenAiServer, ReplicaState, Resource,
    Supervision, Traffic, Version, VersionSettings,
};
use types::{ModelName, ModelVersion, NodeName, RegionName};
use weights::Catalog;

/// The settings of a replica.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ReplicaSpec {
    pub version: ModelVersion,
    /// Empty if its files are only in the cache.
    pub model_dir: PathBuf,
    /// The name of the model in responses.
    pub served_name: ModelName,
    pub slots: u32,
    pub threads: u32,
    pub kv_tokens: Option<u64>,
    pub step_time: Duration,
    /// Only tells a replica from those before `rhumb deployment restart`. Agents of earlier releases hand none over.
    #[serde(default)]
    pub restarts: u32,
    /// Those of its version.
    #[serde(default)]
    pub settings: VersionSettings,
}

/// What the intent wants on one node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Desired {
    /// Whether the intent names this node. If not, nothing runs on it, whatever is deployed in its region.
    pub is_known: bool,
    /// One for each model, and more during a rollout or a split, or while the planner replaces its replicas. The
    /// deployed versions come first, so that they get ports first.
    pub replicas: Vec<ReplicaSet>,
    /// The stock engines that this node hosts, by the names of their own nodes.
    pub servers: BTreeMap<NodeName, Supervision>,
    /// The replicas that the planner has put here. [`crate::pools`] runs them.
    pub planned: BTreeMap<NodeName, Assignment>,
    /// The paths that the planner would need here for the deployments of this region.
    pub files: BTreeSet<String>,
    /// How long the replicas of each scaled model may drain.
    pub drains: BTreeMap<ModelName, Duration>,
    /// The deployments that have replicas in this region, or may get some.
    pub deployments: Vec<Deployment>,
    /// The jobs of this region that have not ended, on any of its nodes.
    pub jobs: Vec<GpuJob>,
    pub catalog: Arc<Catalog>,
}

/// Replicas with the same settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaSet {
    pub spec: ReplicaSpec,
    pub count: u16,
}

/// Why this node cannot run what the intent says. It keeps to the previous intent.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadIntent {
    #[error("deployment/{model}: version/{version} does not exist")]
    NoVersion { model: ModelName, version: ModelVersion },
    #[error("version/{version}: source: {found:?} must be file:// and an absolute path")]
    Source { version: ModelVersion, found: String },
    #[error("deployment/{model}: engine: slots and threads must be at least 1")]
    Engine { model: ModelName },
}

/// Reads what a node should run from the resources of its region.
pub fn desired<'a>(
    resources: impl Iterator<Item = &'a Resource>,
    node: &NodeKey,
) -> Result<Desired, BadIntent> {
    let mut is_known = false;
    let mut servers = BTreeMap::new();
    let mut versions: BTreeMap<ModelVersion, &Version> = BTreeMap::new();
    let mut deployments: BTreeMap<&ModelName, &Deployment> = BTreeMap::new();
    let (mut pools, mut agents) = (Vec::new(), BTreeMap::new());
    let mut traffic: BTreeMap<&ModelName, Traffic<'_>> = BTreeMap::new();
    let mut jobs = Vec::new();
    for resource in resources {
        match resource {
            Resource::Rollout(rollout) => traffic.entry(&rollout.model).or_default().rollout = Some(rollout),
            Resource::Split(split) => traffic.entry(&split.model).or_default().split = Some(split),
            Resource::Pool(pool) if pool.key.region == node.region => pools.push(pool),
            Resource::Node(known) if known.host().as_ref() == Some(node) => {
                let hosted = known.server().and_then(OpenAiServer::hosted);
                servers.extend(hosted.map(|hosted| (known.key.node.clone(), hosted.supervision.clone())));
            }
            Resource::Node(known) => {
                is_known |= known.key == *node;
                if let NodeKind::Agent(agent) = &known.kind
                    && known.key.region == node.region
                {
                    agents.insert(known.key.node.clone(), agent.clone());
                }
            }
            Resource::Version(version) => {
                versions.insert(version.version, version);
            }
            Resource::Deployment(deployment) => {
                deployments.insert(&deployment.model, deployment);
            }
            Resource::GpuJob(job) if *job.region() == node.region && job.end.is_none() => jobs.push(&**job),
            _ => {}
        }
    }
    let mut desired = Desired { is_known, servers, ..Desired::default() };
    for deployment in deployments.values().filter(|_| is_known) {
        let (model, version) = (&deployment.model, deployment.served_version());
        let count = deployment.placement(&node.region).map_or(0, |placement| placement.replicas_per_node);
        if count > 0 {
            let version =
                versions.get(&version).ok_or(BadIntent::NoVersion { model: model.clone(), version })?;
            desired
                .replicas
                .push(ReplicaSet { spec: ReplicaSpec::new(model, version, &deployment.engine)?, count });
        }
        if deployment.regions().any(|region| *region == node.region) {
            desired.deployments.push(Deployment::clone(deployment));
        }
        if let Some(scaling) = deployment.scaling {
            desired.drains.insert(model.clone(), Duration::from_secs(scaling.drain_seconds.into()));
            desired.files.extend(files(deployment, versions.get(&version).copied()));
            // The planner starts the versions of a rollout or a split too only where their files are reported.
            let others = traffic.get(model).map(|it| it.others(version)).unwrap_or_default();
            for other in others.iter().filter_map(|other| versions.get(other)) {
                desired.files.extend(files(&deployment.with_version(other), Some(other)));
            }
        }
    }
    for (model, traffic) in traffic.into_iter().filter(|_| is_known) {
        let Some(deployment) = deployments.get(model) else { continue };
        desired.replicas.extend(others(deployment, traffic, &versions, &node.region));
    }
    let mut placed: BTreeSet<_> = desired.replicas.iter().map(|set| set.spec.version).collect();
    let sources = pools.iter().flat_map(|pool| &pool.replicas).flat_map(|replica| &replica.gpus_from);
    let giving_way = BTreeSet::from_iter(sources.map(|source| &source.replica));
    for pool in pools.iter().filter(|_| is_known) {
        for replica in &pool.replicas {
            let Some(work) = assignment::work(pool, replica, &node.node, &agents, &versions) else {
                continue;
            };
            placed.extend(pool.spec(replica).map(|spec| spec.version));
            desired.planned.insert(
                replica.name.clone(),
                Assignment {
                    state: replica.state,
                    gives_way: giving_way.contains(&replica.name),
                    is_heir: !replica.gpus_from.is_empty(),
                    work,
                },
            );
        }
    }
    for job in jobs.into_iter().filter(|_| is_known) {
        let base = job.base.as_ref().and_then(|base| versions.get(&base.version));
        desired.files.extend(base.and_then(|base| base.source.strip_prefix(FILE)).map(str::to_owned));
        desired.files.extend(job.needs.files.iter().cloned());
        desired.jobs.push(job.clone());
    }
    let is_prefetched =
        |it: &&&Version| is_known && it.origin.is_some() && it.prefetch.contains(&node.region);
    let prefetched = versions.values().filter(is_prefetched).map(|version| version.version).collect();
    let versions =
        versions.into_iter().map(|(digest, version)| (digest, Arc::new(version.clone()))).collect();
    // They can fetch files from the others, but nobody from them.
    agents.retain(|_, agent| !agent.dials_out);
    Ok(Desired { catalog: Arc::new(Catalog { versions, agents, placed, prefetched }), ..desired })
}

/// The paths that the replicas of a deployment need, on any of its kinds of hardware.
fn files(deployment: &Deployment, version: Option<&Version>) -> Vec<String> {
    let specs = deployment
        .hardware_names()
        .map(|kind| intent::ReplicaSpec::new(0, &deployment.on_hardware(kind), version));
    specs.flat_map(|spec| Vec::from_iter(spec.files().map(str::to_owned))).collect()
}

/// The replicas of other versions than the deployed one, in proportion to their traffic. A version that the built-in
/// engine cannot run gets none, and must not keep the node from following the rest of the intent.
fn others(
    deployment: &Deployment,
    traffic: Traffic<'_>,
    versions: &BTreeMap<ModelVersion, &Version>,
    region: &RegionName,
) -> Vec<ReplicaSet> {
    let per_node = deployment.placement(region).map_or(0, |placement| placement.replicas_per_node);
    let set = |version: ModelVersion| {
        let count = (u32::from(per_node) * u32::from(traffic.reserve(version, region))).div_ceil(100);
        let count = u16::try_from(count).ok().filter(|count| *count > 0)?;
        let version = versions.get(&version).filter(|it| it.engine.is_none())?;
        let spec = ReplicaSpec::new(&deployment.model, version, &deployment.engine).ok()?;
        Some(ReplicaSet { spec, count })
    };
    traffic.others(deployment.served_version()).into_iter().filter_map(set).collect()
}

impl ReplicaSpec {
    pub(crate) fn new(
        model: &ModelName,
        Version { version, source, origin, settings, .. }: &Version,
        engine: &EngineSettings,
    ) -> Result<Self, BadIntent> {
        let path = source.strip_prefix(FILE).filter(|path| path.starts_with('/'));
        let (version, path) = (*version, path.or(origin.as_ref().map(|_| "")));
        let model_dir = path.ok_or_else(|| BadIntent::Source { version, found: source.clone() })?.into();
        if engine.slots == 0 || engine.threads == 0 {
            return Err(BadIntent::Engine { model: model.clone() });
        }
        Ok(Self {
            version,
            model_dir,
            served_name: model.clone(),
            slots: engine.slots,
            threads: engine.threads,
            kv_tokens: engine.kv_tokens,
            step_time: Duration::from_millis(engine.step_time_ms),
            restarts: engine.restarts,
            settings: settings.clone(),
        })
    }
}

impl Desired {
    pub fn replica_count(&self) -> u32 {
        self.replicas.iter().map(|set| u32::from(set.count)).sum()
    }

    /// Whether nothing is to run here now.
    pub(crate) fn is_idle(&self) -> bool {
        let rests = |it: &Assignment| !matches!(it.state, ReplicaState::Active | ReplicaState::Warming);
        self.replicas.is_empty() && self.servers.is_empty() && self.planned.values().all(rests)
    }

    /// Adds one replica.
    pub(crate) fn add(&mut self, spec: &ReplicaSpec) {
        match self.replicas.iter_mut().find(|set| set.spec == *spec) {
            Some(set) => set.count = set.count.saturating_add(1),
            None => self.replicas.push(ReplicaSet { spec: spec.clone(), count: 1 }),
        }
    }
}

/// A directory on the node.
const FILE: &str = "file://";

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use types::intent::{Agent, Node, Placement, Share, Split};

    pub(crate) fn node() -> NodeKey {
        "us-east/n1".parse().unwrap()
    }

    pub(crate) fn resources(region: &str, replicas_per_node: u16, source: &str) -> Vec<Resource> {
        let version = ModelVersion::from_digest([7; 32]);
        let model: ModelName = "tiny".parse().unwrap();
        let placement = Placement::per_node(region.parse().unwrap(), replicas_per_node);
        vec![
            Resource::Node(Box::new(Node {
                key: node(),
                zone: "a".parse().unwrap(),
                kind: NodeKind::Agent(Agent::at("127.0.0.1:7443".parse().unwrap(), "n1".to_owned())),
            })),
            Resource::Version(Box::new(Version::new(version, model.clone(), source.to_owned()))),
            Resource::Deployment(Box::new(Deployment {
                engine: EngineSettings { step_time_ms: 20, ..EngineSettings::default() },
                ..Deployment::new(model, version, vec![placement])
            })),
        ]
    }

    #[test]
    fn a_deployment_of_this_region_is_read() {
        let desired = super::desired(resources("us-east", 2, "file:///models/tiny").iter(), &node()).unwrap();
        let [set] = &desired.replicas[..] else { panic!("{desired:?}") };
        assert_eq!((set.count, set.spec.slots), (2, 8));
        assert_eq!(set.spec.model_dir, PathBuf::from("/models/tiny"));
        assert_eq!(set.spec.served_name.as_str(), "tiny");
        assert_eq!(set.spec.step_time, Duration::from_millis(20));
    }

    #[test]
    fn the_files_of_other_versions_are_looked_for_under_autoscaling() {
        let (model, new): (ModelName, _) = ("tiny".parse().unwrap(), ModelVersion::from_digest([8; 32]));
        let mut resources = resources("us-east", 0, "file:///old");
        let Resource::Deployment(deployment) = &mut resources[2] else { panic!() };
        deployment.scaling = Some(intent::Scaling::up_to(2));
        resources.push(Resource::Version(Box::new(Version::new(new, model.clone(), "file:///new".into()))));
        let files =
            |resources: &[Resource]| Vec::from_iter(super::desired(resources.iter(), &node()).unwrap().files);
        assert_eq!(files(&resources), ["/old"]);
        let split = Split { shares: vec![Share { version: new, percent: 5 }], ..Split::new(model) };
        resources.push(Resource::Split(split.into()));
        assert_eq!(files(&resources), ["/new", "/old"]);
    }

    #[test]
    fn other_regions_and_unknown_nodes_get_no_replicas() {
        let of = |resources: &[Resource]| super::desired(resources.iter(), &node()).unwrap();
        assert_eq!(of(&resources("eu-west", 2, "file:///m")).replica_count(), 0);
        assert_eq!(of(&resources("us-east", 0, "file:///m")).replica_count(), 0);
        let unknown = of(&resources("us-east", 2, "file:///m")[1..]);
        assert_eq!((unknown.is_known, unknown.replica_count()), (false, 0));
    }

    #[test]
    fn a_bad_intent_is_refused_with_its_reason() {
        let refused = |resources: &[Resource]| super::desired(resources.iter(), &node()).unwrap_err();
        let mut complete = resources("us-east", 2, "s3://models/tiny");
        assert!(refused(&complete).to_string().contains("s3://models/tiny"));
        assert!(matches!(refused(&resources("us-east", 2, "file://tiny")), BadIntent::Source { .. }));
        complete.remove(1);
        assert!(matches!(refused(&complete), BadIntent::NoVersion { .. }));
        let mut no_slots = resources("us-east", 2, "file:///m");
        let Resource::Deployment(deployment) = &mut no_slots[2] else { panic!() };
        deployment.engine.slots = 0;
        assert!(matches!(refused(&no_slots), BadIntent::Engine { .. }));
    }
}
