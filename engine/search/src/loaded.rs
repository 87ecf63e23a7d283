//! What a replica has in memory of one vector store. It reads only what a search needs, and what has changed.

use crate::objects::{Objects, ReadError};
use futures_util::{StreamExt, TryStreamExt, stream};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use vectors::catalog::{Attachment, AttachmentId, Catalog, Entry, Position, WHOLE_EACH};
use vectors::filter::{Attributes, Filter};
use vectors::names::{self, Description};
use vectors::segment::Segment;

#[derive(Default)]
pub(crate) struct Loaded {
    catalog: Catalog,
    /// The last entries that it has followed. Another edge may still ask for one of them.
    recent: VecDeque<Position>,
    /// One for each indexed file of the catalog.
    files: BTreeMap<AttachmentId, File>,
}

struct File {
    author: u64,
    description: u64,
    attributes: Option<Attributes>,
    segment: Option<Arc<Segment>>,
}

impl Loaded {
    /// The segments of all files that the filter keeps, at this position or a later one.
    pub(crate) async fn segments(
        &mut self,
        objects: &Objects,
        position: Position,
        filter: Option<&Filter>,
    ) -> Result<Vec<(AttachmentId, Arc<Segment>)>, ReadError> {
        if !self.recent.contains(&position) {
            self.catch_up(objects, position).await?;
        }
        if filter.is_some() {
            let lacking = self.files.iter_mut().filter(|(_, file)| file.attributes.is_none());
            read_all(lacking.map(|(id, file)| file.read_attributes(objects, id)).collect()).await?;
        }
        let is_kept =
            |file: &File| filter.zip(file.attributes.as_ref()).is_none_or(|(it, own)| it.keeps(own));
        let mut kept = Vec::from_iter(self.files.iter_mut().filter(|(_, file)| is_kept(file)));
        let lacking = kept.iter_mut().filter(|(_, file)| file.segment.is_none());
        read_all(lacking.map(|(id, file)| file.read_segment(objects, id)).collect()).await?;
        Ok(kept.into_iter().filter_map(|(id, file)| Some((id.clone(), file.segment.clone()?))).collect())
    }

    pub(crate) fn bytes(&self) -> usize {
        let own = |file: &File| {
            file.segment.as_ref().map_or(0, |segment| segment.bytes())
                + file.attributes.as_ref().map_or(0, |attributes| attributes.len() * ATTRIBUTE_BYTES)
        };
        (self.catalog.files.len() + 1) * FILE_BYTES + self.files.values().map(own).sum::<usize>()
    }

    async fn catch_up(&mut self, objects: &Objects, position: Position) -> Result<(), ReadError> {
        self.recent.drain(..self.recent.len().saturating_sub(WHOLE_EACH as usize));
        let known = std::mem::take(&mut self.recent);
        let mut read = read_log(objects, std::mem::take(&mut self.catalog), position).await;
        if matches!(read, Err(ReadError::Lacks(_))) && !known.is_empty() {
            // What it knew may be of another history, as after the restore of a bucket.
            read = read_log(objects, Catalog::default(), position).await;
        } else {
            self.recent = known;
        }
        let (catalog, followed) = read.inspect_err(|_| self.recent.clear())?;
        self.catalog = catalog;
        self.recent.extend(followed);
        let mut before = std::mem::take(&mut self.files);
        for (file, attachment @ &Attachment { description, .. }, indexed) in self.catalog.indexed() {
            let id = attachment.id(file);
            let new = File { author: indexed.author, description, attributes: None, segment: None };
            let file = match before.remove(&id).filter(|known| known.author == indexed.author) {
                Some(known) if known.description == description => known,
                Some(known) => File { segment: known.segment, ..new },
                None => new,
            };
            self.files.insert(id, file);
        }
        Ok(())
    }
}

impl File {
    async fn read_attributes(&mut self, objects: &Objects, id: &AttachmentId) -> Result<(), ReadError> {
        self.attributes =
            Some(objects.json::<Description>(&id.description(self.description)).await?.filtered_attributes());
        Ok(())
    }

    async fn read_segment(&mut self, objects: &Objects, id: &AttachmentId) -> Result<(), ReadError> {
        let name = id.segment(self.author);
        let bytes = objects.get(&name).await?;
        let parsed = tokio::task::spawn_blocking(move || Segment::parse(&bytes)).await;
        let parsed = parsed.map_err(|error| objects.lacks(&name, error))?;
        self.segment = Some(Arc::new(parsed.map_err(|bad| objects.lacks(&name, bad))?));
        Ok(())
    }
}

/// Also returns the positions on the way.
async fn read_log(
    objects: &Objects,
    mut catalog: Catalog,
    position: Position,
) -> Result<(Catalog, Vec<Position>), ReadError> {
    let read = async |number| objects.json::<Entry>(&names::entry(number)).await;
    let mut entries = stream::iter(catalog.numbers_until(position.number)).map(read).buffered(READS_AT_ONCE);
    let mut followed = Vec::new();
    let last = names::entry(position.number);
    while let Some(entry) = entries.try_next().await? {
        catalog.follow(entry).map_err(|broken| objects.lacks(&last, broken))?;
        followed.push(catalog.position);
    }
    if catalog.position != position {
        return Err(objects.lacks(&last, "this node sees another entry than the edge"));
    }
    Ok((catalog, followed))
}

async fn read_all(reads: Vec<impl Future<Output = Result<(), ReadError>>>) -> Result<(), ReadError> {
    stream::iter(reads).buffer_unordered(READS_AT_ONCE).try_collect().await
}

/// At 30 ms each, a thousand objects take half a second.
const READS_AT_ONCE: usize = 64;
/// Estimates of what memory takes besides the segments.
const FILE_BYTES: usize = 512;
const ATTRIBUTE_BYTES: usize = 256;
