//! Records disk operations, and simulates what a crash at any point may leave on the disk.

use crate::log::journal;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Mutex, MutexGuard};

pub(crate) struct Tape(Mutex<Recording>);

thread_local! {
    /// The next log that this thread opens finds its disk full.
    pub(crate) static STARTS_FULL: Cell<bool> = const { Cell::new(false) };
    /// This thread gets an error when it reads this range of a segment.
    pub(crate) static UNREADABLE: Cell<(u64, u64)> = const { Cell::new((0, 0)) };
}

pub(crate) fn read_at(file: &File, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
    let (from, to) = UNREADABLE.get();
    if (from..to).contains(&offset) {
        return Err(io::Error::other("a page that cannot be read"));
    }
    let most = if offset < from { usize::try_from(from - offset).unwrap() } else { bytes.len() };
    let most = most.min(bytes.len());
    file.read_at(&mut bytes[..most], offset)
}

impl Default for Tape {
    fn default() -> Self {
        Self(Mutex::new(Recording { is_full: STARTS_FULL.take(), ..Recording::default() }))
    }
}

#[derive(Default)]
struct Recording {
    operations: Vec<Operation>,
    syncs_that_fail: u32,
    is_full: bool,
}

#[derive(Debug, Clone)]
pub(crate) enum Operation {
    Create(String),
    Write {
        name: String,
        offset: u64,
        bytes: Vec<u8>,
    },
    Sync(String),
    SyncFailed(String),
    SyncDirectory,
    /// To the length at the last sync.
    Cut(String),
    Remove(String),
    /// An event in the test, for ordering it with the operations.
    Note(usize),
}

impl Tape {
    pub(crate) fn operations(&self) -> Vec<Operation> {
        self.recording().operations.clone()
    }

    pub(crate) fn note(&self, note: usize) {
        self.recording().operations.push(Operation::Note(note));
    }

    pub(crate) fn fail_syncs(&self, count: u32) {
        self.recording().syncs_that_fail = count;
    }

    pub(crate) fn set_full(&self, is_full: bool) {
        self.recording().is_full = is_full;
    }

    pub(super) fn create(&self, name: &str) -> io::Result<()> {
        self.recording().operations.push(Operation::Create(name.to_owned()));
        Ok(())
    }

    pub(super) fn write(&self, name: &str, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut recording = self.recording();
        let is_full = recording.is_full && name != "reserve";
        // A full disk still accepts what fits.
        let bytes = if is_full { &bytes[..bytes.len() / 2] } else { bytes };
        recording.operations.push(Operation::Write { name: name.to_owned(), offset, bytes: bytes.to_vec() });
        if is_full { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    /// A copy into the page cache, which cannot fail.
    pub(crate) fn write_journal(&self, offset: u64, bytes: &[u8]) {
        let name = journal::NAME.to_owned();
        self.recording().operations.push(Operation::Write { name, offset, bytes: bytes.to_vec() });
    }

    pub(crate) fn sync(&self, name: &str) -> io::Result<()> {
        let mut recording = self.recording();
        if recording.syncs_that_fail > 0 {
            recording.syncs_that_fail -= 1;
            recording.operations.push(Operation::SyncFailed(name.to_owned()));
            return Err(io::Error::other("a sync that fails"));
        }
        recording.operations.push(Operation::Sync(name.to_owned()));
        Ok(())
    }

    pub(super) fn sync_directory(&self) -> io::Result<()> {
        let mut recording = self.recording();
        if recording.syncs_that_fail > 0 {
            recording.syncs_that_fail -= 1;
            return Err(io::Error::other("a sync that fails"));
        }
        recording.operations.push(Operation::SyncDirectory);
        Ok(())
    }

    pub(super) fn cut(&self, name: &str) {
        self.recording().operations.push(Operation::Cut(name.to_owned()));
    }

    pub(super) fn remove(&self, name: &str) -> io::Result<()> {
        let mut recording = self.recording();
        // Deleting a synced file frees disk space.
        let was_there = |done: &Operation| matches!(done, Operation::Sync(synced) if synced == name);
        recording.is_full &= !recording.operations.iter().any(was_there);
        recording.operations.push(Operation::Remove(name.to_owned()));
        Ok(())
    }

    fn recording(&self) -> MutexGuard<'_, Recording> {
        self.0.lock().unwrap()
    }
}

/// The disk after a crash. If the process was killed, it has everything that was written. After a power failure, it has
/// what was synced, and any subset of the other sectors.
#[derive(Default)]
pub(crate) struct CrashedDisk(BTreeMap<String, Remains>);

#[derive(Default)]
struct Remains {
    durable: Vec<u8>,
    /// Written after the last successful sync.
    pending: Vec<(usize, Vec<u8>)>,
    /// Written before a failed sync, so it may or may not be on disk.
    limbo: Vec<(usize, Vec<u8>)>,
    is_cut: bool,
    is_there: bool,
    /// States since the last sync of the directory. After a crash, any of them may be the one on disk.
    was_there: bool,
    was_gone: bool,
}

impl CrashedDisk {
    /// Treats all existing files as synced.
    pub(crate) fn from_directory(directory: &Path) -> Self {
        let mut files = BTreeMap::new();
        for entry in fs::read_dir(directory).unwrap() {
            let entry = entry.unwrap();
            let durable = fs::read(entry.path()).unwrap();
            let remains = Remains { durable, is_there: true, was_there: true, ..Remains::default() };
            files.insert(entry.file_name().into_string().unwrap(), remains);
        }
        Self(files)
    }

