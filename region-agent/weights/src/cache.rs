//! Files on disk, named by their content. Everything but [`Cache::read`] blocks.
//!
//! ```text
//! files/DIGEST/          its time of modification says when it was last used
//! files/DIGEST/data      the content, once its digest was checked
//! files/DIGEST/part      before that, with `done` and `lock`: see [`part`]
//! versions/DIGEST/NAME   links to the files of a version
//! digests/               what was checked, so that it is not read again
//! ```
//!
//! The links are symbolic, because a new hard link would make a file look changed. [`room`] keeps the cache in bounds.

mod part;
mod room;

pub(crate) use part::Part;
pub use room::{Entry, RESERVE_BYTES_MAX};

use crate::blocking;
use crate::digests::Digests;
use crate::progress::size;
use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::{FileExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;
use tokio::sync::Semaphore;
use tracing::warn;
use types::ModelVersion;
use types::access::Digest;
use types::intent::{ModelFile, Version};

/// Cheap to clone. It creates its directory when it first writes.
#[derive(Clone)]
pub struct Cache {
    root: Arc<Path>,
    bytes_max: Option<u64>,
    pub(crate) digests: Digests,
    /// Held while room is made or links change.
    changing: Arc<Mutex<()>>,
    readers: Arc<Semaphore>,
}

#[derive(Debug, thiserror::Error)]
pub enum CacheError {
    #[error("{} more do not fit into {}: it may hold {}, of which {} are in use", size(*needed), root.display(), size(*limit), size(*kept))]
    Limit { root: PathBuf, needed: u64, limit: u64, kept: u64 },
    #[error("the disk of {} is full: {} more are needed, and {} are free, of which {} must stay free", root.display(), size(*needed), size(*free), size(*reserve))]
    Full { root: PathBuf, needed: u64, free: u64, reserve: u64 },
    #[error("cannot use {}: {cause}", path.display())]
    Disk { path: PathBuf, cause: io::Error },
    #[error("another transfer of the file is running")]
    Busy,
    #[error("its digest is {found}, not {expected}")]
    Digest { found: ModelVersion, expected: ModelVersion },
}

impl Cache {
    /// Without `bytes_max`, it may take most of its disk.
    pub fn new(root: &Path, bytes_max: Option<u64>) -> Self {
        let (digests, readers) =
            (Digests::below(Some(root.join("digests"))), Semaphore::new(READERS_MAX).into());
        Self { root: root.into(), bytes_max, digests, changing: Arc::default(), readers }
    }

    /// Whether it has the file, as far as that can be told quickly. It counts as a use.
    pub fn has(&self, file: ModelFile) -> bool {
        let path = self.data(file.digest);
        let has = path.metadata().is_ok_and(|found| found.len() == file.bytes)
            && self.digests.quickly(&path) == Some(file.digest);
        if has {
            self.touch(file.digest);
        }
        has
    }

    /// The same, but it reads a file that may have changed, and removes it if it has.
    pub(crate) fn check(&self, file: ModelFile, read: &dyn Fn(u64)) -> bool {
        let path = self.data(file.digest);
        match self.digests.with_progress(&path, read) {
            Ok(found) if found == file.digest => return self.has(file),
            Err(error) if error.kind() == ErrorKind::NotFound => return false,
            found => warn!(path = %path.display(), ?found, "a file in the cache is damaged; removing it"),
        }
        self.digests.forget(&path);
        // If this fails, the new file takes its name.
        let _ = fs::remove_file(&path);
        false
    }

    /// Adds to a file that arrives in order, if `offset` is where it ends now. Returns how much of it is there. It never
    /// removes other files to make room.
    pub fn append(&self, file: ModelFile, offset: u64, data: &[u8]) -> Result<u64, CacheError> {
        if self.check(file, &|_| ()) {
            return Ok(file.bytes);
        }
        let part = self.part(file, &|_| true)?;
        let mut done = part.done();
        if offset == done && data.len() as u64 <= file.bytes - done {
            part.write(offset, data)?;
            part.sync()?;
            done += data.len() as u64;
            part.set_done(done);
        }
        if done == file.bytes {
            part.finish(part.hash(Default::default(), 0..done, &|_| ())?)?;
        }
        Ok(done)
    }

    /// Some bytes of a file, for another node.
    pub async fn read(
        &self,
        digest: ModelVersion,
        range: Range<u64>,
    ) -> io::Result<impl Stream<Item = io::Result<Bytes>> + use<>> {
        let reader = self.readers.clone().acquire_owned().await.map_err(io::Error::other)?;
        let path = self.data(digest);
        let file = Arc::new((blocking(|| File::open(path)).await?, reader));
        Ok(stream::iter(crate::source::parts(range, CHUNK_BYTES)).then(move |chunk| {
            let file = file.clone();
            // Not on the other thread: each of those would keep megabytes of freed chunks in a heap of its own.
            let mut data = vec![0; (chunk.end - chunk.start) as usize];
            blocking(move || file.0.read_exact_at(&mut data, chunk.start).map(|()| data.into()))
        }))
    }

    /// The directory with all files of a version and no others. It appears at once, and is repaired if it was changed.
    /// The names of the files must have been checked.
    pub(crate) fn link(&self, version: &Version) -> Result<PathBuf, CacheError> {
        let _changing = self.changing.lock();
        // One may have been removed just before the version came into use.
        for path in version.files.values().map(|file| self.data(file.digest)) {
            path.metadata().map_err(disk(&path))?;
        }
        let directory = self.root.join(VERSIONS).join(hex(version.version));
        let target = |name: &str, file: &ModelFile| {
            PathBuf::from(format!(
                "{}../{FILES}/{}/{DATA}",
                "../".repeat(name.split('/').count()),
                hex(file.digest)
            ))
        };
        let is_linked =
            |(name, file): (&String, _)| directory.join(name).read_link().ok() == Some(target(name, file));
        if version.files.iter().all(is_linked) && count(&directory).ok() == Some(version.files.len()) {
            return Ok(directory);
        }
        let unfinished = directory.with_extension(std::process::id().to_string());
        let link = || {
            let _ = fs::remove_dir_all(&unfinished);
            for (name, file) in &version.files {
                let path = unfinished.join(name);
                path.parent().map_or(Ok(()), fs::create_dir_all)?;
                symlink(target(name, file), path)?;
            }
            let _ = fs::remove_dir_all(&directory);
            fs::rename(&unfinished, &directory)
        };
        link().map_err(disk(&directory)).map(|()| directory)
    }

    /// Removes the directories of all other versions. They are cheap to make again.
    pub(crate) fn unlink_except(&self, versions: impl FnOnce() -> BTreeSet<ModelVersion>) {
        let _changing = self.changing.lock();
        let kept: BTreeSet<String> = versions().into_iter().map(hex).collect();
        for entry in self.root.join(VERSIONS).read_dir().into_iter().flatten().flatten() {
            if !entry.path().file_stem().is_some_and(|name| kept.contains(&*name.to_string_lossy())) {
                let _ = fs::remove_dir_all(entry.path());
            }
        }
    }

    /// If this fails, the file is removed sooner than it should be.
    pub(crate) fn touch(&self, digest: ModelVersion) {
        let _ = File::open(self.directory(digest)).and_then(|it| it.set_modified(SystemTime::now()));
    }

    fn directory(&self, digest: ModelVersion) -> PathBuf {
        self.root.join(FILES).join(hex(digest))
    }

    fn data(&self, digest: ModelVersion) -> PathBuf {
        self.directory(digest).join(DATA)
    }
}

/// Counts files and links, at any depth.
fn count(directory: &Path) -> io::Result<usize> {
    let of = |entry: fs::DirEntry| if entry.file_type()?.is_dir() { count(&entry.path()) } else { Ok(1) };
    directory.read_dir()?.map(|entry| of(entry?)).sum()
}

fn hex(digest: ModelVersion) -> String {
    Digest(*digest.digest()).to_string()
}

fn disk(path: &Path) -> impl FnOnce(io::Error) -> CacheError + use<> {
    let path = path.to_owned();
    |cause| CacheError::Disk { path, cause }
}

const FILES: &str = "files";
const VERSIONS: &str = "versions";
const DATA: &str = "data";
const CHUNK_BYTES: u64 = 128 << 10;
/// Each holds up to two chunks, so together they take 64 MB. Others wait.
const READERS_MAX: usize = 256;
