//! The models of a sandbox: registered with their paths on disk, and deployed unless operators decided otherwise.

use super::{Batch, STEP_TIME_MS, Seed, add, delete, put};
use crate::served_model::ServedModel;
use crate::task::Task;
use models::built_in;
use operator::Resources;
use operator::resources::find;
use types::intent::{
    Deployment, EngineSettings, Expect, Model, Placement, Resource, ResourceId, Stored, Version,
    VersionSettings,
};
use types::{ModelName, RegionName};

impl Seed {
    /// A deployment to all regions.
    pub(super) fn deployment(&self, served: &ServedModel) -> Deployment {
        let placements = self.regions.iter().map(|(region, ..)| placement(served, &region.name)).collect();
        Deployment {
            engine: EngineSettings {
                step_time_ms: if served.task == Task::Chat {
                    self.step_time_ms.unwrap_or(STEP_TIME_MS)
                } else {
                    0
                },
                kv_tokens: served.kv_tokens,
                ..EngineSettings::default()
            },
            ..Deployment::new(served.name().clone(), served.version.version, placements)
        }
    }

    pub(super) fn retire_models(&self, current: &Resources, batch: &mut Batch) {
        let deployed = self.served.retired.iter().filter_map(|model| deployment_of(current, model));
        batch.extend(deployed.map(|(stored, _)| delete(stored)));
    }

    /// Changes for one model. What cannot change in place is deleted in the first write and created again in the
    /// second.
    pub(super) fn model_that_differs(
        &self,
        served: &ServedModel,
        current: &Resources,
        new_regions: &[RegionName],
        first: &mut Batch,
        second: &mut Batch,
    ) {
        if served.is_requested {
            add(current, first, Resource::Model(Model::named(served.name().clone()).into()));
        } else if !current.contains_key(&ResourceId::Model(served.name().clone())) {
            // An operator removed it.
            return;
        }
        let deployed = deployment_of(current, served.name());
        let wanted = match deployed {
            Some((_, kept)) => Some(self.adapted(served, current, kept, new_regions)),
            None => served.is_requested.then(|| self.deployment(served)),
        };
        let known = current.get(&ResourceId::Version(served.version.version));
        // An operator may have given it a price, a name or an origin.
        let kept = find::<Version>(current, &ResourceId::Version(served.version.version));
        let Version { model, source, .. } = served.version.clone();
        let version = Version { model, source, ..kept.unwrap_or(&served.version).clone() };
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
            Some((stored, kept)) if is_other && kept.version == Some(served.version.version) => {
                first.push(delete(stored));
                second.push(put(Resource::Deployment(Box::new(wanted)), Expect::Absent));
            }
            Some((stored, kept)) if *kept != wanted => {
                batch.push(put(Resource::Deployment(Box::new(wanted)), Expect::Revision(stored.revision)));
            }
            Some(_) => {}
        }
    }

    /// The deployment as it should be now. A version that an operator chose stays.
    fn adapted(
        &self,
        served: &ServedModel,
        current: &Resources,
        kept: &Deployment,
        new_regions: &[RegionName],
    ) -> Deployment {
        let mut wanted = kept.clone();
        if kept.engine.kind.stock().is_some() {
            return wanted;
        }
        for region in new_regions.iter().filter(|_| kept.scaling.is_none()) {
            if !kept.placements.iter().any(|placement| placement.region == *region) {
                wanted.placements.push(placement(served, region));
            }
        }
        if let Some(step_time_ms) = self.step_time_ms.filter(|_| served.task == Task::Chat) {
            wanted.engine.step_time_ms = step_time_ms;
        }
        // The files of the old version are gone.
        let is_own =
            find::<Version>(current, &ResourceId::Version(kept.served_version())).is_some_and(|version| {
                let is_here = version.source == served.version.source
                    || built_in::is_source(&version.source, version.version);
                // A version with settings was asked for.
                is_here && version.settings == VersionSettings::default()
            });
        if is_own && !served.variants.contains(&kept.served_version()) || served.is_requested {
            wanted.version = Some(served.version.version);
        }
        // The cache must hold one context, and a shorter one is asked for to save memory.
        let context_of =
            |version| find::<Version>(current, &ResourceId::Version(version))?.settings.context_length;
        if served.is_requested && served.version.settings.context_length != context_of(kept.served_version())
        {
            wanted.engine.kv_tokens = served.kv_tokens;
        }
        wanted
    }
}

fn deployment_of<'a>(current: &'a Resources, model: &ModelName) -> Option<(&'a Stored, &'a Deployment)> {
    let id = ResourceId::Deployment(model.clone());
    current.get(&id).zip(find(current, &id))
}

fn placement(served: &ServedModel, region: &RegionName) -> Placement {
    Placement::per_node(region.clone(), served.engines_per_region)
}