    pub(crate) fn apply(&mut self, operation: &Operation) {
        match operation {
            Operation::Create(name) => {
                let new = || Remains { was_gone: true, ..Remains::default() };
                let file = self.0.entry(name.clone()).or_insert_with(new);
                (file.is_there, file.was_there) = (true, true);
            }
            Operation::Write { name, offset, bytes } => {
                let file = self.0.get_mut(name).unwrap();
                assert!(file.limbo.is_empty() || name == "reserve", "{name} is used after a failed sync");
                file.pending.push((usize::try_from(*offset).unwrap(), bytes.clone()));
            }
            Operation::Sync(name) => {
                let file = self.0.get_mut(name).unwrap();
                assert!(file.limbo.is_empty() || name == "reserve", "{name} is synced again");
                let mut pending = std::mem::take(&mut file.pending);
                if std::mem::take(&mut file.is_cut) {
                    pending.clear();
                }
                // Rewritten after a failed sync, so its content is certain again.
                file.limbo.retain(|(offset, _)| pending.iter().all(|(again, _)| again != offset));
                pending.iter().for_each(|(offset, bytes)| write(&mut file.durable, *offset, bytes));
            }
            Operation::SyncFailed(name) => {
                let file = self.0.get_mut(name).unwrap();
                file.limbo.append(&mut file.pending);
            }
            Operation::SyncDirectory => {
                for file in self.0.values_mut() {
                    (file.was_there, file.was_gone) = (file.is_there, !file.is_there);
                }
            }
            Operation::Cut(name) => self.0.get_mut(name).unwrap().is_cut = true,
            Operation::Remove(name) => {
                if let Some(file) = self.0.get_mut(name) {
                    (file.is_there, file.was_gone) = (false, true);
                }
            }
            Operation::Note(_) => {}
        }
    }

    /// After the process was killed: everything that was written.
    pub(crate) fn write_all_to(&self, directory: &Path) {
        for (name, file) in self.0.iter().filter(|(_, file)| file.is_there) {
            fs::write(directory.join(name), file.all()).unwrap();
        }
    }

    pub(crate) fn write_to(&self, directory: &Path, rng: &mut fastrand::Rng) {
        for (name, file) in &self.0 {
            let is_there = match (file.was_there, file.was_gone) {
                (true, true) => rng.bool(),
                (was_there, _) => was_there,
            };
            if is_there {
                fs::write(directory.join(name), file.after(rng)).unwrap();
            }
        }
    }
}

impl Remains {
    fn all(&self) -> Vec<u8> {
        let mut all = self.durable.clone();
        if !self.is_cut {
            let unsynced = self.limbo.iter().chain(&self.pending);
            unsynced.for_each(|(offset, bytes)| write(&mut all, *offset, bytes));
        }
        all
    }

    fn after(&self, rng: &mut fastrand::Rng) -> Vec<u8> {
        let mut image = self.durable.clone();
        // All, none, or some of the sectors, as with real disks.
        let share = [0.0, 0.5, 0.9, 1.0][rng.usize(..4)];
        let unsynced = self.limbo.iter().chain(&self.pending);
        let mut all = self.durable.clone();
        unsynced.clone().for_each(|(offset, bytes)| write(&mut all, *offset, bytes));
        let mut sectors: Vec<usize> = unsynced
            .flat_map(|(offset, bytes)| offset / SECTOR..(offset + bytes.len()).div_ceil(SECTOR))
            .collect();
        sectors.sort_unstable();
        sectors.dedup();
        for sector in sectors {
            if rng.f64() < share {
                let end = ((sector + 1) * SECTOR).min(all.len());
                write(&mut image, sector * SECTOR, &all[sector * SECTOR..end]);
            }
        }
        image
    }
}

fn write(file: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    if file.len() < offset + bytes.len() {
        file.resize(offset + bytes.len(), 0);
    }
    file[offset..offset + bytes.len()].copy_from_slice(bytes);
}

const SECTOR: usize = 512;
