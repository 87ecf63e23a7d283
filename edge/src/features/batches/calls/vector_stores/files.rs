//! Shows, lists, changes and removes the files of a vector store, and its file batches.

use super::attach::NO_FILE;
use super::{Exchange, NOT_FOUND, Opened};
use crate::base::parse;
use crate::base::refusal::Refusal;
use crate::features::batches::stores::store::{AT_ONCE, CHUNK_BYTES, Unavailable};
use crate::steps::request::receive;
use batch::job::Order;
use batch::names::Kind;
use batch::page::Page;
use futures_util::{StreamExt, TryStreamExt, stream};
use openai::BadRequest;
use serde_json::Value;
use std::collections::BTreeSet;
use types::StoredId;
use vectors::call::{BatchAction, FileAction};
use vectors::catalog::{Attachment, Change, Status};
use vectors::names::Description;
use vectors::objects;
use vectors::request::parse_attributes;

impl Exchange<'_, '_> {
    pub(super) async fn about_file(
        &mut self,
        mut opened: Opened,
        file: Option<StoredId>,
        action: FileAction,
    ) -> Result<Value, Refusal> {
        let file = file.filter(|file| opened.catalog.files.contains_key(file)).ok_or(NO_FILE)?;
        match action {
            FileAction::Show => {}
            FileAction::Modify => self.modify_file(&mut opened, &file).await?,
            FileAction::Content => return self.content(&opened, &file).await,
            FileAction::Remove => {
                let id = format!("{}{file}", Kind::File.prefix());
                opened.change(Change::Removed(vec![file])).await?;
                return Ok(objects::deleted(&id, "vector_store.file"));
            }
        }
        self.show_file(&mut opened, &file).await
    }

    pub(super) async fn about_batch(
        &mut self,
        mut opened: Opened,
        batch: Option<StoredId>,
        action: BatchAction,
    ) -> Result<Value, Refusal> {
        let missing = Refusal::NotFound(Kind::Indexing);
        let job = self.shelf.locate(Kind::Indexing, batch).await?.ok_or(missing.clone())?;
        let order = job.store.read::<Order>(&job.item, &job.item.head()).await?;
        let is_own = |order: &Order| {
            order.indexing.as_ref().is_some_and(|it| it.vector_store == opened.vector_store.item)
        };
        let order = order.filter(is_own).ok_or(missing)?;
        match action {
            BatchAction::Show => {}
            BatchAction::ListFiles => return self.list_files(opened, Some(files_of(&order).collect())).await,
            // Its job ends when it finds nothing left to index.
            BatchAction::Cancel => {
                let cancelled = files_of(&order).map(|file| (file.clone(), Status::Cancelled)).collect();
                opened.change(Change::Ended(order.id.clone(), cancelled)).await?;
            }
        }
        Ok(self.show_batch(&opened, &order))
    }

    pub(super) fn show_batch(&self, opened: &Opened, order: &Order) -> Value {
        let attachments = files_of(order).filter_map(|file| opened.catalog.files.get(file));
        objects::file_batch(opened.id(), &order.id, attachments, self.edge.clock.wall())
    }

    pub(super) async fn show_file(&self, opened: &mut Opened, file: &StoredId) -> Result<Value, Refusal> {
        let (attachment, description) = opened.described(file).await?.ok_or(NO_FILE)?;
        Ok(objects::file(opened.id(), (file, &attachment), &description.attributes, self.edge.clock.wall()))
    }

