//! The frames of one step, in files that only grow. The oldest file is deleted as a whole.
//!
//! redb is not used because it rounds each value, and its file, up to a power of two. A record here is the start of its
//! interval (8 bytes), a length (4 bytes) and a zstd frame with a checksum.

use std::fs::{self, File};
use std::io::{self, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use telemetry::frame::Packed;
use types::UnixMs;
use zstd::bulk::{Compressor, Decompressor};

#[derive(Clone)]
pub(crate) struct Segments {
    directory: PathBuf,
    step_ms: u64,
    kept: usize,
    /// In the order in which they were begun. They expire by count and not by age, so that a clock that steps forward
    /// erases nothing.
    files: Vec<Segment>,
}

/// Its file is named `NUMBER-START`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Segment {
    number: u64,
    start_ms: u64,
}

impl Segments {
    pub(crate) fn open(parent: &Path, step_seconds: u64, kept: usize) -> io::Result<Self> {
        let directory = parent.join(format!("{step_seconds}s"));
        fs::create_dir_all(&directory)?;
        let segment = |entry: io::Result<fs::DirEntry>| {
            let name = entry.ok()?.file_name();
            let (number, start) = name.to_str()?.split_once('-')?;
            Some(Segment { number: number.parse::<u32>().ok()?.into(), start_ms: start.parse().ok()? })
        };
        let mut files = Vec::from_iter(fs::read_dir(&directory)?.filter_map(segment));
        files.sort_unstable();
        let segments = Self { directory, step_ms: step_seconds * 1_000, kept, files };
        // A crash may have left half a record, which would hide all later ones.
        if let Some(newest) = segments.files.last() {
            let whole =
                records(&segments.read(*newest)).map(|(_, record)| HEAD + record.len()).sum::<usize>();
            File::options().write(true).open(segments.path(*newest))?.set_len(whole as u64)?;
        }
        Ok(segments)
    }

    pub(crate) fn step_seconds(&self) -> u64 {
        self.step_ms / 1_000
    }

    /// How far they reach back at least, if the voter has been running.
    pub(crate) fn kept_seconds(&self) -> u64 {
        (self.kept as u64 - 1) * FRAMES * self.step_seconds()
    }

    pub(crate) fn start_of(&self, at: UnixMs) -> UnixMs {
        UnixMs(at.0 - at.0 % self.step_ms)
    }

    pub(crate) fn append(&mut self, start: UnixMs, frame: &Packed) -> io::Result<()> {
        let mut compressor = Compressor::new(zstd::DEFAULT_COMPRESSION_LEVEL)?;
        compressor.include_checksum(true)?;
        let compressed = compressor.compress(&frame.to_bytes())?;
        let record =
            [&start.0.to_le_bytes()[..], &(compressed.len() as u32).to_le_bytes(), &compressed].concat();
        let segment = self.segment_for(start);
        let mut file = File::options().create(true).append(true).open(self.path(segment))?;
        let before = file.metadata()?.len();
        // Only a clock that keeps stepping back fills a segment.
        if before > SEGMENT_BYTES_MAX {
            return Err(io::Error::other("a segment is too large; check the clock"));
        }
        file.write_all(&record).inspect_err(|_| drop(file.set_len(before)))
    }

    pub(crate) fn within(&self, period: Range<UnixMs>) -> impl Iterator<Item = (UnixMs, Packed)> {
        let Range { start: UnixMs(from), end: UnixMs(until) } = period;
        let overlaps = move |it: &&Segment| {
            it.start_ms < until && from < it.start_ms.saturating_add(FRAMES * self.step_ms)
        };
        self.files.iter().filter(overlaps).flat_map(move |segment| self.frames(*segment, period.clone()))
    }

    /// The frames of the segment that was written last.
    pub(crate) fn newest(&self) -> impl Iterator<Item = (UnixMs, Packed)> {
        self.files.last().into_iter().flat_map(|segment| self.frames(*segment, UnixMs(0)..UnixMs(u64::MAX)))
    }

    fn segment_for(&mut self, at: UnixMs) -> Segment {
        let (start_ms, newest) = (at.0 - at.0 % (FRAMES * self.step_ms), self.files.last().copied());
        if let Some(newest) = newest.filter(|newest| newest.start_ms == start_ms) {
            return newest;
        }
        let segment = Segment { number: newest.map_or(0, |newest| newest.number + 1), start_ms };
        self.files.push(segment);
        while self.files.len() > self.kept {
            let oldest = self.files.remove(0);
            // The next start tries again.
            let _ = fs::remove_file(self.path(oldest));
        }
        segment
    }

    /// Damaged ones are left out.
    fn frames(&self, segment: Segment, period: Range<UnixMs>) -> impl Iterator<Item = (UnixMs, Packed)> {
        let (bytes, mut decompressor, mut plain) = (self.read(segment), Decompressor::default(), Vec::new());
        let wanted = records(&bytes).filter(|(start, _)| period.contains(start));
        let wanted = Vec::from_iter(wanted.map(|(start, record)| (start, record.to_vec())));
        plain.reserve(FRAME_BYTES_MAX);
        wanted.into_iter().filter_map(move |(start, record)| {
            decompressor.decompress_to_buffer(&record, &mut plain).ok()?;
            Some((start, Packed::from_bytes(&plain)?))
        })
    }

    fn read(&self, segment: Segment) -> Vec<u8> {
        fs::read(self.path(segment)).unwrap_or_default()
    }

    fn path(&self, Segment { number, start_ms }: Segment) -> PathBuf {
        self.directory.join(format!("{number}-{start_ms}"))
    }
}

/// They end before the first that is cut short.
fn records(mut bytes: &[u8]) -> impl Iterator<Item = (UnixMs, &[u8])> {
    std::iter::from_fn(move || {
        let (start, rest) = bytes.split_first_chunk()?;
        let (length, rest) = rest.split_first_chunk()?;
        let (record, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        bytes = rest;
        (!record.is_empty()).then_some((UnixMs(u64::from_le_bytes(*start)), record))
    })
}

const HEAD: usize = 12;
/// In a segment.
const FRAMES: u64 = 360;
/// Several times what the largest number of rows needs.
const FRAME_BYTES_MAX: usize = 4 << 20;
const SEGMENT_BYTES_MAX: u64 = 64 << 20;
