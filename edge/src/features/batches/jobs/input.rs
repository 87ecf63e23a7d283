//! Reads the lines of a job from its store, a chunk at a time.

use super::journal::retry_until_available;
use super::{Job, Left};
use crate::features::batches::stores::store::{CHUNK_BYTES, Store};
use batch::lines::{Line, Splitter};
use batch::names::INPUT;

pub(super) struct Input<'a> {
    store: &'a Store,
    name: String,
    size: u64,
    /// `None` after the end.
    offset: Option<u64>,
    splitter: Splitter,
}

impl<'a> Input<'a> {
    pub(super) async fn open(Job { store, item, .. }: &'a Job) -> Result<Self, Left> {
        let name = item.name(INPUT);
        let size = retry_until_available(|| store.size(&name)).await.ok_or(Left)?;
        Ok(Self { store, name, size, offset: Some(0), splitter: Splitter::default() })
    }

    /// `None` at the end.
    pub(super) async fn next<T>(&mut self, read: impl FnOnce(Line<'_>) -> T) -> Result<Option<T>, Left> {
        loop {
            if let Some(line) = self.splitter.next_line() {
                return Ok(Some(read(line)));
            }
            let Some(start) = self.offset else { return Ok(None) };
            let end = self.size.min(start + CHUNK_BYTES);
            self.offset = (start < end).then_some(end);
            match self.offset {
                Some(_) => self.splitter.push(
                    &retry_until_available(|| self.store.get_range(&self.name, start..end))
                        .await
                        .ok_or(Left)?,
                ),
                None => self.splitter.finish(),
            }
        }
    }
}
