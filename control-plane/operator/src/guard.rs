//! Guards, and who names them.

use crate::error::Invalid;
use crate::patch::Patch;
use crate::resources::{Resources, all, find, require};
use crate::{Cluster, Plan, Result};
use serde::Serialize;
use std::collections::BTreeMap;
use types::intent::{
    Guard, GuardMode, GuardRule, Kind, OnFailure, Region, Resource, ResourceId, Revision, RuleAction, Speaks,
    Stored, Tenant, TextRole, Threshold, UnreadableKind,
};
use types::{GuardName, GuardRuleName, ModelName, RegionName, TenantName};

/// Changes the fields of a [`Guard`]. An absent one keeps its value.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GuardChange {
    pub rules: Vec<RuleChange>,
    pub removed_rules: Vec<GuardRuleName>,
    pub patterns: Option<Vec<String>>,
    pub model: Patch<ModelName>,
    pub speaks: Option<Speaks>,
    pub input: Option<GuardMode>,
    pub output: Option<GuardMode>,
    pub categories: Option<Vec<String>>,
    pub labels: Option<Vec<String>>,
    pub threshold: Patch<Threshold>,
    pub on_failure: Option<OnFailure>,
    pub timeout_ms: Patch<u32>,
    pub piece_bytes: Patch<u32>,
    pub wait: Option<bool>,
    pub allow_unreadable: Option<bool>,
    pub allow_unreadable_kinds: Option<Vec<UnreadableKind>>,
    pub canary: Patch<String>,
}

/// Adds a [`GuardRule`], or changes the one with its name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RuleChange {
    pub name: GuardRuleName,
    pub action: RuleAction,
    pub pattern: Option<String>,
    pub roles: Option<Vec<TextRole>>,
}

/// A guard, with the tenants and regions that name it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Row {
    #[serde(flatten)]
    pub guard: Guard,
    pub tenants: Vec<TenantName>,
    pub regions: Vec<RegionName>,
    /// The write that last changed the guard.
    pub revision: Revision,
}

impl GuardChange {
    /// Adds the guard unless `known` has it, also if one of its name was removed.
    pub fn plan(self, known: &Resources, name: &GuardName) -> Plan {
        let stored = find::<Guard>(known, &ResourceId::Guard(name.clone())).cloned();
        let mut kept = stored.unwrap_or_else(|| Guard::named(name.clone()));
        // These describe the model, so they go with it.
        if self.model == Some(None) {
            (kept.speaks, kept.categories, kept.labels, kept.threshold, kept.canary) = Default::default();
        }
        kept.rules.retain(|rule| !self.removed_rules.contains(&rule.name));
        for change in self.rules {
            change.apply(&mut kept.rules);
        }
        let guard = Guard {
            name: kept.name,
            rules: kept.rules,
            patterns: self.patterns.unwrap_or(kept.patterns),
            model: self.model.unwrap_or(kept.model),
            speaks: self.speaks.unwrap_or(kept.speaks),
            input: self.input.unwrap_or(kept.input),
            output: self.output.unwrap_or(kept.output),
            categories: self.categories.unwrap_or(kept.categories),
            labels: self.labels.unwrap_or(kept.labels),
            threshold: self.threshold.unwrap_or(kept.threshold),
            on_failure: self.on_failure.unwrap_or(kept.on_failure),
            timeout_ms: self.timeout_ms.unwrap_or(kept.timeout_ms),
            piece_bytes: self.piece_bytes.unwrap_or(kept.piece_bytes),
            wait: self.wait.unwrap_or(kept.wait),
            allow_unreadable: self.allow_unreadable.unwrap_or(kept.allow_unreadable),
            allow_unreadable_kinds: self.allow_unreadable_kinds.unwrap_or(kept.allow_unreadable_kinds),
            canary: self.canary.unwrap_or(kept.canary),
        };
        Plan::put(known, [Resource::Guard(guard.into())]).allowing_removed()
    }
}

