//! Creates, changes, searches and deletes vector stores. [`files`] has what is in them.

mod attach;
mod files;

use super::{Begun, CALL_BYTES, Located, Shelf, new_id};
use crate::Edge;
use crate::base::network::client::Client;
use crate::base::parse;
use crate::base::refusal::Refusal;
use crate::base::refusal::stop::Stop;
use crate::features::batches::retention;
use crate::features::batches::stores::store::{CHUNK_BYTES, Unavailable};
use crate::features::batches::stores::vector_store::VectorStore;
use crate::features::guards::screen::results::ResultGuard;
use crate::features::tools::bill::{CallBill, Charge};
use crate::features::vector_search::search::{Searcher, Target};
use crate::steps::authorize::Authorized;
use crate::steps::record::Record;
use crate::steps::request::body_bytes::BodyBytes;
use crate::steps::request::receive;
use batch::call::Call;
use batch::names::{Kind, Marker};
use bytes::Bytes;
use openai::BadRequest;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;
use types::{StoredId, UnixMs};
use usage::Outcome;
use vectors::call::{Call as InStore, parse_id};
use vectors::catalog::{Catalog, Change};
use vectors::names::About;
use vectors::objects;
use vectors::request::{BODY_BYTES_MAX, NewFile, Search, Settings, SettingsChange};

/// A vector store that the caller may use, as it is now.
struct Opened {
    vector_store: VectorStore,
    about: About,
    catalog: Arc<Catalog>,
    /// How long its tenant keeps files today.
    keep: Duration,
}

/// One call of a client.
struct Exchange<'a, 'r> {
    edge: &'a Arc<Edge>,
    shelf: Shelf<'a>,
    client: &'a mut Client,
    record: &'a mut Record<'r>,
    held: BodyBytes,
    body: Bytes,
}

pub(super) async fn answer(
    edge: &Arc<Edge>,
    client: &mut Client,
    caller: &Authorized,
    record: &mut Record<'_>,
    call: Call,
) -> Result<(), Stop> {
    // A tenant that has lost its embedder can still delete what it has.
    let is_deletion = matches!(call, Call::AboutVectorStore(_, InStore::Delete)) && caller.keeps_files();
    if caller.embedder().is_none() && !is_deletion {
        return Err(Refusal::VectorStoresNotAllowed.into());
    }
    let mut held = BodyBytes::whole(caller.entry.clone(), CALL_BYTES)?;
    let mut body = Bytes::new();
    if client.method() == "POST" {
        (body, held) = receive::body(client, held).await?;
    }
    if body.len() > BODY_BYTES_MAX {
        return Err(Refusal::BodyTooLarge { max: BODY_BYTES_MAX }.into());
    }
    held.grow(CALL_BYTES + PARSED_SIZE * body.len())?;
    // Without it, SDKs wait a second before they first ask whether a file is indexed.
    client.add_header("openai-poll-after-ms", "500");
    let mut exchange = Exchange { edge, shelf: Shelf::new(edge, caller), client, record, held, body };
    let response = match call {
        Call::AboutVectorStore(id, call) => exchange.about(id, call).await?,
        Call::List(kind) => {
            exchange.held.grow(CHUNK_BYTES as usize)?;
            exchange.shelf.list(kind, exchange.client.query()).await?
        }
        _ => exchange.create().await?,
    };
    exchange.shelf.send(response, exchange.client, exchange.record).await
}

/// The vector stores that a tool names. A search counts as a use of each.
pub(crate) async fn for_search(
    edge: &Edge,
    caller: &Authorized,
    ids: &[String],
) -> Result<Vec<Target>, Refusal> {
    caller.embedder().ok_or(Refusal::VectorStoresNotAllowed)?;
    let shelf = Shelf::new(edge, caller);
    let mut targets = Vec::new();
    for id in ids {
        let mut opened = shelf.open(parse_id(Kind::VectorStore.prefix(), id)).await?;
        shelf.note_use(&mut opened).await?;
        targets.push((opened.vector_store, opened.catalog));
    }
    Ok(targets)
}

