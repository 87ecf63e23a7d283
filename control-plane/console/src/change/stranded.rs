//! Which models a drain would leave without a place to run. Pure.

use operator::Resources;
use operator::resources::all;
use std::collections::BTreeSet;
use types::ModelName;
use types::intent::{Deployment, Drain, DrainScope, Kind, Node};

pub(super) const KINDS: [Kind; 3] = [Kind::Node, Kind::Deployment, Kind::Drain];

pub(super) fn by<'a>(new: &DrainScope, known: &'a Resources) -> Vec<&'a ModelName> {
    let mut drained = BTreeSet::from_iter(all::<Drain>(known).map(|(drain, _)| drain.scope.clone()));
    let before = served(known, &drained);
    drained.insert(new.clone());
    before.difference(&served(known, &drained)).copied().collect()
}

fn served<'a>(known: &'a Resources, drained: &BTreeSet<DrainScope>) -> BTreeSet<&'a ModelName> {
    let open = all::<Node>(known)
        .map(|(node, _)| node)
        .filter(|node| !node.drain_scopes().any(|it| drained.contains(&it)));
    let (servers, agents): (Vec<_>, Vec<_>) = open.partition(|node| node.server().is_some());
    let with_agent = BTreeSet::from_iter(agents.iter().map(|node| &node.key.region));
    let deployed = all::<Deployment>(known).filter(|(deployment, _)| {
        deployment.placements.iter().any(|place| match place.scaler {
            Some(_) => !drained.contains(&DrainScope::Region(place.region.clone())),
            None => with_agent.contains(&place.region),
        })
    });
    let attached = servers.into_iter().filter_map(Node::server).flat_map(|server| &server.models);
    attached.chain(deployed.map(|(deployment, _)| &deployment.model)).collect()
}
