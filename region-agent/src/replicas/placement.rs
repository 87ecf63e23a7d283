//! Plans which replicas to start and which to drain.
//!
//! Pure: [`desired`] reads what this node should run from the intent, and [`plan`] compares it with what runs.
//! [`crate::replicas`] carries out the plan, and makes a new one whenever either has changed.
//!
//! Invariant: a replica that should stay as it is, is not touched. If its settings or its version change, it serves
//! until its successor does, so that the node keeps its capacity. But if the successor's first start fails, the old
//! replica drains: the two may not fit on the node together.

use crate::pools::assignment::{self, Assignment};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use types::intent::{
    self, Deployment, EngineSettings, NodeKey, NodeKind, OpenAiServer, ReplicaState, Resource, Supervision,
    Traffic, Version,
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

/// A replica that is there now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Current {
    pub spec: ReplicaSpec,
    pub progress: Progress,
}

/// How far a replica has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    /// It has not served or failed yet.
    Starting,
    Serving,
    /// It ended or was killed, and has not served since.
    Failing,
    /// It finishes its requests. Its port is free when it has ended.
    Draining,
}

/// Replicas by number.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Plan {
    pub start: BTreeMap<u16, ReplicaSpec>,
    pub drain: Vec<u16>,
    /// No port is free for these.
    pub waiting: Vec<ReplicaSet>,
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
            let spec = intent::ReplicaSpec::new(0, deployment, versions.get(&version).copied());
            desired.files.extend(spec.files().map(str::to_owned));
            // The planner starts the versions of a rollout or a split too only where their files are reported.
            let others = traffic.get(model).map(|it| it.others(version)).unwrap_or_default();
            for other in others.iter().filter_map(|other| versions.get(other)) {
                let spec = intent::ReplicaSpec::new(0, &deployment.with_version(other), Some(other));
                desired.files.extend(spec.files().map(str::to_owned));
            }
        }
    }
    for (model, traffic) in traffic.into_iter().filter(|_| is_known) {
        let Some(deployment) = deployments.get(model) else { continue };
        desired.replicas.extend(others(deployment, traffic, &versions, &node.region));
    }
    let mut placed: BTreeSet<_> = desired.replicas.iter().map(|set| set.spec.version).collect();
    for pool in pools.into_iter().filter(|_| is_known) {
        for replica in &pool.replicas {
            let Some(work) = assignment::work(pool, replica, &node.node, &agents, &versions) else {
                continue;
            };
            placed.extend(pool.spec(replica).map(|spec| spec.version));
            desired.planned.insert(replica.name.clone(), Assignment { state: replica.state, work });
        }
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
        Version { version, source, origin, .. }: &Version,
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

/// Compares what should run with what runs, on a node with this many engine ports.
pub fn plan(desired: &Desired, current: &BTreeMap<u16, Current>, ports: u16) -> Plan {
    let mut plan = Plan::default();
    let mut free = (0..ports).filter(|number| !current.contains_key(number));
    // For each model, the replicas that do not serve yet. As many old replicas serve on until these do.
    let mut bridged: BTreeMap<&ModelName, usize> = BTreeMap::new();
    for ReplicaSet { spec, count } in &desired.replicas {
        let same = numbers(current, |it| it.spec == *spec && it.progress != Progress::Draining);
        let (kept, surplus) = same.split_at(same.len().min(usize::from(*count)));
        // The highest numbers go, so that low numbers are used first.
        plan.drain.extend(surplus);

        let missing = usize::from(*count) - kept.len();
        let started: Vec<u16> = free.by_ref().take(missing).collect();
        let waiting = u16::try_from(missing - started.len()).unwrap_or(u16::MAX);
        if waiting > 0 {
            plan.waiting.push(ReplicaSet { spec: spec.clone(), count: waiting });
        }
        let starting = kept.iter().filter(|number| current[number].progress == Progress::Starting).count();
        *bridged.entry(&spec.served_name).or_default() += starting + started.len();
        plan.start.extend(started.into_iter().map(|number| (number, spec.clone())));
    }
    for (model, bridged) in bridged {
        let is_old = |it: &Current| {
            it.spec.served_name == *model && desired.replicas.iter().all(|set| set.spec != it.spec)
        };
        let serving = numbers(current, |it| is_old(it) && it.progress == Progress::Serving);
        plan.drain.extend(&serving[serving.len().min(bridged)..]);
        let never_served = |progress| matches!(progress, Progress::Starting | Progress::Failing);
        plan.drain.extend(numbers(current, |it| is_old(it) && never_served(it.progress)));
    }
    let is_wanted =
        |it: &Current| desired.replicas.iter().any(|set| set.spec.served_name == it.spec.served_name);
    plan.drain.extend(numbers(current, |it| !is_wanted(it) && it.progress != Progress::Draining));
    plan
}

fn numbers(current: &BTreeMap<u16, Current>, matches: impl Fn(&Current) -> bool) -> Vec<u16> {
    current.iter().filter(|(_, it)| matches(it)).map(|(number, _)| *number).collect()
}

/// A directory on the node.
const FILE: &str = "file://";

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use types::intent::{Agent, EngineSettings, Node, NodeKind, Placement, Share, Split};

    const PORTS: u16 = 4;

    fn spec(model: u8, variant: u8) -> ReplicaSpec {
        ReplicaSpec {
            version: ModelVersion::from_digest([variant; 32]),
            model_dir: format!("/models/{model}-{variant}").into(),
            served_name: format!("m{model}").parse().unwrap(),
            slots: 8,
            threads: 1,
            kv_tokens: None,
            step_time: Duration::ZERO,
        }
    }

    fn want(sets: &[(u8, u8, u16)]) -> Desired {
        let set = |(model, variant, count): &(u8, u8, u16)| ReplicaSet {
            spec: spec(*model, *variant),
            count: *count,
        };
        Desired { is_known: true, replicas: sets.iter().map(set).collect(), ..Desired::default() }
    }

    fn current(ports: &[(u16, u8, u8, Progress)]) -> BTreeMap<u16, Current> {
        let current = |(number, model, variant, progress): &(u16, u8, u8, Progress)| {
            (*number, Current { spec: spec(*model, *variant), progress: *progress })
        };
        ports.iter().map(current).collect()
    }

    /// The numbers to start, the numbers to drain, and how many replicas wait.
    fn planned(desired: &Desired, current: &BTreeMap<u16, Current>) -> (Vec<u16>, Vec<u16>, u16) {
        let mut plan = plan(desired, current, PORTS);
        plan.drain.sort_unstable();
        let waiting = plan.waiting.iter().map(|set| set.count).sum();
        (plan.start.into_keys().collect(), plan.drain, waiting)
    }

    use Progress::{Draining, Failing, Serving, Starting};

    #[test]
    fn an_empty_node_is_filled_from_the_lowest_number() {
        assert_eq!(planned(&want(&[(0, 0, 2)]), &current(&[])), (vec![0, 1], vec![], 0));
        assert_eq!(planned(&want(&[(0, 0, 1), (1, 1, 1)]), &current(&[])), (vec![0, 1], vec![], 0));
    }

    #[test]
    fn fewer_replicas_drain_the_highest_numbers() {
        let three = current(&[(0, 0, 0, Serving), (1, 0, 0, Failing), (3, 0, 0, Serving)]);
        assert_eq!(planned(&want(&[(0, 0, 1)]), &three), (vec![], vec![1, 3], 0));
        assert_eq!(planned(&want(&[]), &three), (vec![], vec![0, 1, 3], 0));
    }

    #[test]
    fn old_replicas_serve_until_new_ones_do() {
        let new = want(&[(0, 1, 2)]);
        let old = current(&[(0, 0, 0, Serving), (1, 0, 0, Serving)]);
        assert_eq!(planned(&new, &old), (vec![2, 3], vec![], 0));
        let mut both =
            current(&[(0, 0, 0, Serving), (1, 0, 0, Serving), (2, 0, 1, Starting), (3, 0, 1, Starting)]);
        assert_eq!(planned(&new, &both), (vec![], vec![], 0));
        both.get_mut(&2).unwrap().progress = Serving;
        assert_eq!(planned(&new, &both), (vec![], vec![1], 0));
        both.get_mut(&1).unwrap().progress = Draining;
        both.get_mut(&3).unwrap().progress = Serving;
        assert_eq!(planned(&new, &both), (vec![], vec![0], 0));
    }

    #[test]
    fn an_old_replica_drains_if_its_successor_cannot_start_beside_it() {
        let failing = current(&[(0, 0, 0, Serving), (1, 0, 1, Failing)]);
        assert_eq!(planned(&want(&[(0, 1, 1)]), &failing), (vec![], vec![0], 0));
    }

    #[test]
    fn without_a_free_port_old_replicas_drain_first_and_new_ones_wait() {
        let full = current(&[(0, 0, 0, Serving), (1, 0, 0, Serving), (2, 0, 0, Serving), (3, 1, 0, Serving)]);
        let new = want(&[(0, 1, 3), (1, 0, 1)]);
        assert_eq!(planned(&new, &full), (vec![], vec![0, 1, 2], 3));
        let mut draining = full;
        (0..3).for_each(|number| draining.get_mut(&number).unwrap().progress = Draining);
        assert_eq!(planned(&new, &draining), (vec![], vec![], 3), "they are not drained twice");
        draining.remove(&1);
        assert_eq!(planned(&new, &draining), (vec![1], vec![], 2));
    }

    #[test]
    fn a_draining_replica_is_replaced_and_not_kept() {
        let draining = current(&[(0, 0, 0, Draining)]);
        assert_eq!(planned(&want(&[(0, 0, 1)]), &draining), (vec![1], vec![], 0));
    }

    fn node() -> NodeKey {
        "us-east/n1".parse().unwrap()
    }

    fn resources(region: &str, replicas_per_node: u16, source: &str) -> Vec<Resource> {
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
    fn other_versions_run_beside_the_deployed_one_and_stay_when_they_are_promoted() {
        let (model, new): (ModelName, _) = ("tiny".parse().unwrap(), ModelVersion::from_digest([8; 32]));
        let mut resources = resources("us-east", 3, "file:///old");
        resources.push(Resource::Version(Box::new(Version::new(new, model.clone(), "file:///new".into()))));
        let of = |resources: &[Resource], percent| {
            let split = Split { shares: vec![Share { version: new, percent }], ..Split::new(model.clone()) };
            super::desired(resources.iter().chain([&Resource::Split(split.into())]), &node()).unwrap()
        };
        let counts = |percent| Vec::from_iter(of(&resources, percent).replicas.iter().map(|set| set.count));
        assert_eq!([0, 5, 34, 100].map(counts), [vec![3], vec![3, 1], vec![3, 2], vec![3, 3]]);

        let started = plan(&of(&resources, 100), &BTreeMap::new(), 6).start;
        let serving = started.into_iter().map(|(number, spec)| (number, Current { spec, progress: Serving }));
        let Resource::Deployment(deployment) = &mut resources[2] else { panic!() };
        deployment.version = Some(new);
        let promoted = plan(&of(&resources, 100), &serving.collect(), 6);
        assert_eq!(promoted, Plan { drain: vec![0, 1, 2], ..Plan::default() });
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
    fn another_version_that_serves_does_not_end_the_old_replicas_early() {
        let running = current(&[(0, 0, 0, Serving), (1, 0, 2, Serving), (2, 0, 1, Starting)]);
        assert_eq!(planned(&want(&[(0, 1, 1), (0, 2, 1)]), &running), (vec![], vec![], 0));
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

    /// What happens to a node between two plans.
    #[derive(Debug, Clone)]
    enum Step {
        Want(Vec<(u8, u8, u16)>),
        Serves(prop::sample::Index),
        Fails(prop::sample::Index),
        /// A draining one is gone.
        Ends(prop::sample::Index),
    }

    fn step() -> impl Strategy<Value = Step> {
        let sets = [prop::option::of((0..3u8, 0..4u16)), prop::option::of((0..3u8, 0..4u16))];
        let want = sets.prop_map(|sets| {
            let set = |(model, set): (usize, Option<(u8, u16)>)| {
                set.map(|(variant, count)| (model as u8, variant, count))
            };
            sets.into_iter().enumerate().filter_map(set).filter(|(_, _, count)| *count > 0).collect()
        });
        prop_oneof![
            2 => want.prop_map(Step::Want),
            3 => any::<prop::sample::Index>().prop_map(Step::Serves),
            1 => any::<prop::sample::Index>().prop_map(Step::Fails),
            3 => any::<prop::sample::Index>().prop_map(Step::Ends),
        ]
    }

    /// Carries out a plan and checks its invariants. Returns whether there was anything to do.
    fn carry_out(current: &mut BTreeMap<u16, Current>, desired: &Desired) -> Result<bool, TestCaseError> {
        let plan = plan(desired, current, PORTS);
        for (number, spec) in &plan.start {
            prop_assert!(*number < PORTS);
            let before = current.insert(*number, Current { spec: spec.clone(), progress: Starting });
            prop_assert!(before.is_none(), "the number was taken");
        }
        for number in &plan.drain {
            let ended = current.get_mut(number).unwrap();
            prop_assert_ne!(ended.progress, Draining, "drained twice");
            // A replica that should run is only drained if enough others with lower numbers run.
            if let Some(set) = desired.replicas.iter().find(|set| set.spec == ended.spec) {
                let spec = set.spec.clone();
                let lower =
                    current.range(..number).filter(|(_, it)| it.spec == spec && it.progress != Draining);
                prop_assert!(lower.count() >= usize::from(set.count), "a wanted replica was drained");
            }
            current.get_mut(number).unwrap().progress = Draining;
        }
        Ok(!plan.start.is_empty() || !plan.drain.is_empty())
    }

    fn is_reached(current: &BTreeMap<u16, Current>, desired: &Desired) -> bool {
        let count = |spec: &ReplicaSpec| current.values().filter(|it| it.spec == *spec).count();
        let total: u32 = desired.replica_count();
        let ports = u32::from(PORTS);
        current.values().all(|it| desired.replicas.iter().any(|set| set.spec == it.spec))
            && current.len() as u32 == total.min(ports)
            && (total > ports
                || desired.replicas.iter().all(|set| count(&set.spec) == usize::from(set.count)))
    }

    proptest! {
        #[test]
        fn the_desired_replicas_are_reached_and_none_of_them_is_restarted(
            steps in prop::collection::vec(step(), 0..60),
            which_fail in any::<u8>(),
        ) {
            let mut desired = Desired::default();
            let mut current = BTreeMap::new();
            let pick = |current: &BTreeMap<u16, Current>, which: prop::sample::Index, is_meant: &dyn Fn(Progress) -> bool| {
                let meant = numbers(current, |it| is_meant(it.progress));
                (!meant.is_empty()).then(|| meant[which.index(meant.len())])
            };
            for step in steps {
                match step {
                    Step::Want(sets) => desired = want(&sets),
                    Step::Serves(which) => if let Some(number) = pick(&current, which, &|it| matches!(it, Starting | Failing)) {
                        current.get_mut(&number).unwrap().progress = Serving;
                    },
                    Step::Fails(which) => if let Some(number) = pick(&current, which, &|it| matches!(it, Starting | Serving)) {
                        current.get_mut(&number).unwrap().progress = Failing;
                    },
                    Step::Ends(which) => if let Some(number) = pick(&current, which, &|it| it == Draining) {
                        current.remove(&number);
                    },
                }
                carry_out(&mut current, &desired)?;
                prop_assert!(!carry_out(&mut current, &desired)?, "a plan that was carried out leaves nothing to do");
            }
            // The intent no longer changes, and every start succeeds or fails.
            let mut rounds = 0;
            loop {
                current.retain(|_, it| it.progress != Draining);
                for (number, it) in &mut current {
                    if it.progress == Starting {
                        it.progress = if which_fail & (1 << number) == 0 { Serving } else { Failing };
                    }
                }
                if !carry_out(&mut current, &desired)? && current.values().all(|it| matches!(it.progress, Serving | Failing)) {
                    break;
                }
                rounds += 1;
                prop_assert!(rounds < 20, "{:?} does not become {:?}", current, desired);
            }
            prop_assert!(is_reached(&current, &desired), "{:?} is not {:?}", current, desired);
        }
    }
}
