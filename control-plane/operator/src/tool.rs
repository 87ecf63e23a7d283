//! Hosted tools, and the tenants that may use them.

use crate::error::Invalid;
use crate::patch::Patch;
use crate::resources::{Resources, all, find, require};
use crate::{Cluster, Error, Plan, Result};
use serde::Serialize;
use std::collections::BTreeMap;
use types::intent::{Kind, Policy, Resource, ResourceId, Revision, Serves, Tenant, Tool};
use types::{Money, RegionName, SecretName, TenantName, ToolName};

/// Changes the fields of a [`Tool`]. An absent one keeps its value.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ToolChange {
    pub url: Option<String>,
    pub secret: Patch<SecretName>,
    pub calls: Option<Vec<String>>,
    pub serves: Patch<Serves>,
    pub regions: Patch<Vec<RegionName>>,
    pub repeatable: Option<bool>,
    pub price: Patch<Money>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Row {
    #[serde(flatten)]
    pub tool: Tool,
    /// The tenants that may use it.
    pub tenants: Vec<TenantName>,
    /// Those among them that do not get it, because it processes data outside of their regions.
    pub outside_regions_of: Vec<TenantName>,
    /// The write that last changed the tool.
    pub revision: Revision,
}

impl ToolChange {
    /// Adds the tool unless `known` has it, also if one of its name was removed.
    pub fn plan(self, known: &Resources, name: &ToolName) -> Result<Plan> {
        let kept = find::<Tool>(known, &ResourceId::Tool(name.clone()));
        let missing = |field| Invalid::Request(format!("{field}: is required, since tool/{name} is new"));
        let tool = Tool {
            name: name.clone(),
            url: self.url.or_else(|| Some(kept?.url.clone())).ok_or_else(|| missing("url"))?,
            secret: self.secret.unwrap_or_else(|| kept?.secret.clone()),
            calls: self.calls.or_else(|| Some(kept?.calls.clone())).ok_or_else(|| missing("calls"))?,
            serves: self.serves.unwrap_or_else(|| kept?.serves),
            regions: self.regions.unwrap_or_else(|| kept?.regions.clone()),
            repeatable: self.repeatable.unwrap_or_else(|| kept.is_some_and(|tool| tool.repeatable)),
            price: self.price.unwrap_or_else(|| kept?.price),
        };
        Ok(Plan::put(known, [Resource::Tool(tool.into())]).allowing_removed())
    }
}

pub async fn read(cluster: &Cluster, name: &ToolName) -> Result<Resources> {
    cluster.read_ids(&[&ResourceId::Tool(name.clone())]).await
}

/// Also takes the tool from its tenants, so that one command stops a tool that does harm.
pub async fn plan_remove(cluster: &Cluster, name: &ToolName) -> Result<Plan> {
    let known = cluster.read(&[Kind::Tool, Kind::Tenant]).await?;
    let mut plan = Plan::remove([require::<Tool>(&known, &ResourceId::Tool(name.clone()))?.1]);
    let without_tool = users(&known, name).map(|tenant| {
        let tools = Vec::from_iter(tenant.tools.iter().filter(|tool| *tool != name).cloned());
        let mut model_limits = BTreeMap::clone(&tenant.model_limits);
        model_limits.remove(&name.as_model());
        Resource::Tenant(Tenant { tools: tools.into(), model_limits: model_limits.into(), ..tenant.clone() })
    });
    plan.differences.extend(Plan::put(&known, without_tool).differences);
    Ok(plan)
}

pub async fn list(cluster: &Cluster) -> Result<Vec<Row>> {
    Ok(rows(&cluster.read(&[Kind::Tool, Kind::Tenant, Kind::Policy]).await?))
}

pub async fn get(cluster: &Cluster, name: &ToolName) -> Result<Row> {
    let found = list(cluster).await?.into_iter().find(|row| row.tool.name == *name);
    found.ok_or_else(|| Error::NotFound(ResourceId::Tool(name.clone())))
}

fn rows(known: &Resources) -> Vec<Row> {
    let regions_of = |tenant: &Tenant| {
        find::<Policy>(known, &ResourceId::Policy(tenant.policy.clone()?))?.regions.as_deref()
    };
    let with_tools = Vec::from_iter(all::<Tenant>(known).filter(|(tenant, _)| !tenant.tools.is_empty()));
    let mut rows = Vec::new();
    for (tool, stored) in all::<Tool>(known) {
        let tenants = with_tools.iter().map(|(tenant, _)| *tenant).filter(|it| it.tools.contains(&tool.name));
        let outside = tenants.clone().filter(|tenant| !tool.is_within(regions_of(tenant)));
        rows.push(Row {
            tool: tool.clone(),
            tenants: tenants.map(|tenant| tenant.name.clone()).collect(),
            outside_regions_of: outside.map(|tenant| tenant.name.clone()).collect(),
            revision: stored.revision,
        });
    }
    rows
}

fn users<'a>(known: &'a Resources, name: &'a ToolName) -> impl Iterator<Item = &'a Tenant> {
    all::<Tenant>(known).map(|(tenant, _)| tenant).filter(|tenant| tenant.tools.contains(name))
}
