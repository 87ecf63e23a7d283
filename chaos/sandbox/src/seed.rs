//! The resources that a sandbox writes to its cluster: all of them at the first start, later only what must change.
//! What operators changed or removed stays that way.

pub mod domain;
pub mod guard;
mod model;
pub mod search;
pub mod tools;

use crate::layout::{Host, Layout, Role};
use crate::served_model::{Served, ServedModel};
use crate::task::Offer;
use operator::Resources;
use operator::resources::{all, find};
use std::collections::BTreeMap;
use types::intent::{
    Agent, Change, Deployment, DrainScope, Expect, Key, Kind, Model, Node, NodeKey, NodeKind, Operation,
    Region, Resource, ResourceId, Stored, Tenant, Zone,
};
use types::{ApiKey, RegionName, TenantName, places};

/// What this start needs.
#[derive(Debug, Clone)]
pub struct Seed {
    pub regions: Vec<(Region, Zone, Node)>,
    pub key: Key,
    /// The API key was generated just now. An older key that the cluster does not know was revoked.
    pub key_is_new: bool,
    pub served: Served,
    /// None = no change.
    pub step_time_ms: Option<u64>,
    /// None if no MCP server runs.
    pub tools: Option<tools::Tools>,
}

/// Changes in one write.
pub type Batch = Vec<Change>;

/// What the processes must reach to be ready.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Goal {
    /// Number of replicas that each region should have.
    pub replicas: BTreeMap<RegionName, usize>,
    /// The models that edges must serve to the sandbox's own key. It lacks those of which it is known that they cannot.
    pub asked: Vec<Offer>,
    /// A client error is as good as a response.
    pub may_reject: bool,
}

impl Seed {
    pub fn new(
        layout: &Layout,
        cluster: &str,
        (key, key_is_new): (&ApiKey, bool),
        served: Served,
        step_time_ms: Option<u64>,
    ) -> Self {
        let region = |host: Host| {
            let node = Node {
                key: NodeKey { region: host.region.clone(), node: host.node() },
                zone: host.zone(),
                kind: NodeKind::Agent(Agent::at(
                    host.agent_ingress(),
                    host.name(Role::RegionAgent, cluster).host_name(),
                )),
            };
            let zone = Zone { region: host.region.clone(), name: host.zone() };
            (Region::at(host.region.clone(), places::locate(&host.region)), zone, node)
        };
        Self {
            regions: layout.hosts().map(region).collect(),
            key: Key::new(key, tenant()),
            key_is_new,
            served,
            step_time_ms,
            tools: None,
        }
    }

    /// The writes to make, in order; none if nothing must change.
    pub fn plan(&self, current: &Resources) -> Vec<Batch> {
        let is_founded = current.keys().any(|id| id.kind() == Kind::Region);
        if !is_founded {
            return vec![self.everything()];
        }
        let (mut first, mut second) = (Batch::new(), Batch::new());
        let new_regions = self.regions_that_differ(current, &mut first);
        self.nodes_that_left(current, &mut first);
        self.key_if_new(current, &mut first);
        self.retire_models(current, &mut first);
        for model in &self.served.models {
            self.model_that_differs(model, current, &new_regions, &mut first, &mut second);
        }
        if let Some(mut tenant) = find::<Tenant>(current, &ResourceId::Tenant(tenant())).cloned() {
            self.guard_that_differs(current, &mut tenant, &mut second);
            self.tools_that_differ(current, &mut tenant, &mut second);
            self.search_that_differs(current, &mut tenant, &mut second);
            replace(current, &mut second, Resource::Tenant(tenant));
        }
        [first, second].into_iter().filter(|batch| !batch.is_empty()).collect()
    }

