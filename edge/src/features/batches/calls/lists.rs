//! Lists files and batches, from all stores and shelves that a caller reaches. It reads no further than its page.

use super::{Located, Shelf};
use crate::base::parse;
use crate::base::refusal::Refusal;
use crate::features::batches::retention;
use crate::features::batches::stores::index::{Index, Run};
use crate::features::batches::stores::store::{AT_ONCE, Store, Unavailable};
use crate::steps::request::receive;
use batch::names::Kind;
use batch::page::Page;
use batch::{file, job};
use futures_util::future::{BoxFuture, try_join_all};
use futures_util::{StreamExt, stream};
use serde_json::Value;
use std::collections::BTreeSet;
use std::sync::Arc;
use types::{Owner, Principal, StoredId};

/// What a list shows of an item; `None` leaves it out.
pub(super) type Shown<'a> = BoxFuture<'a, Result<Option<Value>, Unavailable>>;

impl Shelf<'_> {
    pub(super) async fn list(&self, kind: Kind, query: &str) -> Result<Value, Refusal> {
        let get = |name: &str| receive::in_query(query, name);
        let page = match kind {
            Kind::File => Page::parse(get, file::PREFIX, [10_000, 10_000])?,
            Kind::Job | Kind::Response => Page::parse(get, job::PREFIX, [20, 100])?,
            Kind::VectorStore | Kind::Indexing => Page::parse_both_ways(get, kind.prefix())?,
            Kind::Transcripts | Kind::Export | Kind::GpuJob => return Err(Refusal::NotFound(kind)),
        };
        let purpose = &get("purpose").filter(|_| kind == Kind::File);
        let is_wanted =
            move |item: &Value| purpose.as_ref().is_none_or(|purpose| item["purpose"] == **purpose);
        self.page(kind, page, |located| {
            Box::pin(async move { Ok(self.show(&located).await?.filter(is_wanted)) })
        })
        .await
    }

    pub(super) async fn page<'s>(
        &'s self,
        kind: Kind,
        mut page: Page,
        show: impl Fn(Located) -> Shown<'s> + Sync,
    ) -> Result<Value, Refusal> {
        let show = &show;
        let show = move |found: Located| async move { show(self.at_home(found).await?).await };
        let mut items = Vec::new();
        while items.len() <= page.limit {
            let (candidates, frontier) = self.candidates(kind, &page).await?;
            let at_once = AT_ONCE.min(page.limit + 1);
            let mut shown = stream::iter(candidates).map(show).buffered(at_once);
            while items.len() <= page.limit
                && let Some(item) = shown.next().await
            {
                match item {
                    Ok(item) => items.extend(item),
                    Err(Unavailable { why, is_damage: true, .. }) => {
                        tracing::warn!(why, "a list leaves out an item");
                    }
                    Err(unavailable) => return Err(unavailable.into()),
                }
            }
            if frontier.is_none() {
                break;
            }
            page.after = frontier;
        }
        Ok(parse::work(&self.owner.tenant, items.len() * ITEM_BYTES, move || page.for_client(&items)).await)
    }

    /// The next items in the order of a page, and the id up to which none is missing if more follow.
    async fn candidates(
        &self,
        kind: Kind,
        page: &Page,
    ) -> Result<(Vec<Located>, Option<StoredId>), Unavailable> {
        let mut stores = self.edge.stores.in_use();
        stores.retain(|store| self.caller.keeps_files_in(&store.region).is_some());
        let owners = self.edge.stores.orders().with_adopted(&self.owner);
        let mut reads = Vec::new();
        for store in &stores {
            for owner in &owners {
                for subject in BTreeSet::from([self.subject, self.caller.storing_subject()]) {
                    reads.push(self.run(store, owner, subject, kind, page));
                }
            }
        }
        let runs = try_join_all(reads).await?;
        let ends = runs
            .iter()
            .filter(|(_, run)| !run.is_all)
            .filter_map(|(_, run)| Some(&run.markers.last()?.item.id));
        let frontier = ends.min_by(|one, other| page.compare(one, other)).cloned();
        let mut candidates = Vec::new();
        for (store, Run { markers, .. }) in runs {
            for marker in markers {
                if !self.edge.stores.is_erased(&marker.item, marker.revision)
                    && !page.ends_before(&marker.item.id)
                    && frontier.as_ref().is_none_or(|end| page.compare(&marker.item.id, end).is_le())
                {
                    candidates.extend(self.place(store, marker.item));
                }
                tokio::task::coop::consume_budget().await;
            }
        }
        candidates.sort_by(|one, other| page.compare(&one.item.id, &other.item.id));
        candidates.dedup_by(|one, other| one.item.id == other.item.id);
        Ok((candidates, frontier))
    }

    async fn run<'s>(
        &self,
        store: &'s Arc<Store>,
        owner: &Owner,
        subject: Option<Principal>,
        kind: Kind,
        page: &Page,
    ) -> Result<(&'s Arc<Store>, Run), Unavailable> {
        let index = Index { store, owner, subject, kind };
        match index.page(page, page.limit + 1, retention::clocks(self.edge).later).await {
            // It may be gone for good, which is a finding. No list would ever work until an operator has acted.
            Err(_) if self.edge.stores.is_former(store) => {
                Ok((store, Run { markers: Vec::new(), is_all: true }))
            }
            run => Ok((store, run?)),
        }
    }
}

/// About what one takes as JSON.
const ITEM_BYTES: usize = 1 << 10;
