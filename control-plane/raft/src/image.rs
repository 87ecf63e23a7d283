//! The image: a copy of the state on disk, so that a restart replays only the newest entries of the log.
//!
//! Applied batches go into one open transaction, so that a page is copied once however often it changes. It is committed
//! with the id of the last applied entry every few seconds, and before the log is purged. A crash falls back to that.

use crate::checksum::{Checksum, Sum};
use crate::commands::version_of;
use crate::damage::Damage;
use crate::tables::{Key, KeyType, Row, RowChange, Table, Tables};
use crate::voter_file;
use bytes::Bytes;
use prost::Message;
use proto::v1;
use redb::{
    Database, ReadOnlyTable, ReadTransaction, ReadableDatabase, ReadableTable, TableDefinition,
    WriteTransaction,
};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tracing::warn;
use types::ClusterVersion;

pub(crate) struct Image {
    path: PathBuf,
    /// With the head after its last batch.
    uncommitted: Option<(WriteTransaction, v1::SnapshotHead)>,
    database: Database,
    /// A transaction has begun, and is not known to be committed.
    is_incomplete: bool,
    durable_at: Instant,
    /// The version of the cluster that the voter file names.
    format: ClusterVersion,
    /// The checksum of all rows.
    sum: Sum,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum OpenError {
    #[error(transparent)]
    Damaged(Damage),
    #[error("cannot use {}", path.display())]
    Io { path: PathBuf, source: io::Error },
}

/// The snapshot's head and the state that an image holds. `None` if the image is new.
pub(crate) type ImageContents<S> = Option<(v1::SnapshotHead, S)>;

/// All tables of a state, with their names.
struct Rows<'t>(Vec<(&'static str, Open<'t>)>);

/// An open table, by the type of its keys.
enum Open<'t> {
    Text(redb::Table<'t, &'static str, &'static [u8]>),
    Bytes(redb::Table<'t, &'static [u8], &'static [u8]>),
}

impl Image {
    pub(crate) fn open<S: Tables>(path: &Path) -> Result<(Self, ImageContents<S>), OpenError> {
        let opened = std::panic::catch_unwind(|| Self::open_checked(path));
        // redb panics on some damaged files.
        opened.unwrap_or_else(|_| Err(damaged(path, "its structure is inconsistent")))
    }

    fn open_checked<S: Tables>(path: &Path) -> Result<(Self, ImageContents<S>), OpenError> {
        let is_new = !path.exists();
        let mut builder = Database::builder();
        let builder = builder.set_cache_size(CACHE_BYTES);
        let mut database = if is_new {
            Self::make(builder, path).map_err(|source| OpenError::Io { path: path.to_owned(), source })?
        } else {
            builder.create(path).map_err(|error| open_error(path, error))?
        };
        if !is_new {
            match database.check_integrity() {
                Ok(true) => {}
                // redb went back to an earlier state that is consistent. The log replays the rest.
                Ok(false) => warn!(file = %path.display(), "image repaired after a crash"),
                Err(error) => return Err(open_error(path, error)),
            }
        }
        let format = ClusterVersion::FIRST;
        let (path_buf, sum) = (path.to_owned(), Sum::default());
        let mut image = Self {
            path: path_buf,
            uncommitted: None,
            database,
            is_incomplete: false,
            durable_at: Instant::now(),
            format,
            sum,
        };
        let held: ImageContents<S> = image.read().map_err(|error| match error.kind() {
            io::ErrorKind::InvalidData => damaged(path, &error.to_string()),
            _ => OpenError::Io { path: path.to_owned(), source: error },
        })?;
        if let Some((head, _)) = &held {
            image.format = version_of(head);
        }
        Ok((image, held))
    }

    /// Creates the database under a temporary name, because redb reports a half-created file as damaged.
    fn make(builder: &redb::Builder, path: &Path) -> io::Result<Database> {
        let unfinished = path.with_extension(UNFINISHED);
        match std::fs::remove_file(&unfinished) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Ok(()) | Err(_) => {}
        }
        let database = builder.create(&unfinished).map_err(io_error)?;
        std::fs::rename(&unfinished, path)?;
        if let Some(dir) = path.parent() {
            std::fs::File::open(dir)?.sync_all()?;
        }
        Ok(database)
    }

    fn read<S: Tables>(&mut self) -> io::Result<ImageContents<S>> {
        let mut sum = Sum::default();
        let transaction = self.database.begin_read().map_err(io_error)?;
        let Some(heads) = open(&transaction, HEAD)? else { return Ok(None) };
        let Some(head) = heads.get(HEAD_KEY).map_err(io_error)? else { return Ok(None) };
        let head = v1::SnapshotHead::decode(head.value()).map_err(invalid)?;
        let mut state = S::from_head(&head);
        for table in S::TABLES {
            let mut insert = |key: &[u8], row: &[u8]| {
                let record = S::from_bytes((table.row)(Bytes::copy_from_slice(row))).map_err(invalid)?;
                let (found, kept) = (S::key(&record), Key { table: table.name, key: key.to_vec() });
                if found != kept {
                    return Err(invalid(format!("row {found} is stored as {kept}")));
                }
                state.insert(record);
                sum.add(table.name, key, row);
                Ok(())
            };
            match table.keys {
                KeyType::Text => {
                    let Some(rows) = open(&transaction, text(table))? else { continue };
                    for row in rows.iter().map_err(io_error)? {
                        let (key, row) = row.map_err(io_error)?;
                        insert(key.value().as_bytes(), row.value())?;
                    }
                }
                KeyType::Bytes => {
                    let Some(rows) = open(&transaction, bytes(table))? else { continue };
                    for row in rows.iter().map_err(io_error)? {
                        let (key, row) = row.map_err(io_error)?;
                        insert(key.value(), row.value())?;
                    }
                }
            }
        }
        self.sum = sum;
        Ok(Some((head, state)))
    }

    pub(crate) fn sum(&self) -> Sum {
        self.sum
    }

    /// Stores the changes of one applied batch, each with the index of its entry. Returns the checksum after each.
    pub(crate) fn write<S: Tables>(
        &mut self,
        changes: &[(u64, S::Changes)],
        head: &v1::SnapshotHead,
    ) -> io::Result<Vec<Checksum>> {
        let transaction = self.transaction()?;
        let (mut sum, mut checksums) = (self.sum, Vec::with_capacity(changes.len()));
        {
            let mut rows = Rows::open::<S>(&transaction)?;
            for (index, changes) in changes {
                for change in S::row_changes(changes) {
                    rows.put(Row::from_change::<S>(change), &mut sum)?;
                }
                checksums.push(Checksum { index: *index, sum });
            }
        }
        self.add(transaction, head, sum)?;
        if self.durable_at.elapsed() >= DURABLE_EVERY {
            self.sync()?;
        }
        Ok(checksums)
    }

    /// Replaces the whole content, durably. Returns the checksum.
    pub(crate) fn replace<S: Tables>(
        &mut self,
        records: impl Iterator<Item = S::Record>,
        head: &v1::SnapshotHead,
    ) -> io::Result<Sum> {
        let transaction = self.transaction()?;
        for table in S::TABLES {
            match table.keys {
                KeyType::Text => transaction.delete_table(text(table)),
                KeyType::Bytes => transaction.delete_table(bytes(table)),
            }
            .map_err(io_error)?;
        }
        let mut sum = Sum::default();
        {
            let mut rows = Rows::open::<S>(&transaction)?;
            for record in records {
                rows.put(Row::from_change::<S>(RowChange::Put(record)), &mut sum)?;
            }
        }
        self.add(transaction, head, sum)?;
        self.sync()?;
        Ok(sum)
    }

    /// Makes everything that was written so far durable.
    pub(crate) fn sync(&mut self) -> io::Result<()> {
        let transaction = match self.uncommitted.take() {
            Some((transaction, head)) => {
                let mut heads = transaction.open_table(HEAD).map_err(io_error)?;
                heads.insert(HEAD_KEY, head.encode_to_vec().as_slice()).map_err(io_error)?;
                drop(heads);
                transaction
            }
            None if self.is_incomplete => return Err(incomplete()),
            None => return Ok(()),
        };
        transaction.commit().map_err(io_error)?;
        (self.durable_at, self.is_incomplete) = (Instant::now(), false);
        Ok(())
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    fn transaction(&mut self) -> io::Result<WriteTransaction> {
        match self.uncommitted.take() {
            Some((transaction, _)) => Ok(transaction),
            None if std::mem::replace(&mut self.is_incomplete, true) => Err(incomplete()),
            None => self.database.begin_write().map_err(io_error),
        }
    }

    /// Keeps a transaction that holds a whole batch more.
    fn add(&mut self, transaction: WriteTransaction, head: &v1::SnapshotHead, sum: Sum) -> io::Result<()> {
        let version = version_of(head);
        if version > self.format {
            // First, because an older release must not open an image that it would read only in part.
            voter_file::raise_format(self.path.parent().unwrap_or(Path::new(".")), version)?;
            self.format = version;
        }
        (self.uncommitted, self.sum) = (Some((transaction, head.clone())), sum);
        Ok(())
    }
}

impl Drop for Image {
    fn drop(&mut self) {
        // If it fails, the next start replays more of the log.
        let _ = self.sync();
    }
}

/// A failure has rolled earlier batches back too, so the log must not be purged.
fn incomplete() -> io::Error {
    io::Error::other("an earlier write to the image has failed")
}

impl<'t> Rows<'t> {
    fn open<S: Tables>(transaction: &'t WriteTransaction) -> io::Result<Self> {
        let open = |table: &'static Table| {
            let opened = match table.keys {
                KeyType::Text => Open::Text(transaction.open_table(text(table)).map_err(io_error)?),
                KeyType::Bytes => Open::Bytes(transaction.open_table(bytes(table)).map_err(io_error)?),
            };
            Ok((table.name, opened))
        };
        S::TABLES.iter().map(open).collect::<io::Result<_>>().map(Self)
    }

    /// Stores or deletes a row, and updates the checksum.
    fn put(&mut self, Row { key, value }: Row, sum: &mut Sum) -> io::Result<()> {
        let table = self.0.iter_mut().find(|(name, _)| *name == key.table);
        let (name, table) = table.ok_or_else(|| io::Error::other(format!("there is no table for {key}")))?;
        let removed = |old: &[u8]| sum.remove(name, &key.key, old);
        table.set(&key.key, value.as_deref(), removed)?;
        if let Some(value) = value {
            sum.add(name, &key.key, &value);
        }
        Ok(())
    }
}

impl Open<'_> {
    /// Calls `replaced` with the value before, if there was one.
    fn set(&mut self, key: &[u8], value: Option<&[u8]>, replaced: impl FnOnce(&[u8])) -> io::Result<()> {
        let before = match (self, value) {
            (Self::Text(table), Some(value)) => {
                table.insert(std::str::from_utf8(key).map_err(invalid)?, value)
            }
            (Self::Text(table), None) => table.remove(std::str::from_utf8(key).map_err(invalid)?),
            (Self::Bytes(table), Some(value)) => table.insert(key, value),
            (Self::Bytes(table), None) => table.remove(key),
        };
        if let Some(before) = before.map_err(io_error)? {
            replaced(before.value());
        }
        Ok(())
    }
}

