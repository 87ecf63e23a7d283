//! The intent and the agents that a run begins with.

use crate::regions::REGIONS;
use fleet_model::{Agent, Fleet, Store, name};
use types::intent::{Deployment, EngineKind, EngineSettings, Needs, Placement, Scaling};
use types::{ModelName, Place};

/// All regions, each with this number of agents.
pub(crate) fn with_nodes(nodes: u32, start_ms: u32) -> (Store, Fleet) {
    let (mut store, mut fleet) = (Store::default(), Fleet::default());
    for (region, latitude, longitude) in REGIONS {
        let place = Place { latitude: latitude.into(), longitude: longitude.into() };
        store.add_region(&name(region), place, nodes as usize);
    }
    fleet.agents.extend(store.nodes().map(|key| (key.clone(), Agent::new(GPUS as usize, start_ms))));
    (store, fleet)
}

/// Runs a model with vLLM in all regions, on one GPU a replica.
pub(crate) fn deployment(model: &ModelName, slots: u32, scaling: Scaling) -> Deployment {
    Deployment {
        model: model.clone(),
        version: None,
        placements: REGIONS.map(|(region, ..)| Placement::per_node(name(region), 0)).into(),
        engine: EngineSettings { slots, ..EngineSettings::new(EngineKind::Vllm) },
        needs: Needs { gpus: 1, ..Needs::default() },
        hardware: Vec::new(),
        scaling: Some(scaling),
        schedule: Vec::new(),
        reservations: Vec::new(),
        prefill: None,
    }
}

/// The GPUs of each node.
pub(crate) const GPUS: u32 = 8;
