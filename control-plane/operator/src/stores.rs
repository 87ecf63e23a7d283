//! The stores of regions, and the orders about what is in them: erasures and adoptions.

use crate::cluster::call;
use crate::error::{Error, Invalid, Result};
use crate::resources::{Resources, all, find, require};
use crate::{Cluster, Plan, cluster_version};
use std::sync::Arc;
use types::admin::stores::Stores;
use types::destination::is_same_store;
use types::intent::{
    Adoption, Erasure, ErasureKey, ErasureScope, Expect, FormerStore, Kind, Operation, Policy, Region,
    Resource, ResourceId, StorageOrders, Stored, Tenant,
};
use types::{ClusterVersion, Owner, RegionName, TenantName};

pub async fn list(cluster: &Cluster) -> Result<Stores> {
    call(cluster.operator().stores()).await
}

/// Erases what is hidden. `whose` is a tenant, for what it has where it may keep nothing, or an owner that is none.
pub async fn plan_erase(cluster: &Cluster, whose: &str) -> Result<Plan> {
    let as_tenant = whose.parse().ok().map(ResourceId::Tenant);
    let as_owner = Owner::parse(whose);
    let ids =
        Vec::from_iter(as_tenant.into_iter().chain(as_owner.clone().map(|it| ResourceId::Tenant(it.tenant))));
    let mut known = cluster.read_ids_and_kinds(&Vec::from_iter(&ids), &[Kind::Adoption]).await?;
    let policies = Vec::from_iter(known.values().filter_map(|stored| stored.resource.granted_by()));
    if !policies.is_empty() {
        known.extend(cluster.read_ids(&Vec::from_iter(&policies)).await?);
    }
    let plan = erasure_of_hidden(&known, whose, cluster_version::current(cluster).await?)?;
    if let Some(owner) = as_owner {
        check_spelling(cluster, &owner).await?;
    }
    Ok(plan)
}

/// Gives the tenant of its name what an owner has stored.
pub async fn plan_adopt(cluster: &Cluster, owner: &Owner) -> Result<Plan> {
    let ids = [ResourceId::Tenant(owner.tenant.clone()), ResourceId::Adoption(owner.clone())];
    let known = cluster.read_ids(&[&ids[0], &ids[1]]).await?;
    let heir = require::<Tenant>(&known, &ids[0])?.1.created_unix_ms;
    if heir == owner.created {
        return Err(invalid(format!("{owner} is tenant/{} itself", owner.tenant)));
    }
    check_spelling(cluster, owner).await?;
    Ok(Plan::put(&known, [Resource::Adoption(Adoption { owner: owner.clone(), heir_created_unix_ms: heir })]))
}

/// Rejects an owner that no store reports, if a similar one is reported. Others pass, since reports lag and leave out
/// stored responses.
async fn check_spelling(cluster: &Cluster, owner: &Owner) -> Result<()> {
    let Stores { stores, erasures, .. } = list(cluster).await.unwrap_or_default();
    let mut hidden = stores.iter().flat_map(|store| &store.content.hidden);
    let is_known =
        hidden.clone().any(|it| it.owner == *owner) || erasures.iter().any(|it| it.name.owner == *owner);
    let may_be_unlisted = stores.iter().any(|it| it.content.more_hidden > 0 || it.content.problem.is_some());
    if is_known || may_be_unlisted {
        return Ok(());
    }
    match hidden
        .find(|it| it.is_unknown && (it.owner.tenant == owner.tenant || it.owner.created == owner.created))
    {
        Some(similar) => {
            Err(invalid(format!("no store reports hidden data of {owner}; did you mean {}?", similar.owner)))
        }
        None => Ok(()),
    }
}

/// The earlier owners of the tenants that a plan brings back. Their removals are forgotten once it is written.
pub async fn owners_restored_by(cluster: &Cluster, plan: &Plan) -> Result<Vec<Owner>> {
    let restored = plan.differences.iter().filter(|it| it.removed.is_some() && it.id.kind() == Kind::Tenant);
    let ids = Vec::from_iter(restored.map(|it| it.id.clone()));
    if ids.is_empty() {
        return Ok(Vec::new());
    }
    let owners = cluster.removals(&ids).await?.into_iter().filter_map(|removal| match removal.id {
        ResourceId::Tenant(tenant) => Some(Owner { tenant, created: removal.created_unix_ms? }),
        _ => None,
    });
    Ok(owners.collect())
}

/// The adoptions of those owners, once their tenants exist again.
pub async fn plan_adopt_all(cluster: &Cluster, owners: Vec<Owner>) -> Result<Plan> {
    if owners.is_empty() {
        return Ok(Plan::default());
    }
    let known = cluster.read(&[Kind::Tenant, Kind::Adoption]).await?;
    let adoptions = owners.into_iter().filter_map(|owner| {
        let heir_created_unix_ms = known.get(&ResourceId::Tenant(owner.tenant.clone()))?.created_unix_ms;
        Some(Resource::Adoption(Adoption { owner, heir_created_unix_ms }))
    });
    Ok(Plan::put(&known, adoptions))
}

