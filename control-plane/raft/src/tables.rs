//! A group's state as tables of rows: the form in which the image and snapshots store it.

use bytes::Bytes;
use proto::v1;
use proto::v1::snapshot_record::Record as RecordBytes;
use std::fmt;

/// A state that can be written row by row, and restored from its rows.
pub trait Tables: Sized + Send + Sync + 'static {
    const TABLES: &'static [Table];

    /// One row of one table. Cheap to make from the state.
    type Record: Send;
    /// What one command changed.
    type Changes: Send;

    /// Everything that is in no table.
    fn to_head(&self) -> v1::SnapshotHead;
    /// The state with this head and empty tables.
    fn from_head(head: &v1::SnapshotHead) -> Self;
    /// Adds a row while the state is restored.
    fn insert(&mut self, record: Self::Record);
    /// All rows as they are now. The call is quick, since rows are made while the iterator advances.
    fn all_records(&self) -> Box<dyn Iterator<Item = Self::Record> + Send>;
    fn row_changes(changes: &Self::Changes) -> Vec<RowChange<Self::Record>>;
    fn key(record: &Self::Record) -> Key;
    fn to_bytes(record: &Self::Record) -> RecordBytes;
    fn from_bytes(bytes: RecordBytes) -> Result<Self::Record, String>;
}

/// A table of the image.
#[derive(Debug)]
pub struct Table {
    pub name: &'static str,
    pub keys: KeyType,
    /// Wraps the bytes of a row as the record type that snapshots use for it.
    pub row: fn(Bytes) -> RecordBytes,
}

/// The type of a table's keys in redb. It is part of the format on disk.
#[derive(Debug, Clone, Copy)]
pub enum KeyType {
    Text,
    Bytes,
}

/// The table and key of a row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Key {
    pub table: &'static str,
    pub key: Vec<u8>,
}

#[derive(Debug)]
pub enum RowChange<R> {
    Put(R),
    Delete(Key),
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.table, self.key.escape_ascii())
    }
}

/// A row as it is stored. Without a value, it is deleted.
#[derive(Debug, PartialEq, Eq)]
pub struct Row {
    pub key: Key,
    pub value: Option<Bytes>,
}

impl Row {
    pub(crate) fn from_change<S: Tables>(change: RowChange<S::Record>) -> Self {
        match change {
            RowChange::Put(record) => {
                Self { key: S::key(&record), value: Some(bytes_of(S::to_bytes(&record))) }
            }
            RowChange::Delete(key) => Self { key, value: None },
        }
    }
}

/// The bytes of a row of any table.
fn bytes_of(record: RecordBytes) -> Bytes {
    match record {
        RecordBytes::Resource(bytes)
        | RecordBytes::Session(bytes)
        | RecordBytes::UsageRow(bytes)
        | RecordBytes::UsageLog(bytes)
        | RecordBytes::UsageStock(bytes)
        | RecordBytes::Spent(bytes)
        | RecordBytes::Removal(bytes)
        | RecordBytes::Access(bytes) => bytes,
    }
}
