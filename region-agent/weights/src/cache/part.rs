//! A file that is arriving.
//!
//! `part` has its full size from the start, so a full disk shows before the transfer. `done` says how much of its start
//! is there, so that a transfer continues after a crash. Both may be wrong: only the digest counts.

use super::{Cache, CacheError, DATA, disk};
use crate::source::parts;
use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};
use sha2::{Digest, Sha256};
use std::fs::{self, File, Permissions, TryLockError};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use types::ModelVersion;
use types::intent::ModelFile;

pub(crate) struct Part {
    pub(crate) of: ModelFile,
    cache: Cache,
    path: PathBuf,
    file: File,
    /// Keeps out the other agent during an upgrade, and the next transfer while a write of an abandoned one still runs.
    _lock: File,
}

impl Cache {
    /// Makes room for a file, or continues it. `is_kept` says which others must stay.
    pub(crate) fn part(
        &self,
        of: ModelFile,
        is_kept: &dyn Fn(ModelVersion) -> bool,
    ) -> Result<Part, CacheError> {
        let _changing = self.changing.lock();
        let directory = self.directory(of.digest);
        fs::create_dir_all(&directory).map_err(disk(&directory))?;
        let (lock, path) = (lock(&directory)?, directory.join(PART));
        let file = open(&path).map_err(disk(&path))?;
        let part = Part { of, cache: self.clone(), path, file, _lock: lock };
        if part.file.metadata().map_err(disk(&part.path))?.len() != of.bytes {
            part.file.set_len(0).map_err(disk(&part.path))?;
            part.set_done(0);
            self.make_room(of.bytes, is_kept)?;
            part.allocate().map_err(disk(&part.path))?;
        }
        Ok(part)
    }
}

impl Part {
    pub(crate) fn done(&self) -> u64 {
        let text = fs::read_to_string(self.path.with_file_name(DONE)).unwrap_or_default();
        text.parse().ok().filter(|done| *done <= self.of.bytes).unwrap_or(0)
    }

    /// If this fails, the next transfer starts earlier than it has to, or finds the wrong digest and starts again.
    pub(crate) fn set_done(&self, bytes: u64) {
        let _ = ::disk::write_unsynced(&self.path.with_file_name(DONE), bytes.to_string());
    }

    pub(crate) fn write(&self, offset: u64, data: &[u8]) -> Result<(), CacheError> {
        self.file.write_all_at(data, offset).map_err(disk(&self.path))
    }

    /// Often, because gigabytes at once would hold up all others who write to this disk.
    pub(crate) fn sync(&self) -> Result<(), CacheError> {
        self.file.sync_data().map_err(disk(&self.path))
    }

    /// Reads back what was written, because parts arrive in any order.
    pub(crate) fn hash(
        &self,
        mut hasher: Sha256,
        range: Range<u64>,
        read: &dyn Fn(u64),
    ) -> Result<Sha256, CacheError> {
        let mut buffer = [0; READ_BYTES as usize];
        for chunk in parts(range, READ_BYTES) {
            let buffer = &mut buffer[..(chunk.end - chunk.start) as usize];
            self.file.read_exact_at(buffer, chunk.start).map_err(disk(&self.path))?;
            hasher.update(&*buffer);
            read(buffer.len() as u64);
        }
        Ok(hasher)
    }

    /// Gives the file its name if its digest is right. Otherwise it counts as empty.
    pub(crate) fn finish(&self, hasher: Sha256) -> Result<(), CacheError> {
        let (found, expected) = (ModelVersion::from_digest(hasher.finalize().into()), self.of.digest);
        if found != expected {
            self.set_done(0);
            return Err(CacheError::Digest { found, expected });
        }
        let data = self.path.with_file_name(DATA);
        let publish = || {
            self.file.sync_all()?;
            fs::rename(&self.path, &data)?;
            self.file.set_permissions(Permissions::from_mode(0o444))?;
            // A voter has promised to keep it.
            data.ancestors().skip(1).take(2).try_for_each(|directory| File::open(directory)?.sync_all())
        };
        publish().map_err(disk(&data))?;
        let _ = fs::remove_file(self.path.with_file_name(DONE));
        self.cache.digests.remember(&data, found);
        Ok(())
    }

    fn allocate(&self) -> io::Result<()> {
        let bytes = i64::try_from(self.of.bytes).map_err(io::Error::other)?;
        match fallocate(&self.file, FallocateFlags::empty(), 0, bytes) {
            Ok(()) => Ok(()),
            Err(Errno::EOPNOTSUPP | Errno::EINVAL) => self.file.set_len(self.of.bytes),
            Err(error) => self.file.set_len(0).and(Err(error.into())),
        }
    }
}

pub(super) fn lock(directory: &Path) -> Result<File, CacheError> {
    let path = directory.join("lock");
    let file = open(&path).map_err(disk(&path))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(CacheError::Busy),
        Err(TryLockError::Error(cause)) => Err(CacheError::Disk { path, cause }),
    }
}

fn open(path: &Path) -> io::Result<File> {
    File::options().read(true).write(true).create(true).truncate(false).open(path)
}

pub(super) const PART: &str = "part";
const DONE: &str = "done";
const READ_BYTES: u64 = 128 << 10;
