//! Digests of large files, computed once.
//!
//! A file with the same inode, size and times as when it was read counts as unchanged, as in Git. Reading gigabytes at
//! each start would take longer than the start itself. Small files are read each time.

use engine::manifest;
use serde::{Deserialize, Serialize};
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The directory for saved digests; none if this process has no cache directory.
#[derive(Debug, Clone)]
pub struct Digests {
    folder: Option<PathBuf>,
}

/// The state of a file when it was read.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    size: u64,
    modified: (i64, i64),
    /// Cannot be set back, unlike the time of modification.
    changed: (i64, i64),
    digest: String,
}

impl Digests {
    pub fn below(folder: Option<PathBuf>) -> Self {
        Self { folder }
    }

    /// `sha256:<hex>` of a file.
    pub fn of(&self, path: &Path) -> io::Result<String> {
        let file = path.metadata()?;
        if let Some(kept) = self.kept(&file) {
            return Ok(kept);
        }
        let digest = manifest::digest(path)?;
        // The state before reading: if the file changes meanwhile, the entry will not match it.
        self.keep(&file, &digest);
        Ok(digest)
    }

    /// Saves a digest that is already known, such as that of a download.
    pub fn remember(&self, path: &Path, digest: &str) {
        if let Ok(file) = path.metadata() {
            self.keep(&file, digest);
        }
    }

    fn kept(&self, file: &Metadata) -> Option<String> {
        let text = std::fs::read(self.entry_path(file)?).ok()?;
        let kept: Entry = serde_json::from_slice(&text).ok()?;
        (kept == Entry::new(file, &kept.digest)).then_some(kept.digest)
    }

    /// A digest that cannot be saved is computed again next time.
    fn keep(&self, file: &Metadata, digest: &str) {
        let Some(path) = self.entry_path(file) else { return };
        let text = serde_json::to_vec(&Entry::new(file, digest)).expect("numbers and text always serialise");
        let created = path.parent().map_or(Ok(()), std::fs::create_dir_all);
        let _ = created.and_then(|()| disk::write_unsynced(&path, text));
    }

    /// One small file per inode, so that processes that start together do not wait for each other.
    fn entry_path(&self, file: &Metadata) -> Option<PathBuf> {
        let folder = self.folder.as_ref().filter(|_| file.len() >= BIG_BYTES)?;
        Some(folder.join(format!("{:x}-{:x}", file.dev(), file.ino())))
    }
}

impl Entry {
    fn new(file: &Metadata, digest: &str) -> Self {
        Self {
            size: file.len(),
            modified: (file.mtime(), file.mtime_nsec()),
            changed: (file.ctime(), file.ctime_nsec()),
            digest: digest.to_owned(),
        }
    }
}

/// Files below this size are read within milliseconds.
const BIG_BYTES: u64 = 8 << 20;

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::File;

    #[test]
    fn a_big_file_is_read_again_only_after_it_changed() {
        let here = tempfile::tempdir().unwrap();
        let path = here.path().join("weights");
        let digests = Digests::below(Some(here.path().join("digests")));
        File::create(&path).unwrap().set_len(BIG_BYTES).unwrap();
        let first = digests.of(&path).unwrap();
        assert_eq!(first, manifest::digest(&path).unwrap());
        digests.remember(&path, "what is remembered");
        assert_eq!(digests.of(&path).unwrap(), "what is remembered");

        // Another file of the same size and age in its place.
        let modified = path.metadata().unwrap().modified().unwrap();
        let mut content = vec![0; usize::try_from(BIG_BYTES).unwrap()];
        content[7] = 1;
        std::fs::write(&path, content).unwrap();
        File::options().write(true).open(&path).unwrap().set_modified(modified).unwrap();
        let second = digests.of(&path).unwrap();
        assert!(second != first && second == manifest::digest(&path).unwrap());
    }

    #[test]
    fn without_a_cache_digests_are_computed() {
        let here = tempfile::tempdir().unwrap();
        let path = here.path().join("weights");
        File::create(&path).unwrap().set_len(BIG_BYTES).unwrap();
        for folder in [None, Some(PathBuf::from("/proc/nowhere"))] {
            let digests = Digests::below(folder);
            digests.remember(&path, "what cannot be remembered");
            assert_eq!(digests.of(&path).unwrap(), manifest::digest(&path).unwrap());
        }
    }
}
