//! Erases what has expired, and bills the lines that a dead process has left undecided.

use crate::Edge;
use crate::features::batches::stores::store::{Store, Unavailable};
use batch::job::State;
use batch::names::{Item, Marker, ORDER};
use client::FollowerState;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use types::intent::Revision;

/// Never returns.
pub(super) async fn keep_sweeping(
    edge: Arc<Edge>,
    store: Arc<Store>,
    mut tenants: watch::Receiver<FollowerState>,
) {
    loop {
        // Without a voter, this edge may have missed that a tenant now keeps its files for longer.
        let known = tenants.borrow_and_update().is_live.then(|| edge.stores.revision());
        let is_done = sweep(&edge, &store, known).await.is_ok();
        sleep(SWEEP_PAUSE).await;
        if is_done {
            let has_changed = |state: &FollowerState| state.is_live.then(|| edge.stores.revision()) != known;
            let _ = timeout(SWEEP_EACH, tenants.wait_for(has_changed)).await;
        }
    }
}

async fn sweep(edge: &Edge, store: &Store, known: Option<Revision>) -> Result<(), Unavailable> {
    let is_due = |it: &Marker| {
        it.is_due(edge.tenants.policy_of_owner(&it.item.owner).as_deref(), known, edge.clock.wall())
    };
    for marker in store.markers(None, is_due).await? {
        store.erase(&marker.item).await?;
        store.delete(&marker.name()).await?;
    }
    Ok(())
}

/// Never returns.
pub(super) async fn keep_billing(edge: Arc<Edge>) {
    let mut undecided = Vec::new();
    loop {
        for held in std::mem::take(&mut undecided).into_iter().chain(edge.usage_recorder.log.orphans()) {
            match was_written(&edge, &held.condition).await {
                Some(true) => edge.usage_recorder.count(held).await,
                Some(false) => held.discard(),
                None => undecided.push(held),
            }
        }
        sleep(BILL_EACH).await;
    }
}

/// `None` while that is not known. The write of a dead process may still be on its way, until another has its number.
async fn was_written(edge: &Edge, condition: &str) -> Option<bool> {
    let [job, number, author] = Vec::from_iter(condition.split(' '))[..] else { return None };
    let (job, number, author) = (Item::from_active(job)?, number.parse().ok()?, author.parse().ok()?);
    let store = edge.stores.get(&job.id.region).ok()??;
    match store.read::<State>(&job, &job.entry(number)).await.ok()? {
        Some(entry) => Some(entry.author_of(number) == Some(author)),
        None => store.size(&job.name(ORDER)).await.ok()?.is_none().then_some(false),
    }
}

/// A change of the tenants is a reason to look again, after this pause.
const SWEEP_PAUSE: Duration = Duration::from_secs(10);
const SWEEP_EACH: Duration = Duration::from_secs(600);
const BILL_EACH: Duration = Duration::from_secs(2);