/// Gives up a former store, with all that it may still have. `None` is the default directory.
pub async fn plan_forget(cluster: &Cluster, region: &RegionName, url: Option<&str>) -> Result<Plan> {
    let known = cluster.read(&[Kind::Region, Kind::FormerStore]).await?;
    let current = find::<Region>(&known, &ResourceId::Region(region.clone()));
    if current.is_some_and(|it| is_same_store(it.store.as_deref(), url)) {
        return Err(invalid(format!("that is the current store of {region}; first give the region another")));
    }
    let named = all::<FormerStore>(&known)
        .filter(|(it, _)| it.region == *region && is_same_store(it.url.as_deref(), url));
    let plan = Plan::remove(named.map(|(_, stored)| stored));
    if plan.is_empty() {
        return Err(invalid(format!("{region} has no such former store; `rhumb store list` shows them")));
    }
    Ok(plan)
}

/// The order to erase what a tenant has stored. `known` has its policy, if it has one.
pub(crate) fn order(
    known: &Resources,
    (tenant, stored): (&Tenant, &Stored),
    scope: ErasureScope,
    except_regions: Vec<RegionName>,
) -> Plan {
    let policy = stored.resource.granted_by().and_then(|id| known.get(&id));
    let number = policy.map_or(stored.revision, |policy| policy.revision.max(stored.revision)).0;
    let owner = Owner { tenant: tenant.name.clone(), created: stored.created_unix_ms };
    put(Erasure::new(ErasureKey { owner, scope, number }, except_regions))
}

fn put(erasure: Erasure) -> Plan {
    Plan::single(Expect::Anything, Operation::Put(Resource::Erasure(erasure.into())))
}

fn erasure_of_hidden(known: &Resources, whose: &str, version: ClusterVersion) -> Result<Plan> {
    let tenant = |name: TenantName| require::<Tenant>(known, &ResourceId::Tenant(name));
    let (tenant, stored) = match (whose.parse().ok().map(tenant), Owner::parse(whose)) {
        (Some(Ok(found)), _) => found,
        (_, Some(owner)) => match tenant(owner.tenant.clone()) {
            Ok(found @ (_, stored)) if stored.created_unix_ms == owner.created => found,
            Ok((_, stored)) if is_adopted(known, &owner, stored) => {
                return Err(invalid(format!("tenant/{} has adopted what {owner} has stored", owner.tenant)));
            }
            Ok(_) | Err(_) => {
                return Ok(put(Erasure::new(
                    ErasureKey { owner, scope: ErasureScope::All, number: 0 },
                    Vec::new(),
                )));
            }
        },
        (Some(Err(error)), None) => return Err(error),
        (None, None) => return Err(invalid(format!("{whose:?} is neither a tenant nor an owner"))),
    };
    let policy = stored.resource.granted_by().and_then(|id| find::<Policy>(known, &id));
    let keeps_files = policy.is_some_and(|it| it.keep_files_seconds.is_some());
    let keeps_responses = policy.is_some_and(|it| it.keep_responses_seconds.is_some());
    let mut plan = Plan::default();
    let mut add =
        |scope, kept_in| plan.differences.extend(order(known, (tenant, stored), scope, kept_in).differences);
    let mut scopes = vec![(ErasureScope::Files, keeps_files), (ErasureScope::Responses, keeps_responses)];
    if version >= ClusterVersion::KEEPS_TRANSCRIPTS {
        scopes.push((ErasureScope::Transcripts, policy.is_some_and(|it| it.transcripts.is_some())));
    }
    if version >= ClusterVersion::RUNS_JOBS {
        scopes.push((ErasureScope::Jobs, true));
    }
    for (scope, is_kept) in scopes {
        match policy.and_then(|policy| Option::clone(&policy.regions)) {
            _ if !is_kept => add(scope, Vec::new()),
            Some(regions) => add(scope, regions),
            None => {}
        }
    }
    if plan.is_empty() {
        return Err(invalid(format!(
            "tenant/{} may keep its data in all regions, so none is hidden",
            tenant.name
        )));
    }
    Ok(plan)
}

fn is_adopted(known: &Resources, owner: &Owner, heir: &Stored) -> bool {
    let adoptions = Vec::from_iter(all::<Adoption>(known).map(|(_, stored)| Arc::new(stored.clone())));
    let heir = Owner { tenant: owner.tenant.clone(), created: heir.created_unix_ms };
    StorageOrders::from_iter(&adoptions).with_adopted(&heir).contains(owner)
}

fn invalid(text: String) -> Error {
    Invalid::Request(text).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::document::tests::known;

    #[test]
    fn only_what_is_hidden_is_ordered_to_be_erased() {
        let orders = |policy: &str, whose: &str| {
            let text = format!("[[policy]]\nname = 'p'\n{policy}\n[[tenant]]\nname = 'acme'\npolicy = 'p'\n");
            let describe = |change: types::intent::Change| match change.operation {
                Operation::Put(Resource::Erasure(it)) => {
                    format!("{} {}", it.name.scope, it.except_regions.len())
                }
                other => panic!("{other:?}"),
            };
            let plan = erasure_of_hidden(&known(&text), whose, ClusterVersion::NEWEST).ok()?;
            Some(Vec::from_iter(plan.changes().into_iter().map(describe)).join(", "))
        };
        let all = "keep_files_seconds = 3600\nkeep_responses_seconds = 60\ntranscripts.keep_seconds = 3600";
        assert_eq!(orders(all, "acme"), None);
        assert_eq!(orders("keep_files_seconds = 3600", "acme").unwrap(), "responses 0, transcripts 0");
        assert_eq!(
            orders(&format!("{all}\nregions = ['eu']"), "acme").unwrap(),
            "files 1, responses 1, transcripts 1, jobs 1"
        );
        assert_eq!(orders(all, "acme.123").unwrap(), "all 0");
        assert_eq!(orders(all, "other"), None);
    }
}
