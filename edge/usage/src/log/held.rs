//! Records that count only if a write somewhere else succeeds: the lines of a batch, which another edge runs again unless
//! their results are in the store.
//!
//! They are saved in a file before that write, and added to the log after it. The next process learns from the log which of
//! them have been added, and from its caller whether the others count. So each is counted once, wherever a process dies.

use super::{Full, UsageLog};
use crate::record::{Closed, Opened, Record, Served};
use prost::Message;
use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::{fs, io};
use types::RequestId;

/// Usage records that are on disk, but count only once their `condition` holds. If the value is dropped, the next
/// process finds them.
#[must_use]
#[derive(Debug)]
pub struct PendingRecords {
    /// The write that they depend on, in the caller's own words.
    pub condition: String,
    records: Vec<Record>,
    path: PathBuf,
}

#[derive(Clone, PartialEq, Message)]
struct HeldBody {
    #[prost(string, tag = "1")]
    condition: String,
    #[prost(bytes = "vec", repeated, tag = "2")]
    records: Vec<Vec<u8>>,
}

impl UsageLog {
    /// A record that is in no log.
    pub fn closed_record(&self, batch: Option<RequestId>, opened: Opened, closed: Closed) -> Record {
        let mut record = Record { batch, ..self.record(opened) };
        closed.write_to(&mut record);
        record
    }

    /// `name` is unique. Blocks, but does not wait for the disk.
    pub fn hold(
        &self,
        name: RequestId,
        condition: String,
        records: Vec<Record>,
    ) -> io::Result<PendingRecords> {
        let held =
            PendingRecords { condition, records, path: self.directory().join(format!("{name}.{EXTENSION}")) };
        held.write().map(|()| held)
    }

    /// Adds the records to the log. Returns those for which it has no room.
    pub async fn count(&self, mut held: PendingRecords) -> Vec<Record> {
        let mut refused = Vec::new();
        for record in std::mem::take(&mut held.records) {
            let (Record { outcome, ended_ms, completion_tokens, witness, .. }, served) =
                (&record, Served::from_record(&record));
            let closed = Closed {
                outcome: *outcome,
                ended_ms: *ended_ms,
                completion_tokens: *completion_tokens,
                witness: *witness,
                served,
            };
            let begun = if refused.is_empty() {
                self.shared.begin_or_wait(record.clone()).await
            } else {
                Err(Full::Queue)
            };
            match begun {
                Ok(ticket) => ticket.close(closed),
                Err(_) => refused.push(record),
            }
        }
        held.discard();
        refused
    }

    /// What earlier processes have left undecided. Each is returned once.
    pub fn orphans(&self) -> Vec<PendingRecords> {
        std::mem::take(&mut self.orphans.lock())
    }

    /// Takes the orphans of another log over, so that it can be removed. Blocks.
    pub fn inherit(&self, other: &Self) -> io::Result<()> {
        for mut held in other.orphans() {
            let path = self.directory().join(held.path.file_name().unwrap_or_default());
            fs::rename(std::mem::replace(&mut held.path, path), &held.path)?;
            self.orphans.lock().push(held);
        }
        Ok(())
    }
}

impl PendingRecords {
    pub fn records(&self) -> &[Record] {
        &self.records
    }

    pub fn discard(self) {
        let _ = fs::remove_file(self.path);
    }

    pub(super) fn read(path: &Path) -> Option<Self> {
        path.extension().filter(|it| *it == EXTENSION)?;
        let HeldBody { condition, records } = HeldBody::decode(&fs::read(path).ok()?[..]).ok()?;
        let records = records.iter().map(|bytes| Record::decode(bytes).ok()).collect::<Option<_>>()?;
        Some(Self { condition, records, path: path.to_owned() })
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = RequestId> {
        self.records.iter().map(|record| record.id)
    }

    /// The file changes too, because the log will forget the other records.
    pub(super) fn keep_only(&mut self, ids: &HashSet<RequestId>) -> io::Result<()> {
        let before = self.records.len();
        self.records.retain(|record| ids.contains(&record.id));
        if self.records.len() < before { self.write() } else { Ok(()) }
    }

    fn write(&self) -> io::Result<()> {
        let body = HeldBody {
            condition: self.condition.clone(),
            records: self.records.iter().map(Record::encode).collect(),
        };
        // The name is the same for all, so that a crash leaves no further one behind.
        let _one_at_a_time = WRITING.lock();
        let unfinished = self.path.with_file_name(UNFINISHED);
        fs::write(&unfinished, body.encode_to_vec())?;
        fs::rename(unfinished, &self.path)
    }
}

const EXTENSION: &str = "held";
pub(super) const UNFINISHED: &str = "held-unfinished";
static WRITING: parking_lot::Mutex<()> = parking_lot::Mutex::new(());

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::harness::{closed, opened};
    use crate::{Options, Outcome};

    #[tokio::test]
    async fn a_process_that_dies_while_it_counts_leaves_only_the_rest() {
        let directory = tempfile::tempdir().unwrap();
        let open = || UsageLog::open(directory.path(), "eu/e1".parse().unwrap(), Options::default()).unwrap();
        let (log, batch) = (open().0, RequestId::from_random([7; 16]));
        let records = [1, 2, 3].map(|id| log.closed_record(Some(batch), opened(id), closed(10)));
        drop(log.hold(batch, "entry 5".to_owned(), records.to_vec()).unwrap());
        // It dies between the two steps of the first record.
        let ticket = log.shared.begin(records[0].clone());
        drop((log, ticket));

        let (log, recovered) = open();
        let held = log.orphans().pop().unwrap();
        assert_eq!(
            (&held.condition[..], &held.records[..], recovered.edge_lost),
            ("entry 5", &records[1..], 0)
        );
        assert!(log.count(held).await.is_empty());
        drop(log);

        let (log, recovered) = open();
        assert_eq!((log.orphans().len(), recovered.records, records[0].outcome), (0, 3, Outcome::Complete));
    }
}
