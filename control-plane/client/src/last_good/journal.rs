//! The changes since a large snapshot was saved, so that a small change costs a small write.
//!
//! A journal is named like the snapshot after its base. A release that knows no journals therefore finds its newest
//! snapshot unreadable, and does not take the base for the newest rights: it waits for a voter rather than accept a key
//! that was revoked.
//!
//! Each record has a length and a checksum. A power loss may cut the last one, which then never counted as saved. Damage
//! can look the same, so every record is also appended to a copy, and the one with more records is read.

use super::{BadFile, COPY, Content, FILE_BYTES_MAX, known};
use disk::{Readers, write_atomically};
use prost::Message;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Write};
use std::iter;
use std::path::Path;
use types::intent::{ResourceId, Stored};

/// All records of a journal, merged.
pub(super) struct Journal {
    /// The head of the last record.
    pub(super) head: Content,
    /// `None` for a resource that was deleted.
    pub(super) changes: Changes,
}

pub(super) type Changes = BTreeMap<ResourceId, Option<Stored>>;

/// The bytes that add `record` to a journal of this length.
pub(super) fn encode(record: &Content, length: u64) -> Vec<u8> {
    let content = record.encode_to_vec();
    let magic = if length == 0 { MAGIC } else { &[] };
    [magic, &(content.len() as u64).to_le_bytes(), blake3::hash(&content).as_bytes(), &content].concat()
}

/// Returns false if the journal does not have this length: another process has written to it, or it was damaged.
pub(super) fn append(path: &Path, length: u64, bytes: &[u8]) -> io::Result<bool> {
    for path in [path, &path.with_extension(COPY)] {
        if length == 0 {
            // Half a journal could not be told from a damaged snapshot.
            write_atomically(path, bytes, Readers::Owner)?;
            continue;
        }
        if !path.metadata().is_ok_and(|file| file.len() == length) {
            return Ok(false);
        }
        let mut file = File::options().append(true).open(path)?;
        file.write_all(bytes)?;
        file.sync_data()?;
    }
    Ok(true)
}

/// Whether the file of this name, or its copy, is a journal.
pub(super) fn is_at(path: &Path) -> bool {
    open(path).or_else(|| open(&path.with_extension(COPY))).is_some()
}

impl Journal {
    pub(super) fn read(path: &Path) -> Result<Self, BadFile> {
        let both = [path, &path.with_extension(COPY)].map(records);
        let mut changes = Changes::new();
        let mut last = None;
        for mut record in both.into_iter().flatten().max_by_key(Vec::len).unwrap_or_default() {
            // Others are of a kind that only a newer release knows.
            changes.extend(record.deleted.drain(..).filter_map(|id| Some((id.parse().ok()?, None))));
            for bytes in record.resources.drain(..) {
                changes.extend(known(&bytes)?.map(|stored| (stored.resource.id(), Some(stored))));
            }
            last = Some(record);
        }
        Ok(Self { head: last.ok_or(BadFile::Damaged)?, changes })
    }
}

/// The resources of a base after these changes. Both are in the order of ids, and so is the result.
pub(super) fn applied(
    changes: Changes,
    base: impl Iterator<Item = Result<Stored, BadFile>>,
) -> impl Iterator<Item = Result<Stored, BadFile>> {
    let (mut changes, mut base) = (changes.into_iter().peekable(), base.peekable());
    iter::from_fn(move || {
        loop {
            let Some((changed, _)) = changes.peek() else { return base.next() };
            let earlier = base.next_if(|it| !it.as_ref().is_ok_and(|it| it.resource.id() >= *changed));
            if earlier.is_some() {
                return earlier;
            }
            base.next_if(|it| it.as_ref().is_ok_and(|it| it.resource.id() == *changed));
            if let Some(stored) = changes.next()?.1 {
                return Some(Ok(stored));
            }
        }
    })
}

/// The file after its magic number. `None` if it is not a journal.
fn open(path: &Path) -> Option<File> {
    let (mut file, mut magic) = (File::open(path).ok()?, [0; MAGIC.len()]);
    file.read_exact(&mut magic).ok()?;
    (magic == MAGIC).then_some(file)
}

/// All whole records. `None` if more than the last one is damaged.
fn records(path: &Path) -> Option<Vec<Content>> {
    let mut bytes = Vec::new();
    open(path)?.take(FILE_BYTES_MAX).read_to_end(&mut bytes).ok()?;
    let (mut rest, mut records) = (&bytes[..], Vec::new());
    while let Some((checksum, content, after)) = split(rest) {
        if blake3::hash(content) != *checksum {
            // After a power loss, the part of a file that never reached the disk may read as zeros.
            return (after.is_empty() || content.is_empty()).then_some(records);
        }
        records.push(Content::decode(content).ok()?);
        rest = after;
    }
    Some(records)
}

/// The checksum and the content of the first record, and what follows it. `None` if the bytes end earlier.
fn split(bytes: &[u8]) -> Option<(&[u8; blake3::OUT_LEN], &[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    let (checksum, rest) = rest.split_first_chunk()?;
    let (content, after) = rest.split_at_checked(u64::from_le_bytes(*length).try_into().ok()?)?;
    Some((checksum, content, after))
}

const MAGIC: &[u8] = b"RHUMBJOURNAL1";