impl RuleChange {
    fn apply(self, rules: &mut Vec<GuardRule>) {
        let Self { name, action, pattern, roles } = self;
        let Some(rule) = rules.iter_mut().find(|rule| rule.name == name) else {
            return rules.push(GuardRule { name, pattern, action, roles: roles.unwrap_or_default() });
        };
        rule.action = action;
        rule.pattern = pattern.or(rule.pattern.take());
        if let Some(roles) = roles {
            rule.roles = roles;
        }
    }
}

pub async fn plan_set(cluster: &Cluster, name: &GuardName, change: GuardChange) -> Result<Plan> {
    let id = ResourceId::Guard(name.clone());
    let known = cluster.read_ids(&[&id]).await?;
    let rules = find::<Guard>(&known, &id).map_or(&[][..], |guard| &guard.rules);
    if let Some(absent) = change.removed_rules.iter().find(|it| rules.iter().all(|rule| rule.name != **it)) {
        let text =
            format!("guard {name} has no rule {absent}; to let one rule of a group pass, only count it");
        return Err(Invalid::Request(text).into());
    }
    for (at, rule) in change.rules.iter().enumerate() {
        if change.rules[..at].iter().any(|earlier| earlier.name == rule.name) {
            return Err(Invalid::Request(format!("rule {} is given twice", rule.name)).into());
        }
    }
    Ok(change.plan(&known, name))
}

/// Voters reject it while a tenant or region names the guard.
pub async fn plan_remove(cluster: &Cluster, name: &GuardName) -> Result<Plan> {
    let id = ResourceId::Guard(name.clone());
    let known = cluster.read_ids(&[&id]).await?;
    Ok(Plan::remove([require::<Guard>(&known, &id)?.1]))
}

pub async fn list(cluster: &Cluster) -> Result<Vec<Row>> {
    Ok(rows(&cluster.read(&[Kind::Guard, Kind::Tenant, Kind::Region]).await?))
}

pub async fn get(cluster: &Cluster, name: &GuardName) -> Result<Row> {
    let found = list(cluster).await?.into_iter().find(|row| row.guard.name == *name);
    found.ok_or_else(|| crate::Error::NotFound(ResourceId::Guard(name.clone())))
}

fn rows(known: &Resources) -> Vec<Row> {
    let row = |(guard, stored): (&Guard, &Stored)| {
        let row =
            Row { guard: guard.clone(), tenants: Vec::new(), regions: Vec::new(), revision: stored.revision };
        (guard.name.clone(), row)
    };
    let mut rows: BTreeMap<GuardName, Row> = all(known).map(row).collect();
    for (tenant, _) in all::<Tenant>(known) {
        for name in tenant.guards.iter() {
            rows.entry(name.clone()).and_modify(|row| row.tenants.push(tenant.name.clone()));
        }
    }
    for (region, _) in all::<Region>(known) {
        for name in region.guards.iter() {
            rows.entry(name.clone()).and_modify(|row| row.regions.push(region.name.clone()));
        }
    }
    rows.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::document::tests::known;
    use types::intent::Expect;

    #[test]
    fn a_removed_guard_can_be_added_again_by_name() {
        let plan = GuardChange::default().plan(&Resources::new(), &"g".parse().unwrap());
        assert_eq!(plan.changes()[0].expect, Expect::AbsentOrRemoved);
    }

    #[test]
    fn fields_that_are_not_given_stay_unless_they_describe_a_removed_model() {
        let known = known("[[guard]]\nname = 'g'\npatterns = ['a']\nmodel = 'm'\nthreshold = 0.7\n");
        let set = |name: &str, change: GuardChange| change.plan(&known, &name.parse().unwrap()).to_string();
        assert_eq!(set("g", GuardChange::default()), "");
        assert_eq!(set("new", GuardChange::default()), "+ guard/new");
        assert_eq!(
            set("g", GuardChange { output: Some(GuardMode::Score), ..GuardChange::default() }),
            "~ guard/g  output: \"block\" -> \"score\""
        );
        assert_eq!(
            set("g", GuardChange { model: Some(None), ..GuardChange::default() }),
            "~ guard/g  model: \"m\" -> (none)\n~ guard/g  threshold: 0.7 -> (none)"
        );
    }
}
