//! File operations of the usage log. Tests record them, and can make them fail.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

#[cfg(test)]
pub(crate) mod tape;

pub(crate) struct Disk {
    pub(crate) directory: PathBuf,
    /// Only needed to sync the directory.
    #[cfg_attr(test, expect(dead_code, reason = "tests sync nothing"))]
    handle: File,
    /// Released by the kernel when the process ends.
    _lock: File,
    #[cfg(test)]
    pub(crate) tape: std::sync::Arc<tape::Tape>,
}

/// A file that is open for writing.
pub(crate) struct DiskFile {
    #[cfg(test)]
    name: String,
    file: File,
}

/// Why a directory could not be locked.
#[derive(Debug)]
pub(crate) enum LockError {
    /// Another process uses the directory.
    Busy,
    Io(io::Error),
}

impl Disk {
    pub(crate) fn lock(directory: &Path) -> Result<Self, LockError> {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(directory).map_err(LockError::Io)?;
        let mut options = OpenOptions::new();
        options.create(true).append(true).mode(FILE_MODE);
        let lock = options.open(directory.join("lock")).map_err(LockError::Io)?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(LockError::Busy),
            Err(TryLockError::Error(source)) => return Err(LockError::Io(source)),
        }
        Ok(Self {
            handle: File::open(directory).map_err(LockError::Io)?,
            directory: directory.to_owned(),
            _lock: lock,
            #[cfg(test)]
            tape: std::sync::Arc::default(),
        })
    }

    pub(crate) fn names(&self) -> io::Result<Vec<String>> {
        let entries = fs::read_dir(&self.directory)?;
        entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
    }

    pub(crate) fn read(&self, name: &str) -> io::Result<File> {
        File::open(self.directory.join(name))
    }

    /// Creates a file, which must not exist.
    pub(crate) fn create(&self, name: String) -> io::Result<DiskFile> {
        #[cfg(test)]
        self.tape.create(&name)?;
        let mut options = OpenOptions::new();
        options.write(true).create_new(true).mode(FILE_MODE);
        Ok(DiskFile {
            file: options.open(self.directory.join(&name))?,
            #[cfg(test)]
            name,
        })
    }

    /// Opens a file, or creates it.
    pub(crate) fn open(&self, name: &str) -> io::Result<DiskFile> {
        #[cfg(test)]
        self.tape.create(name)?;
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false).mode(FILE_MODE);
        Ok(DiskFile {
            file: options.open(self.directory.join(name))?,
            #[cfg(test)]
            name: name.to_owned(),
        })
    }

    pub(crate) fn write_at(&self, to: &DiskFile, offset: u64, bytes: &[u8]) -> io::Result<()> {
        #[cfg(test)]
        self.tape.write(&to.name, offset, bytes)?;
        to.file.write_all_at(bytes, offset)
    }

    /// Never repeat a failed sync: the kernel may have dropped the data that it could not write, and would report
    /// success.
    pub(crate) fn sync(&self, file: &DiskFile) -> io::Result<()> {
        // Tests simulate themselves what a crash leaves on the disk.
        #[cfg(test)]
        return self.tape.sync(&file.name);
        #[cfg(not(test))]
        file.file.sync_data()
    }

    /// Syncs a segment of an earlier process, which may have been killed before its last sync.
    pub(crate) fn sync_existing(&self, name: &str) -> io::Result<()> {
        #[cfg(test)]
        return self.tape.sync(name);
        #[cfg(not(test))]
        self.read(name)?.sync_data()
    }

    pub(crate) fn sync_directory(&self) -> io::Result<()> {
        #[cfg(test)]
        return self.tape.sync_directory();
        #[cfg(not(test))]
        self.handle.sync_all()
    }

    /// Removes everything after this length. Durable after the next sync.
    pub(crate) fn cut(&self, file: &DiskFile, length: u64) -> io::Result<()> {
        #[cfg(test)]
        self.tape.cut(&file.name);
        file.file.set_len(length)
    }

    pub(crate) fn remove(&self, name: &str) -> io::Result<()> {
        #[cfg(test)]
        self.tape.remove(name)?;
        match fs::remove_file(self.directory.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            other => other,
        }
    }
}

impl DiskFile {
    pub(crate) fn length(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    pub(crate) fn reader(&self) -> &File {
        &self.file
    }

    /// True if overwriting a part of the file never needs more disk space. Not so on copy-on-write file systems, and
    /// unknown on others.
    pub(crate) fn overwrites_in_place(&self) -> io::Result<bool> {
        let kind = rustix::fs::fstatfs(&self.file)?.f_type;
        Ok([EXT4, XFS, TMPFS].contains(&kind))
    }

    pub(crate) fn overwrite(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, offset)
    }
}

// From statfs(2). ext2 and ext3 have the same number as ext4.
const EXT4: rustix::fs::FsWord = 0xef53;
const XFS: rustix::fs::FsWord = 0x5846_5342;
const TMPFS: rustix::fs::FsWord = 0x0102_1994;

/// Usage is confidential.
const FILE_MODE: u32 = 0o600;
