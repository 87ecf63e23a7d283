//! Finds the versions of a model: all, the deployed one, or one by what people call it.

use crate::Cluster;
use crate::error::{Result, Unknown};
use crate::resources::{self, Resources};
use types::intent::{Deployment, Kind, Resource, ResourceId, Stored, Version};
use types::{ModelName, ModelVersion};

/// `text` is its name, its digest, or enough of the start of that to tell it from the others.
pub fn find<'a>(known: &'a Resources, model: &ModelName, text: &str) -> Result<&'a Version> {
    let all = || versions(known, model).map(|(version, _)| version);
    let digest = format!("sha256:{}", text.strip_prefix("sha256:").unwrap_or(text));
    let mut alike =
        all().filter(|it| text.len() >= DIGITS_MIN && it.version.to_string().starts_with(&digest));
    let named = all().find(|it| it.name.as_ref().is_some_and(|name| name.as_str() == text));
    named.or_else(|| alike.next().filter(|_| alike.next().is_none())).ok_or_else(|| {
        let (model, text) = (model.clone(), text.chars().take(SHOWN_MAX).collect());
        Unknown::VersionName { model, text, known: all().map(Version::label).collect() }.into()
    })
}

/// The same without the resources at hand. A whole digest is not looked up.
pub async fn resolve(
    cluster: &Cluster,
    model: &ModelName,
    text: Option<&str>,
) -> Result<Option<ModelVersion>> {
    let Some(text) = text else { return Ok(None) };
    match text.parse() {
        Ok(version) => Ok(Some(version)),
        Err(_) => Ok(Some(find(&cluster.read(&[Kind::Version]).await?, model, text)?.version)),
    }
}

/// A version that is to get traffic, so that it does not make its model free.
pub(crate) fn priced_like_deployed(known: &Resources, version: &Version) -> Resource {
    let deployed = resources::find::<Version>(known, &ResourceId::Version(current(known, &version.model)));
    let price = version.price.or(deployed.and_then(|deployed| deployed.price));
    Resource::Version(Box::new(Version { price, ..version.clone() }))
}

/// For people.
pub fn label(known: &Resources, version: ModelVersion) -> String {
    resources::find(known, &ResourceId::Version(version)).map_or_else(|| version.short(), Version::label)
}

/// The version that a model's name stands for.
pub fn current(known: &Resources, model: &ModelName) -> ModelVersion {
    deployed(known, model).map_or_else(|| ModelVersion::for_servers(model), Deployment::served_version)
}

/// All versions of a model.
pub(crate) fn versions<'a>(
    known: &'a Resources,
    model: &ModelName,
) -> impl Iterator<Item = (&'a Version, &'a Stored)> {
    resources::all::<Version>(known).filter(move |(version, _)| version.model == *model)
}

/// The deployment of a model.
pub(crate) fn deployed<'a>(known: &'a Resources, model: &ModelName) -> Option<&'a Deployment> {
    resources::find(known, &ResourceId::Deployment(model.clone()))
}

const DIGITS_MIN: usize = 6;
const SHOWN_MAX: usize = 80;
