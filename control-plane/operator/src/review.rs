//! Finds out which clients and which stored data a plan would hurt, before it is written. [`Places`] and [`effects`]
//! decide; this reads no more than they need.

use crate::effects::{self, DataEffect, Reviewed};
use crate::model::audience;
use crate::places::{Dependents, LISTED_MAX, Places, Stranded};
use crate::resources::{Resources, all, find};
use crate::{
    Applied, Cluster, Error, Plan, Result, adapter, cluster_version, explain, fleet, names, prefill, status,
};
use std::collections::BTreeSet;
use std::time::Duration;
use telemetry::{EntityKind, graph};
use tokio::time::timeout;
use types::admin::stores::{EdgeJobs, JOBS_PATH};
use types::intent::{
    Change, Drain, DrainScope, Expect, Issuer, Key, Kind, Operation, Policy, Resource, ResourceId, Tenant,
    Version,
};
use types::{ClusterVersion, ModelName};

/// Reviews a plan, writes it, and waits briefly until all connected edges use it. The result names the clients that it
/// hurts.
pub async fn apply(cluster: &Cluster, plan: &Plan) -> Result<Applied> {
    let stranded = stranded_by(cluster, plan).await.unwrap_or_default();
    let revision = cluster.commit(plan).await?;
    Ok(Applied { stranded, ..cluster.confirmed(plan, revision).await })
}

/// The models, tenants and adapters that lose their place by the whole plan, also if it takes several writes. It gives
/// up early, because a change must not depend on its review.
pub async fn stranded_by(cluster: &Cluster, plan: &Plan) -> Result<Stranded> {
    let slow =
        |_| Error::unavailable(format!("no response from the control plane within {REVIEW_TIMEOUT:?}"));
    let (stranded, data) = tokio::join!(
        timeout(REVIEW_TIMEOUT, Box::pin(read_and_compare(cluster, plan))),
        timeout(REVIEW_TIMEOUT, Box::pin(effects_on_data(cluster, plan))),
    );
    let data = data.map_err(slow)??;
    let mut stranded = match stranded.map_err(slow).flatten() {
        // A million tenants may take too long, and the loss of data must be told all the same.
        Err(_) if !data.is_empty() => Stranded::default(),
        stranded => stranded?,
    };
    if let Ok(Ok(models)) =
        timeout(REVIEW_TIMEOUT, Box::pin(stopped_by_drained_replicas(cluster, plan))).await
    {
        stranded.models.retain(|model| !models.contains(model));
        stranded.models.extend(models);
    }
    let harm = |model: &ModelName| format!("in the last day, {model} was used by");
    let of_models = timeout(LEDGER_TIMEOUT, recent_users(cluster, &stranded.models, harm)).await;
    stranded.dependents.splice(..0, of_models.unwrap_or_default());
    stranded.dependents.truncate(LISTED_MAX);
    Ok(Stranded { data, ..stranded })
}

/// The models that serve nothing until the planner has replaced the replicas which the plan drains.
async fn stopped_by_drained_replicas(cluster: &Cluster, plan: &Plan) -> Result<Vec<ModelName>> {
    let drained = Vec::from_iter(plan.differences.iter().filter_map(|it| match &it.change.operation {
        Operation::Put(Resource::Drain(Drain { scope: DrainScope::Node(key), pod: true, .. })) => Some(key),
        Operation::Put(_) | Operation::Delete(_) => None,
    }));
    if drained.is_empty() {
        return Ok(Vec::new());
    }
    let plans = fleet::plans(cluster, None).await?;
    Ok(prefill::stopped_by_drains(&cluster.read(&[Kind::Node]).await?, &plans, &drained))
}

/// Only the ledger knows which tenants depend on a model.
async fn recent_users(
    cluster: &Cluster,
    models: &[ModelName],
    harm: fn(&ModelName) -> String,
) -> Vec<Dependents> {
    let mut found = Vec::new();
    for model in models.iter().take(names::NAMED_MAX) {
        let tenants = audience::recent_users(cluster, model).await.unwrap_or_default();
        if !tenants.is_empty() {
            found.push(Dependents::new(EntityKind::Model.named(model), &harm(model), tenants));
        }
    }
    found
}

