//! Answers the calls about files, batches and background responses. Any edge can, because all that they need is in the stores.

mod batches;
mod files;
pub(crate) mod responses;

use crate::Edge;
use crate::base::network::client::Client;
use crate::base::random;
use crate::base::refusal::Refusal;
use crate::base::refusal::stop::Stop;
use crate::features::batches::stores::store::{AT_ONCE, CHUNK_BYTES, Store, Unavailable};
use crate::steps::authorize::Authorized;
use crate::steps::record::Record;
use crate::steps::request::body_bytes::BodyBytes;
use crate::steps::request::receive;
use batch::call::{Action, Call};
use batch::file::{self, TENANT_BYTES_MAX, TENANT_FILES_MAX};
use batch::job;
use batch::names::{DATA, FILES, Item, Kind};
use batch::page::Page;
use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::Value;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;
use types::{Owner, StoredId, UnixMs};

/// What one tenant has in the stores.
struct Shelf<'a> {
    edge: &'a Edge,
    caller: &'a Authorized,
    owner: Owner,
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
        Call::Create(Kind::File) => shelf.upload(client, &mut held).await?,
        Call::Create(_) => shelf.create_batch(&receive::body(client, held).await?.0).await?,
        Call::List(kind) => shelf.list(kind, client.query()).await?,
        Call::About(kind, id, action) => {
            let located = shelf.locate(kind, id)?.ok_or(Refusal::NotFound(kind))?;
            match (kind, action) {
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
            }
        }
    };
    client.answer_json(200, record.request_id(), &[], response.to_string().into()).await?;
    record.complete();
    Ok(())
}

impl<'a> Shelf<'a> {
    fn new(edge: &'a Edge, caller: &'a Authorized) -> Self {
        Self { edge, caller, owner: Owner { tenant: caller.tenant.clone(), created: caller.created() } }
    }

    /// `None` if the tenant may not have it there, or not any more.
    fn locate(&self, kind: Kind, id: Option<StoredId>) -> Result<Option<Located>, Unavailable> {
        let Some((keep, id)) = id.and_then(|id| Some((self.caller.keeps_files_in(&id.region)?, id))) else {
            return Ok(None);
        };
        let item = Item { owner: self.owner.clone(), kind, id };
        let (store, end) = (self.edge.stores.get(&item.id.region)?, item.end(keep));
        Ok(store.filter(|_| self.edge.clock.wall() < end).map(|store| Located { store, item, end }))
    }

    /// Makes room for a new file or job.
    async fn add(&self, kind: Kind, store: Arc<Store>) -> Result<Located, Refusal> {
        let mut files = store.list(&format!("{FILES}/{}", self.owner)).await?;
        files.retain(|(name, _)| name.ends_with(DATA));
        if files.len() >= TENANT_FILES_MAX
            || files.iter().map(|(_, size)| size).sum::<u64>() >= TENANT_BYTES_MAX
        {
            return Err(Refusal::StorageFull("10 GiB or 10,000 files; delete some"));
        }
        let located = self.place(kind, store);
        located.store.mark(&located.item, located.end, self.edge.stores.revision()).await?;
        Ok(located)
    }

    /// Gives a new item its id.
    fn place(&self, kind: Kind, store: Arc<Store>) -> Located {
        let id = StoredId::new(store.region.clone(), self.edge.clock.wall(), random::bytes());
        let item = Item { owner: self.owner.clone(), kind, id };
        let end = item.end(self.caller.keeps_files_in(&store.region).unwrap_or(Duration::ZERO));
        Located { store, item, end }
    }

    async fn remove(&self, Located { store, item, .. }: &Located) -> Result<(), Unavailable> {
        store.erase(item).await?;
        for marker in store.markers(Some(&self.owner), |marker| marker.item == *item).await? {
            store.delete(&marker.name()).await?;
        }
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
                Some(order.for_client(&state))
            }
        })
    }

    async fn list(&self, kind: Kind, query: &str) -> Result<Value, Refusal> {
        let get = |name: &str| receive::in_query(query, name);
        let page = match kind {
            Kind::File => Page::parse(get, file::PREFIX, [10_000, 10_000])?,
            Kind::Job | Kind::Response => Page::parse(get, job::PREFIX, [20, 100])?,
        };
        let mut stores = self.edge.stores.in_use();
        stores.retain(|store| self.caller.keeps_files_in(&store.region).is_some());
        let markers =
            try_join_all(stores.into_iter().map(|store| async move {
                store.markers(Some(&self.owner), |it| it.item.kind == kind).await
            }))
            .await?;
        let ids = markers.into_iter().flatten().map(|it| it.item.id).collect();
        let show = |id| async move {
            let Some(located) = self.locate(kind, Some(id))? else { return Ok(None) };
            self.show(&located).await
        };
        let purpose = get("purpose").filter(|_| kind == Kind::File);
        let is_wanted = |item: &Value| purpose.as_ref().is_none_or(|purpose| item["purpose"] == **purpose);
        let items = stream::iter(page.candidates(ids))
            .map(show)
            .buffered(AT_ONCE)
            .try_filter_map(|item| ready(Ok(item.filter(is_wanted))));
        Ok(page.for_client(&items.take(page.limit + 1).try_collect::<Vec<_>>().await?))
    }
}

/// What a call counts as at least, of the bytes that its tenant may have in flight.
const CALL_BYTES: usize = 64 << 10;
