//! A vector store in its store: reads and changes its [catalog](vectors::catalog), and the objects of its files.
//!
//! Another edge may delete it at any time. So each write is followed by a look at whether it still exists.

use super::items::to_json;
use super::store::{AT_ONCE, Store, Unavailable};
use crate::base::random;
use batch::names::{Item, Size};
use futures_util::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use types::{StoredId, UnixMs};
use vectors::catalog::{AttachmentId, Catalog, Change, Entry, Position, WHOLE_EACH};
use vectors::names::{About, Description, FILES};

/// It may not exist. Methods return `None` then.
#[derive(Clone)]
pub(crate) struct VectorStore {
    pub(crate) store: Arc<Store>,
    pub(crate) item: Item,
    known: Arc<KnownCatalog>,
}

/// The catalog as this edge has last read it.
#[derive(Default)]
pub(super) struct KnownCatalog {
    catalog: Mutex<Arc<Catalog>>,
    /// Held while it is brought up to date or changed, so that the calls of one edge do not compete for a number.
    turn: tokio::sync::Mutex<()>,
}

impl VectorStore {
    pub(crate) fn new(store: Arc<Store>, item: Item) -> Self {
        let (known, _) = store.catalogs.get_with_by_ref(&item, || (Arc::default(), WEIGHT_STEP));
        Self { store, item, known }
    }

    /// The log comes first, so that a vector store without one is known to be damaged.
    pub(crate) async fn create(&self, about: About, until: UnixMs) -> Result<Arc<Catalog>, Unavailable> {
        // Its first entry may have arrived, although the response to it has not.
        if !self.append(Change::Used { at: self.item.id.created(), until }).await? {
            self.catch_up().await?;
        }
        self.store.put(&self.item.head(), to_json(&self.item, 0, about).await.0).await?;
        Ok(self.last_known())
    }

    pub(crate) async fn about(&self) -> Result<Option<About>, Unavailable> {
        self.store.read(&self.item, &self.item.head()).await
    }

    /// Returns false if it has been deleted.
    pub(crate) async fn replace_about(&self, about: About) -> Result<bool, Unavailable> {
        self.store.put(&self.item.head(), to_json(&self.item, 0, about).await.0).await?;
        let has_log = self.vectors().checked_size(&self.item.entry(1)).await?.is_some();
        if !has_log {
            self.store.erase(&self.item).await?;
        }
        Ok(has_log)
    }

    /// It has every change that any edge has acknowledged before this call.
    pub(crate) async fn catalog(&self) -> Result<Option<Arc<Catalog>>, Unavailable> {
        // A change has to copy a catalog that is in use, so none is held while the store responds.
        let position = self.last_known().position;
        let next = self.item.entry(position.number + 1);
        let (has_known, next) = tokio::try_join!(self.has_entry(position), self.vectors().size(&next))?;
        let known = self.last_known();
        if has_known && next.is_none() && known.position.number >= position.number {
            return Ok(Some(known));
        }
        drop(known);
        let _turn = self.known.turn.lock().await;
        self.catch_up().await
    }

    /// Returns the catalog after the change. The caller has just read the [catalog](Self::catalog).
    pub(crate) async fn change(&self, change: Change) -> Result<Option<Arc<Catalog>>, Unavailable> {
        let added_bytes = change.added_bytes();
        let Some(catalog) = self.append_in_turn(change).await? else { return Ok(None) };
        let number = catalog.position.number;
        if added_bytes.is_some() || number.is_multiple_of(WHOLE_EACH) {
            let size = Size { number, bytes: catalog.stored_bytes() };
            self.store.replace_size(&self.item, size, added_bytes.unwrap_or(0)).await?;
        }
        Ok(self.exists_after_write().await?.then_some(catalog))
    }

    /// Erases what was written if it has been deleted meanwhile, since no marker would lead to that.
    pub(crate) async fn exists_after_write(&self) -> Result<bool, Unavailable> {
        let exists = self.store.checked_size(&self.item.head()).await?.is_some();
        if !exists {
            self.store.erase(&self.item).await?;
        }
        Ok(exists)
    }

    /// Deletes the objects of the files that the catalog has lost. Each reader does that, so a crash leaves none for long.
    pub(crate) async fn erase_removed(
        &self,
        catalog: Arc<Catalog>,
    ) -> Result<Option<Arc<Catalog>>, Unavailable> {
        if catalog.removed.is_empty() {
            return Ok(Some(catalog));
        }
        let removed = Vec::from_iter(catalog.removed.iter().cloned());
        let erase = async |id: AttachmentId| self.erase_attachment(&id).await;
        stream::iter(removed.clone()).map(erase).buffer_unordered(AT_ONCE).try_collect::<()>().await?;
        self.store.note_erased(&self.item.owner);
        self.change(Change::Erased(removed)).await
    }

    pub(crate) async fn erase_attachment(&self, id: &AttachmentId) -> Result<(), Unavailable> {
        let directory = self.item.name(&id.directory());
        tokio::try_join!(self.store.delete_all(&directory), self.vectors().delete_all(&directory)).map(drop)
    }

