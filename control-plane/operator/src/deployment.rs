//! Which version of a model runs, and where.

use crate::error::{Invalid, Result};
use crate::model::{deployed, versions};
use crate::resources::{Resources, all};
use crate::{Cluster, Plan};
use serde::{Deserialize, Serialize};
use types::intent::{Deployment, EngineSettings, Placement, Resource, Revision, Stored};
use types::{ModelName, ModelVersion, RegionName};

/// An absent field keeps its value.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeploymentChange {
    /// A new deployment needs it unless the model has only one.
    pub version: Option<ModelVersion>,
    /// Regions that are not listed run no replicas. A new deployment needs it.
    pub placements: Option<Vec<Placement>>,
    /// Sequences that a replica runs concurrently.
    pub slots: Option<u32>,
    /// CPU threads per replica.
    pub threads: Option<u32>,
    /// KV cache per replica, in tokens.
    pub kv_tokens: Option<u64>,
    /// Minimum time of one decode step; 0 for full speed.
    pub step_time_ms: Option<u64>,
}

#[derive(Debug, Serialize)]
pub struct Row {
    #[serde(flatten)]
    pub deployment: Deployment,
    /// The write that last changed it.
    pub revision: Revision,
}

#[derive(Debug)]
pub struct Planned {
    pub plan: Plan,
    /// The deployment after the plan, with its revision before.
    pub row: Row,
    /// Regions that lose all replicas, often because the placements were meant as an addition.
    pub emptied: Vec<RegionName>,
}

pub async fn list(cluster: &Cluster) -> Result<Vec<Row>> {
    let row = |(deployment, stored): (&Deployment, &Stored)| Row {
        deployment: deployment.clone(),
        revision: stored.revision,
    };
    Ok(all(&cluster.read(&["deployment"]).await?).map(row).collect())
}

/// Creates or changes the deployment of a model.
pub async fn plan(cluster: &Cluster, model: &ModelName, change: &DeploymentChange) -> Result<Planned> {
    change.plan(&cluster.read(&["deployment", "version"]).await?, model)
}

impl DeploymentChange {
    pub fn plan(&self, known: &Resources, model: &ModelName) -> Result<Planned> {
        let kept = deployed(known, model);
        let version =
            self.version.or(kept.map(|kept| kept.version)).map_or_else(|| only_version(known, model), Ok)?;
        let placements = self.placements.as_ref().or(kept.map(|kept| &kept.placements));
        let placements = placements.ok_or_else(|| Invalid::NoPlacements(model.clone()))?.clone();
        let engine = kept.map(|kept| kept.engine).unwrap_or_default();
        let engine = EngineSettings {
            slots: self.slots.unwrap_or(engine.slots),
            threads: self.threads.unwrap_or(engine.threads),
            kv_tokens: self.kv_tokens.or(engine.kv_tokens),
            step_time_ms: self.step_time_ms.unwrap_or(engine.step_time_ms),
        };
        let deployment = Deployment { model: model.clone(), version, placements, engine };
        let is_emptied = |region: &&RegionName| regions(&deployment).all(|stays| stays != *region);
        let emptied = kept.into_iter().flat_map(regions).filter(is_emptied).cloned().collect();
        let resource = Resource::Deployment(Box::new(deployment.clone()));
        let revision = known.get(&resource.id()).map(|stored| stored.revision).unwrap_or_default();
        Ok(Planned { plan: Plan::put(known, [resource]), row: Row { deployment, revision }, emptied })
    }
}

/// Those with replicas.
fn regions(deployment: &Deployment) -> impl Iterator<Item = &RegionName> {
    deployment.placements.iter().filter(|it| it.replicas_per_node > 0).map(|it| &it.region)
}

fn only_version(known: &Resources, model: &ModelName) -> Result<ModelVersion, Invalid> {
    // Nodes cannot load a version that exists only on servers without an agent.
    let loadable = versions(known, model).filter(|(version, _)| !version.source.is_empty());
    let versions: Vec<ModelVersion> = loadable.map(|(version, _)| version.version).collect();
    match versions[..] {
        [version] => Ok(version),
        _ => Err(Invalid::Version { model: model.clone(), versions }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::document::tests::known;
    use serde_json::{Value, from_value, json};

    fn plan(text: &str, change: Value) -> Result<Planned> {
        from_value::<DeploymentChange>(change).unwrap().plan(&known(text), &"m".parse().unwrap())
    }

    fn placed(regions: &[(&str, u16)]) -> Value {
        let placement =
            |(region, replicas): &(&str, u16)| json!({"region": region, "replicas_per_node": replicas});
        json!({"placements": regions.iter().map(placement).collect::<Value>()})
    }

    fn version(digit: &str) -> String {
        format!("[[version]]\nversion = 'sha256:{}'\nmodel = 'm'\nsource = 'file:///m'\n", digit.repeat(64))
    }

    #[test]
    fn absent_fields_stay_and_regions_that_lose_all_replicas_are_named() {
        let text = format!(
            "[[deployment]]\nmodel = 'm'\nversion = 'sha256:{}'\nengine = {{ slots = 3, step_time_ms = 20 }}\n\
             placements = [{{ region = 'a', replicas_per_node = 2 }}, {{ region = 'b', replicas_per_node = 1 }}, \
             {{ region = 'c', replicas_per_node = 0 }}]\n",
            "7".repeat(64)
        );
        assert_eq!(
            plan(&text, json!({"slots": 4})).unwrap().plan.to_string(),
            "~ deployment/m  engine.slots: 3 -> 4"
        );
        let emptied = |regions: &[_]| json!(plan(&text, placed(regions)).unwrap().emptied);
        assert_eq!(emptied(&[("a", 0)]), json!(["a", "b"]));
        assert_eq!(emptied(&[("a", 1), ("b", 0), ("d", 1)]), json!(["b"]));
        assert_eq!(emptied(&[("b", 1), ("a", 1)]), json!([]));
    }

    #[test]
    fn the_only_version_is_the_default_and_of_two_none_is() {
        let error = |text: &str, change| plan(text, change).unwrap_err().to_string();
        assert!(plan(&version("7"), placed(&[("a", 1)])).is_ok());
        let two = error(&(version("7") + &version("8")), placed(&[("a", 1)]));
        assert!(two.contains("has 2 versions"), "{two}");
        assert!(error("", placed(&[("a", 1)])).contains("has no version yet"));
        assert!(error(&version("7"), json!({})).contains("where it runs"));
    }
}
