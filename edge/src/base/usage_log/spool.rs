//! The directory of usage logs: each process of an edge writes its own log, in a numbered directory.
//!
//! A new process reuses a log of its edge that no running process holds. It then adopts the other logs that dead
//! processes left, one at a time: it sends their records and removes them. A process that takes over from a running one
//! finds that log locked, creates its own, and adopts the old one once the old process has ended.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use usage::{EdgeId, OpenError, Options, REFUSED, UsageLog};

#[derive(Debug)]
pub(crate) struct Spool {
    root: PathBuf,
    edge: EdgeId,
    options: Options,
    /// Directories to skip, and until when. `None` means for as long as this process runs.
    skipped: Mutex<BTreeMap<PathBuf, Option<Instant>>>,
}

/// The log of a dead process.
pub(crate) struct Adopted {
    pub(crate) log: Arc<UsageLog>,
    /// The directory holds files that do not belong to the log.
    has_unknown_files: bool,
}

/// Why an edge has no usage log.
#[derive(Debug, thiserror::Error)]
pub enum SpoolError {
    #[error("cannot {doing} in {}", root.display())]
    Io { doing: &'static str, root: PathBuf, source: io::Error },
    #[error(transparent)]
    Open(#[from] OpenError),
}

impl Spool {
    pub(crate) fn new(root: PathBuf, edge: EdgeId, options: Options) -> Self {
        Self { root, edge, options, skipped: Mutex::default() }
    }

    /// Opens this process's own log. Blocks.
    pub(crate) fn open(&self) -> Result<Arc<UsageLog>, SpoolError> {
        let _lock = self.lock()?;
        let numbers = self.numbers()?;
        for directory in numbers.iter().map(|number| self.directory(*number)) {
            if !directory.join(REFUSED).exists()
                && let Some(Adopted { log, .. }) = self.take(&directory, Instant::now())
            {
                return Ok(log);
            }
        }
        let next = numbers.last().map_or(0, |last| last.saturating_add(1));
        let (log, _) = UsageLog::open(&self.directory(next), self.edge.clone(), self.options)?;
        Ok(Arc::new(log))
    }

    /// Opens the next log that no process holds. Blocks.
    pub(crate) fn adopt(&self, now: Instant) -> Result<Option<Adopted>, SpoolError> {
        let _lock = self.lock()?;
        let directories = self.numbers()?.into_iter().map(|number| self.directory(number));
        let mut candidates = directories.filter(|directory| !self.is_skipped(directory, now));
        Ok(candidates.find_map(|directory| self.take(&directory, now)))
    }

    /// Skips a log that the ledger rejects. The next process tries to send it again, but writes its own records to
    /// another log, so that they do not wait behind it. Blocks.
    pub(crate) fn skip(&self, log: &UsageLog) {
        let directory = log.directory();
        if let Err(error) = File::create(directory.join(REFUSED)) {
            tracing::error!(directory = %directory.display(), %error, "failed to mark a rejected usage log");
        }
        self.skipped.lock().insert(directory.to_owned(), None);
    }

    /// Removes a log whose records have all been sent. Blocks.
    pub(crate) fn remove(&self, adopted: Adopted) -> Result<(), SpoolError> {
        let Adopted { log, has_unknown_files } = adopted;
        let directory = log.directory().to_owned();
        // Held until the directory is gone, so that no process opens the log in between.
        let _lock = self.lock()?;
        drop(log);
        if has_unknown_files {
            tracing::warn!(directory = %directory.display(), "usage log kept: its directory has unknown files");
            self.skipped.lock().insert(directory, None);
            return Ok(());
        }
        fs::remove_dir_all(&directory).map_err(|source| self.failed("remove a usage log", source))
    }

    fn take(&self, directory: &Path, now: Instant) -> Option<Adopted> {
        match UsageLog::open(directory, self.edge.clone(), self.options) {
            Ok((log, recovered)) => {
                if recovered.damaged_frames > 0 {
                    tracing::error!(
                        directory = %directory.display(),
                        frames = recovered.damaged_frames,
                        bytes = recovered.damaged_bytes,
                        "usage log damaged; using the records that are still readable"
                    );
                }
                tracing::info!(
                    directory = %directory.display(),
                    records = recovered.records,
                    edge_lost = recovered.edge_lost,
                    "opened a usage log of an earlier process"
                );
                Some(Adopted { log: Arc::new(log), has_unknown_files: recovered.unknown_files > 0 })
            }
            Err(OpenError::Busy { .. }) => None,
            Err(OpenError::OtherEdge { edge, waiting, .. }) => {
                let directory = directory.to_owned();
                match waiting {
                    0 => {
                        tracing::info!(directory = %directory.display(), %edge, "skipped another edge's empty usage log");
                    }
                    _ => tracing::error!(
                        directory = %directory.display(),
                        %edge,
                        waiting,
                        "found unsent usage of another edge; run an edge of that name to send it"
                    ),
                }
                self.skipped.lock().insert(directory, None);
                None
            }
            Err(error) => {
                tracing::error!(directory = %directory.display(), ?error, "failed to open a usage log; trying later");
                self.skipped.lock().insert(directory.to_owned(), Some(now + RETRY_PAUSE));
                None
            }
        }
    }

    fn is_skipped(&self, directory: &Path, now: Instant) -> bool {
        self.skipped.lock().get(directory).is_some_and(|until| until.is_none_or(|until| now < until))
    }

    fn directory(&self, number: u32) -> PathBuf {
        self.root.join(number.to_string())
    }

    fn numbers(&self) -> Result<Vec<u32>, SpoolError> {
        let list = || {
            let mut numbers = Vec::new();
            for entry in fs::read_dir(&self.root)? {
                numbers.extend(entry?.file_name().to_str().and_then(|name| name.parse::<u32>().ok()));
            }
            numbers.sort_unstable();
            Ok(numbers)
        };
        list().map_err(|source| self.failed("list usage logs", source))
    }

    /// Locks the directory for opening or removing a log, until the returned file is closed.
    fn lock(&self) -> Result<File, SpoolError> {
        let take = || {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.root)?;
            let lock =
                OpenOptions::new().create(true).append(true).mode(0o600).open(self.root.join("lock"))?;
            lock.lock()?;
            Ok(lock)
        };
        take().map_err(|source| self.failed("lock the usage logs", source))
    }

    fn failed(&self, doing: &'static str, source: io::Error) -> SpoolError {
        SpoolError::Io { doing, root: self.root.clone(), source }
    }
}

/// The cause may pass, such as a lack of file descriptors. Not sooner, since opening a log can mean reading all of it.
const RETRY_PAUSE: Duration = Duration::from_secs(600);

#[cfg(test)]
mod tests {
    use super::*;
    use tempfile::TempDir;

