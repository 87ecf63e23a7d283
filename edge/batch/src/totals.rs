//! What one tenant has in one store, over all kinds of items and all its subjects, and how much that may be.

use crate::names::{DATA, Kind, Marker, Size};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Add, Sub};
use types::StoredId;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Totals {
    pub bytes: u64,
    pub files: u64,
    /// Of all kinds but the next, which their tenant cannot delete.
    pub items: u64,
    /// Objects with transcripts.
    pub transcripts: u64,
}

impl Totals {
    /// One new item, which is still empty.
    pub fn one(kind: Kind) -> Self {
        let transcripts = u64::from(kind == Kind::Transcripts);
        Self { bytes: 0, files: u64::from(kind == Kind::File), items: 1 - transcripts, transcripts }
    }

    pub fn from_bytes(bytes: u64) -> Self {
        Self { bytes, ..Self::default() }
    }

    /// Sums up three lists of a tenant. Also returns the jobs that have a size and no marker: an edge of an earlier release
    /// has erased them. So `sizes` must have been listed before `markers`. `files` also has the objects of transcripts.
    pub fn from_lists(
        sizes: &[(String, u64)],
        markers: &[Marker],
        files: &[(String, u64)],
    ) -> (Self, BTreeSet<StoredId>) {
        let mut latest = BTreeMap::new();
        for (id, size) in sizes.iter().filter_map(|(name, _)| Size::parse(name)) {
            let known = latest.entry(id).or_insert(size);
            *known = size.max(*known);
        }
        let items = BTreeSet::from_iter(markers.iter().map(|marker| &marker.item.id));
        let erased = latest.extract_if(.., |id, _| !items.contains(id)).map(|(id, _)| id).collect();
        let data = files.iter().filter(|(name, _)| name.ends_with(DATA));
        let bytes = data.clone().map(|(_, bytes)| *bytes).chain(latest.values().map(|size| size.bytes));
        let transcripts = markers.iter().filter(|marker| marker.item.kind == Kind::Transcripts).count();
        let totals = Self {
            bytes: bytes.fold(0, u64::saturating_add),
            files: data.filter(|(name, _)| !name.starts_with(Kind::Transcripts.as_str())).count() as u64,
            items: items.len().saturating_sub(transcripts) as u64,
            transcripts: transcripts as u64,
        };
        (totals, erased)
    }

    /// The bound that they exceed, in words for a client that adds an item of this kind.
    pub fn exceeded(self, kind: Kind) -> Option<&'static str> {
        match kind {
            _ if self.bytes > MAX.bytes => {
                Some("10 GiB of files, batches, background responses and vector stores; delete some")
            }
            // The rest stays for an export of them, and for what their tenant stores itself.
            Kind::Transcripts if self.bytes > MAX.bytes / 5 * 2 || self.transcripts > MAX.transcripts => {
                Some("4 GiB, or 200,000 objects with transcripts")
            }
            Kind::Export if self.items > MAX.items => Some("100,000 items"),
            Kind::File | Kind::Job if self.files > MAX.files => Some("10 GiB or 10,000 files; delete some"),
            Kind::Response if self.items > MAX.items => {
                Some("100,000 background responses; delete some, or send `store: false`")
            }
            Kind::VectorStore | Kind::Indexing if self.items > MAX.items => Some(
                "100,000 vector stores, file batches and other items; delete some, or attach files in batches",
            ),
            Kind::File
            | Kind::GpuJob
            | Kind::Job
            | Kind::Response
            | Kind::VectorStore
            | Kind::Indexing
            | Kind::Transcripts
            | Kind::Export => None,
        }
    }

    /// Whether an edge that has added this much must count again. That bounds what edges add unknown to each other.
    pub fn is_much(self) -> bool {
        self.bytes > MAX.bytes / UNSEEN_PART
            || self.files > MAX.files / UNSEEN_PART
            || self.items > MAX.items / UNSEEN_PART
            || self.transcripts > MAX.transcripts / UNSEEN_PART
    }
}

impl Add for Totals {
    type Output = Self;

    fn add(self, more: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_add(more.bytes),
            files: self.files + more.files,
            items: self.items + more.items,
            transcripts: self.transcripts + more.transcripts,
        }
    }
}

impl Sub for Totals {
    type Output = Self;

    fn sub(self, part: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_sub(part.bytes),
            files: self.files.saturating_sub(part.files),
            items: self.items.saturating_sub(part.items),
            transcripts: self.transcripts.saturating_sub(part.transcripts),
        }
    }
}

/// Nothing new is accepted beyond these.
pub const MAX: Totals = Totals { bytes: 10 << 30, files: 10_000, items: 100_000, transcripts: 200_000 };
/// Batches that were accepted go on until their tenant has this much.
pub const RUNNING_BYTES_MAX: u64 = 2 * MAX.bytes;
const UNSEEN_PART: u64 = 32;
