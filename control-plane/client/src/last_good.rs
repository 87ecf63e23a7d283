//! Saves the last good snapshots on disk, so that a process can start while the control plane is unreachable.
//!
//! `good-<number>.picture` are the newest few, `golden.picture` is the last one that was in use for a long time. A file
//! `<name>.trials` beside one of them counts the processes that loaded it and have not yet run long enough with it. The
//! newest rights of tenants have a second file, `<name>.copy`, because no older ones may replace them. After a
//! large snapshot, the next file may be a [`journal`] of the changes since.
//!
//! After an upgrade a file may lack kinds or fields, and after a rollback it may have more. Both are used.

mod journal;

use crate::interest::Interest;
use crate::resources::Resources;
use crate::snapshot::Snapshot;
use crate::{prices, rights};
use bytes::Bytes;
use disk::{Readers, write_atomically, write_atomically_with};
use journal::Journal;
use prost::Message;
use prost::encoding::{WireType, decode_varint};
use proto::{BadMessage, v1};
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufReader, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use types::ClusterVersion;
use types::intent::{Incarnation, Kind, Position, ResourceId, Revision, Stored};

/// The directory of snapshots of one interest.
#[derive(Debug, Clone)]
pub(crate) struct LastGood {
    dir: PathBuf,
    cluster: String,
    kinds: Vec<Kind>,
    region: Option<String>,
    /// Whether the snapshots hold rights of tenants.
    pub(crate) has_rights: bool,
}

/// A snapshot that was loaded from disk, until the process has run long enough with it.
#[derive(Debug, Clone)]
pub(crate) struct Trial {
    trials: PathBuf,
    before: u32,
}

/// The newest whole snapshot and the end of its journal, as this process has left them.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Tail {
    base: u64,
    base_revision: Revision,
    base_bytes: u64,
    journal_bytes: u64,
}

