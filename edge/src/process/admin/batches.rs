//! The page of batches, as this edge finds them in its stores.

use crate::Edge;
use crate::features::batches::stores::store::{AT_ONCE, Store, Unavailable};
use batch::names::{Item, Kind};
use futures_util::future::join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use std::time::Duration;
use types::admin::batches::{Batch, Batches, Selection};

pub(super) async fn page(edge: &Edge, selection: &Selection) -> Batches {
    let read = |store: std::sync::Arc<Store>| async move {
        let late = || Unavailable(format!("the store of {} has not responded in time", store.region));
        tokio::time::timeout(READ_MAX, in_store(&store, selection)).await.unwrap_or_else(|_| Err(late()))
    };
    let mut page = Batches::default();
    for found in join_all(edge.stores.in_use().into_iter().map(read)).await {
        match found {
            Ok(items) => page.items.extend(items),
            Err(Unavailable(why)) => page.problems.push(why),
        }
    }
    page
}

async fn in_store(store: &Store, selection: &Selection) -> Result<Vec<Batch>, Unavailable> {
    let mut jobs = match selection {
        Selection { id: Some(id), .. } if id.region != store.region => Vec::new(),
        Selection { tenant: None, id: None } => store.active(None).await?,
        Selection { .. } => store
            .markers(None, |it| it.item.kind == Kind::Job)
            .await?
            .into_iter()
            .map(|marker| marker.item)
            .collect(),
    };
    let Selection { tenant, id } = selection;
    jobs.retain(|job| {
        job.kind == Kind::Job
            && tenant.iter().all(|it| *it == job.owner.tenant)
            && id.iter().all(|it| *it == job.id)
    });
    jobs.sort_by(|a, b| b.id.cmp(&a.id));
    jobs.truncate(LISTED_MAX);
    let read = |job: Item| async move {
        Ok(store.job(&job).await?.map(|(order, state)| order.for_operator(job.owner.tenant, state)))
    };
    let found: Vec<_> = stream::iter(jobs).map(read).buffered(AT_ONCE).try_collect::<Vec<_>>().await?;
    Ok(found.into_iter().flatten().collect())
}

/// Voters wait a little longer for an edge's page.
const READ_MAX: Duration = Duration::from_secs(4);
const LISTED_MAX: usize = 200;
