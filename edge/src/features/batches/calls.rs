//! Answers the calls about files, batches, background responses and vector stores. Any edge can, because all that they need
//! is in the stores.

mod batches;
pub(crate) mod files;
mod lists;
mod messages;
pub(crate) mod responses;
pub(crate) mod vector_stores;

use crate::Edge;
use crate::base::memory::CountedBytes;
use crate::base::network::client::Client;
use crate::base::parse;
use crate::base::refusal::Refusal;
use crate::base::refusal::stop::Stop;
use crate::features::batches::retention;
use crate::features::batches::stores::account::Room;
use crate::features::batches::stores::store::{CHUNK_BYTES, Store, Unavailable};
use crate::steps::authorize::Authorized;
use crate::steps::record::Record;
use crate::steps::request::body_bytes::BodyBytes;
use crate::steps::request::receive;
use batch::call::{Action, Call};
use batch::job::{Order, State};
use batch::names::{Item, Kind, Marker};
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;
use types::intent::Revision;
use types::{Owner, Principal, StoredId, UnixMs};

/// What one caller can reach in the stores. A subject has its own items. Keys with a secret have those of the whole
/// tenant, and so do subjects that share.
struct Shelf<'a> {
    edge: &'a Edge,
    caller: &'a Authorized,
    owner: Owner,
    /// Set if the caller is a subject, also one that shares.
    subject: Option<Principal>,
}

/// The place of a file or job, which may not exist.
struct Located {
    store: Arc<Store>,
    item: Item,
    /// How long its tenant keeps files today.
    keep: Duration,
}

/// A new file or job that has its marker, and nothing else yet.
struct Begun {
    located: Located,
    marker: Marker,
    room: Room,
}

pub(crate) async fn answer(
    edge: &Arc<Edge>,
    client: &mut Client,
    caller: &Authorized,
    record: &mut Record<'_>,
    call: Call,
) -> Result<(), Stop> {
    let call = match call {
        Call::Create(Kind::VectorStore) | Call::List(Kind::VectorStore) | Call::AboutVectorStore(..) => {
            return Box::pin(vector_stores::answer(edge, client, caller, record, call)).await;
        }
        call => call,
    };
    if !caller.keeps_files() {
        return Err(Refusal::FilesNotAllowed.into());
    }
    // This bounds the calls that a tenant has at once, and so its share of the stores. A list makes many requests there.
    let is_large = matches!(call, Call::List(_) | Call::ListMessages | Call::Create(Kind::Job));
    let bytes = if is_large { CHUNK_BYTES as usize } else { CALL_BYTES };
    let mut held = BodyBytes::whole(caller.entry.clone(), bytes)?;
    let shelf = Shelf::new(edge, caller);
    let response = match call {
        Call::Create(Kind::File) => shelf.upload(client, &mut held, record).await?,
        Call::Create(_) => shelf.create_batch(&receive::body(client, held).await?.0, record).await?,
        Call::List(kind) => shelf.list(kind, client.query()).await?,
        Call::AboutVectorStore(..) => return Err(Refusal::NotFound(Kind::VectorStore).into()),
        Call::CreateMessages => shelf.create_message_batch(client, held, record).await?,
        Call::ListMessages => shelf.list_message_batches(client.query()).await?,
        Call::AboutMessages(id, action) => {
            let located = shelf.locate(Kind::Job, id).await?.ok_or(Refusal::NotFound(Kind::Job))?;
            return shelf.answer_about_message_batch(&located, action, client, &mut held, record).await;
        }
        Call::About(kind, id, action) => {
            let located = shelf.locate(kind, id).await?.ok_or(Refusal::NotFound(kind))?;
            if kind == Kind::Response {
                let bytes = responses::bytes_to_read(&located).await.map_err(Refusal::from)?;
                held.grow(CALL_BYTES + bytes.ok_or(Refusal::NotFound(kind))?)?;
            }
            let response = match (kind, action) {
                (Kind::Response, Action::Show)
                    if let Some(from) = responses::first_event(client.query())? =>
                {
                    return shelf.stream(&located, from, client, record).await;
                }
                (_, Action::Show) => shelf.show(&located).await?.ok_or(Refusal::NotFound(kind))?,
                (Kind::Response, Action::Delete) => shelf.delete_response(&located).await?,
                (_, Action::Delete) => shelf.delete_file(&located).await?,
                (Kind::Response, Action::Cancel) => shelf.cancel_response(&located).await?,
                (_, Action::Cancel) => {
                    let (order, state) = shelf.cancel(&located).await?;
                    shelf.for_client(order, state).await
                }
                (_, Action::Download) => return shelf.download(&located, client, &mut held, record).await,
            };
            return shelf.send(response, client, record).await;
        }
    };
    shelf.send(response, client, record).await
}

