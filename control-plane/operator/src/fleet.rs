//! What the planner knows: GPUs, headroom, and the reasons for its numbers.

use crate::Cluster;
use crate::cluster::call;
use crate::error::{Conflict, Result};
use crate::resources::require;
use types::admin::fleet::{Capacity, Headroom, ModelPlan};
use types::intent::{Deployment, Kind, ResourceId};
use types::{ModelName, RegionName};

pub async fn capacity(cluster: &Cluster) -> Result<Capacity> {
    call(cluster.operator().capacity()).await
}

/// One row for each model with requests, residency class and lost region.
pub async fn headroom(
    cluster: &Cluster,
    model: Option<&ModelName>,
    without: Option<&RegionName>,
) -> Result<Vec<Headroom>> {
    let named =
        model.cloned().map(ResourceId::Model).into_iter().chain(without.cloned().map(ResourceId::Region));
    let mut rows = call(cluster.operator().headroom()).await?;
    rows.retain(|row| model.is_none_or(|it| row.model == *it) && without.is_none_or(|it| row.without == *it));
    // A misspelled name must not look like a region that nothing depends on.
    for id in named.filter(|_| rows.is_empty()) {
        if cluster.read_ids(&[&id]).await?.is_empty() {
            return Err(crate::Error::NotFound(id));
        }
    }
    Ok(rows)
}

/// The last decision about each scaled model, or about one.
pub async fn plans(cluster: &Cluster, model: Option<&ModelName>) -> Result<Vec<ModelPlan>> {
    let mut plans = call(cluster.operator().plans()).await?;
    let Some(model) = model else { return Ok(plans) };
    // An adapter has the replicas of its base.
    let has_plan = plans.iter().any(|plan| plan.model == *model);
    let adapter = if has_plan { None } else { crate::adapter::get(cluster, model).await.ok() };
    let model = adapter.as_ref().map_or(model, |row| &row.adapter.base);
    plans.retain(|plan| plan.model == *model);
    if plans.is_empty() {
        let known = cluster.read(&[Kind::Deployment]).await?;
        let (deployment, _) = require::<Deployment>(&known, &ResourceId::Deployment(model.clone()))?;
        // Otherwise it was scaled less than a round ago.
        deployment.scaling.ok_or_else(|| Conflict::NotScaled(model.clone()))?;
    }
    Ok(plans)
}