    fn everything(&self) -> Batch {
        let mut resources = Vec::new();
        for (region, zone, node) in &self.regions {
            resources.push(Resource::Region(region.clone()));
            resources.push(Resource::Zone(zone.clone()));
            resources.push(Resource::Node(Box::new(node.clone())));
        }
        let mut tenant = Tenant::named(tenant());
        resources.extend(self.requested_guard(&mut tenant));
        resources
            .extend(self.requested_tools(&mut tenant).into_iter().map(|tool| Resource::Tool(tool.into())));
        resources.extend(self.requested_search(&Resources::new(), &mut tenant));
        resources.extend([Resource::Tenant(tenant), Resource::Key(self.key.clone())]);
        for model in &self.served.models {
            resources.extend([
                Resource::Model(Model::named(model.name().clone()).into()),
                Resource::Version(Box::new(model.version.clone())),
                Resource::Deployment(Box::new(self.deployment(model))),
            ]);
        }
        // A cluster without regions starts over, also with what its operator removed.
        resources.into_iter().map(|resource| put(resource, Expect::AbsentOrRemoved)).collect()
    }

    fn regions_that_differ(&self, current: &Resources, batch: &mut Batch) -> Vec<RegionName> {
        let mut new = Vec::new();
        for (region, zone, node) in &self.regions {
            if add(current, batch, Resource::Region(region.clone())) {
                new.push(region.name.clone());
            }
            add(current, batch, Resource::Zone(zone.clone()));
            // The address depends on the subnet and on the order of regions.
            replace(current, batch, Resource::Node(Box::new(node.clone())));
        }
        new
    }

    /// Removes the nodes of regions that this start leaves out, since edges would try them in vain. The regions stay,
    /// because policies may name them.
    fn nodes_that_left(&self, current: &Resources, batch: &mut Batch) {
        let name = |node: &Node| {
            let (_, _, ours) = self.regions.first().expect("a sandbox has a region");
            let suffix = |node: &Node| {
                let NodeKind::Agent(agent) = &node.kind else { return None };
                let suffix = format!(".{}.rhumb.internal", node.key.region);
                agent.server_name.strip_suffix(&suffix).map(str::to_owned)
            };
            node.key.node == ours.key.node && suffix(node) == suffix(ours)
        };
        for (node, stored) in all::<Node>(current) {
            let stays = self.regions.iter().any(|(region, ..)| region.name == node.key.region);
            if stays || !name(node) {
                continue;
            }
            batch.push(delete(stored));
            let drain = ResourceId::Drain(DrainScope::Node(node.key.clone()));
            batch.extend(current.get(&drain).map(delete));
        }
    }

    fn key_if_new(&self, current: &Resources, batch: &mut Batch) {
        let tenant_is_there = current.contains_key(&ResourceId::Tenant(tenant()));
        if self.key_is_new && tenant_is_there {
            add(current, batch, Resource::Key(self.key.clone()));
        }
    }
}

impl Goal {
    /// What follows from the resources, for the sandbox's own key.
    pub fn new(current: &Resources, layout: &Layout, key: &ApiKey, served: &Served) -> Self {
        let mut replicas: BTreeMap<RegionName, usize> =
            layout.regions.names().iter().map(|name| (name.clone(), 0)).collect();
        let is_drained = |region: &RegionName| {
            current.contains_key(&ResourceId::Drain(DrainScope::Region(region.clone())))
        };
        let mut serving = Vec::new();
        for (deployment, _) in all::<Deployment>(current) {
            for placement in &deployment.placements {
                let Some(count) = replicas.get_mut(&placement.region) else { continue };
                *count += usize::from(placement.replicas_per_node);
                let serves = placement.replicas_per_node > 0 && !is_drained(&placement.region);
                serving.extend(serves.then_some(&deployment.model));
            }
        }
        let has_key = current.contains_key(&ResourceId::Key(key.id()));
        let asked = served.models.iter().filter(|model| has_key && serving.contains(&model.name()));
        Self { replicas, asked: asked.map(ServedModel::offer).collect(), may_reject: false }
    }
}

/// The tenant of the sandbox's own key.
pub fn tenant() -> TenantName {
    TENANT.parse().expect("the name fits its pattern")
}

/// Creates a resource if it does not exist; returns whether it did.
fn add(current: &Resources, batch: &mut Batch, resource: Resource) -> bool {
    let is_new = !current.contains_key(&resource.id());
    if is_new {
        batch.push(put(resource, Expect::Absent));
    }
    is_new
}