/// The id of a new file or background response, in the store that is nearest.
pub(crate) fn new_id(edge: &Edge, caller: &Authorized) -> Result<StoredId, Refusal> {
    let store = edge.stores.nearest(caller.regions()).ok_or(Refusal::NoStore)?;
    Ok(retention::new_id(edge, &store.region))
}

impl Located {
    /// When it is hidden at the latest.
    fn end(&self) -> UnixMs {
        self.item.end(self.keep)
    }
}

impl<'a> Shelf<'a> {
    fn new(edge: &'a Edge, caller: &'a Authorized) -> Self {
        let owner = Owner { tenant: caller.tenant.clone(), created: caller.created() };
        Self { edge, caller, owner, subject: caller.subject.as_ref().map(|_| caller.principal()) }
    }

    /// `None` if the caller may not reach an item with this id.
    async fn locate(&self, kind: Kind, id: Option<StoredId>) -> Result<Option<Located>, Refusal> {
        let Some(id) = id.filter(|id| self.caller.keeps_files_in(&id.region).is_some()) else {
            return Ok(None);
        };
        let stores = self.edge.stores.of_region(&id.region);
        let owners = self.edge.stores.orders().with_adopted(&self.owner);
        let is_only_place = stores.len() * owners.len() == 1;
        let mut failure = self.edge.stores.current(&id.region).err();
        for store in &stores {
            for owner in &owners {
                let item = Item { owner: owner.clone(), subject: self.subject, kind, id: id.clone() };
                let Some(located) = self.place(store, item) else { return Ok(None) };
                match self.find(located, is_only_place && failure.is_none()).await {
                    Ok(Some(found)) if self.is_erased(&found).await? => return Ok(None),
                    Ok(Some(found)) => return Ok(Some(self.at_home(found).await?)),
                    Ok(None) => {}
                    Err(unavailable) => failure = Some(unavailable),
                }
            }
        }
        failure.map_or(Ok(None), |unavailable| Err(unavailable.into()))
    }

    /// The same item in the store whose copy of it counts.
    async fn at_home(&self, found: Located) -> Result<Located, Unavailable> {
        Ok(Located { store: self.edge.stores.home_of(&found.item, &found.store).await?, ..found })
    }

    /// Looks on the caller's own shelf, and then on the tenant's. In the only place, the next read shows whether it exists.
    async fn find(&self, mut located: Located, is_only_place: bool) -> Result<Option<Located>, Unavailable> {
        let Located { store, item, .. } = &mut located;
        if item.subject.is_some() && store.size(&item.head()).await?.is_some() {
            return Ok(Some(located));
        }
        item.subject = None;
        let may_reach = match self.caller.storing_subject() {
            // What an earlier release has stored may be this subject's.
            Some(_) => store.has_unknown_owner(item).await?,
            None => is_only_place || store.checked_size(&item.head()).await?.is_some(),
        };
        Ok(may_reach.then_some(located))
    }

    /// Whether an erasure covers it. That may still be running when its tenant is allowed files again.
    async fn is_erased(&self, Located { store, item, .. }: &Located) -> Result<bool, Unavailable> {
        let Some(order) = self.edge.stores.erased_before(&item.owner, item.kind, &store.region) else {
            return Ok(false);
        };
        Ok(store.markers_of(item).await?.iter().all(|marker| marker.revision < order))
    }

    /// `None` if the tenant may not have it there, or not any more.
    fn place(&self, store: &Arc<Store>, item: Item) -> Option<Located> {
        let keep = self
            .caller
            .keeps_files_in(&store.region)
            .filter(|_| self.edge.stores.has_region(&store.region))?;
        (self.edge.clock.wall() < item.end(keep)).then(|| Located { store: store.clone(), item, keep })
    }