/// Returns `None` if the image comes from a release that did not have the table.
fn open<K: redb::Key + 'static>(
    transaction: &ReadTransaction,
    table: TableDefinition<'static, K, &'static [u8]>,
) -> io::Result<Option<ReadOnlyTable<K, &'static [u8]>>> {
    match transaction.open_table(table) {
        Ok(rows) => Ok(Some(rows)),
        Err(redb::TableError::TableDoesNotExist(_)) => Ok(None),
        Err(error) => Err(io_error(error)),
    }
}

fn text(table: &Table) -> TableDefinition<'static, &'static str, &'static [u8]> {
    TableDefinition::new(table.name)
}

fn bytes(table: &Table) -> TableDefinition<'static, &'static [u8], &'static [u8]> {
    TableDefinition::new(table.name)
}

fn open_error(path: &Path, error: redb::DatabaseError) -> OpenError {
    match error {
        redb::DatabaseError::Storage(redb::StorageError::Io(source))
            if source.kind() != io::ErrorKind::InvalidData
                && source.kind() != io::ErrorKind::UnexpectedEof =>
        {
            OpenError::Io { path: path.to_owned(), source }
        }
        error => damaged(path, &error.to_string()),
    }
}

/// redb does not report the offset of damage.
fn damaged(path: &Path, what: &str) -> OpenError {
    OpenError::Damaged(Damage { file: path.to_owned(), offset: 0, what: what.to_owned() })
}

fn io_error(error: impl Into<redb::Error>) -> io::Error {
    match error.into() {
        redb::Error::Io(error) => error,
        error @ redb::Error::Corrupted(_) => invalid(error),
        error => io::Error::other(error),
    }
}

fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

const HEAD: TableDefinition<'static, &str, &[u8]> = TableDefinition::new("head");
const HEAD_KEY: &str = "head";
const UNFINISHED: &str = "unfinished";
/// A restart replays at most this much of the log. Without new entries, nothing is written.
const DURABLE_EVERY: Duration = Duration::from_secs(5);
/// Holds written pages until they are committed. Reads are served from the state in memory.
const CACHE_BYTES: usize = 8 << 20;
