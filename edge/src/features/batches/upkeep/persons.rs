//! Erases the transcripts of single persons. An object has those of many, so it is written again without theirs.

use super::Upkeep;
use crate::base::parse;
use crate::features::batches::stores::items::unless_damaged;
use crate::features::batches::stores::store::Unavailable;
use crate::features::gpu_jobs;
use batch::names::{Kind, Marker, PERSONS};
use batch::transcript;
use std::collections::BTreeSet;
use types::intent::{ErasureScope, Person};

/// Returns the items that must go as a whole: those that are empty now, and what was made of such transcripts.
pub(super) async fn erase(
    upkeep: &Upkeep,
    scope: ErasureScope,
    markers: &[Marker],
    note_left: &impl Fn(usize),
) -> Result<Vec<Marker>, Unavailable> {
    let mut whole = Vec::new();
    let is_for_person = matches!(scope, ErasureScope::Person(_));
    if !is_for_person && scope != ErasureScope::Transcripts {
        return Ok(whole);
    }
    for (at, marker) in markers.iter().enumerate() {
        note_left(markers.len() - at);
        let goes = match marker.item.kind {
            Kind::Transcripts => is_for_person && rewrite(upkeep, marker).await?,
            Kind::Export => is_for_person && has_erased_person(upkeep, marker).await?,
            Kind::GpuJob => gpu_jobs::is_of_erased_chats(&upkeep.edge, &upkeep.store, marker).await?,
            Kind::File | Kind::Job | Kind::Response | Kind::VectorStore | Kind::Indexing => false,
        };
        if goes {
            whole.push(marker.clone());
        }
    }
    Ok(whole)
}

/// Those whose order has come after this item.
fn erased_persons(Upkeep { edge, .. }: &Upkeep, marker: &Marker) -> BTreeSet<Person> {
    edge.stores.orders().persons_erased_after(&marker.item.owner, marker.revision)
}

/// Returns true if nothing would be left of it.
async fn rewrite(upkeep: &Upkeep, marker @ Marker { item, .. }: &Marker) -> Result<bool, Unavailable> {
    let _alone = upkeep.rewriting.write().await;
    let persons = erased_persons(upkeep, marker);
    if persons.is_empty() {
        return Ok(false);
    }
    let Some(object) = upkeep.store.get(&item.head()).await? else { return Ok(false) };
    let bytes = object.len();
    let edit = move || transcript::without_persons(&object, |person| persons.contains(&person));
    match parse::aside(&item.owner.tenant, bytes, edit).await {
        Some(rest) if rest.is_empty() => Ok(true),
        Some(rest) => upkeep.store.put(&item.head(), rest).await.map(|()| false),
        None => Ok(false),
    }
}

/// An export that has no list yet checks the orders itself when it ends. One whose list is damaged may have anybody.
async fn has_erased_person(
    upkeep: &Upkeep,
    marker @ Marker { item, .. }: &Marker,
) -> Result<bool, Unavailable> {
    let persons = erased_persons(upkeep, marker);
    if persons.is_empty() {
        return Ok(false);
    }
    let listed = upkeep.store.for_kind(item.kind).read::<BTreeSet<Person>>(item, &item.name(PERSONS)).await;
    Ok(unless_damaged(listed)?.is_none_or(|listed| listed.is_some_and(|it| !it.is_disjoint(&persons))))
}
