//! The disk of one process, with its faults.
//!
//! `disk.c` runs inside the process and does what the file `control` says.

use fastrand::Rng;
use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

pub struct Disk {
    home: PathBuf,
}

/// What happens on a disk. The default is nothing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DiskFaults {
    /// Each sync takes this much longer.
    pub sync_delay: Duration,
    pub syncs_fail: bool,
    pub is_full: bool,
}

impl Disk {
    /// The disk for the files in another directory.
    pub fn create_for(home: PathBuf, files: &Path) -> anyhow::Result<Self> {
        std::fs::create_dir_all(files)?;
        std::fs::create_dir_all(home.join(UNDO))?;
        let disk = Self { home };
        std::os::unix::fs::symlink(files, disk.files())?;
        disk.set(DiskFaults::default())?;
        Ok(disk)
    }

    /// One that another process has created.
    pub fn open(home: PathBuf) -> Self {
        Self { home }
    }

    fn files(&self) -> PathBuf {
        self.home.join("files")
    }

    /// Replaces all faults.
    pub fn set(&self, faults: DiskFaults) -> anyhow::Result<()> {
        let DiskFaults { sync_delay, syncs_fail, is_full } = faults;
        self.control(&[millis(sync_delay), syncs_fail.into(), is_full.into(), 0])
    }

    /// Makes syncs slow, in addition to other faults.
    pub fn slow_down(&self, sync_delay: Duration) -> anyhow::Result<()> {
        self.control(&[millis(sync_delay)])
    }

    /// Replaces the first numbers of the control file.
    fn control(&self, numbers: &[u32]) -> anyhow::Result<()> {
        let bytes: Vec<u8> = numbers.iter().flat_map(|number| number.to_ne_bytes()).collect();
        // The process sees the same pages, so the file must not be replaced.
        let file =
            OpenOptions::new().write(true).create(true).truncate(false).open(self.home.join(CONTROL))?;
        Ok(file.write_all_at(&bytes, 0)?)
    }

    /// How often a fault has changed something since it was set.
    pub fn hits(&self) -> u32 {
        let control = std::fs::read(self.home.join(CONTROL)).unwrap_or_default();
        control.last_chunk().map_or(0, |hits| u32::from_ne_bytes(*hits))
    }

    /// Takes back changes that were not synced, as a power loss does. The process must be dead. Of each file, the kernel may
    /// have written the first changes already, and a part of the next one. Returns the number of changes that are lost.
    pub fn lose_unsynced(&self, rng: &mut Rng) -> io::Result<usize> {
        let paths = paths_by_inode(&self.files())?;
        let mut lost = 0;
        for entry in std::fs::read_dir(self.home.join(UNDO))? {
            let entry = entry?;
            let log = std::fs::read(entry.path())?;
            let changes = changes(&log)?;
            // Without a path, the file was deleted.
            let inode = entry.file_name().to_string_lossy().parse().ok();
            if let Some(path) = inode.and_then(|inode: u64| paths.get(&inode)) {
                let file = OpenOptions::new().write(true).open(path)?;
                let written = if rng.bool() { 0 } else { rng.usize(..=changes.len()) };
                for (at, change) in changes.iter().enumerate().skip(written).rev() {
                    let Change { offset, size_before, replaced } = *change;
                    file.write_all_at(replaced, offset)?;
                    let size = file.metadata()?.len();
                    let is_partly_written = at == written && written > 0 && size > size_before;
                    file.set_len(if is_partly_written { rng.u64(size_before..=size) } else { size_before })?;
                }
                lost += changes.len() - written;
            }
            std::fs::remove_file(entry.path())?;
        }
        Ok(lost)
    }

    /// Takes everything as synced, for files that were copied or replaced. The process must be dead.
    pub fn settle(&self) -> io::Result<()> {
        // A process without this equipment has no such directory.
        let mut undo = std::fs::read_dir(self.home.join(UNDO)).into_iter().flatten();
        undo.try_for_each(|entry| std::fs::remove_file(entry?.path()))
    }
}

fn millis(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}

/// One change that was not synced, as `disk.c` writes it.
#[derive(Debug, PartialEq, Eq)]
struct Change<'a> {
    offset: u64,
    size_before: u64,
    replaced: &'a [u8],
}

fn changes(mut log: &[u8]) -> io::Result<Vec<Change<'_>>> {
    let mut changes = Vec::new();
    while !log.is_empty() {
        let mut number = || {
            let (number, rest) = log.split_first_chunk().ok_or(io::ErrorKind::UnexpectedEof)?;
            log = rest;
            Ok::<_, io::Error>(u64::from_ne_bytes(*number))
        };
        let (offset, size_before, kept) = (number()?, number()?, number()?);
        let kept = usize::try_from(kept).map_err(io::Error::other)?;
        let (replaced, rest) = log.split_at_checked(kept).ok_or(io::ErrorKind::UnexpectedEof)?;
        log = rest;
        changes.push(Change { offset, size_before, replaced });
    }
    Ok(changes)
}

fn paths_by_inode(directory: &Path) -> io::Result<BTreeMap<u64, PathBuf>> {
    let mut paths = BTreeMap::new();
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            paths.append(&mut paths_by_inode(&entry.path())?);
        } else {
            paths.insert(entry.metadata()?.ino(), entry.path());
        }
    }
    Ok(paths)
}

/// Copies a directory with everything in it.
pub fn copy(from: &Path, to: &Path) -> io::Result<()> {
    std::fs::create_dir_all(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let to = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy(&entry.path(), &to)?;
        } else {
            std::fs::copy(entry.path(), to)?;
        }
    }
    Ok(())
}

const CONTROL: &str = "control";
const UNDO: &str = "undo";

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn unsynced_changes_are_lost_as_a_kernel_may_lose_them() {
        let home = tempfile::tempdir().unwrap();
        let disk = Disk::create_for(home.path().join("disk"), &home.path().join("data")).unwrap();
        // "abc" was synced. Then its "b" was replaced twice, and "de" was appended.
        let path = disk.files().join("log");
        std::fs::write(&path, "aYcde").unwrap();
        let change = |offset: u64, size: u64, replaced: &str| {
            let numbers = [offset, size, replaced.len() as u64].map(u64::to_ne_bytes).concat();
            [numbers.as_slice(), replaced.as_bytes()].concat()
        };
        let changes = [change(1, 3, "b"), change(1, 3, "X"), change(3, 3, "")].concat();
        let inode = std::fs::metadata(&path).unwrap().ino();
        let mut found = BTreeSet::new();
        for seed in 0..100 {
            std::fs::write(&path, "aYcde").unwrap();
            std::fs::write(disk.home.join(UNDO).join(inode.to_string()), &changes).unwrap();
            let lost = disk.lose_unsynced(&mut Rng::with_seed(seed)).unwrap();
            found.insert((lost, std::fs::read_to_string(&path).unwrap()));
            assert_eq!(disk.lose_unsynced(&mut Rng::with_seed(seed)).unwrap(), 0);
        }
        let possible = [(0, "aYcde"), (1, "aYc"), (1, "aYcd"), (1, "aYcde"), (2, "aXc"), (3, "abc")];
        assert_eq!(found, possible.map(|(lost, content)| (lost, content.to_owned())).into());
    }
}
