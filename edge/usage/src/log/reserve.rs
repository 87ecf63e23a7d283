//! A file with disk space that was allocated in advance. It keeps tallies while the disk is full.
//!
//! Its two halves are written in turn. Each contains all tallies, so that one of them is always valid.

use crate::log::disk::{Disk, DiskFile};
use crate::log::frame::{self, BODY_MAX, Frame};
use crate::log::read::{Piece, SegmentReader};
use crate::tally::Tally;
use std::io;

pub(crate) struct Reserve {
    file: DiskFile,
    /// The generation that is on disk.
    generation: u64,
    /// The half to write next.
    free_half: u64,
}

impl Reserve {
    /// Returns the tallies in the file too.
    pub(crate) fn open(disk: &Disk) -> io::Result<(Self, Vec<Tally>)> {
        let file = disk.open(NAME)?;
        let length = file.length()?;
        if length < 2 * HALF {
            // Writes zeros instead of leaving a hole, so that the disk space is allocated.
            let zeros = [0; 4096];
            for offset in (length / 4096..2 * HALF / 4096).map(|page| page * 4096) {
                // An incomplete page is harmless, because the file is only read once it has its full length.
                disk.write_at(&file, offset, &zeros)?;
            }
            disk.sync(&file)?;
            disk.sync_directory()?;
        }
        let mut newest = (0, 1, Vec::new());
        for half in 0..2 {
            let mut reader = SegmentReader::new(file.reader().try_clone()?, half * HALF, (half + 1) * HALF);
            if let Ok(Some(Piece::Frame { frame: Frame::Tallies { generation, rows, .. }, .. })) =
                reader.next()
                && generation > newest.0
            {
                newest = (generation, half, rows);
            }
        }
        let (generation, half, rows) = newest;
        Ok((Self { file, generation, free_half: 1 - half }, rows))
    }

    pub(crate) fn generation(&self) -> u64 {
        self.generation
    }

    /// Replaces the older half. After an error, the next call writes the same half again, completely, because the newer
    /// half is the only one that is known to be valid.
    pub(crate) fn write(&mut self, disk: &Disk, generation: u64, rows: &[Tally]) -> io::Result<()> {
        let mut bytes = Vec::new();
        frame::append_tallies(&mut bytes, generation, 0, rows);
        disk.write_at(&self.file, self.free_half * HALF, &bytes)?;
        disk.sync(&self.file)?;
        self.generation = generation;
        self.free_half = 1 - self.free_half;
        Ok(())
    }
}

const NAME: &str = "reserve";
/// One frame with all tallies.
const HALF: u64 = 132 << 10;
/// Counts towards the log's `bytes_max`.
pub(crate) const RESERVE_BYTES: u64 = 2 * HALF;

const _: () = assert!(HALF >= (BODY_MAX + frame::HEADER) as u64 && HALF.is_multiple_of(4096));
