//! The intent. A planner's changes are applied as a voter would: together, and only if each expects the stored revision.

use crate::name;
use std::collections::BTreeMap;
use types::intent::{
    Agent, Change, Deployment, DrainScope, Expect, Model, Node, NodeKind, Operation, Pool, PoolKey, Region,
    Resource, ResourceId, Revision, Stored, Zone,
};
use types::{NodeKey, Place, RegionName, UnixMs};

#[derive(Default)]
pub struct Store {
    pub revision: Revision,
    pub resources: BTreeMap<ResourceId, Stored>,
}

impl Store {
    /// Adds a region with the agents `n0`, `n1` and so on.
    pub fn add_region(&mut self, region: &RegionName, place: Place, nodes: usize) {
        let [latitude_e6, longitude_e6] = [place.latitude, place.longitude].map(|it| (it * 1e6) as i32);
        self.put(Resource::Region(Region {
            name: region.clone(),
            latitude_e6,
            longitude_e6,
            guards: Default::default(),
            store: None,
            grace_seconds: None,
        }));
        for zone in ZONES {
            self.put(Resource::Zone(Zone { region: region.clone(), name: name(zone) }));
        }
        for (number, zone) in (0..nodes).zip(ZONES.iter().cycle()) {
            let agent = Agent::at(([127, 0, 0, 1], 7443).into(), "node".to_owned());
            let (key, zone) = (agent_key(region, number), name(zone));
            self.put(Resource::Node(Box::new(Node { key, zone, kind: NodeKind::Agent(agent) })));
        }
    }

    pub fn deploy(&mut self, deployment: Deployment) {
        self.put(Resource::Model(Model::named(deployment.model.clone()).into()));
        self.put(Resource::Deployment(Box::new(deployment)));
    }

    pub fn put(&mut self, resource: Resource) {
        self.write([Operation::Put(resource)]);
    }

    /// The write of an operator, which expects nothing.
    pub fn write(&mut self, operations: impl IntoIterator<Item = Operation>) {
        self.revision.0 += 1;
        for operation in operations {
            match operation {
                Operation::Put(resource) => {
                    let stored = Stored { resource, revision: self.revision, created_unix_ms: UnixMs(0) };
                    self.resources.insert(stored.resource.id(), stored)
                }
                Operation::Delete(id) => self.resources.remove(&id),
            };
        }
    }

    /// The planner reads the latest revision, so a stale change is its bug. So is one that could be applied twice.
    pub fn apply(&mut self, changes: &[Change]) {
        assert!(self.accepts(changes), "{changes:#?}");
        self.write(changes.iter().map(|change| change.operation.clone()));
        assert!(!self.accepts(changes), "a repeated write must change nothing");
    }

    fn accepts(&self, changes: &[Change]) -> bool {
        changes.iter().all(|change| {
            let stored = self.resources.get(&change.operation.id());
            change.expect == stored.map_or(Expect::Absent, |stored| Expect::Revision(stored.revision))
        })
    }

    pub fn all(&self) -> impl Iterator<Item = &Resource> {
        self.resources.values().map(|stored| &stored.resource)
    }

    pub fn pools(&self) -> impl Iterator<Item = &Pool> {
        self.all().filter_map(|it| if let Resource::Pool(pool) = it { Some(&**pool) } else { None })
    }

    pub fn pool(&self, key: &PoolKey) -> Option<&Pool> {
        self.pools().find(|pool| pool.key == *key)
    }

    pub fn nodes(&self) -> impl Iterator<Item = &NodeKey> {
        self.all().filter_map(|it| if let Resource::Node(node) = it { Some(&node.key) } else { None })
    }

    pub fn is_drained(&self, node: &NodeKey) -> bool {
        let scopes = [DrainScope::Node(node.clone()), DrainScope::Region(node.region.clone())];
        scopes.into_iter().any(|scope| self.resources.contains_key(&ResourceId::Drain(scope)))
    }
}

pub fn agent_key(region: &RegionName, number: usize) -> NodeKey {
    NodeKey { region: region.clone(), node: name(&format!("n{number}")) }
}

const ZONES: [&str; 3] = ["a", "b", "c"];
