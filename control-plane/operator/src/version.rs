//! Finds versions by what people call them.

use crate::error::{Result, Unknown};
use crate::model::{deployed, versions};
use crate::resources::{self, Resources};
use types::intent::{Deployment, ResourceId, Version};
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

/// For people.
pub fn label(known: &Resources, version: ModelVersion) -> String {
    resources::find(known, &ResourceId::Version(version)).map_or_else(|| version.short(), Version::label)
}

/// The version that a model's name stands for.
pub fn current(known: &Resources, model: &ModelName) -> ModelVersion {
    deployed(known, model).map_or_else(|| ModelVersion::of_servers(model), Deployment::served_version)
}

const DIGITS_MIN: usize = 6;
const SHOWN_MAX: usize = 80;
