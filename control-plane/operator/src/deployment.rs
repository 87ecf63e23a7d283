//! What runs a model, where, and how many replicas it may have.

mod change;
mod hardware;

pub use change::{DeploymentChange, EngineChange, NeedsChange, PrefillChange, RegionChange, ScalingChange};

pub use hardware::{HardwareChange, plan_hardware, plan_remove_hardware};

use crate::error::{Conflict, Result};
use crate::resources::{Resources, all, find, require};
use crate::version::deployed;
use crate::{Cluster, Plan, version};
use serde::Serialize;
use types::engine::demands::Flags;
use types::intent::{
    Deployment, Fixed, Kind, Model, Operation, Resource, ResourceId, Revision, Scaling, Stored, Version,
};
use types::{ModelName, ModelVersion, RegionName, VersionName};

#[derive(Debug, Serialize)]
pub struct Row {
    #[serde(flatten)]
    pub deployment: Deployment,
    /// The write that last changed it.
    pub revision: Revision,
    /// Only in lists.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version_name: Option<VersionName>,
}

#[derive(Debug)]
pub struct Planned {
    pub plan: Plan,
    /// The deployment after the plan, with its revision before.
    pub row: Row,
    /// Regions that lose all replicas, often because the placements were meant as an addition.
    pub emptied: Vec<RegionName>,
}

/// Who chooses the number of replicas of a scaled deployment.
#[derive(Debug, Clone, Copy)]
pub enum Control {
    Automatic,
    Paused,
    Fixed(Fixed),
}

/// What the table of engines has against the deployments and versions of a plan, without rejecting them.
pub fn engine_warnings(plan: &Plan) -> Vec<String> {
    let mut all = Vec::new();
    for difference in &plan.differences {
        let (engine, release, args) = match &difference.change.operation {
            Operation::Put(Resource::Deployment(it)) if let Some(kind) = it.engine.kind.stock() => {
                (kind, &it.engine.release, &it.engine.args)
            }
            Operation::Put(Resource::Version(it)) if let Some(own) = &it.engine => {
                (own.kind, &own.release, &own.args)
            }
            Operation::Put(_) | Operation::Delete(_) => continue,
        };
        let warnings =
            engine.demands().warnings(release.as_ref().map(ToString::to_string).as_deref(), Flags(args));
        all.extend(warnings.iter().map(|warning| format!("{}: {warning}", difference.id)));
    }
    all
}

pub async fn list(cluster: &Cluster) -> Result<Vec<Row>> {
    let known = cluster.read(&[Kind::Deployment, Kind::Version]).await?;
    let name = |version| find::<Version>(&known, &ResourceId::Version(version))?.name.clone();
    let row = |(deployment, stored): (&Deployment, &Stored)| Row {
        deployment: deployment.clone(),
        revision: stored.revision,
        version_name: deployment.version.and_then(name),
    };
    Ok(all(&known).map(row).collect())
}

/// Creates or changes the deployment of a model.
pub async fn plan(cluster: &Cluster, model: &ModelName, change: &DeploymentChange) -> Result<Planned> {
    let known = cluster.read(&[Kind::Deployment, Kind::Version, Kind::Model]).await?;
    Ok(Planned::new(&known, change.applied(&known, model)?))
}

/// The deployment of a model after a change, among these deployments, versions and models.
pub fn changed(known: &Resources, model: &ModelName, change: &DeploymentChange) -> Result<Deployment> {
    Ok(change.applied(known, model)?)
}

pub async fn plan_control(cluster: &Cluster, model: &ModelName, control: Control) -> Result<Planned> {
    let known = cluster.read(&[Kind::Deployment, Kind::Model]).await?;
    let (kept, _) = require::<Deployment>(&known, &ResourceId::Deployment(model.clone()))?;
    let scaling = kept.scaling.ok_or_else(|| Conflict::NotScaled(model.clone()))?;
    let (paused, fixed) = match control {
        Control::Automatic => (false, None),
        Control::Paused => (true, None),
        Control::Fixed(fixed) => (false, Some(fixed)),
    };
    Ok(Planned::new(
        &known,
        Deployment { scaling: Some(Scaling { paused, fixed, ..scaling }), ..kept.clone() },
    ))
}

/// Replaces the replicas that agents run, as a change of the engine's settings does.
pub async fn plan_restart(cluster: &Cluster, model: &ModelName) -> Result<Planned> {
    let known = cluster.read(&[Kind::Deployment, Kind::Version, Kind::Model]).await?;
    let mut deployment = require::<Deployment>(&known, &ResourceId::Deployment(model.clone()))?.0.clone();
    if deployment.placements.iter().all(|it| it.scaler.is_some()) {
        let text = format!(
            "deployment/{model}: scalers run all its replicas; `rhumb node drain` replaces one of those"
        );
        return Err(Conflict::State(text).into());
    }
    deployment.engine.restarts = deployment.engine.restarts.saturating_add(1);
    Ok(Planned::new(&known, deployment))
}

/// The model and its versions stay.
pub async fn plan_remove(cluster: &Cluster, model: &ModelName) -> Result<Plan> {
    let known = cluster.read(&[Kind::Deployment]).await?;
    let (_, stored) = require::<Deployment>(&known, &ResourceId::Deployment(model.clone()))?;
    Ok(Plan::remove([stored]))
}