    fn process(root: &TempDir, edge: &str) -> Spool {
        let options = Options { segment_bytes: 4 << 10, bytes_max: 1 << 20, ..Options::default() };
        Spool::new(root.path().join("usage"), edge.parse().unwrap(), options)
    }

    #[test]
    fn each_process_has_its_own_log_and_adopts_those_of_dead_processes_once() {
        let root = TempDir::new().unwrap();
        let [first, second, third] = [(); 3].map(|()| process(&root, "us-east/e1"));
        let now = Instant::now();
        let (a, b) = (first.open().unwrap(), second.open().unwrap());
        assert_ne!(a.id(), b.id());
        assert!(first.adopt(now).unwrap().is_none() && second.adopt(now).unwrap().is_none());
        let id = a.id();
        drop(a);
        let adopted = second.adopt(now).unwrap().unwrap();
        assert_eq!(adopted.log.id(), id);
        assert!(second.adopt(now).unwrap().is_none() && third.adopt(now).unwrap().is_none());
        let c = third.open().unwrap();
        assert_ne!(c.id(), id, "an adopted log is locked");
        let directory = adopted.log.directory().to_owned();
        second.remove(adopted).unwrap();
        assert!(!directory.exists());
        let id = b.id();
        drop((b, c));
        assert_eq!(first.open().unwrap().id(), id, "a new process reuses an existing log");
    }

    #[test]
    fn only_its_own_edge_opens_a_log() {
        let root = TempDir::new().unwrap();
        let [first, second] = ["us-east/e1", "us-east/e2"].map(|edge| process(&root, edge));
        let id = first.open().unwrap().id();
        let other = second.open().unwrap();
        assert_ne!(other.id(), id);
        assert!(second.adopt(Instant::now()).unwrap().is_none());
        assert_eq!(first.open().unwrap().id(), id);
    }

    #[test]
    fn a_rejected_log_is_adopted_but_never_reused() {
        let root = TempDir::new().unwrap();
        let [first, second] = [(); 2].map(|()| process(&root, "us-east/e1"));
        let refused = first.open().unwrap();
        first.skip(&refused);
        let (id, directory) = (refused.id(), refused.directory().to_owned());
        drop(refused);
        let now = Instant::now();
        assert!(first.adopt(now).unwrap().is_none());
        assert_ne!(second.open().unwrap().id(), id);
        let adopted = second.adopt(now).unwrap().unwrap();
        assert_eq!(adopted.log.id(), id);
        second.remove(adopted).unwrap();
        assert!(!directory.exists());
    }

    #[test]
    fn a_log_that_failed_to_open_is_tried_again_later() {
        let root = TempDir::new().unwrap();
        let [first, second] = [(); 2].map(|()| process(&root, "us-east/e1"));
        let now = Instant::now();
        let _own = first.open().unwrap();
        drop(second.open().unwrap());
        let lock = root.path().join("usage/1/lock");
        fs::remove_file(&lock).unwrap();
        fs::create_dir(&lock).unwrap();
        assert!(first.adopt(now).unwrap().is_none());
        fs::remove_dir(&lock).unwrap();
        assert!(first.adopt(now).unwrap().is_none(), "not at once");
        assert!(first.adopt(now + RETRY_PAUSE).unwrap().is_some());
    }
}
