//! The handle of an open record, with which the edge reports the progress of its request.

use crate::log::journal_entry::Draft;
use crate::log::shared::Shared;
use crate::record::{Closed, Outcome, Record, Served};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;
use types::RequestId;

/// An open record. Close it with [`Ticket::close`]. If it is dropped instead, the record is closed as failed.
///
/// No call waits for a disk. Everything but progress survives the death of this process as soon as the call returns.
#[must_use = "a ticket that is dropped closes its record as failed"]
pub struct Ticket {
    live: Arc<Live>,
    shared: Arc<Shared>,
    began: Instant,
    is_closed: bool,
}

impl Ticket {
    pub(crate) fn new(live: Arc<Live>, shared: Arc<Shared>) -> Self {
        Self { live, shared, began: Instant::now(), is_closed: false }
    }

    pub fn id(&self) -> RequestId {
        self.live.state.lock().record.id
    }

    /// A node has begun to answer. Call it again when another node continues the response.
    pub fn served(&self, served: Served) {
        let draft = Draft::served(&served);
        let is_news = {
            let mut state = self.live.state.lock();
            served.write_to(&mut state.record);
            !std::mem::replace(&mut state.is_queued, true)
        };
        self.shared.served(&self.live, draft, is_news);
    }

    /// Reports how many tokens were sent to the client. It only stores a number, so it can be called for each event.
    /// The latest number is written once per sync interval.
    pub fn progress(&self, completion_tokens: u64) {
        self.live.completion_tokens.fetch_max(completion_tokens, Ordering::Relaxed);
    }

    pub fn close(mut self, closed: Closed) {
        self.end(closed);
    }

    fn end(&mut self, closed: Closed) {
        self.is_closed = true;
        self.shared.close(&self.live, closed);
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        if !self.is_closed {
            let served = Served::from_record(&self.live.state.lock().record);
            self.end(Closed {
                outcome: Outcome::Failed,
                ended_ms: u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX),
                completion_tokens: self.live.completion_tokens.load(Ordering::Relaxed),
                witness: None,
                served,
            });
        }
    }
}

/// An open record, shared by its ticket and the writer.
pub(crate) struct Live {
    pub(crate) number: u64,
    state: Mutex<LiveState>,
    pub(crate) completion_tokens: AtomicU64,
    /// Only used by the writer: it is about to write the closing frame, so the opening is no longer needed.
    pub(crate) is_closing: AtomicBool,
}

struct LiveState {
    /// The record as it would be closed if the edge died now.
    record: Record,
    /// True if a command is queued. The writer will then write the latest state.
    is_queued: bool,
}

impl Live {
    /// The caller must queue it.
    pub(crate) fn new(number: u64, record: Record) -> Self {
        Self {
            number,
            state: Mutex::new(LiveState { record, is_queued: true }),
            completion_tokens: AtomicU64::new(0),
            is_closing: AtomicBool::new(false),
        }
    }

    /// Returns the record for writing, and allows it to be queued again.
    pub(crate) fn take(&self) -> Record {
        let mut state = self.state.lock();
        state.is_queued = false;
        let progress = self.completion_tokens.load(Ordering::Relaxed);
        Record { completion_tokens: progress.max(state.record.completion_tokens), ..state.record.clone() }
    }

    /// For closing it. Its ticket is usually gone, so that nothing is copied.
    pub(crate) fn into_record(self: Arc<Self>) -> Record {
        Arc::try_unwrap(self).map_or_else(|shared| shared.take(), |only| only.state.into_inner().record)
    }
}

#[cfg(test)]
impl Ticket {
    pub(crate) fn number(&self) -> u64 {
        self.live.number
    }
}
