//! Writes the [queue](super::queue) to the stores, each tenant's transcripts to the nearest of its regions.

use super::queue::{Fate, Transcript};
use crate::Edge;
use crate::base::parse;
use crate::base::refusal::Refusal;
use crate::features::batches::retention;
use crate::features::batches::stores::store::{Store, Unavailable};
use batch::names::{Item, Kind};
use batch::transcript;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tracing::warn;
use types::intent::Revision;
use types::{Owner, TenantName};

/// Never returns.
pub(crate) async fn keep_writing(edge: Arc<Edge>) {
    let mut writing = FuturesUnordered::new();
    let mut has_voter = false;
    loop {
        // An edge without a voter may have missed an erasure, or the end of a tenant's transcripts. One that has been
        // replaced follows no voter, and writes what is left if it had one until then.
        has_voter = edge.stores.follower_state().is_current || has_voter && edge.leaving.is_cancelled();
        if has_voter {
            for (owner, transcripts) in edge.transcripts.take_due(edge.clock.now()) {
                let edge = &edge;
                writing.push(async move {
                    write(edge, &owner, transcripts).await;
                    edge.transcripts.written(&owner);
                });
            }
        }
        tokio::select! {
            () = sleep(TICK) => {}
            () = edge.transcripts.is_due.notified() => {}
            Some(()) = writing.next() => {}
        }
    }
}

/// Waits a few seconds for the transcripts of one tenant to be written. Returns whether they are.
pub(crate) async fn flush(edge: &Edge, tenant: &TenantName) -> bool {
    flush_within(edge, Some(tenant), FLUSH_MAX).await
}

/// Writes all that is left when the edge ends.
pub(crate) async fn flush_last(edge: &Edge) {
    if !flush_within(edge, None, LAST_FLUSH_MAX).await {
        warn!("transcripts are lost, because their store is slow or no voter responds");
    }
}

async fn flush_within(edge: &Edge, tenant: Option<&TenantName>, time: Duration) -> bool {
    edge.transcripts.flush(tenant);
    let flushed = async {
        while !edge.transcripts.is_flushed(tenant) {
            sleep(FLUSH_CHECKED_EACH).await;
        }
    };
    timeout(time, flushed).await.is_ok()
}

async fn write(edge: &Edge, owner: &Owner, mut transcripts: Vec<Transcript>) {
    let queue = &edge.transcripts;
    // In this order, so that an erasure either covers the object or is known here.
    let revision = edge.stores.revision();
    let Some(policy) = retention::policy(edge, owner).filter(|policy| policy.transcripts.is_some()) else {
        return queue.count(Fate::Withdrawn, transcripts.len());
    };
    let Some(store) = edge.stores.nearest(policy.regions.as_deref()) else {
        return queue.count(Fate::NoStore, transcripts.len());
    };
    let all_before = edge.stores.erased_before(owner, Kind::Transcripts, &store.region);
    let persons = edge.stores.orders().erased_persons(owner);
    let is_erased = |it: &mut Transcript| {
        let orders = it.head.persons().filter_map(|person| persons.get(&person).copied());
        orders.chain(all_before).any(|order| it.revision < order)
    };
    queue.count(Fate::Withdrawn, transcripts.extract_if(.., is_erased).count());
    let count = transcripts.len();
    if count == 0 {
        return;
    }
    let bytes = transcripts.iter().map(|it| it.request.len() + it.response.bytes()).sum();
    let object = parse::aside(&owner.tenant, bytes, move || into_object(transcripts, bytes)).await;
    let id = retention::new_id(edge, &store.region);
    let item = Item { owner: owner.clone(), subject: None, kind: Kind::Transcripts, id };
    let fate = put(edge, &store, &item, revision, object).await.unwrap_or(Fate::StoreFailed);
    queue.count(fate, count);
}

fn into_object(transcripts: Vec<Transcript>, bytes: usize) -> Bytes {
    let mut object = Vec::with_capacity(bytes + HEAD_BYTES * transcripts.len());
    for Transcript { head, request, response, usage, .. } in transcripts {
        if let Some(response) = response.finish(head.outcome, usage) {
            head.write_line(&request, &response, &mut object);
        }
    }
    object.into()
}

async fn put(
    edge: &Edge,
    store: &Arc<Store>,
    item: &Item,
    revision: Revision,
    mut object: Bytes,
) -> Result<Fate, Unavailable> {
    let bytes = object.len() as u64;
    let room = match store.make_room(item, bytes).await {
        Ok(room) => room,
        Err(Refusal::StorageFull(_)) => return Ok(Fate::StoreFull),
        Err(_) => return Ok(Fate::StoreFailed),
    };
    let Some(keep) = retention::keep(edge, item) else { return Ok(Fate::Withdrawn) };
    store.mark(item, item.end(keep), revision).await?;
    loop {
        let written = store.put(&item.head(), object.clone()).await;
        // An erasure that has come meanwhile may have missed it. The marker stays, and has a late write erased too.
        let rest = without_erased_persons(edge, &item.owner, revision, &object).await;
        let cannot_be_mended = rest.as_ref().is_some_and(|rest| rest.is_empty() || written.is_err());
        if cannot_be_mended || edge.stores.is_erased(item, revision) {
            return store.erase(item).await.map(|()| Fate::Withdrawn);
        }
        written?;
        let Some(rest) = rest else { break };
        object = rest.into();
    }
    room.used(bytes);
    Ok(Fate::Stored)
}

/// `None` if no order after this revision concerns the object.
async fn without_erased_persons(
    edge: &Edge,
    owner: &Owner,
    revision: Revision,
    object: &Bytes,
) -> Option<Vec<u8>> {
    let erased = edge.stores.orders().persons_erased_after(owner, revision);
    if erased.is_empty() {
        return None;
    }
    let object = object.clone();
    let bytes = object.len();
    let edit = move || transcript::without_persons(&object, |person| erased.contains(&person));
    parse::aside(&owner.tenant, bytes, edit).await
}

const TICK: Duration = Duration::from_secs(1);
/// Less than a voter waits for a call.
const FLUSH_MAX: Duration = Duration::from_secs(3);
const LAST_FLUSH_MAX: Duration = Duration::from_secs(15);
const FLUSH_CHECKED_EACH: Duration = Duration::from_millis(20);
const HEAD_BYTES: usize = 256;