impl Exchange<'_, '_> {
    async fn about(&mut self, id: Option<StoredId>, call: InStore) -> Result<Value, Refusal> {
        if call == InStore::Delete {
            return self.shelf.delete_vector_store(id).await;
        }
        let mut opened = self.shelf.open(id).await?;
        match call {
            InStore::Show | InStore::Delete => {}
            InStore::Modify => self.modify(&mut opened).await?,
            InStore::Search => return self.search(opened).await,
            InStore::Attach => return self.attach_one(opened).await,
            InStore::CreateBatch => return self.attach_batch(opened).await,
            InStore::ListFiles => return self.list_files(opened, None).await,
            InStore::File(file, action) => return self.about_file(opened, file, action).await,
            InStore::Batch(batch, action) => return self.about_batch(opened, batch, action).await,
        }
        Ok(opened.for_client(self.edge.clock.wall()))
    }

    async fn create(&mut self) -> Result<Value, Refusal> {
        let settings = self.parse(SettingsChange::parse).await?.applied(Settings::default())?;
        let files = self.parse(NewFile::parse_all).await?;
        self.count_as_request().await?;
        let shelf = &self.shelf;
        let files = shelf.find_files(files).await?;
        let id = new_id(shelf.edge, shelf.caller)?;
        let store = shelf.edge.stores.current(&id.region)?.ok_or(Refusal::NoStore)?;
        let created = id.created();
        let until = |_: &_, keep| created + settings.lifetime(keep);
        let Begun { located, marker, room } = shelf.add(store, (Kind::VectorStore, id), 0, until).await?;
        let vector_store = VectorStore::new(located.store.clone(), located.item.clone());
        let about = About { settings, revision: marker.revision };
        let written = async {
            let catalog = vector_store.create(about.clone(), marker.until).await?;
            shelf.check_not_erased(&marker)?;
            let mut opened = Opened { vector_store, about, catalog, keep: located.keep };
            if !files.is_empty() {
                shelf.attach(&mut opened, files, false, self.record).await?;
            }
            Ok(opened.for_client(shelf.edge.clock.wall()))
        };
        let written = written.await;
        match written {
            Ok(_) => room.used(0),
            // Its marker stays, because a write without a response may still arrive.
            Err(_) => drop(located.store.erase(&located.item).await),
        }
        written
    }

    async fn modify(&mut self, opened: &mut Opened) -> Result<(), Refusal> {
        let change = self.parse(SettingsChange::parse).await?;
        opened.about.settings = change.applied(opened.about.settings.clone())?;
        self.count_as_request().await?;
        self.shelf.renew(opened).await?;
        if opened.vector_store.replace_about(opened.about.clone()).await? { Ok(()) } else { Err(NOT_FOUND) }
    }

    async fn search(&mut self, mut opened: Opened) -> Result<Value, Refusal> {
        let search = self.parse(Search::parse).await?;
        self.held.grow(SEARCH_BYTES + PARSED_SIZE * self.body.len())?;
        let caller = self.shelf.caller;
        let mut bill = CallBill::open(self.edge, caller, Charge::for_search(self.record.id)).await?;
        let guard = ResultGuard::default();
        let mut searcher = Searcher { edge: self.edge, caller, guard: &guard, user: None, bills: Vec::new() };
        let found = async {
            self.shelf.note_use(&mut opened).await?;
            bill.note_sent();
            bill.settle_now();
            searcher.run(vec![(opened.vector_store, opened.catalog)], &search).await
        };
        let found = found.await;
        bill.close(if found.is_ok() { Outcome::Complete } else { Outcome::Failed });
        Ok(objects::search_results(&search.queries, &found?))
    }

    async fn parse<T: Send + 'static>(
        &self,
        read: fn(&[u8]) -> Result<T, BadRequest>,
    ) -> Result<T, BadRequest> {
        parse::read(&self.shelf.caller.tenant, &self.body, read).await
    }

    async fn count_as_request(&mut self) -> Result<(), Refusal> {
        self.shelf.count_as_request(self.client, self.record).await
    }
}

