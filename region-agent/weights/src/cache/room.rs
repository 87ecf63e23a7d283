//! Keeps the cache within its limit, and its disk from filling up. The least recently used files go first.

use super::part::{self, PART};
use super::{Cache, CacheError, DATA, FILES, disk};
use std::fs;
use std::time::SystemTime;
use tracing::info;
use types::ModelVersion;

/// A file in the cache, whole or not.
#[derive(Debug, Clone, Copy)]
pub struct Entry {
    pub digest: ModelVersion,
    pub bytes: u64,
    pub used: SystemTime,
}

impl Cache {
    /// The least recently used first.
    pub fn entries(&self) -> Vec<Entry> {
        let entry = |found: fs::DirEntry| {
            let digest = format!("sha256:{}", found.file_name().to_str()?).parse().ok()?;
            let size = |name| found.path().join(name).metadata().map_or(0, |file| file.len());
            Some(Entry {
                digest,
                bytes: size(DATA) + size(PART),
                used: found.metadata().ok()?.modified().ok()?,
            })
        };
        let all = self.root.join(FILES).read_dir().into_iter().flatten().flatten();
        let mut entries: Vec<Entry> = all.filter_map(entry).collect();
        entries.sort_by_key(|entry| entry.used);
        entries
    }

    /// Fails if the file is arriving.
    pub fn remove(&self, Entry { digest, bytes, .. }: Entry) -> Result<(), CacheError> {
        let directory = self.directory(digest);
        let _lock = part::lock(&directory)?;
        self.digests.forget(&self.data(digest));
        fs::remove_dir_all(&directory).map_err(disk(&directory))?;
        info!(file = %digest, bytes, "unused file of a model removed");
        Ok(())
    }

    /// The most that it may hold.
    pub(crate) fn limit(&self) -> Result<u64, CacheError> {
        self.bytes_max.map_or_else(|| Ok(self.disk()?.0 / 100 * DISK_PERCENT), Ok)
    }

    /// The free bytes of its disk beyond the reserve.
    pub fn spare_bytes(&self) -> Result<u64, CacheError> {
        self.disk().map(|(size, free)| free.saturating_sub(reserve(size)))
    }

    /// Removes nothing unless that makes enough room.
    pub(super) fn make_room(
        &self,
        needed: u64,
        is_kept: &dyn Fn(ModelVersion) -> bool,
    ) -> Result<(), CacheError> {
        let ((size, free), limit, root) = (self.disk()?, self.limit()?, self.root.to_path_buf());
        let reserve = reserve(size);
        let is_spare =
            |entry: &Entry| !is_kept(entry.digest) && part::lock(&self.directory(entry.digest)).is_ok();
        let (spare, kept): (Vec<_>, Vec<_>) = self.entries().into_iter().partition(is_spare);
        let [spare_bytes, kept] = [&spare, &kept].map(|all| all.iter().map(|entry| entry.bytes).sum::<u64>());
        let over_limit = needed.saturating_add(kept + spare_bytes).saturating_sub(limit);
        let over_disk = needed.saturating_add(reserve).saturating_sub(free);
        if over_disk > spare_bytes {
            return Err(CacheError::Full { root, needed, free: free + spare_bytes, reserve });
        }
        if over_limit > spare_bytes {
            return Err(CacheError::Limit { root, needed, limit, kept });
        }
        let mut over = over_limit.max(over_disk);
        for entry in spare {
            if over == 0 {
                break;
            }
            self.remove(entry)?;
            over = over.saturating_sub(entry.bytes);
        }
        Ok(())
    }

    /// Its size, and what is free. The directory may not exist yet.
    fn disk(&self) -> Result<(u64, u64), CacheError> {
        let existing = self.root.ancestors().find(|path| path.exists()).unwrap_or(".".as_ref());
        let found = nix::sys::statvfs::statvfs(existing).map_err(|error| disk(existing)(error.into()))?;
        let bytes = |blocks: u64| blocks.saturating_mul(found.fragment_size());
        Ok((bytes(found.blocks()), bytes(found.blocks_available())))
    }
}

fn reserve(disk_bytes: u64) -> u64 {
    (disk_bytes / 10).min(RESERVE_BYTES_MAX)
}

const DISK_PERCENT: u64 = 80;
/// A tenth of a small disk stays free, and this much of a large one: for logs, snapshots and the Raft log of a voter.
pub const RESERVE_BYTES_MAX: u64 = 5_000_000_000;
