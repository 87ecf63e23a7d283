//! The resources as they would be after a write.

use crate::state::State;
use std::cell::OnceCell;
use std::collections::BTreeMap;
use types::intent::{
    Adapter, Deployment, Kind, Model, OpenAiServer, Operation, Pool, Resource, ResourceId, Rollout, Split,
    Version, Write,
};
use types::{ModelName, ModelVersion};

pub(super) struct After<'a> {
    pub(super) state: &'a State,
    /// `None` for those that it deletes.
    pub(super) written: BTreeMap<ResourceId, Option<&'a Resource>>,
    adapters: OnceCell<Vec<(&'a Version, &'a Adapter)>>,
    models_with_aliases: OnceCell<Vec<&'a Model>>,
}

macro_rules! same_kind {
    ($kind:ident, $resource:expr) => {
        match $resource {
            Some(Resource::$kind(it)) => Some(&**it),
            _ => None,
        }
    };
}

impl<'a> After<'a> {
    pub(super) fn new(state: &'a State, write: &'a Write) -> Self {
        let entry = |operation: &'a Operation| match operation {
            Operation::Put(resource) => (resource.id(), Some(resource)),
            Operation::Delete(id) => (id.clone(), None),
        };
        let written = write.changes.iter().map(|change| entry(&change.operation)).collect();
        Self { state, written, adapters: OnceCell::new(), models_with_aliases: OnceCell::new() }
    }

    pub(super) fn get(&self, id: &ResourceId) -> Option<&'a Resource> {
        self.written.get(id).copied().unwrap_or_else(|| self.stored(id))
    }

    pub(super) fn version(&self, version: ModelVersion) -> Option<&'a Version> {
        same_kind!(Version, self.get(&ResourceId::Version(version)))
    }

    pub(super) fn deployment(&self, model: &ModelName) -> Option<&'a Deployment> {
        same_kind!(Deployment, self.get(&ResourceId::Deployment(model.clone())))
    }

    pub(super) fn deployed_version(&self, model: &ModelName) -> ModelVersion {
        self.deployment(model).map_or_else(|| ModelVersion::for_servers(model), Deployment::served_version)
    }

    pub(super) fn split(&self, model: &ModelName) -> Option<&'a Split> {
        same_kind!(Split, self.get(&ResourceId::Split(model.clone())))
    }

    pub(super) fn rollout(&self, model: &ModelName) -> Option<&'a Rollout> {
        same_kind!(Rollout, self.get(&ResourceId::Rollout(model.clone())))
    }

    pub(super) fn rollout_before(&self, model: &ModelName) -> Option<&'a Rollout> {
        same_kind!(Rollout, self.stored(&ResourceId::Rollout(model.clone())))
    }

    pub(super) fn deployment_before(&self, model: &ModelName) -> Option<&'a Deployment> {
        same_kind!(Deployment, self.stored(&ResourceId::Deployment(model.clone())))
    }

    pub(super) fn version_before(&self, version: ModelVersion) -> Option<&'a Version> {
        same_kind!(Version, self.stored(&ResourceId::Version(version)))
    }

    pub(super) fn adapters(&self) -> impl Iterator<Item = (&'a Version, &'a Adapter)> {
        let versions = self.all(Kind::Version).filter_map(|resource| same_kind!(Version, Some(resource)));
        let find = || versions.filter_map(|version| Some((version, version.adapter.as_ref()?))).collect();
        self.adapters.get_or_init(find).iter().copied()
    }

    pub(super) fn models_with_aliases(&self) -> impl Iterator<Item = &'a Model> {
        let with_aliases = |resource: &'a Resource| match resource {
            Resource::Model(model) if !model.aliases.is_empty() => Some(&**model),
            _ => None,
        };
        let find = || self.all(Kind::Model).filter_map(with_aliases).collect();
        self.models_with_aliases.get_or_init(find).iter().copied()
    }

    pub(super) fn deployments(&self) -> impl Iterator<Item = &'a Deployment> {
        self.all(Kind::Deployment).filter_map(|resource| same_kind!(Deployment, Some(resource)))
    }

    pub(super) fn pools(&self) -> impl Iterator<Item = &'a Pool> {
        self.all(Kind::Pool).filter_map(|resource| same_kind!(Pool, Some(resource)))
    }

    pub(super) fn versions_of(&self, model: &ModelName) -> impl Iterator<Item = &'a Version> {
        let versions = self.all(Kind::Version).filter_map(|resource| same_kind!(Version, Some(resource)));
        versions.filter(move |version| version.model == *model)
    }

    pub(super) fn servers_of(&self, model: &ModelName) -> impl Iterator<Item = &'a OpenAiServer> {
        let servers = self.all(Kind::Node).filter_map(|resource| same_kind!(Node, Some(resource))?.server());
        servers.filter(move |server| server.models.contains(model))
    }

    pub(super) fn stored(&self, id: &ResourceId) -> Option<&'a Resource> {
        self.state.get(id).map(|stored| &stored.resource)
    }

    pub(super) fn all(&self, kind: Kind) -> impl Iterator<Item = &'a Resource> {
        let stored = self.state.by_kind(kind).map(|stored| &stored.resource);
        let written = self.written.values().flatten().copied().filter(move |it| it.kind() == kind);
        stored.filter(|it| !self.written.contains_key(&it.id())).chain(written)
    }
}
