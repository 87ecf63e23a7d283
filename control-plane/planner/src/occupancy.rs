//! The replicas and queues of every model in each region, whether the planner scales it or not.

use crate::Facts;
use std::collections::BTreeMap;
use types::{LoadFrame, ModelName, ModelVersion, NodeKey, RegionName};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Occupancy {
    /// Replicas that serve. A server counts as one.
    pub replicas: u64,
    /// At edges and engines.
    pub queued: u64,
}

/// `loads` are those that agents report for the built-in engine. Edges report about all others.
pub fn occupancy<'a>(
    Facts { intent, edges, .. }: &Facts<'_>,
    loads: impl IntoIterator<Item = (&'a NodeKey, &'a (ModelVersion, LoadFrame))>,
) -> BTreeMap<(ModelName, RegionName), Occupancy> {
    let mut all: BTreeMap<_, Occupancy> = BTreeMap::new();
    let mut add = |model: &ModelName, region: &RegionName, replicas: u32, queued: u32| {
        let sum = all.entry((model.clone(), region.clone())).or_default();
        (sum.replicas, sum.queued) = (sum.replicas + u64::from(replicas), sum.queued + u64::from(queued));
    };
    let models = BTreeMap::from_iter(intent.models.iter().map(|(track, it)| (it.version, &track.model)));
    for (node, (version, load)) in loads {
        models.get(version).inspect(|model| add(model, &node.region, load.replicas, load.queued));
    }
    let mut servers: BTreeMap<&NodeKey, (bool, u32)> = BTreeMap::new();
    for (edge, demand) in *edges {
        demand.flows.iter().filter(|it| it.held > 0).for_each(|it| add(&it.model, &edge.region, 0, it.held));
        for view in demand.servers.iter().filter(|view| !intent.agents.contains_key(&view.node)) {
            let (is_serving, queued) = servers.entry(&view.node).or_default();
            (*is_serving, *queued) = (*is_serving || view.is_serving, view.queued.unwrap_or(0).max(*queued));
        }
    }
    for (track, model) in intent.models.iter().filter(|(_, model)| !model.is_prefill) {
        let planned =
            model.pools.values().flat_map(|(pool, _)| pool.replicas.iter().map(|it| pool.node(&it.name)));
        for node in model.servers.iter().map(|server| server.key.clone()).chain(planned) {
            servers.get(&node).inspect(|(is_serving, queued)| {
                add(&track.model, &node.region, (*is_serving).into(), *queued);
            });
        }
    }
    all
}
