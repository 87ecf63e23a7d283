//! Reads the lines of a job from its store, a chunk at a time. What it holds counts for the job's tenant.

use super::Job;
use super::journal::retry_until_available;
use crate::Edge;
use crate::base::memory::{CountedBytes, SMALL_BYTES};
use crate::base::parse;
use crate::features::batches::stores::store::{CHUNK_BYTES, Store};
use batch::lines::{LINE_BYTES_MAX, Line, Splitter};
use batch::names::INPUT;
use bytes::Bytes;
use std::time::Duration;
use tokio::time::sleep;
use types::TenantName;

/// The store no longer has the input of a job as it was written.
pub(super) struct InputLost;

pub(super) struct Input<'a> {
    store: &'a Store,
    tenant: &'a TenantName,
    name: String,
    size: u64,
    /// `None` after the end.
    offset: Option<u64>,
    /// It grows with each read, so that a batch which waits after its first line holds little.
    chunk_bytes: u64,
    splitter: Splitter,
    counted: CountedBytes,
}

impl<'a> Input<'a> {
    pub(super) async fn open(edge: &Edge, Job { store, item, .. }: &'a Job) -> Result<Self, InputLost> {
        let name = item.name(INPUT);
        let size = retry_until_available(|| store.checked_size(&name)).await.ok_or(InputLost)?;
        Ok(Self {
            store,
            tenant: &item.owner.tenant,
            name,
            size,
            offset: Some(0),
            chunk_bytes: FIRST_CHUNK_BYTES,
            splitter: Splitter::default(),
            counted: CountedBytes::none(edge.tenants.entry(&item.owner.tenant)),
        })
    }

    /// Parses the next line. `None` at the end.
    pub(super) async fn next<T: Send + 'static>(
        &mut self,
        read: impl FnOnce(Line<'_>) -> T + Send + 'static,
    ) -> Result<Option<T>, InputLost> {
        // A chunk can have thousands of lines.
        tokio::task::coop::consume_budget().await;
        loop {
            if let Some(Line { number, text }) = self.splitter.next_line() {
                let is_too_long = text.is_none();
                let text = copy_in_turns(text.unwrap_or_default()).await;
                let read = move |text: &[u8]| read(Line { number, text: (!is_too_long).then_some(text) });
                return Ok(Some(parse::read(self.tenant, &text, read).await));
            }
            let Some(start) = self.offset else { return Ok(None) };
            let end = self.size.min(start + self.chunk_bytes);
            if start == end {
                self.offset = None;
                self.splitter.finish();
            } else if self.make_room((end - start) as usize).await {
                let chunk = retry_until_available(|| self.store.get_range(&self.name, start..end)).await;
                self.push(chunk.ok_or(InputLost)?).await;
                self.offset = Some(end);
                self.chunk_bytes = CHUNK_BYTES.min(4 * self.chunk_bytes);
            }
        }
    }

    /// Adds a chunk. That may move a long line to a larger buffer.
    async fn push(&mut self, chunk: Bytes) {
        let mut splitter = std::mem::take(&mut self.splitter);
        let bytes = splitter.unread_bytes();
        let push = move || {
            splitter.push(&chunk);
            splitter
        };
        self.splitter = parse::work(self.tenant, bytes, push).await;
    }

    /// Frees what it has read ahead, unless that is little.
    pub(super) fn shrink(&mut self) {
        if let Some(offset) = &mut self.offset
            && self.counted.bytes() > SMALL_BYTES
        {
            *offset -= self.splitter.rewind() as u64;
            self.chunk_bytes = FIRST_CHUNK_BYTES;
            self.counted.set(0);
        }
    }

    /// Returns false if it had to wait, and has given up the begun line for that: batches that each held a part of one
    /// could wait for each other.
    async fn make_room(&mut self, more: usize) -> bool {
        let total = self.splitter.unread_bytes() + more;
        if total <= SMALL_BYTES {
            self.counted.set(total.max(self.counted.bytes()));
            return true;
        }
        if self.counted.grow_if_spare(total) {
            return true;
        }
        let longest = (self.size as usize).min(LINE_BYTES_MAX + CHUNK_BYTES as usize);
        let is_short = self.splitter.unread_bytes() < SMALL_BYTES / 2;
        self.shrink();
        self.chunk_bytes = FIRST_CHUNK_BYTES;
        while !is_short && !self.counted.can_spare(longest) {
            sleep(MEMORY_CHECKED_EACH).await;
        }
        false
    }
}

/// Copies a line, and lets other requests run meanwhile if it is long.
async fn copy_in_turns(line: &[u8]) -> Bytes {
    let mut copy = Vec::with_capacity(line.len());
    for piece in line.chunks(CHUNK_BYTES as usize) {
        copy.extend_from_slice(piece);
        parse::yield_unless_quick(piece.len()).await;
    }
    copy.into()
}

const FIRST_CHUNK_BYTES: u64 = SMALL_BYTES as u64 / 2;
const MEMORY_CHECKED_EACH: Duration = Duration::from_millis(250);
