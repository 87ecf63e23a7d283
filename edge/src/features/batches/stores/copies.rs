//! Chooses between the copies of a job or a vector store. An operator who changes a store may copy the former one while jobs run in it, and
//! each job must still run, and be billed, once.

use super::store::{Store, Unavailable};
use batch::names::{Item, Kind};
use futures_util::future::{join_all, try_join_all};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// The store in which an item that was `found` in one of them has the most entries, and of those the oldest. `stores` are
/// those of its region, newest first.
pub(super) async fn furthest(
    stores: &[Arc<Store>],
    found: &Arc<Store>,
    item: &Item,
) -> Result<Arc<Store>, Unavailable> {
    let mut furthest = found;
    if item.kind == Kind::File || stores.len() == 1 {
        return Ok(furthest.clone());
    }
    if item.kind == Kind::VectorStore {
        return Ok(with_longest_log(stores, item).await?.unwrap_or(found).clone());
    }
    let have_it = join_all(stores.iter().map(|store| has_copy(store, found, item))).await;
    let copies =
        Vec::from_iter(stores.iter().zip(have_it).filter_map(|(store, has_it)| has_it.then_some(store)));
    if copies.len() > 1 {
        let mut most = 0;
        for store in copies {
            let entries = store.count_entries(item).await?;
            if entries >= most {
                most = entries;
                furthest = store;
            }
        }
    }
    Ok(furthest.clone())
}

/// Of equal ones the newest, so that its changes go to the store that stays. A store that fails may have later changes.
async fn with_longest_log<'a>(
    stores: &'a [Arc<Store>],
    item: &Item,
) -> Result<Option<&'a Arc<Store>>, Unavailable> {
    let entries = async |store: &Arc<Store>| match store.checked_size(&item.head()).await? {
        Some(_) => store.vectors().last_entry(item, 0).await,
        None => Ok(0),
    };
    let lengths = try_join_all(stores.iter().map(entries)).await?;
    let copies = stores.iter().zip(lengths).filter(|(_, length)| *length > 0);
    Ok(copies.rev().max_by_key(|(_, length)| *length).map(|(store, _)| store))
}

async fn has_copy(store: &Arc<Store>, found: &Arc<Store>, job: &Item) -> bool {
    Arc::ptr_eq(store, found) || matches!(timeout(WAIT_MAX, store.size(&job.head())).await, Ok(Ok(Some(_))))
}

/// How long another store may take to say that it has a copy. One that is down must not stop the jobs of the others.
const WAIT_MAX: Duration = Duration::from_secs(1);
