//! Finds out which clients a plan would hurt, before it is written. [`Places`] decides; this reads no more than that needs.

use crate::places::{LISTED_MAX, Places, Stranded};
use crate::{Applied, Cluster, Error, Plan, Result, adapter, status};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::timeout;
use types::intent::{Change, Expect, Kind, Operation};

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
    timeout(REVIEW_TIMEOUT, Box::pin(read_and_compare(cluster, plan))).await.map_err(slow)?
}

async fn read_and_compare(cluster: &Cluster, plan: &Plan) -> Result<Stranded> {
    let changes = || plan.differences.iter().map(|difference| &difference.change);
    if !changes().any(may_strand) {
        return Ok(Stranded::default());
    }
    let operations = Vec::from_iter(changes().map(|change| &change.operation));
    let ids = operations.iter().map(|operation| operation.id());
    let (layout, customers): (Vec<_>, Vec<_>) = ids.partition(|id| Places::LAYOUT.contains(&id.kind()));
    let named = Vec::from_iter(customers.iter().filter(|id| Places::CUSTOMERS.contains(&id.kind())));
    let all = [Places::LAYOUT, Places::CUSTOMERS].concat();
    // There may be a million tenants, and most changes move nobody.
    let reads_named = named.len() <= NAMED_MAX;
    let first = async {
        if reads_named {
            cluster.read_ids_and_kinds(&named, &Places::LAYOUT).await
        } else {
            cluster.read(&all).await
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
    let (known, status) = (known?, status.unwrap_or_default());
    if !status.places(&known).is_moved_by(operations.iter().copied()) {
        return Ok(Stranded::default());
    }
    let known = if reads_named { cluster.read(&all).await? } else { known };
    let before = status.places(&known);
    let (mut stranded, after) = (before.stranded_by(operations.iter().copied()), before.after(operations));
    if before.has_other_residency(&after) {
        let stored = cluster.read(&[Kind::Region, Kind::Version]).await?;
        let earlier = BTreeSet::from_iter(adapter::stranded(&stored, &before).map(|it| it.name));
        let new = adapter::stranded(&stored, &after).filter(|it| !earlier.contains(&it.name));
        stranded.adapters = new.take(LISTED_MAX).collect();
    }
    Ok(stranded)
}

#[deny(clippy::wildcard_enum_match_arm)]
fn may_strand(Change { expect, operation }: &Change) -> bool {
    let is_new = matches!(expect, Expect::Absent | Expect::AbsentOrRemoved);
    let is_put = matches!(operation, Operation::Put(_));
    match operation.id().kind() {
        // A new deployment may reserve a region in which servers have the model already.
        Kind::Deployment => true,
        Kind::Drain => is_put,
        Kind::Node => !is_put || !is_new,
        Kind::Policy | Kind::Tenant => is_put && !is_new,
        Kind::Region
        | Kind::Zone
        | Kind::Key
        | Kind::Model
        | Kind::Version
        | Kind::Pool
        | Kind::Split
        | Kind::Rollout
        | Kind::Freeze
        | Kind::Domain
        | Kind::Frontend
        | Kind::DnsKey
        | Kind::Certificate
        | Kind::Acme
        | Kind::Guard
        | Kind::Issuer => false,
    }
}

/// Well below what one read may name.
const NAMED_MAX: usize = 500;
/// A drain may be urgent. Without the status, all nodes count as up.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// Long enough for an election.
const REVIEW_TIMEOUT: Duration = Duration::from_secs(5);
