//! Reads the lines of a job from its store, a chunk at a time.

use super::journal::retry_until_available;
use super::{Job, Left};
use crate::base::parse;
use crate::features::batches::stores::store::{CHUNK_BYTES, Store};
use batch::lines::{Line, Splitter};
use batch::names::INPUT;
use bytes::Bytes;
use types::TenantName;

pub(super) struct Input<'a> {
    store: &'a Store,
    tenant: &'a TenantName,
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
        Ok(Self {
            store,
            tenant: &item.owner.tenant,
            name,
            size,
            offset: Some(0),
            splitter: Splitter::default(),
        })
    }

    /// Parses the next line. `None` at the end.
    pub(super) async fn next<T: Send + 'static>(
        &mut self,
        read: impl FnOnce(Line<'_>) -> T + Send + 'static,
    ) -> Result<Option<T>, Left> {
        // A chunk can have thousands of lines.
        tokio::task::coop::consume_budget().await;
        loop {
            if let Some(Line { number, text }) = self.splitter.next_line() {
                let is_too_long = text.is_none();
                let text = Bytes::copy_from_slice(text.unwrap_or_default());
                let read = move |text: &[u8]| read(Line { number, text: (!is_too_long).then_some(text) });
                return Ok(Some(parse::read(self.tenant, &text, read).await));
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
