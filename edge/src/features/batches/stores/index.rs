//! The index of a store, which has a [`Marker`] for each item. Stores list names only in ascending order.

use super::items::below;
use super::store::{PAGE, Store, Unavailable};
use batch::names::{INDEX, Item, Kind, Marker, shelf};
use batch::page::Page;
use bytes::Bytes;
use std::time::Duration;
use types::intent::Revision;
use types::{Owner, Principal, StoredId, UnixMs};

/// The items of one kind that one owner or subject has in one store.
#[derive(Clone, Copy)]
pub(crate) struct Index<'a> {
    pub(crate) store: &'a Store,
    pub(crate) owner: &'a Owner,
    pub(crate) subject: Option<Principal>,
    pub(crate) kind: Kind,
}

/// Consecutive markers.
pub(crate) struct Run {
    pub(crate) markers: Vec<Marker>,
    /// False if more follow.
    pub(crate) is_all: bool,
}

impl Store {
    /// Comes before anything else of an item, so that what a crash leaves behind is erased in time.
    pub(crate) async fn mark(
        &self,
        item: &Item,
        until: UnixMs,
        revision: Revision,
    ) -> Result<(), Unavailable> {
        self.put(&Marker::new(item.clone(), until, revision).name(), Bytes::new()).await
    }

    /// All that an owner has, with its subjects.
    pub(crate) async fn markers(&self, owner: &Owner) -> Result<Vec<Marker>, Unavailable> {
        let mut listing = self.list_after(&below(INDEX, Some(owner)), "").await?;
        let mut markers = Vec::new();
        while let Some((name, _)) = listing.next().await? {
            markers.extend(Marker::parse(&name));
        }
        Ok(markers)
    }

    /// The batches in a directory of the index. Only operators ask for this.
    pub(crate) async fn jobs_in(&self, directory: &str) -> Result<Vec<Item>, Unavailable> {
        let names = self.list_if(directory, |name| name.contains("/jobs.")).await?;
        Ok(names.iter().filter_map(|(name, _)| Some(Marker::parse(name)?.item)).collect())
    }

    /// Finds the markers of an item that does not name them.
    pub(crate) async fn markers_of(&self, item: &Item) -> Result<Vec<Marker>, Unavailable> {
        let index = Index { store: self, owner: &item.owner, subject: item.subject, kind: item.kind };
        Ok(index.read(&item.id.to_string(), |id| *id > item.id, usize::MAX).await?.markers)
    }
}

impl Index<'_> {
    /// The oldest first.
    pub(crate) async fn all(&self) -> Result<Vec<Marker>, Unavailable> {
        Ok(self.read("", |_| false, usize::MAX).await?.markers)
    }

    /// At least `wanted` markers from the start of a page on, in its order, unless there are fewer.
    pub(crate) async fn page(&self, page: &Page, wanted: usize, now: UnixMs) -> Result<Run, Unavailable> {
        // A request takes no less for fewer names, and a directory is listed whole.
        let most = if self.store.is_directory() { usize::MAX } else { (wanted + 1).max(PAGE - 1) };
        if page.is_ascending {
            // This character sorts after all of a marker's own.
            let after = page.after.as_ref().map_or_else(String::new, |id| format!("{id}~"));
            return self.read(&after, |_| false, most).await;
        }
        let mut run = self.last_before(page.after.as_ref(), wanted, most, now).await?;
        run.markers.reverse();
        Ok(run)
    }

    /// Searches by time for where the last markers begin. That takes one request for up to a page of them, and a few for
    /// many pages.
    async fn last_before(
        &self,
        end: Option<&StoredId>,
        wanted: usize,
        most: usize,
        now: UnixMs,
    ) -> Result<Run, Unavailable> {
        let is_past = |id: &StoredId| end.is_some_and(|end| id >= end);
        let mut older = self.read("", is_past, most).await?;
        let mut high = end.map_or(now, StoredId::created);
        let mut growth = 2;
        while !older.is_all
            && let [first, .., last] = &older.markers[..]
        {
            let low = last.item.id.created();
            let span = Duration::from_millis(low.0 - first.item.id.created().0 + 1);
            if high <= low + span {
                let rest = self.read(&format!("{}~", last.item.id), is_past, usize::MAX).await?;
                older.markers.extend(rest.markers);
                break;
            }
            let probe = (low + span * growth).min(UnixMs(low.0.midpoint(high.0)));
            let from = StoredId::new(self.store.region.clone(), probe, [0; 10]).digits.to_string();
            let newer = self.read(&from, is_past, most).await?;
            if !newer.is_all {
                older = newer;
                growth = growth.saturating_mul(4).min(GROWTH_MAX);
            } else if newer.markers.len() >= wanted {
                return Ok(Run { is_all: false, ..newer });
            } else {
                high = probe;
            }
        }
        Ok(older)
    }

    /// Reads from after this text on, until an id `is_past` the end or it has `most` markers.
    async fn read(
        &self,
        after: &str,
        is_past: impl Fn(&StoredId) -> bool,
        most: usize,
    ) -> Result<Run, Unavailable> {
        let directory = format!("{INDEX}/{}", shelf(self.owner, self.subject));
        let prefix = format!("{directory}/{}.", self.kind);
        let mut listing = self.store.list_after(&directory, &format!("{prefix}{after}")).await?;
        let mut markers = Vec::new();
        while markers.len() < most {
            let name = listing.next().await?.map(|(name, _)| name).filter(|name| name.starts_with(&prefix));
            let Some(name) = name else { return Ok(Run { markers, is_all: true }) };
            match Marker::parse(&name) {
                Some(marker) if is_past(&marker.item.id) => return Ok(Run { markers, is_all: true }),
                marker => markers.extend(marker),
            }
        }
        Ok(Run { markers, is_all: false })
    }
}

const GROWTH_MAX: u32 = 1 << 20;
