//! Reads the frames of a segment and skips damage between them.

#[cfg(test)]
use crate::log::disk::tape::read_at;
use crate::log::frame::{BODY_MAX, Frame, HEADER, Raw};
use std::fs::File;
use std::io;

pub(crate) struct SegmentReader {
    file: File,
    /// Where to stop reading.
    end: u64,
    /// Offset of `chunk` in the file.
    at: u64,
    chunk: Vec<u8>,
    position: usize,
    /// Damaged bytes before `position`.
    skipped: u64,
    /// How many bytes to skip after the next read error.
    passing: u64,
    has_passed_over: bool,
    read_bytes: u64,
}

#[derive(Debug, PartialEq)]
pub(crate) enum Piece {
    /// A complete frame. The next one may begin at `end`.
    Frame { frame: Frame, bytes: u64, end: u64 },
    /// Damaged bytes with valid frames after them.
    Damage { bytes: u64 },
    /// Damaged bytes at the end.
    Rest { bytes: u64 },
}

impl SegmentReader {
    pub(crate) fn new(file: File, from: u64, end: u64) -> Self {
        Self {
            file,
            end,
            at: from,
            chunk: Vec::new(),
            position: 0,
            skipped: 0,
            passing: PAGE,
            has_passed_over: false,
            read_bytes: 0,
        }
    }

    /// Skips data after a read error and counts it as damage. Begins with one page and doubles with each further error,
    /// so that a broken disk does not delay the start for long.
    pub(crate) fn pass_over(&mut self) {
        let from = self.at + self.chunk.len() as u64;
        let to = (from - from % PAGE).saturating_add(self.passing).min(self.end);
        self.passing = (self.passing * 2).min(CHUNK as u64);
        self.has_passed_over = true;
        self.chunk.resize(self.chunk.len() + (to - from) as usize, 0);
    }

    /// Bytes that were read from the file.
    pub(crate) fn read_bytes(&self) -> u64 {
        self.read_bytes
    }

    pub(crate) fn has_passed_over(&self) -> bool {
        self.has_passed_over
    }

    pub(crate) fn next(&mut self) -> io::Result<Option<Piece>> {
        loop {
            if self.chunk.len() - self.position < HEADER + BODY_MAX {
                self.fill()?;
            }
            let rest = &self.chunk[self.position..];
            if rest.is_empty() {
                let bytes = std::mem::take(&mut self.skipped);
                return Ok((bytes > 0).then_some(Piece::Rest { bytes }));
            }
            let Some(raw) = Raw::at_start_of(rest) else {
                self.position += 1;
                self.skipped += 1;
                continue;
            };
            if self.skipped > 0 {
                return Ok(Some(Piece::Damage { bytes: std::mem::take(&mut self.skipped) }));
            }
            let bytes = raw.length();
            let decoded = raw.decode();
            self.position += bytes;
            let end = self.at + self.position as u64;
            match decoded {
                Ok(Some(frame)) => return Ok(Some(Piece::Frame { frame, bytes: bytes as u64, end })),
                // From a newer release.
                Ok(None) => {}
                Err(_) => return Ok(Some(Piece::Damage { bytes: bytes as u64 })),
            }
        }
    }

    /// Reads on until `chunk` holds a whole frame, or everything up to the end.
    fn fill(&mut self) -> io::Result<()> {
        let read = self.at + self.chunk.len() as u64;
        if read >= self.end {
            return Ok(());
        }
        self.chunk.drain(..self.position);
        self.at += self.position as u64;
        self.position = 0;
        let held = self.chunk.len();
        let count = usize::try_from(self.end - read).unwrap_or(usize::MAX).min(CHUNK);
        self.chunk.resize(held + count, 0);
        let mut filled = held;
        while filled < self.chunk.len() {
            match read_at(&self.file, &mut self.chunk[filled..], self.at + filled as u64) {
                Ok(0) => {
                    // The file is shorter than expected.
                    self.end = self.at + filled as u64;
                    self.chunk.truncate(filled);
                }
                Ok(count) => {
                    filled += count;
                    self.read_bytes += count as u64;
                    self.passing = PAGE;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => {
                    self.chunk.truncate(filled);
                    return Err(error);
                }
            }
        }
        Ok(())
    }
}

#[cfg(not(test))]
fn read_at(file: &File, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
    std::os::unix::fs::FileExt::read_at(file, bytes, offset)
}

/// Read errors affect whole pages.
const PAGE: u64 = 4096;
/// Bytes per read. Several of the longest frames fit.
const CHUNK: usize = 512 << 10;