    /// Begins a new file or job of this size, if its tenant has room for it. `until` gets the time that files are kept.
    async fn add(
        &self,
        store: Arc<Store>,
        (kind, id): (Kind, StoredId),
        bytes: u64,
        until: impl FnOnce(&Item, Duration) -> UnixMs,
    ) -> Result<Begun, Refusal> {
        let item = Item { owner: self.owner.clone(), subject: self.caller.storing_subject(), kind, id };
        let room = store.make_room(&item, bytes).await?;
        // In this order, so that an erasure either covers the item or is known to have come before its policy.
        let revision = self.edge.stores.revision();
        let keep = retention::keep(self.edge, &item).ok_or(Refusal::NoStore)?;
        let marker = Marker::new(item.clone(), until(&item, keep), revision);
        store.mark(&item, marker.until, revision).await?;
        Ok(Begun { located: Located { store, item, keep }, marker, room })
    }

    /// Fails if an erasure has come while the item was being written, and may have missed a part of it.
    fn check_not_erased(&self, Marker { item, revision, .. }: &Marker) -> Result<(), Refusal> {
        if self.edge.stores.is_erased(item, *revision) { Err(Refusal::FilesNotAllowed) } else { Ok(()) }
    }

    /// Without the expiries and the revision of its markers, those have to be looked for.
    async fn remove(
        &self,
        Located { store, item, .. }: &Located,
        marked: Option<(&[UnixMs], Revision)>,
    ) -> Result<(), Unavailable> {
        // An operator may have copied a former store into the current one. One that fails must not stop all deletions.
        for other in self.edge.stores.of_region(&store.region) {
            if !Arc::ptr_eq(&other, store) && matches!(other.size(&item.head()).await, Ok(Some(_))) {
                Self::remove_from(&other, item, marked).await?;
            }
        }
        Self::remove_from(store, item, marked).await
    }

    async fn remove_from(
        store: &Store,
        item: &Item,
        marked: Option<(&[UnixMs], Revision)>,
    ) -> Result<(), Unavailable> {
        store.erase(item).await?;
        let mut markers = match marked {
            Some((all, revision)) => {
                Vec::from_iter(all.iter().map(|until| Marker::new(item.clone(), *until, revision)))
            }
            None => store.markers_of(item).await?,
        };
        markers.dedup();
        for marker in markers {
            store.delete(&marker.name()).await?;
        }
        store.note_erased(&item.owner);
        Ok(())
    }

    async fn show(&self, located: &Located) -> Result<Option<Value>, Unavailable> {
        Ok(match located.item.kind {
            Kind::File => self.file(located).await?.map(|file| file.for_client()),
            Kind::VectorStore => self.show_vector_store(located).await?,
            Kind::Indexing | Kind::Transcripts | Kind::Export | Kind::GpuJob => None,
            Kind::Job | Kind::Response => match self.job(located).await? {
                Some((order, state)) if !order.is_message_batch() => {
                    Some(self.for_client(order, state).await)
                }
                Some(_) | None => None,
            },
        })
    }

    async fn job(
        &self,
        located @ Located { store, item, keep }: &Located,
    ) -> Result<Option<(Order, State)>, Unavailable> {
        let Some((order, mut state)) = store.job(item).await? else { return Ok(None) };
        if order.expires() + responses::TAKEN_WITHIN < retention::clocks(self.edge).earlier {
            state = self.end_untaken(located, &order, state).await?;
        }
        let until = order.response.as_ref().map(|terms| terms.until(&item.id, &state, *keep));
        Ok(until.is_none_or(|until| self.edge.clock.wall() < until).then_some((order, state)))
    }

    async fn for_client(&self, order: Order, state: State) -> Value {
        parse::work(&self.owner.tenant, order.event_bytes(&state), move || order.for_client(&state)).await
    }

    async fn send(&self, response: Value, client: &mut Client, record: &mut Record<'_>) -> Result<(), Stop> {
        // Only pages and background responses can be large. Their calls have counted this copy.
        let json = if response["object"]
            .as_str()
            .is_some_and(|it| matches!(it, "list" | "response") || it.ends_with(".page"))
        {
            parse::in_turn(&self.owner.tenant, 0, move || response.to_string()).await
        } else {
            response.to_string()
        };
        let mut counted = CountedBytes::none(self.caller.entry.clone());
        counted.set(json.len());
        client.answer_json(200, record.request_id(), &[], json.into()).await?;
        record.complete();
        Ok(())
    }
}

/// What a call counts as at least, of the bytes that its tenant may have in flight.
const CALL_BYTES: usize = 64 << 10;