/// What the confirmation of a restore does to stored data, as far as edges respond.
pub async fn effects_of_restore(cluster: &Cluster) -> Result<Vec<DataEffect>> {
    let edges = ask_for_jobs(cluster, "?intent=true").await;
    let owners = edges.iter().flat_map(|edge| {
        edge.owners.iter().map(|it| &it.owner).chain(edge.running.iter().map(|it| &it.owner))
    });
    let keys = edges.iter().flat_map(|edge| &edge.running).map(|jobs| ResourceId::Key(jobs.key));
    let ids = owners.map(|owner| ResourceId::Tenant(owner.tenant.clone())).chain(keys).collect();
    let mut restored = cluster.read(&[Kind::Region, Kind::FormerStore]).await?;
    read_more(cluster, &mut restored, ids).await?;
    let policies = restored.values().filter_map(|stored| stored.resource.granted_by()).collect();
    read_more(cluster, &mut restored, policies).await?;
    Ok(effects::of_restore(&restored, cluster_version::current(cluster).await?, &edges))
}

async fn effects_on_data(cluster: &Cluster, plan: &Plan) -> Result<Vec<DataEffect>> {
    let changes = Vec::from_iter(plan.differences.iter().map(|difference| &difference.change));
    if !changes.iter().copied().any(may_affect_data) {
        return Ok(Vec::new());
    }
    let operations = Vec::from_iter(changes.iter().map(|change| &change.operation));
    let mut known = cluster.read(&[Kind::Region]).await?;
    let mut named = BTreeSet::new();
    for change in changes.iter().filter(|change| may_affect_data(change)) {
        named.insert(change.operation.id());
        match &change.operation {
            Operation::Put(Resource::Policy(policy)) => {
                named.extend(policy.name.as_str().parse().ok().map(ResourceId::Tenant));
            }
            Operation::Put(tenant @ Resource::Tenant(_)) => named.extend(tenant.granted_by()),
            Operation::Put(_) | Operation::Delete(_) => {}
        }
    }
    read_with_grantors(cluster, &mut known, named).await?;
    let keeps_files = |(key, _): (&Key, _)| {
        let tenant = find::<Tenant>(&known, &ResourceId::Tenant(key.tenant.clone()));
        let policy = tenant.and_then(|it| find::<Policy>(&known, &ResourceId::Policy(it.policy.clone()?)));
        policy.is_some_and(|policy| policy.keep_files_seconds.is_some())
    };
    let may_cancel = all::<Key>(&known).any(keeps_files) || known.keys().any(|id| id.kind() == Kind::Issuer);
    let edges = if may_cancel { ask_for_jobs(cluster, "").await } else { Vec::new() };
    let running = Vec::from_iter(edges.into_iter().flat_map(|edge| edge.running));
    let effects = |version| Reviewed { known: &known, operations: &operations, version }.effects(&running);
    let mut found = effects(ClusterVersion::NEWEST);
    // That takes a call to each voter, and most changes have no effect in any version.
    if found.iter().any(|it| matches!(it.by.kind(), Kind::Region | Kind::Policy | Kind::Tenant)) {
        found = effects(cluster_version::current(cluster).await?);
    }
    found.truncate(LISTED_MAX);
    Ok(found)
}

async fn read_more(cluster: &Cluster, known: &mut Resources, ids: BTreeSet<ResourceId>) -> Result<()> {
    let missing = Vec::from_iter(ids.iter().filter(|id| !known.contains_key(id)));
    for part in missing.chunks(NAMED_MAX) {
        known.extend(cluster.read_ids(part).await?);
    }
    Ok(())
}

