//! Keeps what requests report until the writer has copied it to a segment.
//!
//! ```text
//! begin, served, close ──▶ journal, in the page cache ──▶ segment ── synced a few times a second
//!                              │
//!                              └─ read by the next process if this one is killed
//! ```
//!
//! The file is mapped into memory, so a write only copies some bytes: no system call, no other thread, no disk. The
//! pages belong to the kernel and survive the death of this process, but not a power failure of the host. Only segments
//! do.

use crate::log::disk::{Disk, DiskFile};
use crate::log::frame::{Frame, Raw};
use crate::log::journal_entry::{Draft, JournalEntry};
use memmap2::MmapMut;
use std::io::{self, Read};
#[cfg(test)]
use std::sync::Arc;

pub(crate) struct Journal {
    pages: Pages,
    pub(crate) size: u64,
    /// Position of the next entry. Positions only grow; the offset in the file is the position modulo the file's size.
    next: u64,
    /// Segments contain everything before this position, so it may be overwritten.
    copied: u64,
    #[cfg(test)]
    tape: Arc<crate::log::disk::tape::Tape>,
}

enum Pages {
    Mapped(MmapMut),
    /// For file systems where overwriting may need more disk space: on a full disk, a write to mapped memory would kill
    /// the process, but a system call returns an error.
    Written(DiskFile),
}

impl Journal {
    /// `from` is the position up to which segments contain everything. An existing file keeps its size.
    pub(crate) fn open(disk: &Disk, size: u64, from: u64) -> io::Result<Self> {
        let file = disk.open(NAME)?;
        let mut length = file.length()? / PAGE * PAGE;
        if length < SIZE_MIN {
            // Writes zeros instead of leaving a hole, so that the disk space is allocated.
            let zeros = [0; PAGE as usize];
            while length < size {
                disk.write_at(&file, length, &zeros)?;
                length += PAGE;
            }
        }
        let pages = if file.overwrites_in_place()? {
            // SAFETY: this process holds the lock on the directory, and never truncates the file.
            Pages::Mapped(unsafe { MmapMut::map_mut(file.reader())? })
        } else {
            Pages::Written(file)
        };
        // Beyond all positions of earlier processes, so that none of their entries can be mistaken for a new one.
        let next = (from + SIZE_MAX).next_multiple_of(length);
        Ok(Self {
            pages,
            size: length,
            next,
            copied: from,
            #[cfg(test)]
            tape: disk.tape.clone(),
        })
    }

    pub(crate) fn next(&self) -> u64 {
        self.next
    }

    /// Returns false if there is no room. The first entry of a record may use only half of the journal, so that there
    /// is room for the later ones.
    pub(crate) fn write(&mut self, number: u64, draft: &mut Draft, is_first: bool) -> bool {
        let (size, length) = (self.size, draft.length());
        let offset = self.next % size;
        let mut position = self.next;
        // If the journal is empty, it begins at its first page again, so that an idle edge uses few pages.
        let is_empty = self.copied == self.next;
        if offset > 0 && (is_empty || offset + length > size) {
            position = self.next.next_multiple_of(size);
        }
        let copied = if is_empty { position } else { self.copied };
        let room = if is_first { size / 2 } else { size };
        if position + length - copied > room {
            return false;
        }
        if !self.put(position % size, draft.finish(number, position)) {
            return false;
        }
        (self.next, self.copied) = (position + length, copied);
        true
    }

    fn put(&mut self, offset: u64, bytes: &[u8]) -> bool {
        #[cfg(test)]
        self.tape.write_journal(offset, bytes);
        match &mut self.pages {
            Pages::Mapped(pages) => {
                let offset = offset as usize;
                pages[offset..offset + bytes.len()].copy_from_slice(bytes);
                true
            }
            Pages::Written(file) => file.overwrite(offset, bytes).is_ok(),
        }
    }

    /// For entries that cannot be copied to a segment before the process ends.
    pub(crate) fn sync(&self, disk: &Disk) -> io::Result<()> {
        #[cfg(test)]
        self.tape.sync(NAME)?;
        match &self.pages {
            Pages::Mapped(pages) => pages.flush()?,
            Pages::Written(file) => disk.sync(file)?,
        }
        disk.sync_directory()
    }

    /// Segments contain everything up to this position.
    pub(crate) fn copied(&mut self, position: u64) {
        self.copied = self.copied.max(position);
    }
}

/// Reads the entries of an earlier process, from this position on, that are in no segment.
pub(crate) fn entries_after(disk: &Disk, from: u64) -> io::Result<Vec<JournalEntry>> {
    let mut bytes = Vec::new();
    match disk.read(NAME) {
        Ok(file) => file.take(SIZE_MAX).read_to_end(&mut bytes)?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    let size = bytes.len() as u64 / PAGE * PAGE;
    let mut entries = Vec::new();
    if size == 0 {
        return Ok(entries);
    }
    let at = |position: u64| {
        let raw = Raw::at_start_of(&bytes[(position % size) as usize..size as usize])?;
        match raw.decode() {
            Ok(Some(Frame::Journal(entry))) if entry.position == position => {
                Some((entry, raw.length() as u64))
            }
            _ => None,
        }
    };
    let mut position = from;
    // The next entry is either here or at the start of the file.
    while let Some((entry, length)) = at(position).or_else(|| at(position.next_multiple_of(size))) {
        position = entry.position + length;
        entries.push(entry);
    }
    Ok(entries)
}

/// The size of the journal for a log of `bytes_max`.
pub(crate) fn size(bytes_max: u64) -> u64 {
    (bytes_max / 64).clamp(SIZE_MIN, SIZE_MAX) / PAGE * PAGE
}

pub(crate) const NAME: &str = "journal";
const PAGE: u64 = 4096;
const SIZE_MIN: u64 = 64 << 10;
/// Enough for two seconds at 10,000 requests per second.
const SIZE_MAX: u64 = 16 << 20;