    /// `only` has the files of a file batch.
    pub(super) async fn list_files(
        &mut self,
        opened: Opened,
        only: Option<BTreeSet<&StoredId>>,
    ) -> Result<Value, Refusal> {
        self.held.grow(CHUNK_BYTES as usize)?;
        let get = |name: &str| receive::in_query(self.client.query(), name);
        let page = Page::parse_both_ways(get, Kind::File.prefix())?;
        let status = get("filter");
        if status.as_ref().is_some_and(|status| !Status::NAMES.contains(&status.as_str())) {
            let expected = "in_progress, completed, failed or cancelled";
            return Err(BadRequest::OutOfRange { param: "filter", expected }.into());
        }
        let now = self.edge.clock.wall();
        let is_listed = |(file, attachment): &(&StoredId, &Attachment)| {
            page.after.as_ref().is_none_or(|after| page.compare(file, after).is_gt())
                && !page.ends_before(file)
                && only.as_ref().is_none_or(|only| only.contains(file))
                && status.as_ref().is_none_or(|status| attachment.status_at(now).name() == status)
        };
        let mut files =
            Vec::from_iter(opened.catalog.files.iter().filter(is_listed).map(|(file, _)| file.clone()));
        if !page.is_ascending {
            files.reverse();
        }
        let opened = &opened;
        let show = async |file: StoredId| {
            let described = opened.described(&file).await?;
            Ok::<_, Refusal>(
                described.map(|(it, own)| objects::file(opened.id(), (&file, &it), &own.attributes, now)),
            )
        };
        let shown = stream::iter(files).map(show).buffered(AT_ONCE.min(page.limit + 1));
        let items: Vec<_> =
            shown.try_filter_map(async |item| Ok(item)).take(page.limit + 1).try_collect().await?;
        Ok(page.for_client(&items))
    }

    async fn modify_file(&mut self, opened: &mut Opened, file: &StoredId) -> Result<(), Refusal> {
        let attributes = self.parse(parse_attributes).await?;
        self.count_as_request().await?;
        let vector_store = opened.vector_store.clone();
        // Each change makes the log longer.
        if vector_store.store.is_overfull(&vector_store.item.owner).await? {
            return Err(Refusal::StorageFull("20 GiB in this store; delete some files or vector stores"));
        }
        let (attachment, description) = opened.described(file).await?.ok_or(NO_FILE)?;
        let id = attachment.id(file);
        let number = vector_store.write_description(&id, Description { attributes, ..description }).await?;
        opened.change(Change::Described(id.clone(), number)).await?;
        if opened.catalog.get(&id).is_none() {
            return Ok(vector_store.erase_attachment(&id).await?);
        }
        Ok(vector_store
            .vectors()
            .delete(&vector_store.item.name(&id.description(attachment.description)))
            .await?)
    }

    async fn content(&mut self, opened: &Opened, file: &StoredId) -> Result<Value, Refusal> {
        let attachment = opened.catalog.files.get(file).ok_or(NO_FILE)?;
        let expected = "a file whose status is completed";
        let indexed = attachment.indexed().ok_or(BadRequest::OutOfRange { param: "file_id", expected })?;
        let (store, item) = (&opened.vector_store.store, &opened.vector_store.item);
        let name = item.name(&attachment.id(file).text(indexed.author));
        let bytes = store.size(&name).await?.ok_or(NO_FILE)?;
        // As bytes, as a value, and as JSON.
        self.held.grow(4 * bytes as usize)?;
        let text = store.get(&name).await?.ok_or(NO_FILE)?;
        let to_content = move |text: &[u8]| {
            (crc32fast::hash(text) == indexed.checksum)
                .then(|| objects::file_content(&String::from_utf8_lossy(text)))
        };
        let content = parse::read(&item.owner.tenant, &text, to_content).await;
        content.ok_or_else(|| Refusal::UnreadableVectorStore(store.region.clone()))
    }
}

impl Opened {
    /// `None` if the file has been removed. Another call may replace its description between the two reads.
    async fn described(&self, file: &StoredId) -> Result<Option<(Attachment, Description)>, Refusal> {
        let mut attachment = self.catalog.files.get(file).cloned();
        while let Some(known) = attachment {
            if let Some(description) =
                self.vector_store.description(&known.id(file), known.description).await?
            {
                return Ok(Some((known, description)));
            }
            attachment = self.vector_store.catalog().await?.ok_or(NOT_FOUND)?.files.get(file).cloned();
            if attachment.as_ref().is_some_and(|latest| latest.description == known.description) {
                return Err(Unavailable::damaged(format!("the description of {file} is missing")).into());
            }
        }
        Ok(None)
    }
}

fn files_of(order: &Order) -> impl Iterator<Item = &StoredId> {
    order.indexing.iter().flat_map(|indexing| &indexing.files).map(|file| &file.id)
}