impl Shelf<'_> {
    pub(super) async fn show_vector_store(&self, located: &Located) -> Result<Option<Value>, Unavailable> {
        Ok(self.read_vector_store(located).await?.map(|opened| opened.for_client(self.edge.clock.wall())))
    }

    async fn open(&self, id: Option<StoredId>) -> Result<Opened, Refusal> {
        let located = self.locate(Kind::VectorStore, id).await?.ok_or(NOT_FOUND)?;
        let opened = self.read_vector_store(&located).await.inspect_err(|unavailable| {
            if unavailable.is_damage {
                self.report_damage(&located, unavailable);
            }
        });
        opened?.ok_or(NOT_FOUND)
    }

    fn report_damage(&self, Located { store, .. }: &Located, Unavailable { why, .. }: &Unavailable) {
        let uses = &mut self.edge.telemetry.lock().dependencies;
        uses.failed(
            telemetry::dependency::Service::SearchWorks,
            store.region.as_str(),
            &self.owner.tenant,
            why,
        );
    }

    /// Also removes the files that have expired.
    async fn read_vector_store(
        &self,
        Located { store, item, keep }: &Located,
    ) -> Result<Option<Opened>, Unavailable> {
        let vector_store = VectorStore::new(store.clone(), item.clone());
        let (about, catalog) = tokio::try_join!(vector_store.about(), vector_store.catalog())?;
        let Some((about, mut catalog)) = about.zip(catalog) else { return Ok(None) };
        let expired = catalog.expired(retention::clocks(self.edge).earlier);
        if !expired.is_empty() {
            let Some(changed) = vector_store.change(Change::Removed(expired)).await? else { return Ok(None) };
            catalog = changed;
        }
        // An object that cannot be deleted must not stop searches.
        if let Ok(Some(tidied)) = vector_store.erase_removed(catalog.clone()).await {
            catalog = tidied;
        }
        let opened = Opened { vector_store, about, catalog, keep: *keep };
        Ok((self.edge.clock.wall() < opened.end()).then_some(opened))
    }

    /// Moves its end, unless that would gain less than a hundredth of its lifetime.
    async fn note_use(&self, opened: &mut Opened) -> Result<(), Refusal> {
        let lifetime = opened.lifetime();
        let gains_little =
            self.edge.clock.wall() + lifetime < opened.end() + (lifetime / 100).min(USE_NOTED_EACH);
        if gains_little { Ok(()) } else { self.renew(opened).await }
    }

    /// The new marker comes first, so that no sweep erases it before the end that clients see.
    async fn renew(&self, opened: &mut Opened) -> Result<(), Refusal> {
        let at = retention::clocks(self.edge).later.max(opened.catalog.used + Duration::from_millis(1));
        let until = at + opened.lifetime();
        let VectorStore { store, item, .. } = opened.vector_store.clone();
        let marker = Marker { item: item.clone(), until, revision: opened.about.revision, used: Some(at) };
        store.put(&marker.name(), Bytes::new()).await?;
        opened.change(Change::Used { at, until }).await?;
        for earlier in store.markers_of(&item).await?.iter().filter(|other| other.used < marker.used) {
            store.delete(&earlier.name()).await?;
        }
        Ok(())
    }

    /// One that is damaged can be deleted too.
    async fn delete_vector_store(&self, id: Option<StoredId>) -> Result<Value, Refusal> {
        let located = self.locate(Kind::VectorStore, id).await?.ok_or(NOT_FOUND)?;
        // Only its markers are left of one whose deletion has failed half-way.
        if located.store.markers_of(&located.item).await?.is_empty()
            && located.store.size(&located.item.head()).await?.is_none()
        {
            return Err(NOT_FOUND);
        }
        self.remove(&located, None).await?;
        Ok(objects::deleted(&located.item.public_id(), "vector_store"))
    }
}

impl Opened {
    fn lifetime(&self) -> Duration {
        self.about.settings.lifetime(self.keep)
    }

    fn end(&self) -> UnixMs {
        self.catalog.until.min(self.catalog.used + self.lifetime())
    }

    fn id(&self) -> &StoredId {
        &self.vector_store.item.id
    }

    fn for_client(&self, now: UnixMs) -> Value {
        objects::vector_store(self.id(), &self.about.settings, &self.catalog, self.end(), now)
    }

    async fn change(&mut self, change: Change) -> Result<(), Refusal> {
        // Otherwise the change would have to copy the catalog.
        self.catalog = Arc::default();
        let catalog = self.vector_store.change(change).await?.ok_or(NOT_FOUND)?;
        self.catalog = self.vector_store.erase_removed(catalog).await?.ok_or(NOT_FOUND)?;
        Ok(())
    }
}

const NOT_FOUND: Refusal = Refusal::NotFound(Kind::VectorStore);
const USE_NOTED_EACH: Duration = Duration::from_hours(1);
/// How many times its size a body can take when it is parsed.
const PARSED_SIZE: usize = 16;
/// Fifty of the largest chunks, and their JSON.
pub(crate) const SEARCH_BYTES: usize = 2 << 20;
