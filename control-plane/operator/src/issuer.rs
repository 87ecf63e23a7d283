//! Issuers and their rules.

use crate::error::Invalid;
use crate::limits::LimitsChange;
use crate::patch::Patch;
use crate::resources::{Resources, all, find, require};
use crate::{Cluster, Plan, Result};
use serde::Serialize;
use std::collections::BTreeMap;
use types::intent::{Issuer, Key, Kind, Limits, Resource, ResourceId, Revision, Rule};
use types::{IssuerName, KeyId, TenantName};

/// Changes the fields of an [`Issuer`]. An absent one keeps its value.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct IssuerChange {
    pub url: Option<String>,
    pub audience: Option<String>,
    pub audience_claim: Patch<String>,
    pub jwks_url: Patch<String>,
    pub jwks: Patch<String>,
    pub ca: Patch<String>,
}

/// Adds, changes or removes the rule for one value of a claim.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RuleChange {
    pub claim: String,
    pub has: String,
    /// `None` removes the rule.
    pub grant: Option<Grant>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Grant {
    pub key: KeyId,
    pub subject_limits: LimitsChange,
    /// The rule goes before all others. Otherwise it stays in its place, or goes last.
    pub is_first: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Row {
    #[serde(flatten)]
    pub issuer: Issuer,
    /// The tenant of each key that a rule names, unless the key has been revoked.
    pub tenants: BTreeMap<KeyId, TenantName>,
    /// The write that last changed the issuer.
    pub revision: Revision,
}

impl IssuerChange {
    /// Adds the issuer unless `known` has it, also if one of its name was removed.
    pub fn plan(self, known: &Resources, name: &IssuerName) -> Result<Plan> {
        let kept = find::<Issuer>(known, &ResourceId::Issuer(name.clone()));
        let missing = |field| Invalid::Request(format!("{field}: is required, since issuer/{name} is new"));
        let issuer = Issuer {
            name: name.clone(),
            url: self.url.or_else(|| Some(kept?.url.clone())).ok_or_else(|| missing("url"))?,
            audience: self
                .audience
                .or_else(|| Some(kept?.audience.clone()))
                .ok_or_else(|| missing("audience"))?,
            audience_claim: self.audience_claim.unwrap_or_else(|| kept?.audience_claim.clone()),
            jwks_url: self.jwks_url.unwrap_or_else(|| kept?.jwks_url.clone()),
            jwks: self.jwks.unwrap_or_else(|| kept?.jwks.clone()),
            ca: self.ca.unwrap_or_else(|| kept?.ca.clone()),
            rules: kept.map(|it| it.rules.clone()).unwrap_or_default(),
        };
        Ok(Plan::put(known, [Resource::Issuer(issuer.into())]).allowing_removed())
    }
}

impl RuleChange {
    pub fn plan(self, known: &Resources, name: &IssuerName) -> Result<Plan> {
        let Self { claim, has, grant } = self;
        let mut issuer = require::<Issuer>(known, &ResourceId::Issuer(name.clone()))?.0.clone();
        let place = issuer.rules.iter().position(|rule| rule.claim == claim && rule.has == has);
        let kept = place.map(|at| issuer.rules.remove(at));
        match grant {
            Some(Grant { key, subject_limits, is_first }) => {
                let subject_limits =
                    subject_limits.apply_to(kept.map_or(Limits::NONE, |it| it.subject_limits));
                let at = if is_first { 0 } else { place.unwrap_or(issuer.rules.len()) };
                issuer.rules.insert(at, Rule { claim, has, key, subject_limits });
            }
            // A typing error must not look like the end of a group's access.
            None if kept.is_none() => {
                return Err(Invalid::Request(format!("issuer/{name} has no rule for {claim}={has}")).into());
            }
            None => {}
        }
        Ok(Plan::put(known, [Resource::Issuer(issuer.into())]))
    }
}

pub async fn read(cluster: &Cluster, name: &IssuerName) -> Result<Resources> {
    cluster.read_ids(&[&ResourceId::Issuer(name.clone())]).await
}

pub async fn plan_remove(cluster: &Cluster, name: &IssuerName) -> Result<Plan> {
    Ok(Plan::remove([require::<Issuer>(&read(cluster, name).await?, &ResourceId::Issuer(name.clone()))?.1]))
}

pub async fn list(cluster: &Cluster) -> Result<Vec<Issuer>> {
    Ok(all::<Issuer>(&cluster.read(&[Kind::Issuer]).await?).map(|(issuer, _)| issuer.clone()).collect())
}

pub async fn get(cluster: &Cluster, name: &IssuerName) -> Result<Row> {
    let known = read(cluster, name).await?;
    let (issuer, stored) = require::<Issuer>(&known, &ResourceId::Issuer(name.clone()))?;
    let ids = Vec::from_iter(issuer.rules.iter().map(|rule| ResourceId::Key(rule.key)));
    let keys =
        if ids.is_empty() { Resources::new() } else { cluster.read_ids(&Vec::from_iter(&ids)).await? };
    let tenants = all::<Key>(&keys).map(|(key, _)| (key.id, key.tenant.clone())).collect();
    Ok(Row { issuer: issuer.clone(), tenants, revision: stored.revision })
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::intent::Expect;

    #[test]
    fn a_removed_issuer_can_be_added_again_by_name() {
        let change = IssuerChange {
            url: Some("https://login.example.com".to_owned()),
            audience: Some("rhumb".to_owned()),
            ..IssuerChange::default()
        };
        let plan = change.plan(&Resources::new(), &"corp".parse().unwrap()).unwrap();
        assert_eq!(plan.changes()[0].expect, Expect::AbsentOrRemoved);
    }
}
