//! Carries out the erasures that have not ended, a few at a time, until nothing of each is left in this store.

use super::{TICK, Upkeep, persons};
use crate::features::batches::retention;
use crate::features::batches::stores::store::Unavailable;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use types::intent::{ErasureKey, Revision};

/// An order, by its age.
type OrderId = (Revision, ErasureKey);

#[derive(Clone)]
enum Progress {
    DueAt(Instant),
    Running,
    Failed(Instant, String),
    Done,
}

/// Never returns.
pub(super) async fn keep_erasing(upkeep: &Upkeep) {
    let left = Mutex::new(BTreeMap::<OrderId, u64>::new());
    let mut orders = BTreeMap::<OrderId, Progress>::new();
    let mut running = FuturesUnordered::new();
    loop {
        let revision = upkeep.edge.stores.known_revision();
        // Edges that run its jobs or uploads write more until they know of the order.
        let new = Progress::DueAt(Instant::now() + WRITERS_STOP_WITHIN);
        let due = |id: OrderId| (id.clone(), orders.get(&id).unwrap_or(&new).clone());
        orders = open_orders(upkeep).into_iter().map(due).collect();
        for (id, progress) in &mut orders {
            let is_due = match progress {
                Progress::DueAt(at) | Progress::Failed(at, _) => *at <= Instant::now(),
                Progress::Running | Progress::Done => false,
            };
            if is_due && running.len() < AT_ONCE && upkeep.has_voter() {
                *progress = Progress::Running;
                running.push(run(upkeep, id.clone(), &left));
            }
        }
        left.lock().retain(|id, _| orders.contains_key(id));
        report(upkeep, &orders, &left.lock(), revision);
        tokio::select! {
            () = sleep(TICK) => {}
            Some((id, result)) = running.next() => {
                let failed = |error: Unavailable| Progress::Failed(Instant::now() + RETRY_AFTER, error.why);
                orders.insert(id, result.map_or_else(failed, |()| Progress::Done));
            }
        }
    }
}

fn open_orders(Upkeep { edge, store, .. }: &Upkeep) -> Vec<OrderId> {
    let orders = edge.stores.orders();
    let open =
        orders.erasures().filter(|(it, _)| it.ended_unix_ms.is_none() && it.concerns_store(&store.region));
    open.map(|(erasure, stored)| (erasure.revision(stored), erasure.name.clone())).collect()
}

fn report(
    upkeep: &Upkeep,
    orders: &BTreeMap<OrderId, Progress>,
    left: &BTreeMap<OrderId, u64>,
    revision: Revision,
) {
    let mut unended =
        orders.iter().filter(|(_, progress)| !matches!(progress, Progress::Done)).map(|(id, _)| id);
    let listed = unended.by_ref().take(REPORTED_MAX);
    let erasing = Vec::from_iter(listed.map(|id| (id.1.clone(), left.get(id).copied().unwrap_or(0))));
    let tried_through =
        unended.next().map_or(revision, |(unlisted, _)| Revision(unlisted.0.saturating_sub(1)));
    let failure = orders.values().find_map(|progress| match progress {
        Progress::Failed(_, why) => Some(why.clone()),
        Progress::DueAt(_) | Progress::Running | Progress::Done => None,
    });
    // The reason stays while its order is tried again.
    if failure.is_some() || erasing.is_empty() {
        upkeep.problems.lock()[0] = failure;
    }
    upkeep.report(|swept| {
        swept.erasing = erasing;
        swept.tried_through = tried_through;
    });
}

async fn run(
    upkeep: &Upkeep,
    id: OrderId,
    left: &Mutex<BTreeMap<OrderId, u64>>,
) -> (OrderId, Result<(), Unavailable>) {
    let note_left = |items: usize| _ = left.lock().insert(id.clone(), items as u64);
    let result = erase(upkeep, &id.1, note_left).await;
    (id, result)
}

async fn erase(
    upkeep @ Upkeep { edge, store, .. }: &Upkeep,
    order: &ErasureKey,
    note_left: impl Fn(usize),
) -> Result<(), Unavailable> {
    if !upkeep.may_have_items()? {
        return Ok(());
    }
    let owners = edge.stores.orders().with_adopted(&order.owner);
    let mut result = Ok(());
    for owner in &owners {
        let standing = retention::standing(edge, owner, &store.region);
        let all = store.markers(owner).await?;
        let total = all.len();
        let (mut markers, others): (Vec<_>, Vec<_>) = all.into_iter().partition(|it| standing.is_erased(it));
        markers.extend(persons::erase(upkeep, order.scope, &others, &note_left).await?);
        if markers.is_empty() {
            continue;
        }
        note_left(markers.len());
        let resisting = upkeep.erase_all(owner, &markers, total).await?;
        note_left(resisting.len());
        result = store.unmark(&markers, &resisting).await.and(result);
        store.note_erased(owner);
        edge.stores.sweep_again();
        tracing::info!(%owner, region = %store.region, items = markers.len(), resisting = resisting.len(), "erased on an order");
    }
    result
}

const AT_ONCE: usize = 8;
const RETRY_AFTER: Duration = Duration::from_secs(10);
const WRITERS_STOP_WITHIN: Duration = Duration::from_secs(4);
const REPORTED_MAX: usize = 100;
