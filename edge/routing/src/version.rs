//! Chooses the version of a model while a deployment changes from one version to another.
//!
//! A model name refers to its new version as soon as an operator changes it, but engines need minutes to load it.
//! Until then nodes keep the previous version, and requests use it. This only bridges the change; how traffic moves
//! in stages is up to rollouts.

use crate::health::Health;
use crate::table::{Model, RoutingTable};
use types::{ModelVersion, Monotonic, RegionName};

/// The new version as soon as at least as many nodes are proven to serve it as the previous one. Only nodes in regions that
/// the tenant may use count.
pub fn version(
    health: &mut Health,
    model: Model,
    regions: Option<&[RegionName]>,
    now: Monotonic,
) -> ModelVersion {
    let Some(former) = model.former else { return model.version };
    let mut serving = |version| {
        health.catch_up(version, now);
        health.prepare(version, regions, |_| true, |_| false, now);
        health.pools_in(version, regions).fold((0, 0), |(proven, ready), pool| {
            // The nodes outside of a sample are taken to be like those in it.
            let rest =
                pool.sample.reserve() as u64 * pool.sums.proven / pool.sample.chosen().len().max(1) as u64;
            (proven + pool.sums.proven + rest, ready + pool.sums.ready)
        })
    };
    let (old, new) = (serving(former), serving(model.version));
    let stays = if new.0 == 0 { old.1 > 0 } else { old.0 > new.0 && !model.is_former_kept };
    if stays { former } else { model.version }
}

impl RoutingTable {
    /// Keeps the previous version of each model from the table before this one.
    #[must_use]
    pub fn succeeding(mut self, before: &Self) -> Self {
        for (name, model) in &mut self.models {
            let rollout = before.traffic.get(name).and_then(|traffic| traffic.rollout.as_ref());
            let is_promoted = rollout.is_some() && self.promoted.contains(&model.version);
            let Some(before) = before.models.get(name) else { continue };
            model.former = if before.version == model.version {
                before.former.or(model.former)
            } else if is_promoted {
                None
            } else {
                Some(before.version)
            };
            let mut others = self.traffic.get(name).into_iter().flat_map(|it| it.others(model.version));
            model.is_former_kept = others.any(|other| Some(other) == model.former);
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::{Node, Region, Waits};
    use std::collections::BTreeMap;
    use std::time::Duration;
    use types::intent::Agent;
    use types::intent::NodeKind;
    use types::{LoadFrame, LoadState, NodeKey, Place, UnixMs};

    fn digest(byte: u8) -> ModelVersion {
        ModelVersion::from_digest([byte; 32])
    }

    fn table(version: u8) -> RoutingTable {
        let mut table = RoutingTable::default();
        for name in ["us-east", "eu-west", "ap-south"] {
            let region: RegionName = name.parse().unwrap();
            let place = Place { latitude: 0.0, longitude: 0.0 };
            table.regions.insert(region.clone(), Region { place, drained: false });
            let node = Node::new(
                "a".parse().unwrap(),
                NodeKind::Agent(Agent::at(([127, 0, 0, 1], 7443).into(), "n".to_owned())),
            );
            table.nodes.insert(NodeKey { region, node: "n1".parse().unwrap() }, node);
        }
        let model = Model {
            version: digest(version),
            former: None,
            is_former_kept: false,
            created: UnixMs(0),
            waits: Waits::default(),
        };
        table.models = BTreeMap::from([("m".parse().unwrap(), model)]);
        table
    }

    fn serve(health: &mut Health, region: &str, versions: &[u8]) {
        let key = NodeKey { region: region.parse().unwrap(), node: "n1".parse().unwrap() };
        let frame = LoadFrame { state: LoadState::Serving, replicas: 1, ..LoadFrame::default() };
        let frames: Vec<_> = versions.iter().map(|version| (digest(*version), frame)).collect();
        health.probe_answered(&key, &frames, Duration::ZERO, Monotonic::from_micros(0));
    }

    #[test]
    fn requests_stay_with_the_former_version_until_the_new_one_is_served_as_widely() {
        let mut changed = table(2).succeeding(&table(1));
        let mut health = Health::default();
        health.follow(&changed);
        let model = changed.models["m"];
        let now = Monotonic::from_micros(0);
        let chosen = |table: &RoutingTable, health: &mut Health, regions| {
            health.follow(table);
            version(health, model, regions, now)
        };
        assert_eq!(chosen(&changed, &mut health, None), digest(2), "no node serves either");
        for region in ["us-east", "eu-west", "ap-south"] {
            serve(&mut health, region, &[1]);
        }
        assert_eq!(chosen(&changed, &mut health, None), digest(1));
        serve(&mut health, "us-east", &[2]);
        assert_eq!(chosen(&changed, &mut health, None), digest(1));
        let us = ["us-east".parse().unwrap()];
        assert_eq!(
            chosen(&changed, &mut health, Some(&us)),
            digest(2),
            "only what the tenant may use counts"
        );
        let eu = "eu-west".parse::<RegionName>().unwrap();
        changed.regions.get_mut(&eu).unwrap().drained = true;
        assert_eq!(chosen(&changed, &mut health, None), digest(2), "a drained region counts for neither");
        changed.regions.get_mut(&eu).unwrap().drained = false;
        serve(&mut health, "eu-west", &[1, 2]);
        assert_eq!(chosen(&changed, &mut health, None), digest(2));
    }

    #[test]
    fn the_former_version_is_remembered_over_other_changes() {
        let changed = table(2).succeeding(&table(1));
        assert_eq!(changed.models["m"].former, Some(digest(1)));
        assert_eq!(table(2).succeeding(&changed).models["m"].former, Some(digest(1)));
        assert_eq!(table(3).succeeding(&changed).models["m"].former, Some(digest(2)));
        assert_eq!(table(1).succeeding(&RoutingTable::default()).models["m"].former, None);
    }
}
