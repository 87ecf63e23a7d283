//! The model of a sandbox: registered with its path on disk, and deployed unless operators decided otherwise.

use super::{Batch, STEP_TIME_MS, Seed, add, delete, put};
use crate::layout::ENGINES_PER_REGION;
use models::built_in;
use operator::Resources;
use operator::resources::find;
use types::intent::{
    Deployment, EngineSettings, Expect, Model, Placement, Resource, ResourceId, Stored, Version,
};
use types::{ModelName, RegionName};

impl Seed {
    pub fn model(&self) -> &ModelName {
        &self.version.model
    }

    /// A deployment to all regions.
    pub(super) fn deployment(&self) -> Deployment {
        let placements = self.regions.iter().map(|(region, ..)| placement(&region.name)).collect();
        Deployment {
            engine: EngineSettings {
                step_time_ms: self.step_time_ms.unwrap_or(STEP_TIME_MS),
                kv_tokens: self.kv_tokens,
                ..EngineSettings::default()
            },
            ..Deployment::new(self.model().clone(), self.version.version, placements)
        }
    }

    /// Changes for the model. What cannot change in place is deleted in the first write and created again in the
    /// second.
    pub(super) fn model_that_differs(
        &self,
        current: &Resources,
        new_regions: &[RegionName],
        first: &mut Batch,
        second: &mut Batch,
    ) {
        if self.is_requested() {
            add(current, first, Resource::Model(Model::named(self.model().clone())));
            let others = self.replaces.iter().filter(|other| *other != self.model());
            first.extend(others.filter_map(|other| Some(delete(deployment_of(current, other)?.0))));
        } else if !current.contains_key(&ResourceId::Model(self.model().clone())) {
            // An operator removed it.
            return;
        }
        let deployed = deployment_of(current, self.model());
        let wanted = match deployed {
            Some((_, kept)) => Some(self.adapted(current, kept, new_regions)),
            None => self.is_requested().then(|| self.deployment()),
        };
        let known = current.get(&ResourceId::Version(self.version.version));
        // An operator may have given it a price, a name or an origin.
        let kept = find::<Version>(current, &ResourceId::Version(self.version.version));
        let Version { model, source, .. } = self.version.clone();
        let version = Version { model, source, ..kept.unwrap_or(&self.version).clone() };
        let version = Resource::Version(Box::new(version));
        // The directory was moved, or the same files had another name.
        let is_other = known.is_some_and(|known| known.resource != version);
        if is_other {
            first.extend(known.map(delete));
            second.push(put(version, Expect::Absent));
        } else {
            add(current, first, version);
        }
        let Some(wanted) = wanted else { return };
        let batch = if is_other { &mut *second } else { &mut *first };
        match deployed {
            None => batch.push(put(Resource::Deployment(Box::new(wanted)), Expect::Absent)),
            Some((stored, kept)) if is_other && kept.version == Some(self.version.version) => {
                first.push(delete(stored));
                second.push(put(Resource::Deployment(Box::new(wanted)), Expect::Absent));
            }
            Some((stored, kept)) if *kept != wanted => {
                batch.push(put(Resource::Deployment(Box::new(wanted)), Expect::Revision(stored.revision)));
            }
            Some(_) => {}
        }
    }

    /// The model was given with `--model`, which overrides earlier choices.
    fn is_requested(&self) -> bool {
        !self.replaces.is_empty()
    }

    /// The deployment as it should be now. A version that an operator chose stays.
    fn adapted(&self, current: &Resources, kept: &Deployment, new_regions: &[RegionName]) -> Deployment {
        let mut wanted = kept.clone();
        if kept.engine.kind.stock().is_some() {
            return wanted;
        }
        for region in new_regions.iter().filter(|_| kept.scaling.is_none()) {
            if !kept.placements.iter().any(|placement| placement.region == *region) {
                wanted.placements.push(placement(region));
            }
        }
        if let Some(step_time_ms) = self.step_time_ms {
            wanted.engine.step_time_ms = step_time_ms;
        }
        // The files of the old version are gone.
        let is_own =
            find::<Version>(current, &ResourceId::Version(kept.served_version())).is_some_and(|version| {
                version.source == self.version.source || built_in::is_source(&version.source, version.version)
            });
        if is_own || self.is_requested() {
            wanted.version = Some(self.version.version);
        }
        wanted
    }
}

fn deployment_of<'a>(current: &'a Resources, model: &ModelName) -> Option<(&'a Stored, &'a Deployment)> {
    let id = ResourceId::Deployment(model.clone());
    current.get(&id).zip(find(current, &id))
}

fn placement(region: &RegionName) -> Placement {
    Placement::per_node(region.clone(), ENGINES_PER_REGION)
}