impl Planned {
    /// Writes this deployment, with the model and the price that it needs.
    pub fn new(known: &Resources, deployment: Deployment) -> Self {
        let before = deployed(known, &deployment.model).into_iter().flat_map(Deployment::regions);
        let emptied =
            before.filter(|region| deployment.regions().all(|stays| stays != *region)).cloned().collect();
        let resource = Resource::Deployment(Box::new(deployment.clone()));
        let revision = known.get(&resource.id()).map(|stored| stored.revision).unwrap_or_default();
        // Neither the search nor the model of a stock engine has files to register first.
        let model = Resource::Model(Model::named(deployment.model.clone()).into());
        let mut needed = Vec::new();
        if deployment.version == Some(ModelVersion::SEARCH) {
            needed = vec![model, Resource::Version(Version::for_search().into())];
        } else if deployment.engine.kind.stock().is_some() {
            needed = vec![model];
        }
        needed.retain(|resource| !known.contains_key(&resource.id()));
        let wanted = needed.into_iter().chain(kept_price(known, &deployment)).chain([resource]);
        let plan = Plan::put(known, wanted);
        Self { plan, row: Row { deployment, revision, version_name: None }, emptied }
    }
}

/// A stock engine is billed under another version. The change of engine must not make the model free.
fn kept_price(known: &Resources, after: &Deployment) -> Option<Resource> {
    let named = after.version.and_then(|it| find::<Version>(known, &ResourceId::Version(it)));
    if let Some(named) = named.filter(|version| version.engine.is_some()) {
        return Some(version::priced_like_deployed(known, named));
    }
    let before = deployed(known, &after.model)?.version.filter(|_| after.version.is_none())?;
    let price = find::<Version>(known, &ResourceId::Version(before))?.price?;
    let (version, model) = (after.served_version(), after.model.clone());
    let priced = Resource::Version(Box::new(Version {
        price: Some(price),
        ..Version::new(version, model, String::new())
    }));
    (!known.contains_key(&priced.id())).then_some(priced)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::document::tests::known;
    use serde_json::{Value, from_value, json};
    use types::intent::{Change, Operation};

    fn plan(text: &str, change: Value) -> Result<Planned> {
        let (change, known) = (from_value::<DeploymentChange>(change).unwrap(), known(text));
        Ok(Planned::new(&known, change.applied(&known, &"m".parse().unwrap())?))
    }

    fn placed(regions: &[(&str, u16)]) -> Value {
        let placement =
            |(region, replicas): &(&str, u16)| json!({"region": region, "replicas_per_node": replicas});
        json!({"regions": regions.iter().map(placement).collect::<Value>()})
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
            plan(&text, json!({"engine": {"slots": 4}})).unwrap().plan.to_string(),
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

    #[test]
    fn a_stock_engine_brings_its_model_and_a_region_keeps_what_only_files_can_set() {
        let vllm = json!({
            "engine": {"kind": "vllm", "args": ["/m"]},
            "regions": [{"region": "a"}],
            "scaling": {"max": 4},
        });
        let new = plan("", vllm.clone()).unwrap();
        assert_eq!((new.plan.differences.len(), new.row.deployment.engine.slots), (2, 256));

        let text = format!(
            "[[model]]\nname = 'm'\n[[deployment]]\nmodel = 'm'\nversion = 'sha256:{}'\nengine = {{ step_time_ms = 20 }}\n\
             scaling = {{ max = 9, warm = 1 }}\n\
             placements = [{{ region = 'a', replicas_per_node = 1, energy = 30 }}, {{ region = 'b' }}]\n",
            "7".repeat(64)
        );
        let priced = text + &version("7") + "price = { input = '1', cached_input = '1', output = '2.5' }";
        let Planned { plan, row: Row { deployment, .. }, emptied } = plan(&priced, vllm).unwrap();
        let price = |change: Change| match change.operation {
            Operation::Put(Resource::Version(it)) if it.version == deployment.served_version() => it.price,
            _ => None,
        };
        assert_eq!(plan.changes().into_iter().find_map(price).unwrap().output.to_string(), "2.5");
        assert_eq!(
            (deployment.version, deployment.engine.step_time_ms, json!(emptied)),
            (None, 0, json!(["b"]))
        );
        assert_eq!(
            json!(deployment.placements),
            json!([{"region": "a", "replicas_per_node": 0, "energy": 30}])
        );
        assert_eq!(deployment.scaling, Some(Scaling { warm: 1, ..Scaling::up_to(4) }));
    }

    #[test]
    fn what_would_run_nothing_or_be_ignored_is_rejected() {
        for (change, problem) in [
            (json!({"regions": [{"region": "a"}]}), "how many replicas"),
            (json!({"regions": [{"region": "a"}], "scaling": {"min": 1}}), "how many replicas"),
            (
                json!({"regions": [{"region": "a"}], "scaling": {"max": 1}, "prices": {"b": "2"}}),
                "does not run in b",
            ),
        ] {
            let error = plan(&version("7"), change).unwrap_err().to_string();
            assert!(error.contains(problem), "{error}");
        }
    }
}
