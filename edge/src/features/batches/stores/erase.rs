//! Erases items, a few or all of a tenant.

use super::store::{AT_ONCE, PAGE, Store, Unavailable};
use batch::names::{ACTIVE, Item, Kind, Marker, SIZES, id_in};
use futures_util::stream::FuturesUnordered;
use futures_util::{StreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};
use types::{Owner, StoredId};

/// The items that could not be erased, with the reason.
pub(crate) type Resisting = BTreeMap<StoredId, Unavailable>;

impl Store {
    /// Erases all but its markers. It is out of sight after the first steps.
    pub(crate) async fn erase(&self, item: &Item) -> Result<(), Unavailable> {
        let home = self.for_kind(item.kind);
        let head = home.delete(&item.head()).await;
        if !matches!(item.kind, Kind::File | Kind::Transcripts) {
            self.delete(&item.active()).await?;
            self.delete_all(&item.sizes()).await?;
        }
        if item.kind == Kind::VectorStore {
            self.catalogs.invalidate(item);
            self.vectors().delete_all(&item.directory()).await?;
        }
        // A hold on the head must not keep the prompts.
        home.delete_all(&item.directory()).await.and(head)
    }

    /// The same for items of one owner, who has `total` markers in all. It goes on past those that resist.
    pub(crate) async fn erase_all(
        &self,
        owner: &Owner,
        markers: &[Marker],
        total: usize,
    ) -> Result<Resisting, Unavailable> {
        let mut items = BTreeMap::from_iter(markers.iter().map(|marker| (&marker.item.id, &marker.item)));
        // One list of all that the owner has takes fewer requests than a list for each of many items.
        let are_few = self.is_directory() || items.len() < FEW || items.len() < total / FEW;
        // An agent stops writing when the head of its item is gone, so that must go before the list is made.
        let singles = Vec::from_iter(
            items.extract_if(.., |_, it| are_few || it.kind.is_for_agents()).map(|(_, it)| it.clone()),
        );
        let erase = async |item: Item| Some((item.id.clone(), self.erase(&item).await.err()?));
        let at_once = if self.is_directory() { AT_ONCE } else { DELETES_AT_ONCE };
        let erased = stream::iter(singles).map(erase).buffer_unordered(at_once);
        let mut resisting: Resisting = erased.collect::<Vec<_>>().await.into_iter().flatten().collect();
        if items.is_empty() {
            return Ok(resisting);
        }
        let kinds = BTreeSet::from_iter(items.values().map(|item| item.kind.as_str()));
        let mut directories =
            Vec::from_iter([ACTIVE].into_iter().chain(kinds).chain([SIZES]).map(|it| (self, it)));
        if items.values().any(|item| item.kind == Kind::VectorStore) {
            directories.push((self.vectors(), Kind::VectorStore.as_str()));
        }
        for (store, directory) in directories {
            let mut listing = store.list_after(&format!("{directory}/{owner}"), "").await?;
            let mut deleting = FuturesUnordered::new();
            let mut has_ended = false;
            while !has_ended {
                let mut names = Vec::new();
                let fill = async {
                    while names.len() < PAGE {
                        let Some((name, _)) = listing.next().await? else { return Ok(true) };
                        names.extend(id_in(&name).is_some_and(|id| items.contains_key(&id)).then_some(name));
                    }
                    Ok::<_, Unavailable>(false)
                };
                let make_room = async {
                    while deleting.len() >= PAGES_AT_ONCE {
                        resisting.extend(by_item(deleting.next().await.unwrap_or_default()));
                    }
                };
                has_ended = tokio::join!(fill, make_room).0?;
                deleting.push(store.delete_page(names));
            }
            resisting.extend(by_item(deleting.concat().await));
        }
        Ok(resisting)
    }

    /// Deletes the markers of the items that are gone. Returns the reason if some are left.
    pub(crate) async fn unmark(&self, markers: &[Marker], resisting: &Resisting) -> Result<(), Unavailable> {
        let gone = Vec::from_iter(markers.iter().filter(|marker| !resisting.contains_key(&marker.item.id)));
        let pages = Vec::from_iter(
            gone.chunks(PAGE).map(|page| Vec::from_iter(page.iter().map(|marker| marker.name()))),
        );
        let failed = stream::iter(pages)
            .map(|page| self.delete_page(page))
            .buffer_unordered(PAGES_AT_ONCE)
            .concat()
            .await;
        let why = resisting.values().next().or(failed.first().map(|(_, why)| why));
        why.map_or(Ok(()), |why| Err(why.clone()))
    }

    /// Returns the names that are left.
    async fn delete_page(&self, names: Vec<String>) -> Vec<(String, Unavailable)> {
        if names.len() >= FEW && self.delete_in_bulk(&names).await {
            return Vec::new();
        }
        let delete = async |name: String| self.delete(&name).await.err().map(|why| (name, why));
        let deleted = stream::iter(names).map(delete).buffer_unordered(DELETES_AT_ONCE);
        deleted.collect::<Vec<_>>().await.into_iter().flatten().collect()
    }
}

fn by_item(failed: Vec<(String, Unavailable)>) -> impl Iterator<Item = (StoredId, Unavailable)> {
    failed.into_iter().filter_map(|(name, why)| Some((id_in(&name)?, why)))
}

const FEW: usize = 32;
/// Together, at 30 ms a request, they stay near the 3,500 deletions a second that S3 allows for one prefix.
const DELETES_AT_ONCE: usize = 40;
const PAGES_AT_ONCE: usize = 3;
