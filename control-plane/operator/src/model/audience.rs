//! Which tenants a model exists for.
//!
//! The model only says that it is private, and each tenant lists the private models that it has. So that right ends with
//! the tenant, and a model does not grow with their number.

use crate::error::UnusableAdapter;
use crate::moment::{HOURS_A_DAY, Hour};
use crate::resources::{Resources, all, require};
use crate::{Cluster, Plan, Result, adapter, usage};
use types::intent::{Kind, Model, Resource, ResourceId, Tenant};
use types::roll_up::Dimension;
use types::{ModelName, TenantName};

/// Makes a model private to exactly these tenants; with `None`, public.
pub async fn plan_change(
    cluster: &Cluster,
    model: &ModelName,
    tenants: Option<&[TenantName]>,
) -> Result<Plan> {
    plan(&read(cluster, model).await?, model, tenants)
}

/// The tenants that have a private model.
pub async fn tenants(cluster: &Cluster, model: &ModelName) -> Result<Vec<TenantName>> {
    let known = read(cluster, model).await?;
    if let Some(owner) = adapter::owner(&known, model) {
        return Ok(vec![owner.clone()]);
    }
    let having = all::<Tenant>(&known).filter(|(tenant, _)| tenant.private_models.contains(model));
    Ok(having.map(|(tenant, _)| tenant.name.clone()).collect())
}

/// The tenants that were billed for a model in the last day, the busiest first.
pub async fn recent_users(cluster: &Cluster, model: &ModelName) -> Result<Vec<TenantName>> {
    let (from, by) = (Some(Hour(Hour::now().0.saturating_sub(HOURS_A_DAY))), vec![Dimension::Tenant]);
    let query = usage::Query { model: Some(model.clone()), from, by, ..Default::default() };
    let mut rows = usage::report(cluster, &query).await?.by;
    rows.sort_by_key(|row| std::cmp::Reverse(row.amounts.requests));
    Ok(rows.iter().filter_map(|row| row.group.first()?.1.parse().ok()).collect())
}

async fn read(cluster: &Cluster, model: &ModelName) -> Result<Resources> {
    cluster.read_ids_and_kinds(&[&ResourceId::Model(model.clone())], &[Kind::Tenant, Kind::Version]).await
}

fn plan(known: &Resources, name: &ModelName, tenants: Option<&[TenantName]>) -> Result<Plan> {
    let (model, _) = require::<Model>(known, &ResourceId::Model(name.clone()))?;
    if let Some(owner) = adapter::owner(known, name) {
        return match tenants {
            Some([only]) if only == owner => Ok(Plan::default()),
            _ => Err(UnusableAdapter::Shared { name: name.clone(), owner: owner.clone() }.into()),
        };
    }
    let model = Resource::Model(Model { private: tenants.is_some(), ..model.clone() }.into());
    let tenants = tenants.unwrap_or_default();
    for tenant in tenants {
        require::<Tenant>(known, &ResourceId::Tenant(tenant.clone()))?;
    }
    let changed = all::<Tenant>(known).filter_map(|(tenant, _)| {
        let mut models = tenant.private_models.to_vec();
        match (models.contains(name), tenants.contains(&tenant.name)) {
            (false, true) => models.push(name.clone()),
            (true, false) => models.retain(|model| model != name),
            _ => return None,
        }
        Some(Resource::Tenant(Tenant { private_models: models.into(), ..tenant.clone() }))
    });
    Ok(Plan::put(known, [model].into_iter().chain(changed)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::document::tests::known;

    #[test]
    fn exactly_the_named_tenants_have_the_model() {
        let known = known(
            "[[model]]\nname = 'm'\n[[tenant]]\nname = 'a'\nprivate_models = ['m', 'n']\n[[tenant]]\nname = 'b'\n",
        );
        let only = |tenant: &str| plan(&known, &"m".parse().unwrap(), Some(&[tenant.parse().unwrap()]));
        assert_eq!(
            only("b").unwrap().to_string(),
            "~ model/m  private: (none) -> true\n\
             ~ tenant/a  private_models: [\"m\",\"n\"] -> [\"n\"]\n\
             ~ tenant/b  private_models: (none) -> [\"m\"]"
        );
        assert_eq!(only("c").unwrap_err().to_string(), "tenant/c: not found");
    }
}
