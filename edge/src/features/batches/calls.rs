//! Answers the calls about files, batches and background responses. Any edge can, because all that they need is in the stores.

mod batches;
mod files;
pub(crate) mod responses;

use crate::Edge;
use crate::base::memory::CountedBytes;
use crate::base::network::client::Client;
use crate::base::parse;
use crate::base::random;
use crate::base::refusal::Refusal;
use crate::base::refusal::stop::Stop;
use crate::features::batches::stores::account::Room;
use crate::features::batches::stores::store::{AT_ONCE, CHUNK_BYTES, Store, Unavailable};
use crate::steps::authorize::Authorized;
use crate::steps::record::Record;
use crate::steps::request::body_bytes::BodyBytes;
use crate::steps::request::receive;
use batch::call::{Action, Call};
use batch::file;
use batch::job::{self, Order, State};
use batch::names::{Item, Kind};
use batch::page::Page;
use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::sync::Arc;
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
    /// When it is erased, by the tenant's policy of today.
    end: UnixMs,
}

pub(crate) async fn answer(
    edge: &Edge,
    client: &mut Client,
    caller: &Authorized,
    record: &mut Record<'_>,
    call: Call,
) -> Result<(), Stop> {
    if !caller.keeps_files() {
        return Err(Refusal::FilesNotAllowed.into());
    }
    // This bounds the calls that a tenant has at once, and so its share of the stores. A list makes many requests there.
    let bytes =
        if let Call::List(_) | Call::Create(Kind::Job) = call { CHUNK_BYTES as usize } else { CALL_BYTES };
    let mut held = BodyBytes::whole(caller.entry.clone(), bytes)?;
    let shelf = Shelf::new(edge, caller);
    let response = match call {
        Call::Create(Kind::File) => shelf.upload(client, &mut held, record).await?,
        Call::Create(_) => shelf.create_batch(&receive::body(client, held).await?.0, record).await?,
        Call::List(kind) => shelf.list(kind, client.query()).await?,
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
                (_, Action::Cancel) => shelf.cancel(&located).await?,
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
    Ok(StoredId::new(store.region.clone(), edge.clock.wall(), random::bytes()))
}

impl<'a> Shelf<'a> {
    fn new(edge: &'a Edge, caller: &'a Authorized) -> Self {
        let owner = Owner { tenant: caller.tenant.clone(), created: caller.created() };
        Self { edge, caller, owner, subject: caller.subject.as_ref().map(|_| caller.principal()) }
    }

    /// `None` if the caller may not reach an item with this id.
    async fn locate(&self, kind: Kind, id: Option<StoredId>) -> Result<Option<Located>, Refusal> {
        let Some(id) = id else { return Ok(None) };
        let Some(mut located) = self.place(kind, self.subject, id)? else { return Ok(None) };
        let Located { store, item, .. } = &mut located;
        if item.subject.is_none() || store.size(&item.head()).await?.is_some() {
            return Ok(Some(located));
        }
        item.subject = None;
        // What an earlier release has stored may be this subject's.
        let may_reach = self.caller.storing_subject().is_none() || store.has_unknown_owner(item).await?;
        Ok(may_reach.then_some(located))
    }

    /// `None` if the tenant may not have it there, or not any more.
    fn place(
        &self,
        kind: Kind,
        subject: Option<Principal>,
        id: StoredId,
    ) -> Result<Option<Located>, Unavailable> {
        let Some(keep) = self.caller.keeps_files_in(&id.region) else { return Ok(None) };
        let item = Item { owner: self.owner.clone(), subject, kind, id };
        let end = item.end(keep);
        let store = self.edge.stores.get(&item.id.region)?;
        Ok(store.filter(|_| self.edge.clock.wall() < end).map(|store| Located { store, item, end }))
    }

    /// Begins a new file or job of this size, if its tenant has room for it.
    async fn add(&self, kind: Kind, id: StoredId, bytes: u64) -> Result<(Located, Room), Refusal> {
        let store = self.edge.stores.get(&id.region)?.ok_or(Refusal::NoStore)?;
        let keep = self.caller.keeps_files_in(&id.region).ok_or(Refusal::NoStore)?;
        let item = Item { owner: self.owner.clone(), subject: self.caller.storing_subject(), kind, id };
        let room = store.make_room(&item, bytes).await?;
        let end = item.end(keep);
        store.mark(&item, end, self.edge.stores.revision()).await?;
        Ok((Located { store, item, end }, room))
    }

    async fn remove(&self, Located { store, item, .. }: &Located) -> Result<(), Unavailable> {
        store.erase(item).await?;
        for marker in store.markers_on_shelf(&self.owner, item.subject, |marker| marker.item == *item).await?
        {
            store.delete(&marker.name()).await?;
        }
        store.note_erased(&self.owner);
        Ok(())
    }

    async fn show(&self, located: &Located) -> Result<Option<Value>, Unavailable> {
        Ok(match located.item.kind {
            Kind::File => self.file(located).await?.map(|file| file.for_client()),
            Kind::Job | Kind::Response => {
                let Some((order, mut state)) = located.store.job(&located.item).await? else {
                    return Ok(None);
                };
                if order.expires() + responses::TAKEN_WITHIN < self.edge.clock.wall() {
                    state = self.end_untaken(located, &order, state).await?;
                }
                Some(self.for_client(order, state).await)
            }
        })
    }

    async fn for_client(&self, order: Order, state: State) -> Value {
        parse::work(&self.owner.tenant, order.event_bytes(&state), move || order.for_client(&state)).await
    }

    async fn list(&self, kind: Kind, query: &str) -> Result<Value, Refusal> {
        let get = |name: &str| receive::in_query(query, name);
        let page = match kind {
            Kind::File => Page::parse(get, file::PREFIX, [10_000, 10_000])?,
            Kind::Job | Kind::Response => Page::parse(get, job::PREFIX, [20, 100])?,
        };
        let mut stores = self.edge.stores.in_use();
        stores.retain(|store| self.caller.keeps_files_in(&store.region).is_some());
        let shelves = BTreeSet::from([self.subject, self.caller.storing_subject()]);
        let mut lists = Vec::new();
        for store in &stores {
            for subject in &shelves {
                lists.push(store.markers_on_shelf(&self.owner, *subject, move |it| it.item.kind == kind));
            }
        }
        let markers = try_join_all(lists).await?.into_iter().flatten();
        let subjects = &BTreeMap::from_iter(markers.map(|marker| (marker.item.id, marker.item.subject)));
        let show = |id: StoredId| async move {
            let Some(located) = self.place(kind, subjects[&id], id)? else { return Ok(None) };
            self.show(&located).await
        };
        let purpose = get("purpose").filter(|_| kind == Kind::File);
        let is_wanted = |item: &Value| purpose.as_ref().is_none_or(|purpose| item["purpose"] == **purpose);
        let items = stream::iter(page.candidates(subjects.keys().cloned().collect()))
            .map(show)
            .buffered(AT_ONCE)
            .try_filter_map(|item| ready(Ok(item.filter(is_wanted))));
        let items = items.take(page.limit + 1).try_collect::<Vec<_>>().await?;
        Ok(parse::in_turn(&self.owner.tenant, move || page.for_client(&items)).await)
    }

    async fn send(&self, response: Value, client: &mut Client, record: &mut Record<'_>) -> Result<(), Stop> {
        let json = parse::in_turn(&self.owner.tenant, move || response.to_string()).await;
        let mut counted = CountedBytes::none(self.caller.entry.clone());
        counted.set(json.len());
        client.answer_json(200, record.request_id(), &[], json.into()).await?;
        record.complete();
        Ok(())
    }
}

/// What a call counts as at least, of the bytes that its tenant may have in flight.
const CALL_BYTES: usize = 64 << 10;
