//! The intent. Changes are applied as a voter would: together, and only if each expects the stored revision.

use crate::{REGIONS, name};
use std::collections::BTreeMap;
use types::intent::{
    Agent, Change, Deployment, EngineKind, EngineSettings, Expect, Model, Needs, Node, NodeKind, Operation,
    Placement, Pool, Region, Resource, ResourceId, Revision, Scaling, Stored, Zone,
};
use types::{ModelName, NodeKey, UnixMs};

#[derive(Default)]
pub(crate) struct Store {
    pub(crate) revision: Revision,
    pub(crate) resources: BTreeMap<ResourceId, Stored>,
}

impl Store {
    /// All regions, each with this number of agents.
    pub(crate) fn new(nodes: u32) -> Self {
        let mut store = Self::default();
        for (region, latitude, longitude) in REGIONS {
            let (latitude_e6, longitude_e6) = (latitude * 1_000_000, longitude * 1_000_000);
            store.put(Resource::Region(Region { name: name(region), latitude_e6, longitude_e6 }));
            for zone in ZONES {
                store.put(Resource::Zone(Zone { region: name(region), name: name(zone) }));
            }
            for (number, zone) in (0..nodes).zip(ZONES.iter().cycle()) {
                let agent = Agent::at(([127, 0, 0, 1], 7443).into(), "node".to_owned());
                let (key, zone) = (name(&format!("{region}/n{number}")), name(zone));
                store.put(Resource::Node(Box::new(Node { key, zone, kind: NodeKind::Agent(agent) })));
            }
        }
        store
    }

    /// Runs a model with vLLM in all regions, on one GPU a replica.
    pub(crate) fn deploy(&mut self, model: &ModelName, slots: u32, scaling: Scaling) -> Deployment {
        let deployment = Deployment {
            model: model.clone(),
            version: None,
            placements: REGIONS.map(|(region, ..)| Placement::per_node(name(region), 0)).into(),
            engine: EngineSettings { slots, ..EngineSettings::new(EngineKind::Vllm) },
            needs: Needs { gpus: 1, ..Needs::default() },
            scaling: Some(scaling),
        };
        self.put(Resource::Model(Model::named(model.clone())));
        self.put(Resource::Deployment(Box::new(deployment.clone())));
        deployment
    }

    pub(crate) fn put(&mut self, resource: Resource) {
        self.apply(vec![Change { expect: Expect::Anything, operation: Operation::Put(resource) }]);
    }

    /// There is one writer, and it reads the latest revision. So a stale change is a bug of the planner.
    pub(crate) fn apply(&mut self, changes: Vec<Change>) {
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

    pub(crate) fn pools(&self) -> impl Iterator<Item = &Pool> {
        self.resources.values().filter_map(|stored| match &stored.resource {
            Resource::Pool(pool) => Some(&**pool),
            _ => None,
        })
    }

    pub(crate) fn agents(&self) -> impl Iterator<Item = &NodeKey> {
        self.resources.values().filter_map(|stored| match &stored.resource {
            Resource::Node(node) => Some(&node.key),
            _ => None,
        })
    }
}

const ZONES: [&str; 3] = ["a", "b", "c"];
