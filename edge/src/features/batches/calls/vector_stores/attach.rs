//! Attaches files to a vector store, and starts the job that indexes them.

use super::{Exchange, Opened};
use crate::base::refusal::Refusal;
use crate::features::batches::calls::{Located, Shelf};
use crate::features::batches::retention;
use crate::features::batches::stores::store::Unavailable;
use crate::features::batches::stores::vector_store::VectorStore;
use crate::steps::record::Record;
use batch::file::{self, File};
use batch::job::{self, Indexing, Order};
use batch::names::{IN_VECTOR_STORES, Item, Kind};
use futures_util::{StreamExt, TryStreamExt, stream};
use openai::BadRequest;
use serde_json::Value;
use std::time::Duration;
use types::StoredId;
use vectors::catalog::{Attachment, AttachmentId, Change, FILES_MAX, Status};
use vectors::models::Embedder;
use vectors::names::Description;
use vectors::request::NewFile;

/// A file that the caller has, and wants to attach.
pub(super) struct FoundFile {
    located: Located,
    file: File,
    wanted: NewFile,
}

impl Exchange<'_, '_> {
    pub(super) async fn attach_one(&mut self, mut opened: Opened) -> Result<Value, Refusal> {
        let wanted = self.parse(NewFile::parse).await?;
        self.count_as_request().await?;
        let files = self.shelf.find_files(vec![wanted]).await?;
        let id = files[0].file.id.clone();
        if !opened.catalog.files.get(&id).is_some_and(|it| it.is_live(self.edge.clock.wall())) {
            self.shelf.attach(&mut opened, files, false, self.record).await?;
        }
        self.show_file(&mut opened, &id).await
    }

    pub(super) async fn attach_batch(&mut self, mut opened: Opened) -> Result<Value, Refusal> {
        let wanted = self.parse(NewFile::parse_all).await?;
        if wanted.is_empty() {
            return Err(BadRequest::OutOfRange { param: "file_ids", expected: "at least one file" }.into());
        }
        self.count_as_request().await?;
        let files = self.shelf.find_files(wanted).await?;
        let order = self.shelf.attach(&mut opened, files, true, self.record).await?;
        Ok(self.show_batch(&opened, &order))
    }
}