/// Why a file cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BadFile {
    #[error("cannot read the file")]
    Read(#[from] io::Error),
    #[error("the file is not a snapshot, or has an unknown format")]
    Header,
    #[error("the file is truncated or damaged")]
    Damaged,
    #[error("the file cannot be decoded")]
    Decode(#[from] prost::DecodeError),
    #[error("the snapshot belongs to another cluster, or has other kinds of resources")]
    Foreign,
    #[error("the snapshot contains an invalid resource: {0}")]
    Resource(#[from] BadMessage),
    #[error("the process crashed {0} times after loading it")]
    Crashed(u32),
    #[error("no key has been the same since")]
    NothingLeft,
}

/// What a file contains after magic number, format and checksum. Field numbers must never change.
#[derive(Clone, PartialEq, Message)]
struct Content {
    #[prost(string, tag = "1")]
    cluster: String,
    /// Sorted, and without `newer_kinds`: releases up to cluster version 5 load a file only if this list equals theirs.
    #[prost(string, repeated, tag = "2")]
    kinds: Vec<String>,
    #[prost(string, optional, tag = "3")]
    region: Option<String>,
    #[prost(uint64, tag = "4")]
    incarnation: u64,
    #[prost(uint64, tag = "5")]
    revision: u64,
    #[prost(uint64, tag = "6")]
    shrink_revision: u64,
    /// Each is a `v1::Stored`.
    #[prost(bytes = "bytes", repeated, tag = "7")]
    resources: Vec<Bytes>,
    /// The kinds that were added to this snapshot after cluster version 1.
    #[prost(string, repeated, tag = "8")]
    newer_kinds: Vec<String>,
    /// The newest cluster version that the writer supported. It has dropped all later fields.
    #[prost(uint32, tag = "9")]
    newest_version: u32,
    /// Only in a journal: the ids of resources that no longer exist.
    #[prost(string, repeated, tag = "10")]
    deleted: Vec<String>,
    /// Only in a journal: the revision of the snapshot that it continues.
    #[prost(uint64, tag = "11")]
    base_revision: u64,
    /// In place of `newest_version` for rights. Releases before cluster version 25 then take the snapshot for incomplete,
    /// and so replace it with a voter's even at the same revision. That one has the keys as expired that they would
    /// check too little. Fields 12 and 13 had this purpose for versions 16 and 17.
    #[prost(uint32, tag = "14")]
    newest_version_of_rights: u32,
}

const _: () = assert!(
    types::intent::EdgePrecaution::BARS_KEYS_BEFORE.number() == 25,
    "give newest_version_of_rights a new tag, or an edge that is rolled back keeps the keys that it must reject"
);

/// Saves a snapshot as the newest good one, as a follower does once it is in use.
pub fn store(dir: &Path, interest: &Interest, snapshot: &Snapshot) -> io::Result<()> {
    LastGood::open(dir, interest)?.store(snapshot)
}

impl LastGood {
    pub(crate) fn open(dir: &Path, interest: &Interest) -> io::Result<Self> {
        std::fs::create_dir_all(dir)?;
        let mut kinds = interest.kinds.clone();
        kinds.sort_by_key(|kind| kind.as_str());
        let region = interest.region.as_ref().map(ToString::to_string);
        let has_rights = interest.kinds.iter().any(|kind| kind.is_right());
        Ok(Self { dir: dir.to_owned(), cluster: interest.cluster.clone(), kinds, region, has_rights })
    }

    /// All files that may contain a snapshot, in the order in which to try them.
    pub(crate) fn candidates(&self) -> io::Result<Vec<PathBuf>> {
        let mut paths: Vec<_> = self.numbers()?.into_iter().rev().map(|number| self.good(number)).collect();
        let golden = self.dir.join(GOLDEN);
        if golden.exists() {
            paths.push(golden);
        }
        Ok(paths)
    }

    /// Reads a candidate, and records on disk that this process is about to use it. `newest` is the newest file, if
    /// that is another one.
    ///
    /// A snapshot that crashes its process leaves that record behind. After a few such crashes the next older snapshot
    /// is used instead: an old snapshot is better than an endless loop of crashes. With `is_last_resort` it is used
    /// even then, because any snapshot is better than none. Of older rights, only what the newest ones allow too is
    /// used.
    pub(crate) fn attempt(
        &self,
        path: &Path,
        newest: Option<&Path>,
        is_last_resort: bool,
    ) -> Result<(Snapshot, Trial), BadFile> {
        let trials = path.with_extension(TRIALS);
        // An unreadable record counts as none, so that it cannot make a good snapshot unusable.
        let before =
            std::fs::read_to_string(&trials).ok().and_then(|text| text.trim().parse().ok()).unwrap_or(0);
        let trials_max = if self.has_rights { RIGHTS_TRIALS_MAX } else { TRIALS_MAX };
        if before >= trials_max && !is_last_resort {
            return Err(BadFile::Crashed(before));
        }
        // Recorded first, because a snapshot that is too large crashes the process while it is read.
        let trial = Trial { trials, before };
        if let Err(error) = trial.record(before.saturating_add(1)) {
            tracing::warn!(file = %trial.trials.display(), %error, "cannot record that a saved snapshot is in use");
        }
        let snapshot = match newest {
            Some(newest) if self.has_rights => self.read_unchanged(newest, path),
            Some(newest) => self.read_repriced(newest, path),
            None => self.read(path),
        };
        match snapshot {
            Ok(snapshot) => Ok((snapshot, trial)),
            Err(bad) => {
                let _ = trial.withdraw();
                Err(bad)
            }
        }
    }

    /// Reads the whole newest snapshot.
    pub(crate) fn newest(&self) -> Result<Snapshot, BadFile> {
        for path in self.candidates()? {
            match self.read(&path) {
                Err(BadFile::Foreign) => {}
                read => return read,
            }
        }
        Err(io::Error::from(io::ErrorKind::NotFound).into())
    }

    pub(crate) fn store(&self, snapshot: &Snapshot) -> io::Result<()> {
        let _lock = self.lock();
        let numbers = self.numbers()?;
        let next = numbers.last().map_or(1, |last| last.saturating_add(1));
        self.write(&self.good(next), snapshot)?;
        let surplus = (numbers.len() + 1).saturating_sub(GOOD_MAX);
        for (at, number) in numbers.into_iter().enumerate() {
            let path = self.good(number);
            let _ = std::fs::remove_file(path.with_extension(COPY));
            if at >= surplus {
                continue;
            }
            if let Err(error) = remove(&path) {
                tracing::warn!(file = %path.display(), %error, "cannot remove an old snapshot");
                continue;
            }
            let _ = std::fs::remove_file(path.with_extension(TRIALS));
        }
        Ok(())
    }

    /// Where changes of a snapshot can be appended, if it is the one in the newest file, and that is not a journal.
    pub(crate) fn tail(&self, snapshot: &Snapshot) -> Option<Tail> {
        let base = self.numbers().ok()?.pop_last().filter(|number| !journal::is_at(&self.good(*number)))?;
        let base_bytes = self.good(base).metadata().ok()?.len();
        Some(Tail { base, base_revision: snapshot.position.revision, base_bytes, journal_bytes: 0 })
    }

    /// Saves only the resources that have changed since `tail`. Returns `None` if the whole snapshot must be stored
    /// instead: it is small, the journal is long, or the files are not as they were.
    pub(crate) fn append(
        &self,
        tail: Tail,
        snapshot: &Snapshot,
        changed: &BTreeSet<ResourceId>,
    ) -> io::Result<Option<Tail>> {
        let lock = self.lock();
        let is_as_left = lock.is_some()
            && self.numbers()?.last() == Some(&(tail.base + u64::from(tail.journal_bytes > 0)))
            && self.good(tail.base).metadata().is_ok_and(|base| base.len() == tail.base_bytes);
        if tail.base_bytes <= SMALL_BYTES_MAX || !is_as_left {
            return Ok(None);
        }
        let mut record = Content { base_revision: tail.base_revision.0, ..self.head(snapshot) };
        for id in changed {
            match snapshot.get(id) {
                Some(stored) => record.resources.push(encode(stored)),
                None => record.deleted.push(id.to_string()),
            }
        }
        let bytes = journal::encode(&record, tail.journal_bytes);
        let journal_bytes = tail.journal_bytes + bytes.len() as u64;
        let is_appended = journal_bytes <= (tail.base_bytes / 2).min(JOURNAL_BYTES_MAX)
            && journal::append(&self.good(tail.base + 1), tail.journal_bytes, &bytes)?;
        Ok(is_appended.then_some(Tail { journal_bytes, ..tail }))
    }

    /// Whether the newest file is a journal, which earlier releases cannot read.
    pub(crate) fn ends_in_journal(&self) -> bool {
        self.numbers().is_ok_and(|all| all.last().is_some_and(|number| journal::is_at(&self.good(*number))))
    }

    /// Saves the newest snapshot a second time if it holds rights. Without a copy, a damaged file would leave only older
    /// rights, which may not be used.
    pub(crate) fn store_copy(&self, snapshot: &Snapshot) -> io::Result<()> {
        let mut files = self.numbers()?.into_iter().map(|number| self.good(number));
        let newest = files.rfind(|path| !journal::is_at(path)).map(|path| path.with_extension(COPY));
        match newest.filter(|copy| self.has_rights && !copy.exists()) {
            Some(copy) => self.write(&copy, snapshot),
            None => Ok(()),
        }
    }

    /// Replaces the last resort with a snapshot that was in use for a long time.
    pub(crate) fn store_golden(&self, snapshot: &Snapshot) -> io::Result<()> {
        let path = self.dir.join(GOLDEN);
        self.write(&path, snapshot)?;
        remove(&path.with_extension(TRIALS))
    }

    fn read(&self, path: &Path) -> Result<Snapshot, BadFile> {
        self.decode(path, |resources| resources.collect())
    }

    /// Reads the newest rights, without those that are not the same in an older file.
    fn read_unchanged(&self, newest: &Path, older: &Path) -> Result<Snapshot, BadFile> {
        let older = self.read(older)?;
        // The newest rights are never in memory as a whole: they may be too large for that.
        let left = self.decode(newest, |rights| rights::unchanged_since(&older.resources, rights))?;
        match left.count(Kind::Key) {
            0 => Err(BadFile::NothingLeft),
            _ => Ok(Snapshot { is_partial: true, ..left }),
        }
    }

    /// Reads an older file, with the prices of the newest one unless that is damaged.
    fn read_repriced(&self, newest: &Path, older: &Path) -> Result<Snapshot, BadFile> {
        let mut older = self.read(older)?;
        if let Ok(changed) = self.decode(newest, |all| prices::changed_since(&older.resources, all)) {
            for stored in changed.resources() {
                older.resources.insert(stored.clone());
                // No voter has had this state, so none can send changes to it.
                older.is_partial = true;
            }
        }
        Ok(older)
    }

    /// `gather` gets the resources in the order of their ids.
    fn decode(
        &self,
        path: &Path,
        gather: impl FnOnce(&mut dyn Iterator<Item = Result<Stored, BadFile>>) -> Result<Resources, BadFile>,
    ) -> Result<Snapshot, BadFile> {
        let (file, last, changes) = match intact_or_copy(path) {
            Err(_) if journal::is_at(path) => {
                let Journal { head, changes } = Journal::read(path)?;
                let base = number(path).and_then(|number| number.checked_sub(1)).ok_or(BadFile::Header)?;
                (intact_or_copy(&self.good(base))?, Some(head), changes)
            }
            file => (file?, None, journal::Changes::new()),
        };
        let (mut file, mut head) = (BufReader::new(file), Vec::new());
        let is_followed = |read: &Result<Stored, BadFile>| {
            read.as_ref().map_or(true, |stored| self.kinds.contains(&stored.resource.kind()))
        };
        let all = std::iter::from_fn(|| next_resource(&mut file, &mut head).transpose());
        let resources = gather(&mut journal::applied(changes, all).filter(is_followed))?;
        let base = Content::decode(&head[..])?;
        // The copy of a base may be newer than the base. That does no harm, because a journal repeats what it has more.
        let continues =
            |last: &Content| last.incarnation == base.incarnation && last.base_revision <= base.revision;
        if !last.as_ref().is_none_or(continues) {
            return Err(BadFile::Damaged);
        }
        let head = last.unwrap_or(base);
        let saved: BTreeSet<&str> = head.kinds.iter().chain(&head.newer_kinds).map(String::as_str).collect();
        let followed: BTreeSet<&str> = self.kinds.iter().map(|kind| kind.as_str()).collect();
        if head.cluster != self.cluster || head.region != self.region || saved.is_disjoint(&followed) {
            return Err(BadFile::Foreign);
        }
        let newest_version = head.newest_version.max(head.newest_version_of_rights);
        let is_partial = !saved.is_superset(&followed) || newest_version < ClusterVersion::NEWEST.number();
        let position =
            Position { incarnation: Incarnation(head.incarnation), revision: Revision(head.revision) };
        let shrink_revision = Revision(head.shrink_revision);
        Ok(Snapshot { position, shrink_revision, resources, is_partial })
    }

    /// All but the resources.
    fn head(&self, snapshot: &Snapshot) -> Content {
        // Older releases follow rights without any other kind, and must find their own list.
        let (listed, added): (Vec<Kind>, Vec<Kind>) =
            self.kinds.iter().partition(|kind| !self.has_rights || kind.is_right());
        let (kinds, mut newer_kinds) = crate::versions::split(&listed);
        newer_kinds.extend(added.iter().map(ToString::to_string));
        let newest = ClusterVersion::NEWEST.number();
        Content {
            cluster: self.cluster.clone(),
            kinds,
            region: self.region.clone(),
            incarnation: snapshot.position.incarnation.0,
            revision: snapshot.position.revision.0,
            shrink_revision: snapshot.shrink_revision.0,
            newer_kinds,
            newest_version: if self.has_rights { 0 } else { newest },
            newest_version_of_rights: if self.has_rights { newest } else { 0 },
            ..Content::default()
        }
    }

    fn write(&self, path: &Path, snapshot: &Snapshot) -> io::Result<()> {
        // Snapshots of edges have the API keys of servers.
        write_atomically_with(path, Readers::Owner, |file| {
            let (mut checksum, mut resources) = (blake3::Hasher::new(), snapshot.resources());
            file.seek(SeekFrom::Start(CONTENT_AT as u64))?;
            let mut part = self.head(snapshot);
            // Concatenated messages decode as one, so a large snapshot is never in memory as bytes.
            loop {
                let bytes = part.encode_to_vec();
                checksum.update(&bytes);
                file.write_all(&bytes)?;
                let next = resources.by_ref().take(WRITTEN_AT_ONCE).map(|stored| encode(stored));
                part = Content { resources: next.collect(), ..Content::default() };
                if part.resources.is_empty() {
                    break;
                }
            }
            file.rewind()?;
            file.write_all(&[MAGIC, &FORMAT.to_le_bytes(), checksum.finalize().as_bytes()].concat())
        })
    }

    /// While one process hands over to another, both write here. `None` if the file system has no locks.
    fn lock(&self) -> Option<File> {
        File::open(&self.dir).ok().filter(|dir| dir.lock().is_ok())
    }

    fn good(&self, number: u64) -> PathBuf {
        self.dir.join(format!("{GOOD}{number:020}.{EXTENSION}"))
    }

    /// The numbers of all good snapshots. If the file of one was lost, its copy may be left.
    fn numbers(&self) -> io::Result<BTreeSet<u64>> {
        let entries = std::fs::read_dir(&self.dir)?;
        entries.filter_map(|entry| entry.map(|entry| number(&entry.path())).transpose()).collect()
    }
}

impl Trial {
    /// Whether its snapshot came from the newest file.
    pub(crate) fn is_of_newest(&self, last_good: &LastGood) -> bool {
        let newest = last_good.numbers().ok().and_then(|mut all| all.pop_last());
        newest.is_some_and(|number| last_good.good(number).with_extension(TRIALS) == self.trials)
    }

    /// The consumer rejected the snapshot.
    pub(crate) fn withdraw(self) -> io::Result<()> {
        if self.before == 0 { remove(&self.trials) } else { self.record(self.before) }
    }

    /// The process has run long enough with the snapshot.
    pub(crate) fn passed(&self) -> io::Result<()> {
        remove(&self.trials)
    }

    fn record(&self, trials: u32) -> io::Result<()> {
        write_atomically(&self.trials, trials.to_string(), Readers::Owner)
    }
}

/// The number in the name of a good snapshot or of its copy.
fn number(path: &Path) -> Option<u64> {
    let (number, extension) = path.file_name()?.to_str()?.strip_prefix(GOOD)?.split_once('.')?;
    number.parse().ok().filter(|_| [EXTENSION, COPY].contains(&extension))
}

fn intact_or_copy(path: &Path) -> Result<File, BadFile> {
    intact(path).or_else(|bad| {
        let copied = intact(&path.with_extension(COPY)).map_err(|_| bad)?;
        tracing::warn!(file = %path.display(), "a saved snapshot is damaged; its copy is used");
        Ok(copied)
    })
}

/// Opens a file and checks its header and checksum. The content follows. It is read twice, so that a large snapshot is
/// never in memory as bytes.
fn intact(path: &Path) -> Result<File, BadFile> {
    let mut file = BufReader::new(File::open(path)?.take(FILE_BYTES_MAX));
    let mut start = Vec::with_capacity(CONTENT_AT);
    file.by_ref().take(CONTENT_AT as u64).read_to_end(&mut start)?;
    let rest = start.strip_prefix(MAGIC).and_then(|rest| rest.strip_prefix(&FORMAT.to_le_bytes()));
    let checksum = rest.ok_or(BadFile::Header)?;
    if blake3::Hasher::new().update_reader(&mut file)?.finalize().as_bytes() != checksum {
        return Err(BadFile::Damaged);
    }
    let mut file = file.into_inner().into_inner();
    file.seek(SeekFrom::Start(CONTENT_AT as u64))?;
    Ok(file)
}

/// The next resource in the [`Content`] of a file. The other fields are appended to `head`.
fn next_resource(file: &mut impl Read, head: &mut Vec<u8>) -> Result<Option<Stored>, BadFile> {
    let mut field = Vec::new();
    while let Some(key) = next_varint(file, &mut field)? {
        let is_resource = key == RESOURCE_KEY;
        match WireType::try_from(key & 7)? {
            WireType::Varint => drop(next_varint(file, &mut field)?),
            WireType::LengthDelimited => {
                let length = next_varint(file, &mut field)?.unwrap_or(0);
                if is_resource {
                    field.clear();
                }
                file.take(length).read_to_end(&mut field)?;
            }
            _ => return Err(BadFile::Damaged),
        }
        if !is_resource {
            head.append(&mut field);
            continue;
        }
        if let Some(stored) = known(&field)? {
            return Ok(Some(stored));
        }
        field.clear();
    }
    Ok(None)
}

fn encode(stored: &Stored) -> Bytes {
    v1::Stored::from(stored).encode_to_vec().into()
}

/// `None` if the resource is of a kind that only a newer release knows.
fn known(bytes: &[u8]) -> Result<Option<Stored>, BadFile> {
    let stored = v1::Stored::decode(bytes)?;
    let is_known = stored.resource.as_ref().is_some_and(|resource| resource.resource.is_some());
    Ok(is_known.then(|| stored.try_into()).transpose()?)
}

/// None at the end of the file. The bytes are appended to `field` too.
fn next_varint(file: &mut impl Read, field: &mut Vec<u8>) -> Result<Option<u64>, BadFile> {
    let begins = field.len();
    let mut byte = [0];
    while file.read(&mut byte)? > 0 {
        field.extend(byte);
        if byte[0] < 0x80 {
            return Ok(Some(decode_varint(&mut &field[begins..])?));
        }
    }
    Ok(None)
}

fn remove(path: &Path) -> io::Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

const GOOD: &str = "good-";
const EXTENSION: &str = "picture";
const COPY: &str = "copy";
const TRIALS: &str = "trials";
const GOLDEN: &str = "golden.picture";
const GOOD_MAX: usize = 5;
const TRIALS_MAX: u32 = 2;
/// Routes are the more likely cause of crashes, and go back after [`TRIALS_MAX`]. Only if the process crashes as often
/// with older routes, its rights are suspected.
const RIGHTS_TRIALS_MAX: u32 = 2 * TRIALS_MAX;
const MAGIC: &[u8] = b"RHUMBPIC";
const FORMAT: u32 = 1;
const CONTENT_AT: usize = MAGIC.len() + size_of::<u32>() + blake3::OUT_LEN;
/// The key of `Content::resources`.
const RESOURCE_KEY: u64 = 7 << 3 | WireType::LengthDelimited as u64;
/// Resources that are encoded at once: some tens of kilobytes.
const WRITTEN_AT_ONCE: usize = 512;
/// A snapshot of this size is written whole each time, so every release can read it.
const SMALL_BYTES_MAX: u64 = 64_000;
/// A process that starts holds a whole journal in memory.
const JOURNAL_BYTES_MAX: u64 = 16 << 20;
/// Twice the largest snapshot that a voter may send.
const FILE_BYTES_MAX: u64 = 1 << 30;

#[cfg(test)]
mod tests;