async fn ask_for_jobs(cluster: &Cluster, query: &str) -> Vec<EdgeJobs> {
    let path = format!("{JOBS_PATH}{query}");
    let ask = explain::ask_some_edges(cluster, &path, |_| true, JOBS_TIMEOUT);
    let pages = timeout(2 * JOBS_TIMEOUT, ask).await.unwrap_or_default();
    pages.iter().filter_map(|(_, page)| explain::page(page)).collect()
}

#[deny(clippy::wildcard_enum_match_arm)]
fn may_affect_data(Change { expect, operation }: &Change) -> bool {
    let is_put = matches!(operation, Operation::Put(_));
    match operation.id().kind() {
        Kind::Erasure => is_put,
        Kind::Key | Kind::FormerStore | Kind::Adoption => !is_put,
        Kind::Region | Kind::Policy | Kind::Tenant | Kind::Issuer => {
            !matches!(expect, Expect::Absent | Expect::AbsentOrRemoved)
        }
        Kind::Zone
        | Kind::GpuJob
        | Kind::Tool
        | Kind::Node
        | Kind::Model
        | Kind::Version
        | Kind::Deployment
        | Kind::Drain
        | Kind::Pool
        | Kind::Split
        | Kind::Rollout
        | Kind::Freeze
        | Kind::Domain
        | Kind::Frontend
        | Kind::DnsKey
        | Kind::Certificate
        | Kind::Acme
        | Kind::Guard => false,
    }
}

async fn read_and_compare(cluster: &Cluster, plan: &Plan) -> Result<Stranded> {
    let changes = || plan.differences.iter().map(|difference| &difference.change);
    if !changes().any(may_strand) {
        return Ok(Stranded::default());
    }
    let operations = Vec::from_iter(changes().map(|change| &change.operation));
    let ids = operations.iter().map(|operation| operation.id());
    let (layout, customers): (Vec<_>, Vec<_>) = ids.partition(|id| Places::LAYOUT.contains(&id.kind()));
    let kinds = [&graph::SHARED_KINDS[..], &[Kind::Policy, Kind::Tenant]].concat();
    let named = Vec::from_iter(customers.iter().filter(|id| kinds.contains(&id.kind())));
    // There may be a million tenants, and most changes move nobody.
    let reads_named = named.len() <= NAMED_MAX;
    let first = async {
        if reads_named {
            cluster.read_ids_and_kinds(&named, &Places::LAYOUT).await
        } else {
            cluster.read(&kinds).await
        }
    };
    let health = async {
        if layout.is_empty() {
            None
        } else {
            timeout(STATUS_TIMEOUT, status::read_without_advice(cluster)).await.ok()
        }
    };
    let (known, status) = tokio::join!(first, health);
    let mut known = known?;
    let status = status.unwrap_or_default();
    let relinked =
        Vec::from_iter(operations.iter().filter(|it| is_relinked(&known, it)).map(|it| it.id().kind()));
    let needs_all = status.places(&known).is_moved_by(operations.iter().copied())
        || relinked.iter().any(|kind| ![Kind::Tenant, Kind::Issuer, Kind::Version].contains(kind));
    let slowed = status.places(&known).slowed_by(operations.iter().copied());
    let harm = |model: &ModelName| format!("{model} will have no prefill server, which delays requests of");
    let dependents = timeout(LEDGER_TIMEOUT, recent_users(cluster, &slowed, harm)).await.unwrap_or_default();
    if !needs_all && relinked.is_empty() {
        return Ok(Stranded { dependents, ..Stranded::default() });
    }
    if reads_named {
        known.extend(cluster.read(if needs_all { &kinds } else { &graph::SHARED_KINDS }).await?);
    }
    read_clients(cluster, &mut known, &operations).await?;
    let before = status.places(&known);
    let (mut stranded, after) = (before.stranded_by(operations.iter().copied()), before.after(operations));
    stranded.dependents.extend(dependents);
    if before.has_other_residency(&after) {
        let earlier = BTreeSet::from_iter(adapter::stranded(&known, &before).map(|it| it.name));
        let new = adapter::stranded(&known, &after).filter(|it| !earlier.contains(&it.name));
        stranded.adapters = new.take(LISTED_MAX).collect();
    }
    Ok(stranded)
}

