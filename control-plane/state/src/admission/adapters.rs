//! Checks adapters, and keeps their base models able to serve them.

use super::After;
use crate::check::Faults;
use types::ModelName;
use types::intent::{Adapter, Deployment, Reason, Resource, ResourceId, Traffic, Version};

pub(super) fn check(faults: &mut Faults, after: &After<'_>, id: &ResourceId) {
    let subject = id.to_string();
    let mut reject = |field: &str, text: String| faults.add(&subject, field, Reason::Malformed { text });
    match (after.get(id), id) {
        (Some(Resource::Version(version)), _) => {
            let before = after.state.get(id).map(|stored| &stored.resource);
            match (&version.adapter, before) {
                (_, Some(Resource::Version(before))) if before.adapter != version.adapter => {
                    reject("adapter", "cannot change".to_owned());
                }
                (Some(adapter), _) => {
                    own_fields(version, adapter, after).for_each(|(field, text)| reject(field, text));
                    let unfit = unfit_base(adapter, after, None).filter(|_| before.is_none());
                    unfit.into_iter().for_each(|why| reject("adapter.base", why));
                }
                (None, _) if is_adapter(&version.model, after) => reject("model", IS_ADAPTER.to_owned()),
                (None, _) => {}
            }
        }
        (Some(Resource::Node(node)), _)
            if node.server().is_some_and(|it| it.models.iter().any(|model| is_adapter(model, after))) =>
        {
            reject("models", IS_ADAPTER.to_owned());
        }
        (Some(_), ResourceId::Deployment(model)) if is_adapter(model, after) => {
            reject("model", IS_ADAPTER.to_owned());
        }
        (_, ResourceId::Deployment(model) | ResourceId::Rollout(model) | ResourceId::Split(model)) => {
            orphans(model, after).into_iter().for_each(|text| reject("", text));
        }
        _ => {}
    }
}

fn own_fields(
    version: &Version,
    adapter: &Adapter,
    after: &After<'_>,
) -> impl Iterator<Item = (&'static str, String)> {
    let (Version { model, files, origin, .. }, digest) = (version, adapter.digest(&version.files));
    let has_files = files.keys().eq([Adapter::CONFIG, Adapter::WEIGHTS]);
    let has_more = after.versions_of(model).nth(1).is_some()
        || after.deployment(model).is_some()
        || after.servers_of(model).next().is_some();
    let is_upload = origin.as_deref() == Some(Version::UPLOAD);
    let rules = [
        (
            digest != version.version,
            "version",
            format!("does not match its files and adapter, whose digest is {digest}"),
        ),
        (!has_files, "files", format!("must be {} and {}", Adapter::CONFIG, Adapter::WEIGHTS)),
        (has_more, "model", "must have no other version, no deployment and no server".to_owned()),
        (version.engine.is_some(), "engine", "is that of the base model".to_owned()),
        (is_upload, "origin", "must not be the voters, which are outside of the tenant's regions".to_owned()),
        (
            !version.prefetch.is_empty(),
            "prefetch",
            "would copy the files regardless of the tenant's regions".to_owned(),
        ),
    ];
    rules.into_iter().filter(|(is_broken, ..)| *is_broken).map(|(_, field, text)| (field, text))
}

/// Why the base cannot serve the adapter. `weights` are those that the adapter was added for; by default, the deployed
/// ones.
fn unfit_base(adapter: &Adapter, after: &After<'_>, weights: Option<&[String]>) -> Option<String> {
    let base = &adapter.base;
    let Some(deployment) = after.deployment(base) else { return Some(format!("{base} has no deployment")) };
    let weights_of = |it: &Deployment| it.weights(it.version.and_then(|version| after.version(version)));
    let (deployed, traffic) =
        (weights_of(deployment), Traffic { rollout: after.rollout(base), split: after.split(base) });
    let others = traffic.others(deployment.served_version()).into_iter().filter_map(|it| after.version(it));
    let others = others.map(|it| (format!("version {} of {base}", it.label()), deployment.with_version(it)));
    [(base.to_string(), deployment.clone())].into_iter().chain(others).find_map(|(name, running)| {
        if let Err(unfit) = adapter.fits(&running) {
            return Some(format!("{name} {unfit}"));
        }
        (weights_of(&running) != weights.unwrap_or(&deployed)).then(|| format!("{name} has other weights"))
    })
}

/// Names the adapters that a change of their base would leave without replicas.
fn orphans(base: &ModelName, after: &After<'_>) -> Option<String> {
    let before = after.deployment_before(base)?;
    let weights = before.weights(before.version.and_then(|version| after.version_before(version)));
    let mut unfit = after.adapters().filter(|(_, it)| it.base == *base).filter_map(|(version, adapter)| {
        Some((version.model.as_str(), unfit_base(adapter, after, Some(&weights))?))
    });
    let (first, why) = unfit.next()?;
    let mut names = Vec::from_iter([first].into_iter().chain(unfit.map(|(name, _)| name)));
    let more = match names.split_off(NAMES_SHOWN_MAX.min(names.len())).len() {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    Some(format!("would orphan the adapters {}{more}: {why}", names.join(", ")))
}

fn is_adapter(model: &ModelName, after: &After<'_>) -> bool {
    after.adapters().any(|(version, _)| version.model == *model)
}

const IS_ADAPTER: &str = "names an adapter, which only the replicas of its base model serve";
const NAMES_SHOWN_MAX: usize = 5;