fn replace(current: &Resources, batch: &mut Batch, resource: Resource) {
    match current.get(&resource.id()) {
        None => batch.push(put(resource, Expect::Absent)),
        Some(kept) if kept.resource != resource => {
            batch.push(put(resource, Expect::Revision(kept.revision)));
        }
        Some(_) => {}
    }
}

fn put(resource: Resource, expect: Expect) -> Change {
    Change { expect, operation: Operation::Put(resource) }
}

fn delete(stored: &Stored) -> Change {
    Change { expect: Expect::Revision(stored.revision), operation: Operation::Delete(stored.resource.id()) }
}

pub const DOMAIN: &str = "api.rhumb.test";
pub const TENANT: &str = "default";
/// Makes a small model stream about as fast as a large one.
const STEP_TIME_MS: u64 = 20;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::task::Task;
    use types::intent::{Drain, Revision, Tool, Version};
    use types::{ModelName, ModelVersion, UnixMs};

    fn model() -> ModelName {
        "rhumb-house".parse().unwrap()
    }

    fn served(name: &str, dir: &str, digest: u8, replaces: &[&str]) -> Served {
        let digests = [digest, !digest].map(|byte| ModelVersion::from_digest([byte; 32]));
        let model = ServedModel {
            version: Version::new(digests[0], name.parse().unwrap(), format!("file://{dir}")),
            variants: digests.into(),
            task: Task::Chat,
            engines_per_region: 2,
            kv_tokens: None,
            is_requested: !replaces.is_empty(),
        };
        let retired = replaces.iter().map(|name| name.parse().unwrap()).collect();
        Served { models: vec![model], retired, guard: None, embedder: None }
    }

    fn seed(regions: &str, dir: &str, step_time_ms: Option<u64>) -> Seed {
        let built_in = served("rhumb-house", dir, 7, &[]);
        let layout = Layout::new(0, regions.parse().unwrap());
        Seed::new(&layout, "c", (&key(), false), built_in, step_time_ms)
    }

    fn key() -> ApiKey {
        ApiKey::from_random([1; 10], [2; 32])
    }

    fn dir() -> String {
        format!("/data/models/{}", "07".repeat(6))
    }

    /// Like the control plane, but only checks the expected revisions.
    fn done(mut current: Resources, batches: &[Batch]) -> Resources {
        for (at, batch) in batches.iter().enumerate() {
            let revision = Revision(current.values().map(|stored| stored.revision.0).max().unwrap_or(0) + 1);
            for change in batch {
                let before = current.get(&change.operation.id());
                match change.expect {
                    Expect::Anything => panic!("everything is expected to be something"),
                    Expect::Absent | Expect::AbsentOrRemoved => {
                        assert!(before.is_none(), "{at}: {change:?}");
                    }
                    Expect::Revision(expected) => assert_eq!(before.unwrap().revision, expected),
                }
                match &change.operation {
                    Operation::Put(resource) => {
                        let resource = resource.clone();
                        let stored = Stored { resource, revision, created_unix_ms: UnixMs(1) };
                        current.insert(stored.resource.id(), stored);
                    }
                    Operation::Delete(id) => {
                        current.remove(id);
                    }
                }
            }
        }
        current
    }

    fn founded() -> Resources {
        done(Resources::new(), &seed("us-east,eu-west,ap-south", &dir(), None).plan(&Resources::new()))
    }

    fn deployment(current: &Resources) -> &Deployment {
        find(current, &ResourceId::Deployment(model())).unwrap()
    }

    /// Adds or replaces a resource, as an operator would.
    fn insert(current: &mut Resources, resource: Resource) {
        current.insert(resource.id(), Stored { resource, revision: Revision(9), created_unix_ms: UnixMs(1) });
    }

    #[test]
    fn a_new_cluster_gets_everything_in_one_write() {
        let seed = seed("us-east,eu-west,ap-south", &dir(), None);
        let batches = seed.plan(&Resources::new());
        assert_eq!(batches.len(), 1);
        let current = done(Resources::new(), &batches);
        assert_eq!(current.len(), 3 * 3 + 5);
        assert_eq!(deployment(&current).engine.step_time_ms, 20);
        assert_eq!(seed.plan(&current), Vec::<Batch>::new());
        let layout = Layout::new(0, "us-east,eu-west,ap-south".parse().unwrap());
        let goal = Goal::new(&current, &layout, &key(), &seed.served);
        assert!(goal.asked.len() == 1 && goal.replicas.values().all(|count| *count == 2));
    }

    #[test]
    fn changes_of_operators_stay() {
        let mut current = founded();
        // A revoked key, a drained region, fewer replicas.
        current.remove(&ResourceId::Key(key().id()));
        let region: RegionName = "us-east".parse().unwrap();
        let drain = Drain {
            scope: DrainScope::Region(region.clone()),
            reason: String::new(),
            until_unix_ms: None,
            pod: false,
        };
        insert(&mut current, Resource::Drain(drain));
        let mut kept = deployment(&current).clone();
        kept.placements.remove(0);
        kept.placements[0].replicas_per_node = 1;
        insert(&mut current, Resource::Deployment(Box::new(kept)));
        assert_eq!(seed("us-east,eu-west,ap-south", &dir(), None).plan(&current), Vec::<Batch>::new());
        let layout = Layout::new(0, "us-east,eu-west,ap-south".parse().unwrap());
        let goal = Goal::new(&current, &layout, &key(), &served("rhumb-house", &dir(), 7, &[]));
        assert_eq!(goal.asked, [], "a revoked key cannot be tested");
        assert_eq!(goal.replicas.values().copied().collect::<Vec<_>>(), [2, 1, 0]);
    }

    #[test]
    fn a_new_key_is_registered_if_its_tenant_exists() {
        let mut current = founded();
        current.remove(&ResourceId::Key(key().id()));
        let seed = Seed { key_is_new: true, ..seed("us-east,eu-west,ap-south", &dir(), None) };
        let known = done(current.clone(), &seed.plan(&current));
        assert!(known.contains_key(&ResourceId::Key(key().id())));
        current.remove(&ResourceId::Tenant(tenant()));
        assert_eq!(seed.plan(&current), Vec::<Batch>::new());
    }

    #[test]
    fn new_regions_get_replicas_and_missing_ones_lose_their_node() {
        let current = founded();
        let more =
            done(current.clone(), &seed("us-east,eu-west,ap-south,us-west", &dir(), None).plan(&current));
        assert_eq!(deployment(&more).placements.len(), 4);
        assert_eq!(more.len(), current.len() + 3);
        let fewer = done(more.clone(), &seed("us-east,eu-west,ap-south", &dir(), None).plan(&more));
        let node = |region: &str| format!("node/{region}/n1").parse::<ResourceId>().unwrap();
        assert!(!fewer.contains_key(&node("us-west")) && fewer.contains_key(&node("ap-south")));
        assert!(fewer.contains_key(&"region/us-west".parse().unwrap()));
    }

    #[test]
    fn tools_follow_the_subnet_and_come_back_only_on_request() {
        let start = |current: &Resources, is_requested, [last, now]: [u8; 2]| {
            let at = |subnet| Layout::new(subnet, "us-east".parse().unwrap()).tool_server();
            let tools = Some(tools::Tools { address: at(now), last_address: Some(at(last)), is_requested });
            let seed = Seed { tools, ..seed("us-east,eu-west,ap-south", &dir(), None) };
            done(current.clone(), &seed.plan(current))
        };
        let urls = |current: &Resources| Vec::from_iter(all::<Tool>(current).map(|(it, _)| it.url.clone()));
        let allowed = |current: &Resources| all::<Tenant>(current).next().unwrap().0.tools.len();
        let mut current = start(&founded(), true, [0, 0]);
        assert_eq!((urls(&current), allowed(&current)), (vec!["http://127.0.0.1:8090/mcp".to_owned(); 2], 2));

        insert(&mut current, Resource::Tenant(Tenant::named(tenant())));
        current.remove(&"tool/counter".parse().unwrap());
        let current = start(&current, false, [0, 5]);
        assert_eq!((urls(&current), allowed(&current)), (vec!["http://127.5.0.1:8090/mcp".to_owned()], 0));
    }

    #[test]
    fn a_new_order_changes_addresses() {
        let current = founded();
        let batches = seed("eu-west,us-east,ap-south", &dir(), Some(5)).plan(&current);
        let changed: Vec<String> =
            batches[0].iter().map(|change| change.operation.id().to_string()).collect();
        assert_eq!(changed, ["node/eu-west/n1", "node/us-east/n1", "deployment/rhumb-house"]);
        assert_eq!(deployment(&done(current, &batches)).engine.step_time_ms, 5);
    }

    #[test]
    fn a_moved_data_directory_and_a_new_built_in_model_are_adopted() {
        let mut current = founded();
        let price = Some(types::Price::default());
        for stored in current.values_mut() {
            if let Resource::Version(version) = &mut stored.resource {
                version.price = price;
            }
        }
        let moved = format!("/elsewhere/models/{}", "07".repeat(6));
        let seed = seed("us-east,eu-west,ap-south", &moved, None);
        let batches = seed.plan(&current);
        assert_eq!(batches.len(), 2, "a source never changes, so the version is deleted and created again");
        let current = done(current, &batches);
        assert_eq!(seed.plan(&current), Vec::<Batch>::new());
        let version = &current[&ResourceId::Version(seed.served.models[0].version.version)].resource;
        assert!(matches!(version, Resource::Version(version) if version.price == price), "it costs the same");

        let newer = served("rhumb-house", "/data/models/080808080808", 8, &[]);
        let layout = Layout::new(0, "us-east,eu-west,ap-south".parse().unwrap());
        let newer = Seed::new(&layout, "c", (&key(), false), newer, None);
        let current = done(current.clone(), &newer.plan(&current));
        assert_eq!(deployment(&current).version, Some(ModelVersion::from_digest([8; 32])));
    }

    #[test]
    fn a_version_that_an_operator_chose_is_not_replaced() {
        // The second is the sandbox's own files in another quantization.
        for (digest, dir_of_version) in [(9, "/opt/finetuned".to_owned()), (!7, dir())] {
            let mut current = founded();
            let other = Version::new(
                ModelVersion::from_digest([digest; 32]),
                model(),
                format!("file://{dir_of_version}"),
            );
            let kept = Deployment { version: Some(other.version), ..deployment(&current).clone() };
            insert(&mut current, Resource::Version(Box::new(other)));
            insert(&mut current, Resource::Deployment(Box::new(kept)));
            assert_eq!(seed("us-east,eu-west,ap-south", &dir(), None).plan(&current), Vec::<Batch>::new());
        }
    }

    #[test]
    fn a_requested_model_replaces_the_last_one() {
        let layout = Layout::new(0, "us-east,eu-west,ap-south".parse().unwrap());
        let start = |current: Resources, served: &Served| {
            let seed = Seed::new(&layout, "c", (&key(), false), served.clone(), None);
            done(current.clone(), &seed.plan(&current))
        };
        let deployed = |current: &Resources| -> Vec<(String, ModelVersion)> {
            all::<Deployment>(current).map(|(it, _)| (it.model.to_string(), it.served_version())).collect()
        };
        let digest = |byte| ModelVersion::from_digest([byte; 32]);
        let chat = served("a/chat", "/cache/chat", 9, &["rhumb-house"]);
        let current = start(founded(), &chat);
        assert_eq!(deployed(&current), [("a/chat".to_owned(), digest(9))]);
        assert_eq!(Goal::new(&current, &layout, &key(), &chat).asked, [chat.models[0].offer()]);
        assert_eq!(start(current.clone(), &served("a/chat", "/cache/chat", 9, &[])), current);

        // The same files with another name, then other files in that directory, then the first model again.
        let current = start(current, &served("mine", "/mine", 9, &["a/chat"]));
        assert_eq!(deployed(&current), [("mine".to_owned(), digest(9))]);
        let current = start(current, &served("mine", "/mine", 10, &[]));
        assert_eq!(deployed(&current), [("mine".to_owned(), digest(10))]);
        let current = start(current, &served("rhumb-house", &dir(), 7, &["mine"]));
        assert_eq!(deployed(&current), [("rhumb-house".to_owned(), digest(7))]);
    }
}
