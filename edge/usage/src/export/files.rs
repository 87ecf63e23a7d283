//! Decides when waiting rows become Parquet files, and which rows are in each.

use crate::export::columns;
use crate::export::exporter::Sink;
use crate::export::file::FileName;
use crate::export::row::Row;
use crate::export::store::Store;
use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use tokio::task::spawn_blocking;
use types::UnixMs;
use types::roll_up::EdgeId;

/// Writes the files of one edge to a store.
pub struct Files {
    edge: EdgeId,
    store: Store,
    rows_max: usize,
}

impl Files {
    /// Waiting rows stay in a log of `log_bytes`, so small logs get smaller files.
    pub fn new(store: Store, edge: EdgeId, log_bytes: u64) -> Self {
        let rows_max = usize::try_from(log_bytes / LOG_BYTES_PER_ROW).unwrap_or(ROWS_MAX).min(ROWS_MAX);
        Self { edge, store, rows_max }
    }
}

impl Sink for Files {
    type Part = (FileName, Arc<Vec<Row>>);

    fn destination(&self) -> String {
        self.store.destination().to_string()
    }

    /// True if there are enough rows for a file, or if some belong to an hour that has ended.
    fn is_due(&self, rows: &[Row], now: UnixMs) -> bool {
        let over_before = now.0.saturating_sub(LATE_MS) / HOUR_MS;
        rows.len() >= self.rows_max || rows.iter().any(|row| u64::from(row.hour()) < over_before)
    }

    fn due_in_ms(&self, now: UnixMs) -> u64 {
        HOUR_MS - now.0.saturating_sub(LATE_MS) % HOUR_MS
    }

    /// Makes one file for each hour.
    fn cut(&self, rows: Vec<Row>) -> Vec<Self::Part> {
        let mut hours: BTreeMap<u32, Vec<Row>> = BTreeMap::new();
        for row in rows {
            hours.entry(row.hour()).or_default().push(row);
        }
        let file = |(hour, rows): (u32, Vec<Row>)| {
            let (first, last) = (rows.first()?, rows.last()?);
            let name = FileName::new(hour, &self.edge, first.log, first.sequence, last.sequence);
            Some((name, Arc::new(rows)))
        };
        hours.into_iter().filter_map(file).collect()
    }

    async fn put(&self, (name, rows): &Self::Part) -> Result<usize, Box<dyn Error + Send + Sync>> {
        let writing = rows.clone();
        let file = spawn_blocking(move || columns::write(&writing)).await??;
        self.store.put(name, file).await?;
        Ok(rows.len())
    }
}

/// In memory, they take about 5 MB, or 50 MB with the longest names. The file has one or two megabytes.
pub const ROWS_MAX: usize = 50_000;
/// Four times the size of a record in the log.
const LOG_BYTES_PER_ROW: u64 = 2 << 10;
/// Records reach the exporter some seconds after the request has ended.
const LATE_MS: u64 = 10_000;
const HOUR_MS: u64 = 3_600_000;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::Item;
    use crate::record::tests::usual;
    use types::roll_up::LogId;

    /// Records that ended in these hours.
    fn rows(hours: &[u64]) -> Vec<Row> {
        let row = |(sequence, hour): (u64, &u64)| {
            let mut record = usual(sequence);
            record.started_unix_ms = UnixMs(hour * HOUR_MS);
            Row { log: LogId([1; 16]), sequence, item: Item::Record(record.into()) }
        };
        (1..).zip(hours).map(row).collect()
    }

    fn files(log_bytes: u64) -> Files {
        let store = Store::open(&"file:///".parse().unwrap()).unwrap();
        Files::new(store, "us-east/e1".parse().unwrap(), log_bytes)
    }

    #[test]
    fn rows_wait_for_the_end_of_their_hour() {
        let (files, rows) = (files(1 << 30), rows(&[10, 10]));
        let end = 11 * HOUR_MS;
        assert!(!files.is_due(&rows, UnixMs(end)), "some may come late");
        assert!(files.is_due(&rows, UnixMs(end + LATE_MS)));
        assert_eq!(files.due_in_ms(UnixMs(end)), LATE_MS);
        assert_eq!(files.due_in_ms(UnixMs(end + LATE_MS)), HOUR_MS);
    }

    #[test]
    fn each_hour_has_its_own_file() {
        let cut = files(1 << 30).cut(rows(&[10, 11, 10, 11, 11]));
        let names = cut.iter().map(|(name, rows)| (name.hour, name.first, name.last, rows.len()));
        assert_eq!(names.collect::<Vec<_>>(), [(10, 1, 3, 2), (11, 2, 5, 3)]);
    }

    #[test]
    fn many_rows_do_not_wait_and_small_logs_wait_for_fewer() {
        let now = UnixMs(10 * HOUR_MS);
        let rows = rows(&vec![10; ROWS_MAX]);
        assert!(files(1 << 30).is_due(&rows, now) && !files(1 << 30).is_due(&rows[1..], now));
        assert!(files(1 << 20).is_due(&rows[..512], now) && !files(1 << 20).is_due(&rows[..511], now));
    }
}
