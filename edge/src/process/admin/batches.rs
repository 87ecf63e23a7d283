//! The page of batches, as this edge finds them in its stores.

use crate::Edge;
use crate::features::batches::retention;
use crate::features::batches::stores::store::{AT_ONCE, Store, Unavailable};
use batch::names::{INDEX, Item, Kind};
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use std::sync::Arc;
use std::time::Duration;
use types::admin::batches::{Batches, Selection};

pub(super) async fn page(edge: &Edge, selection: &Selection) -> Batches {
    let read = |store: Arc<Store>| async move {
        let late = || Unavailable::new(format!("the store of {} has not responded in time", store.region));
        tokio::time::timeout(READ_MAX, in_store(edge, &store, selection))
            .await
            .unwrap_or_else(|_| Err(late()))
    };
    let mut page = Batches::default();
    for found in join_all(edge.stores.in_use().into_iter().map(read)).await {
        match found {
            Ok(Batches { items, problems }) => {
                page.items.extend(items);
                page.problems.extend(problems);
            }
            Err(unavailable) => page.problems.push(unavailable.why),
        }
    }
    page
}

async fn in_store(
    edge: &Edge,
    store: &Arc<Store>,
    Selection { tenant, id }: &Selection,
) -> Result<Batches, Unavailable> {
    let mut jobs = match tenant {
        _ if id.as_ref().is_some_and(|id| id.region != store.region) => Vec::new(),
        None => {
            let active = store.active(None).await?;
            // Only the index has a batch that has ended, and nothing says whose it is.
            match id {
                Some(id) if active.iter().all(|job| job.id != *id) => store.jobs_in(INDEX).await?,
                _ => active,
            }
        }
        Some(tenant) => {
            let owner = edge.tenants.owner_named(tenant);
            let owners = owner.map(|owner| edge.stores.orders().with_adopted(&owner));
            let mut jobs = Vec::new();
            for owner in owners.into_iter().flatten() {
                jobs.extend(store.jobs_in(&format!("{INDEX}/{owner}")).await?);
            }
            jobs
        }
    };
    jobs.retain(|job| job.kind == Kind::Job && id.iter().all(|it| *it == job.id));
    jobs.sort_by(|a, b| b.id.cmp(&a.id));
    jobs.truncate(LISTED_MAX);
    let read = |job: Item| async move {
        let found = edge.stores.home_of(&job, store).await?.job(&job).await?;
        let mut batch = found.map(|(order, state)| order.for_operator(job.owner.tenant.clone(), state));
        if let Some(why) = batch.as_mut().and_then(|batch| batch.waits_for.as_mut())
            && retention::keep(edge, &job).is_none()
        {
            "its tenant to be allowed files in this region again; until then it is hidden".clone_into(why);
        }
        Ok(batch)
    };
    let mut page = Batches::default();
    let mut batches = stream::iter(jobs).map(read).buffered(AT_ONCE);
    while let Some(batch) = batches.next().await {
        match batch {
            Err(Unavailable { why, is_damage: true, .. }) => page.problems.push(why),
            batch => page.items.extend(batch?),
        }
    }
    Ok(page)
}

/// Voters wait a little longer for an edge's page.
pub(super) const READ_MAX: Duration = Duration::from_secs(4);
const LISTED_MAX: usize = 200;
