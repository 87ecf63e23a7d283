//! Which files a vector store has, and in which state. It has ids and numbers, and no text of its tenant.
//!
//! A catalog is the sum of a numbered log, whose entries can only be created. So all edges agree on the order of changes,
//! without a lock. Each [`WHOLE_EACH`]th entry has the whole catalog, so that no reader needs more than that many.

use crate::chunks::Chunking;
use crate::vector::Fingerprint;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;
use types::{StoredId, UnixMs};

/// A stored form, like all other types here. Fields may be added.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Catalog {
    pub position: Position,
    /// Its last use that was noted, from which its lifetime counts.
    pub used: UnixMs,
    /// When it ends unless it is used again.
    pub until: UnixMs,
    /// That of the embedder of all its segments.
    pub fingerprint: Option<Fingerprint>,
    pub files: BTreeMap<StoredId, Attachment>,
    /// Their objects may still be in the store.
    pub removed: BTreeSet<AttachmentId>,
    chunks: u64,
    /// An estimate.
    log_bytes: u64,
}

/// The last entry of a catalog.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// Random. It tells this entry from another of the same number, after a bucket was restored.
    pub stamp: u64,
    pub number: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// It comes first: see [`Position::opening`].
    pub position: Position,
    /// The stamp of the entry before it.
    follows: u64,
    change: Change,
    /// The catalog before the change.
    whole: Option<Catalog>,
}

