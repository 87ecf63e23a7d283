//! Digests of large files, computed once.
//!
//! A file with the same inode, size and times as when it was read counts as unchanged, as in Git. Reading gigabytes at
//! each start would take longer than the start itself. Small files are read each time.

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::fs::{File, Metadata};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use types::ModelVersion;

/// The directory for saved digests; none if this process has no cache directory.
#[derive(Debug, Clone)]
pub struct Digests {
    directory: Option<PathBuf>,
    /// Entries that could not be saved, so that a full disk does not make each look at a file read it.
    unsaved: Arc<Mutex<BTreeMap<PathBuf, Entry>>>,
}

/// The state of a file when it was read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    size: u64,
    modified: (i64, i64),
    /// Cannot be set back, unlike the time of modification.
    changed: (i64, i64),
    digest: ModelVersion,
}

impl Digests {
    pub fn below(directory: Option<PathBuf>) -> Self {
        Self { directory, unsaved: Arc::default() }
    }

    pub fn digest(&self, path: &Path) -> io::Result<ModelVersion> {
        self.with_progress(path, &|_| ())
    }

    /// `read` gets the number of bytes of each step.
    pub fn with_progress(&self, path: &Path, read: &dyn Fn(u64)) -> io::Result<ModelVersion> {
        let state = path.metadata()?;
        if let Some(kept) = self.kept(&state) {
            read(state.len());
            return Ok(kept);
        }
        let (mut file, mut hasher, mut buffer) = (File::open(path)?, Sha256::new(), [0; READ_BYTES]);
        while let count @ 1.. = file.read(&mut buffer)? {
            hasher.update(&buffer[..count]);
            read(count as u64);
        }
        let digest = ModelVersion::from_digest(hasher.finalize().into());
        // The state before reading: if the file changes meanwhile, the entry will not match it.
        self.keep(&state, digest);
        Ok(digest)
    }

    /// The digest, unless that takes long or fails.
    pub(crate) fn quickly(&self, path: &Path) -> Option<ModelVersion> {
        let state = path.metadata().ok()?;
        if state.len() < BIG_BYTES { self.digest(path).ok() } else { self.kept(&state) }
    }

    /// Saves a digest that is already known, such as that of a download.
    pub fn remember(&self, path: &Path, digest: ModelVersion) {
        if let Ok(file) = path.metadata() {
            self.keep(&file, digest);
        }
    }

    /// Before a file is removed. An entry that stays does no harm.
    pub(crate) fn forget(&self, path: &Path) {
        if let Some(entry) = path.metadata().ok().and_then(|file| self.entry_path(&file)) {
            let _ = std::fs::remove_file(entry);
        }
    }

    fn kept(&self, file: &Metadata) -> Option<ModelVersion> {
        let path = self.entry_path(file)?;
        let unsaved = self.unsaved.lock().get(&path).copied();
        let kept = unsaved.or_else(|| serde_json::from_slice(&std::fs::read(&path).ok()?).ok())?;
        (kept == Entry::new(file, kept.digest)).then_some(kept.digest)
    }

    fn keep(&self, file: &Metadata, digest: ModelVersion) {
        let (Some(path), entry) = (self.entry_path(file), Entry::new(file, digest)) else { return };
        let text = serde_json::to_vec(&entry).expect("numbers and text always serialise");
        let created = path.parent().map_or(Ok(()), std::fs::create_dir_all);
        let saved = created.and_then(|()| disk::write_unsynced(&path, text));
        let mut unsaved = self.unsaved.lock();
        unsaved.remove(&path);
        if saved.is_err() {
            if unsaved.len() >= UNSAVED_MAX {
                unsaved.pop_first();
            }
            unsaved.insert(path, entry);
        }
    }

    /// One small file per inode, so that processes that start together do not wait for each other.
    fn entry_path(&self, file: &Metadata) -> Option<PathBuf> {
        let directory = self.directory.as_ref().filter(|_| file.len() >= BIG_BYTES)?;
        Some(directory.join(format!("{:x}-{:x}", file.dev(), file.ino())))
    }
}

impl Entry {
    fn new(file: &Metadata, digest: ModelVersion) -> Self {
        Self {
            size: file.len(),
            modified: (file.mtime(), file.mtime_nsec()),
            changed: (file.ctime(), file.ctime_nsec()),
            digest,
        }
    }
}

/// Files below this size are read within milliseconds.
const BIG_BYTES: u64 = 8 << 20;
const READ_BYTES: usize = 128 << 10;
/// The files of several of the largest versions.
const UNSAVED_MAX: usize = 10_000;

#[cfg(test)]
mod tests {
    use super::*;

    const OTHER: ModelVersion = ModelVersion::from_digest([1; 32]);

    fn digest(path: &Path) -> ModelVersion {
        ModelVersion::from_digest(Sha256::digest(std::fs::read(path).unwrap()).into())
    }

    #[test]
    fn a_big_file_is_read_again_only_after_it_changed() {
        let here = tempfile::tempdir().unwrap();
        let path = here.path().join("weights");
        let digests = Digests::below(Some(here.path().join("digests")));
        File::create(&path).unwrap().set_len(BIG_BYTES).unwrap();
        let first = digests.digest(&path).unwrap();
        assert_eq!(first, digest(&path));
        digests.remember(&path, OTHER);
        assert_eq!(digests.digest(&path).unwrap(), OTHER);

        // Another file of the same size and age in its place.
        let modified = path.metadata().unwrap().modified().unwrap();
        let mut content = vec![0; usize::try_from(BIG_BYTES).unwrap()];
        content[7] = 1;
        std::fs::write(&path, content).unwrap();
        File::options().write(true).open(&path).unwrap().set_modified(modified).unwrap();
        let second = digests.digest(&path).unwrap();
        assert!(second != first && second == digest(&path));
    }

    #[test]
    fn digests_are_computed_without_a_cache_and_stay_in_memory_if_it_is_full() {
        let here = tempfile::tempdir().unwrap();
        let path = here.path().join("weights");
        File::create(&path).unwrap().set_len(BIG_BYTES).unwrap();
        let unwritable = Digests::below(Some(path.join("digests")));
        for (digests, expected) in [(Digests::below(None), digest(&path)), (unwritable, OTHER)] {
            digests.remember(&path, OTHER);
            assert_eq!(digests.digest(&path).unwrap(), expected);
        }
    }
}
