//! Copies raw records from a log to a sink until it is stopped.

use crate::export::row::Row;
use crate::log::UsageLog;
use crate::log::shared::now;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use types::error::chain;
use types::{Backoff, UnixMs};

/// A destination for rows.
pub trait Sink: Send + Sync + 'static {
    /// Rows that are stored together.
    type Part: Send + Sync;

    /// The name of the destination, for log messages.
    fn destination(&self) -> String;
    /// Whether the waiting rows should be stored now.
    fn is_due(&self, rows: &[Row], now: UnixMs) -> bool;
    /// When to call `is_due` again, even without new rows.
    fn due_in_ms(&self, now: UnixMs) -> u64;
    fn cut(&self, rows: Vec<Row>) -> Vec<Self::Part>;
    /// Stores a part, and returns its number of rows once they are durable. After an error, the same part is tried
    /// again.
    fn put(
        &self,
        part: &Self::Part,
    ) -> impl Future<Output = Result<usize, Box<dyn Error + Send + Sync>>> + Send;
}

/// The progress of the export. Everything but `durable` counts from the start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Exported {
    /// Everything up to this sequence is stored.
    pub durable: u64,
    pub rows: u64,
    pub failures: u64,
    /// Since when all attempts have failed.
    pub failing_since: Option<UnixMs>,
}

/// Exports one log to one sink. Requests never wait for it: rows that are not exported stay in the log, until its size
/// limit is reached.
pub struct Exporter<S: Sink> {
    log: Arc<UsageLog>,
    sink: S,
    /// Rows that are not due yet: as many as the sink allows, plus one batch.
    rows: Vec<Row>,
    /// The last sequence that was read from the log.
    last: u64,
    /// Parts that are not stored yet. A field, so that they are not lost if the future that stores them is dropped.
    cut: Option<Cut<S::Part>>,
    exported: watch::Sender<Exported>,
}

/// Once all parts are stored, everything up to `through` is.
struct Cut<P> {
    parts: Vec<P>,
    through: u64,
}

impl<S: Sink> Exporter<S> {
    /// Begins after the last shipped record.
    pub fn new(log: Arc<UsageLog>, sink: S) -> Self {
        let last = log.status().shipped;
        let exported = watch::Sender::new(Exported { durable: last, ..Exported::default() });
        Self { log, sink, rows: Vec::new(), last, cut: None, exported }
    }

    /// The caller should pass `durable` to [`UsageLog::shipped`], or less if other readers are behind.
    pub fn exported(&self) -> watch::Receiver<Exported> {
        self.exported.subscribe()
    }

    /// Runs until `last` completes, then exports the remaining rows and returns. It can be dropped at any time: the
    /// next exporter continues where this one stopped.
    pub async fn run(mut self, last: impl Future<Output = ()>) {
        tokio::pin!(last);
        tokio::select! {
            () = &mut last => {}
            never = self.carry() => match never {},
        }
        self.put_until_done().await;
        self.take_until_done().await;
        self.cut();
        self.put_until_done().await;
    }

    async fn carry(&mut self) -> std::convert::Infallible {
        loop {
            let due = Duration::from_millis(self.sink.due_in_ms(now()));
            let _ = timeout(due, self.log.wait_closed(self.last)).await;
            self.take_until_done().await;
            // Collects more rows for the next batch.
            sleep(REST).await;
        }
    }

    async fn take_until_done(&mut self) {
        let mut retry = 0;
        while let Err(error) = self.take_all().await {
            self.failed(&*error);
            sleep(BACKOFF.delay(retry)).await;
            retry += 1;
        }
    }

    /// Reads all new rows, and stores them if they are due.
    async fn take_all(&mut self) -> Result<(), Box<dyn Error + Send + Sync>> {
        loop {
            let (log, after) = (self.log.clone(), self.last);
            let batch = spawn_blocking(move || log.closed_after(after, BATCH_MAX, BATCH_BYTES_MAX)).await??;
            self.last = self.last.max(batch.last);
            self.rows.extend(batch.entries.into_iter().map(|entry| Row::new(batch.log, entry)));
            // No rows, but a new sequence: the records in between were lost to damage.
            if self.rows.is_empty() || self.sink.is_due(&self.rows, now()) {
                self.cut();
                self.put_until_done().await;
            }
            if batch.last == after {
                return Ok(());
            }
        }
    }

    fn cut(&mut self) {
        let parts = self.sink.cut(std::mem::take(&mut self.rows));
        self.cut = Some(Cut { parts, through: self.last });
    }

    async fn put_until_done(&mut self) {
        let mut retry = 0;
        while let Err(error) = self.put().await {
            self.failed(&*error);
            sleep(BACKOFF.delay(retry)).await;
            retry += 1;
        }
    }

    /// Parts stay in `self.cut` until they are stored.
    async fn put(&mut self) -> Result<(), Box<dyn Error + Send + Sync>> {
        while let Some(cut) = &mut self.cut {
            let Some(part) = cut.parts.first() else {
                let through = cut.through;
                self.cut = None;
                self.exported.send_modify(|exported| exported.durable = exported.durable.max(through));
                break;
            };
            let rows = self.sink.put(part).await?;
            cut.parts.remove(0);
            let mut was_failing = false;
            self.exported.send_modify(|exported| {
                exported.rows += rows as u64;
                was_failing = exported.failing_since.take().is_some();
            });
            if was_failing {
                tracing::info!(destination = self.sink.destination(), "raw usage records are exported again");
            }
        }
        Ok(())
    }

    fn failed(&self, error: &(dyn Error + 'static)) {
        let mut is_new = false;
        self.exported.send_modify(|exported| {
            exported.failures += 1;
            is_new = exported.failing_since.is_none();
            exported.failing_since.get_or_insert_with(now);
        });
        // Log only the first failure; a metric counts all.
        if is_new {
            tracing::warn!(
                destination = self.sink.destination(),
                error = chain(error),
                "cannot export raw usage records; they stay in the usage log"
            );
        }
    }
}

/// Some megabytes, which take tens of milliseconds to read.
const BATCH_MAX: usize = 8_192;
const BATCH_BYTES_MAX: u64 = 8 << 20;
/// Pause between batches while the log is busy.
const REST: Duration = Duration::from_secs(1);
const BACKOFF: Backoff = Backoff { first: Duration::from_millis(500), max: Duration::from_secs(60) };