impl Shelf<'_> {
    pub(super) async fn find_files(&self, wanted: Vec<NewFile>) -> Result<Vec<FoundFile>, Refusal> {
        let find = async |wanted: NewFile| {
            let located = self.locate(Kind::File, file::parse_id(&wanted.file_id)).await?.ok_or(NO_FILE)?;
            let file = self.file(&located).await?.ok_or(NO_FILE)?;
            if !file.is_document() {
                let expected = "a file with the purpose assistants or user_data";
                return Err(BadRequest::OutOfRange { param: "file_id", expected }.into());
            }
            Ok(FoundFile { located, file, wanted })
        };
        stream::iter(wanted).map(find).buffered(FILES_AT_ONCE).try_collect().await
    }

    /// The job exists before the catalog has its files, so that no crash leaves a file without a job.
    pub(super) async fn attach(
        &self,
        opened: &mut Opened,
        mut files: Vec<FoundFile>,
        is_batch: bool,
        record: &Record<'_>,
    ) -> Result<Order, Refusal> {
        let known = &opened.catalog.files;
        if known.len() + files.iter().filter(|it| !known.contains_key(&it.file.id)).count() > FILES_MAX {
            return Err(TOO_MANY_FILES);
        }
        let vector_store = opened.vector_store.clone();
        let items = files.iter().map(|it| it.located.item.clone()).collect();
        let indexing = Some(Indexing { vector_store: vector_store.item.clone(), files: items });
        files.retain(|it| !known.get(&it.file.id).is_some_and(|known| known.is_live(self.edge.clock.wall())));
        self.note_use(opened).await?;

        let id = retention::new_id(self.edge, &vector_store.store.region);
        // Only a file batch can be asked for after its end.
        let until = |job: &Item, keep: Duration| job.end(if is_batch { keep } else { keep.min(job::WINDOW) });
        let begun = self.add(vector_store.store.clone(), (Kind::Indexing, id.clone()), 0, until).await?;
        let order =
            Order { indexing, ..Order::new(id.clone(), self.caller.key_id(), Embedder::PATH.to_owned()) };
        let attached = async {
            let prepare = |file| prepare(&vector_store, &id, file);
            let prepared = stream::iter(&files).map(prepare).boxed();
            let attachments = prepared.buffered(FILES_AT_ONCE).try_collect().await?;
            let (_, order) = self.start(begun, order, async { Ok(()) }, record).await?;
            Ok((attachments, order))
        };
        let (attachments, order) = match attached.await {
            Ok(attached) => attached,
            Err(refusal) => {
                for FoundFile { file, .. } in &files {
                    let id = AttachmentId { file: file.id.clone(), job: id.clone() };
                    if vector_store.erase_attachment(&id).await.is_err() {
                        break;
                    }
                }
                return Err(refusal);
            }
        };
        opened.change(Change::Attached(attachments)).await?;
        self.remove_deleted(opened, files).await?;
        Ok(order)
    }

    /// A file that was deleted while it was attached may not have found this vector store.
    async fn remove_deleted(&self, opened: &mut Opened, files: Vec<FoundFile>) -> Result<(), Refusal> {
        let if_deleted = async |FoundFile { located: Located { store, item, .. }, .. }| {
            if store.checked_size(&item.head()).await?.is_some() {
                return Ok::<_, Unavailable>(None);
            }
            store.erase(&item).await.map(|()| Some(item.id))
        };
        let deleted: Vec<_> =
            stream::iter(files).map(if_deleted).buffer_unordered(FILES_AT_ONCE).try_collect().await?;
        let deleted = Vec::from_iter(deleted.into_iter().flatten());
        if deleted.is_empty() { Ok(()) } else { opened.change(Change::Removed(deleted)).await }
    }

    /// Comes before the deletion of a file. The second round finds the vector stores that have just been given it.
    pub(in crate::features::batches::calls) async fn remove_from_vector_stores(
        &self,
        file: &Located,
    ) -> Result<(), Unavailable> {
        self.follow_links(file).await?;
        file.store.delete(&file.item.head()).await?;
        self.follow_links(file).await
    }

    async fn follow_links(&self, Located { store, item: file, .. }: &Located) -> Result<(), Unavailable> {
        for (link, _) in store.list(&file.name(IN_VECTOR_STORES)).await? {
            let Some(item) = store.read::<Item>(file, &link).await? else { continue };
            for store in self.edge.stores.of_region(&item.id.region) {
                let vector_store = VectorStore::new(store, item.clone());
                let catalog = match vector_store.catalog().await {
                    // It must not keep the file from being deleted, nor have it again once it is mended.
                    Err(Unavailable { is_damage: true, .. }) => {
                        vector_store.erase_file(&file.id).await.map(|()| None)?
                    }
                    catalog => catalog?,
                };
                let changed = match catalog {
                    Some(catalog) if catalog.files.contains_key(&file.id) => {
                        drop(catalog);
                        vector_store.change(Change::Removed(vec![file.id.clone()])).await?
                    }
                    unchanged => unchanged,
                };
                if let Some(catalog) = changed {
                    vector_store.erase_removed(catalog).await?;
                }
            }
            store.delete(&link).await?;
        }
        Ok(())
    }
}

/// Writes what must exist before the catalog has the file.
async fn prepare(
    vector_store: &VectorStore,
    job: &StoredId,
    FoundFile { located, file, wanted }: &FoundFile,
) -> Result<(StoredId, Attachment), Unavailable> {
    let id = AttachmentId { file: file.id.clone(), job: job.clone() };
    let link = located.item.name(&format!("{IN_VECTOR_STORES}/{}", vector_store.item.id));
    let description = Description { filename: file.filename.clone(), attributes: wanted.attributes.clone() };
    let ((), description) = tokio::try_join!(
        located.store.put(&link, proto::json::text(&vector_store.item)),
        vector_store.write_description(&id, description)
    )?;
    let (chunking, expires) = (wanted.chunking, file.own_expiry());
    Ok((id.file, Attachment { job: id.job, description, chunking, expires, status: Status::InProgress }))
}

pub(super) const NO_FILE: Refusal = Refusal::NotFound(Kind::File);
const TOO_MANY_FILES: Refusal =
    Refusal::StorageFull("10,000 files in this vector store; remove some, or use another");
/// At 30 ms a request, the largest file batch takes six seconds.
const FILES_AT_ONCE: usize = 32;