/// A file, and the job that has attached it. A file that is attached again has other objects.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct AttachmentId {
    pub file: StoredId,
    pub job: StoredId,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attachment {
    pub job: StoredId,
    /// It names the object with the file's name and attributes.
    pub description: u64,
    pub chunking: Chunking,
    /// Set if the file was uploaded with an expiry of its own.
    pub expires: Option<UnixMs>,
    pub status: Status,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Status {
    InProgress,
    Completed(Indexed),
    Failed(Failure),
    Cancelled,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Indexed {
    /// It names the text and the segment, so that a runner which has lost its job replaces neither.
    pub author: u64,
    pub chunks: u64,
    /// Of those two objects.
    pub bytes: u64,
    /// The CRC-32 of the text.
    pub checksum: u32,
}

/// Why a file was not indexed, in words for its client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum Failure {
    #[error("the file is not text, and this tenant has no converter; upload its text")]
    NotText,
    #[error("the converter has not returned the text of this file, or more than 1 MiB")]
    NotConverted,
    #[error("the file has no text")]
    Empty,
    #[error("the file is larger than 20 MiB, or has more than 60,000 chunks; split it")]
    TooLarge,
    #[error("the file was deleted, or has expired, before it was read")]
    Gone,
    #[error("a guard has blocked a part of this file")]
    Blocked,
    #[error("the vector store would have more than 250,000 chunks")]
    TooManyChunks,
    #[error("the store has more than 20 GiB of this tenant")]
    StorageFull,
    #[error("the budget or a limit of this tenant does not allow it")]
    OverLimit,
    #[error("this API key cannot use the tenant's embedder")]
    NoEmbedder,
    #[error("the embedder has rejected a part of this file, or has returned no valid vectors")]
    NotEmbedded,
    #[error("the embedder has changed since other files were indexed; create a new vector store")]
    EmbedderChanged,
    #[error("the file was not indexed within 24 hours; attach it again")]
    Overdue,
    #[error("the store has lost the job of this file; attach it again")]
    JobLost,
}

/// Each may be applied twice.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    /// The first entry is one too.
    Used {
        at: UnixMs,
        until: UnixMs,
    },
    /// A file that is indexed already, or is being indexed, stays as it is.
    Attached(Vec<(StoredId, Attachment)>),
    Described(AttachmentId, u64),
    /// It has no effect on a catalog that has a fingerprint.
    Fingerprinted(Fingerprint),
    /// Gives files that a job is indexing their last status.
    Ended(StoredId, Vec<(StoredId, Status)>),
    Removed(Vec<StoredId>),
    /// The objects of these are gone.
    Erased(Vec<AttachmentId>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("entry {0} does not follow the one before it")]
pub struct BrokenLog(pub u64);

impl Position {
    /// How the JSON of its entry begins. So a few bytes show that the store still has that entry.
    pub fn opening(self) -> String {
        format!("{{\"position\":{{\"stamp\":{},", self.stamp)
    }
}

impl Entry {
    /// About its size as JSON.
    pub fn bytes(&self) -> usize {
        let changed = match &self.change {
            Change::Attached(files) => files.len(),
            Change::Ended(_, files) => files.len(),
            _ => 1,
        };
        (changed + self.whole.as_ref().map_or(0, |whole| whole.files.len())) * LOG_BYTES_PER_FILE as usize
    }
}

impl Change {
    /// `None` unless it changes the size of the vector store.
    pub fn added_bytes(&self) -> Option<u64> {
        let bytes = |(_, status): &(_, Status)| if let Status::Completed(it) = status { it.bytes } else { 0 };
        match self {
            Self::Ended(_, files) => Some(files.iter().map(bytes).sum()),
            Self::Erased(_) => Some(0),
            _ => None,
        }
    }
}

impl Attachment {
    /// A job that no edge has run to its end must not keep a client polling.
    pub fn status_at(&self, now: UnixMs) -> Status {
        match self.status {
            Status::InProgress if self.job.created() + INDEXED_WITHIN <= now => {
                Status::Failed(Failure::Overdue)
            }
            status => status,
        }
    }

    pub fn id(&self, file: &StoredId) -> AttachmentId {
        AttachmentId { file: file.clone(), job: self.job.clone() }
    }

    pub fn indexed(&self) -> Option<Indexed> {
        if let Status::Completed(indexed) = self.status { Some(indexed) } else { None }
    }

    /// Whether it is indexed, or still may be.
    pub fn is_live(&self, now: UnixMs) -> bool {
        matches!(self.status_at(now), Status::InProgress | Status::Completed(_))
    }
}

impl Catalog {
    /// The entries that bring it up to a later number.
    pub fn numbers_until(&self, latest: u64) -> RangeInclusive<u64> {
        (self.position.number + 1).max(latest - latest % WHOLE_EACH)..=latest
    }

    pub fn next_entry(&self, change: Change, stamp: u64) -> Entry {
        let position = Position { stamp, number: self.position.number + 1 };
        let whole = position.number.is_multiple_of(WHOLE_EACH).then(|| self.clone());
        Entry { position, follows: self.position.stamp, change, whole }
    }

    pub fn follow(&mut self, Entry { position, follows, change, whole }: Entry) -> Result<(), BrokenLog> {
        let before = whole.as_ref().unwrap_or(self).position;
        if before.stamp != follows || position.number.checked_sub(1) != Some(before.number) {
            return Err(BrokenLog(position.number));
        }
        if let Some(whole) = whole {
            *self = whole;
            self.log_bytes += LOG_BYTES_PER_FILE * self.files.len() as u64;
        }
        self.position = position;
        self.log_bytes += LOG_BYTES_PER_FILE;
        self.apply(change);
        Ok(())
    }

    /// `None` if the file has been removed since, or attached again.
    pub fn get(&self, id: &AttachmentId) -> Option<&Attachment> {
        self.files.get(&id.file).filter(|attachment| attachment.job == id.job)
    }

    pub fn is_indexing(&self, id: &AttachmentId) -> bool {
        self.get(id).is_some_and(|attachment| attachment.status == Status::InProgress)
    }

    /// The files that a search reads.
    pub fn indexed(&self) -> impl Iterator<Item = (&StoredId, &Attachment, Indexed)> {
        self.files.iter().filter_map(|(file, attachment)| Some((file, attachment, attachment.indexed()?)))
    }

    pub fn expired(&self, now: UnixMs) -> Vec<StoredId> {
        let expired = self.files.iter().filter(|(_, it)| it.expires.is_some_and(|expires| expires <= now));
        expired.map(|(file, _)| file.clone()).collect()
    }

    pub fn has_room_for(&self, chunks: u64) -> bool {
        self.chunks + chunks <= CHUNKS_MAX
    }

    pub fn usage_bytes(&self) -> u64 {
        self.indexed().map(|(.., indexed)| indexed.bytes).sum()
    }

    /// What counts against its tenant's bound.
    pub fn stored_bytes(&self) -> u64 {
        self.usage_bytes() + self.log_bytes
    }

    fn apply(&mut self, change: Change) {
        match change {
            Change::Used { at, until } => {
                if at > self.used {
                    self.used = at;
                    self.until = until;
                }
            }
            Change::Attached(files) => {
                for (file, attachment) in files {
                    self.attach(file, attachment);
                }
            }
            Change::Described(id, description) => {
                if let Some(attachment) = self.files.get_mut(&id.file).filter(|it| it.job == id.job) {
                    attachment.description = description;
                }
            }
            Change::Fingerprinted(fingerprint) => _ = self.fingerprint.get_or_insert(fingerprint),
            Change::Ended(job, files) => {
                for (file, status) in files {
                    self.end(&AttachmentId { file, job: job.clone() }, status);
                }
                self.forget_unused_fingerprint();
            }
            Change::Removed(files) => {
                files.iter().for_each(|file| self.remove(file));
                self.forget_unused_fingerprint();
            }
            Change::Erased(ids) => ids.iter().for_each(|id| _ = self.removed.remove(id)),
        }
    }

    fn attach(&mut self, file: StoredId, attachment: Attachment) {
        self.log_bytes += LOG_BYTES_PER_FILE;
        let is_rejected = match self.files.get(&file) {
            Some(earlier) if earlier.job == attachment.job => return,
            Some(earlier) => earlier.is_live(attachment.job.created()),
            None => self.files.len() >= FILES_MAX,
        };
        if is_rejected {
            self.removed.insert(attachment.id(&file));
        } else {
            self.remove(&file);
            self.files.insert(file, attachment);
        }
    }

    fn end(&mut self, id: &AttachmentId, mut status: Status) {
        if !self.is_indexing(id) {
            return;
        }
        match status {
            Status::Completed(indexed) if self.has_room_for(indexed.chunks) => self.chunks += indexed.chunks,
            Status::Completed(_) => status = Status::Failed(Failure::TooManyChunks),
            Status::InProgress | Status::Failed(_) | Status::Cancelled => {}
        }
        self.files.entry(id.file.clone()).and_modify(|attachment| attachment.status = status);
    }

    fn remove(&mut self, file: &StoredId) {
        if let Some(attachment) = self.files.remove(file) {
            self.chunks =
                self.chunks.saturating_sub(attachment.indexed().map_or(0, |indexed| indexed.chunks));
            self.removed.insert(attachment.id(file));
        }
    }

    /// An emptied vector store can be filled again with another embedder.
    fn forget_unused_fingerprint(&mut self) {
        if self.chunks == 0 && self.files.values().all(|attachment| attachment.status != Status::InProgress) {
            self.fingerprint = None;
        }
    }
}

pub const FILES_MAX: usize = 10_000;
/// A search of that many takes about a tenth of a second.
pub const CHUNKS_MAX: u64 = 250_000;
/// Part of the stored form.
pub const WHOLE_EACH: u64 = 256;
const INDEXED_WITHIN: Duration = Duration::from_hours(24);
const LOG_BYTES_PER_FILE: u64 = 300;

#[cfg(test)]
mod tests;
