//! The intent. Changes are applied as a voter would: together, and only if each expects the stored revision.

use crate::name;
use std::collections::BTreeMap;
use types::intent::{
    Agent, Change, Deployment, Expect, Model, Node, NodeKind, Operation, Pool, Region, Resource, ResourceId,
    Revision, Stored, Zone,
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
        self.put(Resource::Region(Region { name: region.clone(), latitude_e6, longitude_e6 }));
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
        self.put(Resource::Model(Model::named(deployment.model.clone())));
        self.put(Resource::Deployment(Box::new(deployment)));
    }

    pub fn put(&mut self, resource: Resource) {
        self.apply(vec![Change { expect: Expect::Anything, operation: Operation::Put(resource) }]);
    }

    /// There is one writer, and it reads the latest revision. So a stale change is a bug of the planner.
    pub fn apply(&mut self, changes: Vec<Change>) {
        self.revision.0 += 1;
        for Change { expect, operation } in changes {
            let (id, before) = match operation {
                Operation::Put(resource) => {
                    let id = resource.id();
                    let stored = Stored { resource, revision: self.revision, created_unix_ms: UnixMs(0) };
                    (id.clone(), self.resources.insert(id, stored))
                }
                Operation::Delete(id) => (id.clone(), self.resources.remove(&id)),
            };
            let actual = before.map_or(Expect::Absent, |before| Expect::Revision(before.revision));
            assert!(expect == Expect::Anything || expect == actual, "{id}: {expect:?}, but {actual:?}");
        }
    }

    pub fn pools(&self) -> impl Iterator<Item = &Pool> {
        self.resources.values().filter_map(|stored| match &stored.resource {
            Resource::Pool(pool) => Some(&**pool),
            _ => None,
        })
    }

    pub fn agents(&self) -> impl Iterator<Item = &NodeKey> {
        self.resources.values().filter_map(|stored| match &stored.resource {
            Resource::Node(node) => Some(&node.key),
            _ => None,
        })
    }
}

pub fn agent_key(region: &RegionName, number: usize) -> NodeKey {
    NodeKey { region: region.clone(), node: name(&format!("n{number}")) }
}

const ZONES: [&str; 3] = ["a", "b", "c"];
