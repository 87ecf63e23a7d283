//! Reads the state of a voter that survived alone, to restore its cluster.
//!
//! The state includes all entries of its log. Some may not be committed, but the lost voters may have acknowledged them,
//! and nobody else can tell.

use crate::backup::{self, Backup, BadBackup};
use crate::machine::Captured;
use crate::replicated::Replicated;
use crate::start::{StartError, open};
use crate::{now, voter_file};
use metering::Ledger;
use state::State;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufWriter};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

pub struct Survivor {
    /// Its state, without the certificate authority.
    pub backup: Backup,
    pub id: u64,
    /// When its log of intent last changed. It lacks what the others have written since.
    pub last_write: Option<SystemTime>,
    /// Entries of intent at the end of its log that may never have been committed.
    pub uncertain: u64,
}

#[derive(Debug, thiserror::Error)]
pub enum SurvivorError {
    #[error("{} is not the data directory of a voter", data.display())]
    NoVoter { data: PathBuf },
    #[error(transparent)]
    Start(#[from] StartError),
    #[error("cannot use {}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("cannot replay the log in {}", data.display())]
    Replay { data: PathBuf, source: io::Error },
    #[error(transparent)]
    Bad(#[from] BadBackup),
}

/// Deletes a directory when it is dropped.
struct Temporary<'a>(&'a Path);

impl Drop for Temporary<'_> {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(self.0);
    }
}

impl Survivor {
    /// Reads a data directory without changing it: everything happens in a copy, at `work`, which is deleted at the end.
    /// The voter must not run. Blocks.
    pub fn read(data: &Path, work: &Path) -> Result<Self, SurvivorError> {
        let (cluster, id) =
            voter_file::owner(data)?.ok_or_else(|| SurvivorError::NoVoter { data: data.to_owned() })?;
        voter_file::check(data, &cluster, id, State::GROUP)?;
        let _lock = voter_file::lock(data)?;
        let last_write = newest_change(&data.join("log"));
        let work = Temporary(work);
        let failed = |source| SurvivorError::File { path: work.0.to_owned(), source };
        copy(data, work.0).map_err(failed)?;
        let (intent, uncertain) = replay::<State>(data, work.0)?;
        let (ledger, _) = replay::<Ledger>(data, &work.0.join(Ledger::DIRECTORY))?;
        let path = work.0.join("backup");
        let mut to = BufWriter::new(File::create(&path).map_err(failed)?);
        backup::write(intent, ledger, None, now(), &mut to).map_err(failed)?;
        // The open file stays readable after its directory is deleted.
        let backup = Backup::open(data, File::open(&path).map_err(failed)?)?;
        Ok(Self { backup, id, last_write, uncertain })
    }
}

/// Applies the whole log of a group. Also returns how many of its last entries were not known to be committed.
fn replay<S: Replicated>(data: &Path, directory: &Path) -> Result<(Captured<S>, u64), SurvivorError> {
    let failed = |source| SurvivorError::Replay { data: data.to_owned(), source };
    let (log, machine) = open::<S>(directory, false)?;
    // After a crash, the image may be older than the newest snapshot.
    let newest = machine.snapshots().newest::<S>().map_err(BadBackup::from)?;
    if let Some((meta, snapshot)) = newest
        && meta.last_log_id > machine.last()
    {
        machine.install(snapshot).map_err(failed)?;
    }
    let (last, committed) = log.ends();
    let (end, certain) = (last.map_or(0, |id| id.index + 1), committed.max(machine.last()));
    let mut next = machine.last().map_or(0, |id| id.index + 1);
    while next < end {
        let entries = log.entries(next..end.min(next + ENTRIES_AT_ONCE)).map_err(failed)?;
        next += entries.len().max(1) as u64;
        machine.apply_batch(entries.into_iter().map(|entry| (entry, None)).collect()).map_err(failed)?;
    }
    let uncertain = end - certain.map_or(0, |id| id.index + 1).min(end);
    Ok((machine.capture(), uncertain))
}

/// In a voter's data directory, the files of models. They may be very large, and are no part of its state.
pub const UPLOADS: &str = "uploads";

/// Copies a data directory, except for what concerns only the running process.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    std::fs::create_dir_all(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let copy = to.join(entry.file_name());
        if entry.file_name() == UPLOADS {
            continue;
        }
        if entry.file_type()?.is_dir() {
            self::copy(&entry.path(), &copy)?;
        } else if !LEFT_OUT.iter().any(|name| entry.file_name() == OsStr::new(name)) {
            std::fs::copy(entry.path(), copy)?;
        }
    }
    Ok(())
}

fn newest_change(dir: &Path) -> Option<SystemTime> {
    let files = std::fs::read_dir(dir).ok()?.filter_map(Result::ok);
    files.filter_map(|file| file.metadata().ok()?.modified().ok()).max()
}

const LEFT_OUT: [&str; 3] = ["lock", "boot", "starts.toml"];
const ENTRIES_AT_ONCE: u64 = 256;
