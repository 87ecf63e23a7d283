//! Keeps a usage record on disk for each admitted request, so that it is counted even if this process dies.
//!
//! In reading order:
//! - this file opens and closes the record of a request
//! - [`spool`] manages the directory of usage logs
//! - [`roll_up`] sums the records
//! - [`ship`] sends the sums to the ledger
//! - [`export`] copies the records themselves to a store or to Kafka

pub(crate) mod export;
pub(crate) mod roll_up;
pub(crate) mod ship;
pub(crate) mod spool;

use crate::base::config::WhenFull;
use crate::base::metrics::Metrics;
use crate::base::origin::line::Line;
use crate::base::refusal::Refusal;
use export::Destinations;
use spool::{Spool, SpoolError};
use std::sync::Arc;
use usage::{Closed, EdgeId, Opened, PendingRecords, Served, Sums, Ticket, UsageLog};

/// Writes the usage records of this process.
pub(crate) struct Recorder {
    pub(crate) log: Arc<UsageLog>,
    destinations: Destinations,
    spool: Arc<Spool>,
    edge: EdgeId,
    when_full: WhenFull,
    metrics: Arc<Metrics>,
}

/// The open usage record of a request.
pub(crate) enum OpenRecord {
    Recorded(Ticket),
    /// The log had no room for a record: the request is only added to a sum.
    Counted(Box<Opened>),
    /// The job of this line decides whether it counts.
    Deferred(Box<Opened>, Arc<Line>),
}

impl Recorder {
    /// Opens a log for this process. Blocks.
    pub(crate) fn open(
        spool: Spool,
        edge: EdgeId,
        when_full: WhenFull,
        destinations: Destinations,
        metrics: Arc<Metrics>,
    ) -> Result<Self, SpoolError> {
        let log = spool.open()?;
        Ok(Self { log, destinations, spool: Arc::new(spool), edge, when_full, metrics })
    }

    /// Opens a record for the request. If the log is full, the request is only added to a sum, or refused if operators
    /// chose that. Before it is refused, it waits for a writer that is only behind.
    pub(crate) async fn begin(&self, opened: Opened) -> Result<OpenRecord, Refusal> {
        if self.when_full == WhenFull::Count {
            return self.begin_now(opened);
        }
        // Boxed, because the future of each request would be larger.
        let begun = Box::pin(self.log.begin_or_wait(opened)).await;
        begun.map(OpenRecord::Recorded).map_err(|_| Refusal::UsageLogFull)
    }

    pub(crate) fn begin_now(&self, opened: Opened) -> Result<OpenRecord, Refusal> {
        match self.log.begin(opened.clone()) {
            Ok(ticket) => Ok(OpenRecord::Recorded(ticket)),
            Err(_) if self.when_full == WhenFull::Count => Ok(OpenRecord::Counted(Box::new(opened))),
            Err(_) => Err(Refusal::UsageLogFull),
        }
    }

    pub(crate) fn close(&self, record: OpenRecord, closed: Closed) {
        let outcome = closed.outcome;
        match record {
            OpenRecord::Deferred(opened, line) => return *line.usage.lock() = Some((*opened, closed)),
            OpenRecord::Recorded(ticket) => ticket.close(closed),
            OpenRecord::Counted(opened) => self.tally(self.log.closed_record(None, *opened, closed)),
        }
        self.metrics.usage.records.with_label_values(&[outcome.as_str()]).inc();
    }

    /// Bills the lines of a job. They have run, so a full log can only add them to a sum.
    pub(crate) async fn count(&self, held: PendingRecords) {
        for record in held.records() {
            self.metrics.usage.records.with_label_values(&[record.outcome.as_str()]).inc();
        }
        for record in self.log.count(held).await {
            self.tally(record);
        }
    }

    fn tally(&self, record: usage::Record) {
        let sums = Sums { saved_tokens: 0, ..record.sums() };
        let usage::Record { tenant, key, model, version, started_unix_ms, .. } = record;
        self.log.count_without_detail(usage::TallyOf { tenant, key, model, version }, started_unix_ms, sums);
    }

    /// Updates the metrics from the state of the log.
    pub(crate) fn measure(&self) {
        self.metrics.usage.set_status(&self.log.status());
    }
}

impl OpenRecord {
    pub(crate) fn served(&self, served: Served) {
        if let Self::Recorded(ticket) = self {
            ticket.served(served);
        }
    }

    /// Notes how many tokens the client has. A job stores with them what it bills if this edge dies `now`.
    pub(crate) fn progress(&self, completion_tokens: u64, now: impl FnOnce() -> Closed) {
        match self {
            Self::Recorded(ticket) => ticket.progress(completion_tokens),
            Self::Deferred(opened, line) => *line.usage.lock() = Some((Opened::clone(opened), now())),
            Self::Counted(_) => {}
        }
    }
}
