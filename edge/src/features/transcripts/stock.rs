//! Finds the transcripts and exports that a tenant has now. What has expired, is hidden or is being erased is not among them.

use crate::Edge;
use crate::features::batches::retention;
use crate::features::batches::stores::index::Index;
use crate::features::batches::stores::store::{AT_ONCE, Store, Unavailable};
use batch::export::FILE;
use batch::names::{Item, Kind, Marker, PERSONS, id_in};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use types::admin::transcripts::{Export, StoredTranscripts, TenantTranscripts};
use types::intent::{ExportName, Person};
use types::manifest::INPUT_DIRECTORY;
use types::{Owner, TenantName};

/// An export that its tenant may use.
pub(crate) struct FoundExport {
    pub(crate) store: Arc<Store>,
    pub(crate) marker: Marker,
    pub(crate) about: Export,
}

/// The markers of one kind, also of the owners that this one has adopted.
pub(super) async fn allowed(
    edge: &Edge,
    store: &Store,
    heir: &Owner,
    kind: Kind,
) -> Result<Vec<Marker>, Unavailable> {
    let owners = edge.stores.orders().with_adopted(heir);
    let mut all = Vec::new();
    for owner in &owners {
        let markers = Index { store, owner, subject: None, kind }.all().await?;
        let standing = retention::standing(edge, owner, &store.region);
        all.extend(markers.into_iter().filter(|marker| standing.allows(marker, edge.clock.wall())));
    }
    Ok(all)
}

/// What is in the stores of this edge's region.
pub(crate) async fn of_tenant(edge: &Edge, tenant: &TenantName) -> TenantTranscripts {
    let mut all = TenantTranscripts::default();
    let Some(owner) = edge.tenants.owner_named(tenant) else { return all };
    for store in edge.stores.of_region(&edge.region) {
        if let Err(unavailable) = add_store(edge, &store, &owner, &mut all).await {
            all.problems.push(unavailable.why);
        }
    }
    all
}

async fn add_store(
    edge: &Edge,
    store: &Arc<Store>,
    owner: &Owner,
    all: &mut TenantTranscripts,
) -> Result<(), Unavailable> {
    if retention::standing(edge, owner, &store.region).rule.is_none_or(|rule| rule.keep_transcripts.is_none())
    {
        return Ok(());
    }
    let markers = allowed(edge, store, owner, Kind::Transcripts).await?;
    let mut sizes = BTreeMap::new();
    for owner in BTreeSet::from_iter(markers.iter().map(|marker| &marker.item.owner)) {
        let objects = store.list(&format!("{}/{owner}", Kind::Transcripts)).await?;
        sizes.extend(objects.into_iter().filter_map(|(name, bytes)| Some((id_in(&name)?, bytes))));
    }
    let ids =
        Vec::from_iter(markers.iter().map(|marker| &marker.item.id).filter(|id| sizes.contains_key(id)));
    if let Some((oldest, newest)) = ids.iter().min().zip(ids.iter().max()) {
        all.stores.push(StoredTranscripts {
            region: store.region.clone(),
            objects: ids.len() as u64,
            bytes: ids.iter().map(|id| sizes[id]).sum(),
            oldest_unix_ms: oldest.created(),
            newest_unix_ms: newest.created(),
        });
    }
    let newest =
        Vec::from_iter(allowed(edge, store, owner, Kind::Export).await?.into_iter().rev().take(LISTED_MAX));
    let exports = stream::iter(newest).map(|marker| open(edge, store.clone(), marker)).buffered(AT_ONCE);
    all.exports.extend(exports.try_collect::<Vec<_>>().await?.into_iter().flatten().map(|found| found.about));
    Ok(())
}

pub(crate) async fn find_export(edge: &Edge, name: &ExportName) -> Result<FoundExport, Unavailable> {
    let item = Item { owner: name.owner.clone(), subject: None, kind: Kind::Export, id: name.id.clone() };
    for store in edge.stores.of_region(&name.id.region) {
        if let Some(marker) = store.markers_of(&item).await?.pop()
            && let Some(found) = open(edge, store, marker).await?
        {
            return Ok(found);
        }
    }
    Err(gone(name))
}

/// `None` if it is not complete, or may not be used.
async fn open(edge: &Edge, store: Arc<Store>, marker: Marker) -> Result<Option<FoundExport>, Unavailable> {
    let item = &marker.item;
    let Some(about) = store.for_kind(item.kind).read::<Export>(item, &item.head()).await? else {
        return Ok(None);
    };
    let about = Export { location: store.url_of(item), ..about };
    let found = FoundExport { store, marker, about };
    Ok(found.may_be_used(edge).await?.then_some(found))
}

impl FoundExport {
    /// It asks the store only after the erasure of a person.
    pub(crate) async fn may_be_used(&self, edge: &Edge) -> Result<bool, Unavailable> {
        let Self { store, marker: marker @ Marker { item, .. }, .. } = self;
        if !retention::standing(edge, &item.owner, &store.region).allows(marker, edge.clock.wall()) {
            return Ok(false);
        }
        let erased = edge.stores.orders().persons_erased_after(&item.owner, marker.revision);
        if erased.is_empty() {
            return Ok(true);
        }
        let persons = store.for_kind(item.kind).read::<Vec<Person>>(item, &item.name(PERSONS)).await?;
        Ok(persons.is_some_and(|persons| !persons.iter().any(|person| erased.contains(person))))
    }

    /// Returns fewer bytes at its end.
    pub(crate) async fn read(&self, range: Range<u64>) -> Result<Bytes, Unavailable> {
        let range = range.start..range.end.min(self.about.bytes);
        if range.is_empty() {
            return Ok(Bytes::new());
        }
        let item = &self.marker.item;
        let bytes = self.store.for_kind(item.kind).get_range(&data_of(item), range).await?;
        bytes.ok_or_else(|| gone(&self.about.name))
    }

    pub(crate) async fn remove(self) -> Result<(), Unavailable> {
        self.store.erase(&self.marker.item).await?;
        self.store.note_erased(&self.marker.item.owner);
        self.store.delete(&self.marker.name()).await
    }
}

pub(super) fn data_of(export: &Item) -> String {
    export.name(&format!("{INPUT_DIRECTORY}/{FILE}"))
}

fn gone(name: &ExportName) -> Unavailable {
    Unavailable::new(format!(
        "{name} does not exist; it may have expired or been erased, or its tenant has lost the region {}",
        name.id.region
    ))
}

const LISTED_MAX: usize = 100;
