//! The cache in the layout of Hugging Face's clients, so that a download by one of them serves all.
//!
//! ```text
//! models--OWNER--NAME/refs/main                    the commit that the branch stood for
//! models--OWNER--NAME/snapshots/COMMIT/FILE        a link to the file's content
//! models--OWNER--NAME/blobs/ETAG[.incomplete]      the content, named by its digest
//! models--OWNER--NAME/.no_exist/COMMIT/FILE        the model has no such file
//! .locks/models--OWNER--NAME/ETAG.lock             held during the download
//! ```

use super::DownloadError;
use std::fs::{File, TryLockError, create_dir_all};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use weights::hub::{FileAt, is_commit};

/// The part of the cache for one model.
pub struct Cache {
    model: PathBuf,
    locks: PathBuf,
}

impl Cache {
    pub fn for_model(root: &Path, model: &str) -> Self {
        let directory = format!("models--{}", model.replace('/', "--"));
        Self { model: root.join(&directory), locks: root.join(".locks").join(directory) }
    }

    /// The commit of a revision, if it is in the cache.
    pub fn commit(&self, revision: &str) -> Option<String> {
        if is_commit(revision) {
            return Some(revision.to_owned());
        }
        let text = std::fs::read_to_string(self.model.join("refs").join(revision)).ok()?;
        Some(text.trim().to_owned()).filter(|commit| is_commit(commit))
    }

    pub fn snapshot(&self, commit: &str) -> PathBuf {
        self.model.join("snapshots").join(commit)
    }

    pub fn has(&self, commit: &str, name: &str) -> bool {
        self.snapshot(commit).join(name).exists()
    }

    pub fn is_absent(&self, commit: &str, name: &str) -> bool {
        self.absent(commit).join(name).exists()
    }

    /// Creates the directories, and saves the commit of the revision.
    pub fn prepare(&self, revision: &str, commit: &str) -> Result<(), DownloadError> {
        let failed = |path: &Path| {
            let path = path.to_owned();
            |source| self.storage(path, source)
        };
        for directory in [self.snapshot(commit), self.model.join("blobs")] {
            create_dir_all(&directory).map_err(failed(&directory))?;
        }
        if !is_commit(revision) && self.commit(revision).as_deref() != Some(commit) {
            let path = self.model.join("refs").join(revision);
            create_parent(&path).and_then(|()| std::fs::write(&path, commit)).map_err(failed(&path))?;
        }
        Ok(())
    }

    /// If this cannot be saved, the hub is asked again next time.
    pub fn mark_absent(&self, commit: &str, name: &str) {
        let path = self.absent(commit).join(name);
        let _ = create_parent(&path).and_then(|()| File::create(path));
    }

    pub fn blob(&self, etag: &str) -> PathBuf {
        self.model.join("blobs").join(etag)
    }

    pub fn part(&self, etag: &str) -> PathBuf {
        self.model.join("blobs").join(format!("{etag}.incomplete"))
    }

    /// Links a downloaded file into the snapshot.
    pub fn link(&self, file: &FileAt) -> Result<(), DownloadError> {
        let path = self.snapshot(&file.commit).join(&file.name);
        let target =
            Path::new(&"../".repeat(1 + file.name.split('/').count())).join("blobs").join(&file.etag);
        if path.exists() {
            return Ok(());
        }
        // The link may point to content that was removed.
        let _ = std::fs::remove_file(&path);
        match create_parent(&path).and_then(|()| std::os::unix::fs::symlink(target, &path)) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(self.storage(path, error)),
            _ => Ok(()),
        }
    }

    /// Locks a file until the lock is dropped. None if the file system has no locks: digests are still checked, and at
    /// worst the file is downloaded twice.
    pub fn lock(&self, etag: &str, mut waits: impl FnMut()) -> Option<File> {
        create_dir_all(&self.locks).ok()?;
        let path = self.locks.join(format!("{etag}.lock"));
        let file = File::options().write(true).create(true).truncate(false).open(path).ok()?;
        match file.try_lock() {
            Ok(()) => Some(file),
            Err(TryLockError::WouldBlock) => {
                waits();
                file.lock().ok()?;
                Some(file)
            }
            Err(TryLockError::Error(_)) => None,
        }
    }

    /// Does not start a download that cannot fit on the disk.
    pub fn expect_room(&self, files: &[FileAt]) -> Result<(), DownloadError> {
        let missing = files.iter().filter(|file| !self.blob(&file.etag).exists());
        let needed = missing
            .map(|file| {
                file.size.saturating_sub(self.part(&file.etag).metadata().map_or(0, |part| part.len()))
            })
            .fold(0, u64::saturating_add);
        match self.free() {
            Some(free) if free < needed => {
                Err(DownloadError::NoRoom { directory: self.root(), needed, free })
            }
            _ => Ok(()),
        }
    }

    /// Turns a failed write into an error that names the cause.
    pub fn storage(&self, path: PathBuf, source: io::Error) -> DownloadError {
        match source.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
                DownloadError::Full { directory: self.root(), free: self.free().unwrap_or(0) }
            }
            _ => DownloadError::Storage { path, source },
        }
    }

    fn free(&self) -> Option<u64> {
        let found = nix::sys::statvfs::statvfs(&self.model).ok()?;
        Some(found.blocks_available().saturating_mul(found.fragment_size()))
    }

    fn root(&self) -> PathBuf {
        self.model.parent().unwrap_or(&self.model).to_owned()
    }

    fn absent(&self, commit: &str) -> PathBuf {
        self.model.join(".no_exist").join(commit)
    }
}

fn create_parent(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), create_dir_all)
}
