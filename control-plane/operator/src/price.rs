//! The price of a model's tokens.

use crate::error::{Invalid, Result, Unknown};
use crate::resources::{Resources, all, require};
use crate::version::{deployed, versions};
use crate::{Cluster, Plan};
use serde::Serialize;
use types::intent::{Kind, Model, Node, Resource, ResourceId, Revision, Version};
use types::{ModelName, ModelVersion, Price};

#[derive(Debug, Serialize)]
pub struct Priced {
    pub model: ModelName,
    pub version: ModelVersion,
    /// Null if it is free.
    pub price: Option<Price>,
    /// The write that last changed the version.
    pub revision: Revision,
}

/// Sets the price of the named version, the deployed one, or the only one. The revision is that before the plan.
pub async fn plan(
    cluster: &Cluster,
    model: &ModelName,
    version: Option<ModelVersion>,
    price: Option<Price>,
) -> Result<(Plan, Priced)> {
    let known = cluster.read(&[Kind::Node, Kind::Model, Kind::Version, Kind::Deployment]).await?;
    let kept = choose_version(&known, model, version)?;
    let revision =
        known.get(&ResourceId::Version(kept.version)).map(|stored| stored.revision).unwrap_or_default();
    let priced = Priced { model: model.clone(), version: kept.version, price, revision };
    Ok((Plan::put(&known, [Resource::Version(Box::new(Version { price, ..kept }))]), priced))
}

fn choose_version(known: &Resources, model: &ModelName, named: Option<ModelVersion>) -> Result<Version> {
    require::<Model>(known, &ResourceId::Model(model.clone()))?;
    let versions: Vec<&Version> = versions(known, model).map(|(version, _)| version).collect();
    // Stock engines have a version that was never added, since it has no files.
    let is_served = deployed(known, model).is_some_and(|deployment| deployment.version.is_none())
        || all::<Node>(known).filter_map(|(node, _)| node.server()).any(|it| it.models.contains(model));
    let server_version =
        is_served.then(|| Version::new(ModelVersion::for_servers(model), model.clone(), String::new()));
    let in_use =
        deployed(known, model).and_then(|it| it.version).or(server_version.as_ref().map(|it| it.version));
    match (named.or(in_use), &versions[..]) {
        (Some(version), _) => {
            let found = versions.iter().copied().chain(&server_version).find(|it| it.version == version);
            Ok(found.ok_or_else(|| Unknown::Version { model: model.clone(), version })?.clone())
        }
        (None, [only]) => Ok(Version::clone(only)),
        (None, all) => Err(Invalid::Version {
            model: model.clone(),
            versions: all.iter().map(|it| it.version).collect(),
        }
        .into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::document::tests::known;

    #[test]
    fn the_default_version_is_the_deployed_or_only_one() {
        let id = |digit: &str| format!("sha256:{}", digit.repeat(64));
        let version = |digit: &str| {
            format!("[[version]]\nversion = '{}'\nmodel = 'm'\nsource = 'file:///m'\n", id(digit))
        };
        let deployment = format!("[[deployment]]\nmodel = 'm'\nversion = '{}'\nplacements = []\n", id("8"));
        let model = "[[model]]\nname = 'm'\n";
        let two = format!("{model}{}{}", version("7"), version("8"));
        let choose_version = |text: &str, named: Option<&str>| {
            let named = named.map(|digit| id(digit).parse().unwrap());
            super::choose_version(&known(text), &"m".parse().unwrap(), named)
                .map(|version| version.version.to_string())
                .map_err(|error| error.to_string())
        };
        assert_eq!(choose_version(&(two.clone() + &deployment), None), Ok(id("8")));
        assert_eq!(choose_version(&(two.clone() + &deployment), Some("7")), Ok(id("7")));
        assert_eq!(choose_version(&format!("{model}{}", version("7")), None), Ok(id("7")));
        assert!(choose_version(&two, None).unwrap_err().contains("has 2 versions"));
        assert!(choose_version(&two, Some("9")).unwrap_err().contains("has no version sha256:9999"));
        assert!(choose_version(model, None).unwrap_err().contains("has no version yet"));
        assert!(choose_version("", None).unwrap_err().contains("model/m: not found"));
        let server = "[[node]]\nnode = 'r/n'\nzone = 'a'\nkind = 'openai'\nbase_url = 'http://n/v1'\n\
                      models = ['m']\nslots = 1\n";
        let server_version = ModelVersion::for_servers(&"m".parse().unwrap()).to_string();
        assert_eq!(choose_version(&format!("{model}{server}"), None), Ok(server_version));
        assert_eq!(choose_version(&format!("{two}{deployment}{server}"), None), Ok(id("8")));
    }
}