    /// Deletes all objects of a file, without the catalog.
    pub(crate) async fn erase_file(&self, file: &StoredId) -> Result<(), Unavailable> {
        let is_own = |name: &str| name.contains(&format!("/{FILES}/{file}."));
        for store in [&*self.store, self.vectors()] {
            for (name, _) in store.list_if(&self.item.name(FILES), is_own).await? {
                store.delete(&name).await?;
            }
        }
        Ok(())
    }

    /// `None` if it has been replaced or removed since its catalog was read.
    pub(crate) async fn description(
        &self,
        id: &AttachmentId,
        number: u64,
    ) -> Result<Option<Description>, Unavailable> {
        self.vectors().read(&self.item, &self.item.name(&id.description(number))).await
    }

    /// Returns its number. It counts once the catalog has that.
    pub(crate) async fn write_description(
        &self,
        id: &AttachmentId,
        description: Description,
    ) -> Result<u64, Unavailable> {
        let number = random::seed();
        let (json, _) = to_json(&self.item, 0, description).await;
        self.vectors().put(&self.item.name(&id.description(number)), json).await.map(|()| number)
    }

    pub(crate) fn vectors(&self) -> &Store {
        self.store.vectors()
    }

    fn last_known(&self) -> Arc<Catalog> {
        self.known.catalog.lock().clone()
    }

    async fn append_in_turn(&self, change: Change) -> Result<Option<Arc<Catalog>>, Unavailable> {
        let _turn = self.known.turn.lock().await;
        for tries in 0..TRIES_MAX {
            if self.last_known().position.number > 0 && self.append(change.clone()).await? {
                return Ok(Some(self.last_known()));
            }
            // Otherwise the edge that is nearest to the store would always win.
            tokio::time::sleep(PAUSE * fastrand::u32(0..=tries.min(8))).await;
            if self.catch_up().await?.is_none() {
                return Ok(None);
            }
        }
        Err(Unavailable::new("other edges keep changing a vector store first"))
    }

    /// Returns false if another edge has written the next entry.
    async fn append(&self, change: Change) -> Result<bool, Unavailable> {
        let entry = self.last_known().next_entry(change, random::seed());
        let (json, entry) = to_json(&self.item, entry.bytes(), entry).await;
        let is_created = self.vectors().create(&self.item.entry(entry.position.number), json).await?;
        if is_created {
            self.follow(entry)?;
        }
        Ok(is_created)
    }

    /// The caller has the turn.
    async fn catch_up(&self) -> Result<Option<Arc<Catalog>>, Unavailable> {
        if !self.has_entry(self.last_known().position).await? {
            *self.known.catalog.lock() = Arc::default();
        }
        let latest = self.vectors().last_entry(&self.item, self.last_known().position.number).await?;
        let read = async |number| {
            let name = self.item.entry(number);
            self.vectors().read::<Entry>(&self.item, &name).await.map(|entry| entry.ok_or(name))
        };
        let numbers = self.last_known().numbers_until(latest);
        let mut entries = stream::iter(numbers).map(read).buffered(ENTRIES_AT_ONCE);
        let mut missing = (latest == 0).then(|| self.item.entry(1));
        while missing.is_none()
            && let Some(entry) = entries.try_next().await?
        {
            match entry {
                Ok(entry) => self.follow(entry)?,
                Err(name) => missing = Some(name),
            }
        }
        match missing {
            None => Ok(Some(self.last_known())),
            Some(_) if self.store.checked_size(&self.item.head()).await?.is_none() => Ok(None),
            Some(name) => Err(Unavailable::damaged(format!("{}{name} is missing", vectors::names::PREFIX))),
        }
    }

    fn follow(&self, entry: Entry) -> Result<(), Unavailable> {
        let mut catalog = self.known.catalog.lock();
        let weight = |catalog: &Catalog| (catalog.files.len() as u32 + 1).next_multiple_of(WEIGHT_STEP);
        let before = weight(&catalog);
        let followed = Arc::make_mut(&mut catalog).follow(entry);
        if weight(&catalog) != before {
            self.store.catalogs.insert(self.item.clone(), (self.known.clone(), weight(&catalog)));
        }
        followed.map_err(|broken| Unavailable::damaged(format!("{}: {broken}", self.item.directory())))
    }

    /// False after a deletion, or the restore of an older copy of the store.
    async fn has_entry(&self, position: Position) -> Result<bool, Unavailable> {
        if position.number == 0 {
            return Ok(false);
        }
        let opening = position.opening();
        let found =
            self.vectors().get_range(&self.item.entry(position.number), 0..opening.len() as u64).await?;
        Ok(found.is_some_and(|found| found == opening))
    }
}

const TRIES_MAX: u32 = 100;
const PAUSE: Duration = Duration::from_millis(5);
const ENTRIES_AT_ONCE: usize = 64;
/// In files.
const WEIGHT_STEP: u32 = 32;