/// Whether an operation changes the graph, or what stands behind an issuer, a tool or a store. Places cover its nodes.
fn is_relinked(known: &Resources, operation: &Operation) -> bool {
    let before = known.get(&operation.id()).map(|stored| &stored.resource);
    match (before, operation) {
        (None, Operation::Put(new)) => !new.guards().is_empty(),
        (None, Operation::Delete(_)) => false,
        (Some(Resource::Node(_) | Resource::Deployment(_) | Resource::Policy(_)), _) => false,
        (Some(Resource::Issuer(_) | Resource::Tool(_)), _)
        | (Some(Resource::Guard(_)), Operation::Delete(_)) => true,
        (Some(Resource::Region(old)), Operation::Put(Resource::Region(new))) if old.store != new.store => {
            true
        }
        (Some(old), Operation::Put(new)) => graph::links(old) != graph::links(new),
        (Some(old), Operation::Delete(_)) => !graph::links(old).is_empty(),
    }
}

/// Reads the keys, tenants and policies that the changed resources name.
async fn read_clients(cluster: &Cluster, known: &mut Resources, operations: &[&Operation]) -> Result<()> {
    let mut ids = BTreeSet::new();
    for operation in operations {
        let id = operation.id();
        ids.extend(
            find::<Issuer>(known, &id).iter().flat_map(|it| &it.rules).map(|it| ResourceId::Key(it.key)),
        );
        ids.extend(
            find::<Version>(known, &id)
                .and_then(|it| Some(ResourceId::Tenant(it.adapter.as_ref()?.tenant.clone()))),
        );
        if let Operation::Put(tenant @ Resource::Tenant(_)) = operation {
            ids.extend(tenant.granted_by());
        }
    }
    read_with_grantors(cluster, known, ids).await
}

/// Also reads the tenants of keys, and then the policies of tenants.
async fn read_with_grantors(
    cluster: &Cluster,
    known: &mut Resources,
    mut ids: BTreeSet<ResourceId>,
) -> Result<()> {
    while !ids.is_empty() {
        read_more(cluster, known, ids.clone()).await?;
        ids = ids.iter().filter_map(|id| known.get(id)?.resource.granted_by()).collect();
    }
    Ok(())
}

#[deny(clippy::wildcard_enum_match_arm)]
fn may_strand(Change { expect, operation }: &Change) -> bool {
    let is_new = matches!(expect, Expect::Absent | Expect::AbsentOrRemoved);
    let is_put = matches!(operation, Operation::Put(_));
    match operation.id().kind() {
        // A new deployment may reserve a region in which servers have the model already.
        Kind::Deployment => true,
        Kind::Drain => is_put,
        Kind::Node | Kind::Region | Kind::Model | Kind::Guard | Kind::Issuer | Kind::Tool => {
            !is_put || !is_new
        }
        Kind::Version => !is_put,
        Kind::Policy => is_put && !is_new,
        Kind::Tenant => matches!(operation, Operation::Put(tenant) if !is_new || !tenant.guards().is_empty()),
        Kind::Zone
        | Kind::Key
        | Kind::Pool
        | Kind::Split
        | Kind::Rollout
        | Kind::Freeze
        | Kind::Domain
        | Kind::Frontend
        | Kind::DnsKey
        | Kind::Certificate
        | Kind::Acme
        | Kind::FormerStore
        | Kind::Erasure
        | Kind::GpuJob
        | Kind::Adoption => false,
    }
}

/// A revocation must not wait for an edge that hangs.
const JOBS_TIMEOUT: Duration = Duration::from_secs(1);
const LEDGER_TIMEOUT: Duration = Duration::from_secs(1);
/// Well below what one read may name.
const NAMED_MAX: usize = 500;
/// A drain may be urgent. Without the status, all nodes count as up.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// Long enough for an election.
const REVIEW_TIMEOUT: Duration = Duration::from_secs(5);
