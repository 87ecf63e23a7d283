//! Finds out how long an audio file is, without decoding it. Its header is only a claim, so its size bounds that.

use lofty::config::ParseOptions;
use lofty::file::AudioFile;
use lofty::probe::Probe;
use memchr::memmem;
use std::io::{self, Cursor, Read, Seek, SeekFrom};

pub(super) fn seconds(file: &[u8]) -> f64 {
    let bytes = file.len() as f64;
    if let Some(seconds) = wav(file) {
        return seconds;
    }
    // A parser of many formats must not take the request down with it.
    let header = matroska(file).or_else(|| std::panic::catch_unwind(|| header(file)).ok()?);
    match header.filter(|(seconds, _)| *seconds > 0.0) {
        Some((seconds, rate_max)) => seconds.max(bytes / rate_max).min(bytes / BYTES_PER_SECOND_MIN),
        None => bytes / BYTES_PER_SECOND_USUAL,
    }
}

/// The seconds, and the most bytes that a second can have.
fn header(file: &[u8]) -> Option<(f64, f64)> {
    let options = ParseOptions::new().read_tags(false).read_cover_art(false);
    let read = Probe::new(BoundedReader::new(file)).options(options).guess_file_type().ok()?.read().ok()?;
    let it = read.properties();
    let uncompressed = it.bit_depth().zip(it.channels()).zip(it.sample_rate());
    let uncompressed = uncompressed
        .map(|((bits, channels), rate)| f64::from(bits) * f64::from(channels) * f64::from(rate) / 8.0);
    Some((it.duration().as_secs_f64(), uncompressed.unwrap_or(0.0).max(LOSSY_BYTES_PER_SECOND_MAX)))
}

/// Programs that write to a pipe cannot fill in the size of the samples, so it counts only if a chunk follows them.
fn wav(file: &[u8]) -> Option<f64> {
    let number = |bytes: &[u8]| bytes.iter().rfold(0, |number, byte| number << 8 | usize::from(*byte));
    let (mut rest, mut bits_per_second) = (file.strip_prefix(b"RIFF")?.get(4..)?.strip_prefix(b"WAVE")?, 0);
    loop {
        let (head, body) = rest.split_first_chunk::<8>()?;
        let (size, after) = (number(&head[4..]), body.get(number(&head[4..]).next_multiple_of(2)..));
        match &head[..4] {
            // Decoders go by channels, samples and bits, not by the header's own product of them.
            b"fmt " if bits_per_second == 0 => {
                bits_per_second =
                    number(body.get(2..4)?) * number(body.get(4..8)?) * number(body.get(14..16)?);
            }
            b"data" => {
                let is_chunk = |next: &[u8]| {
                    size > 0 && [b"LIST", b"id3 ", b"ID3 "].iter().any(|id| next.starts_with(*id))
                };
                let bytes = if after.is_some_and(is_chunk) { size } else { body.len() };
                return (bits_per_second > 0).then(|| 8.0 * bytes as f64 / bits_per_second as f64);
            }
            _ => {}
        }
        rest = after?;
    }
}

/// Browsers record WebM, which lofty does not read. Its element `Duration` has milliseconds.
fn matroska(file: &[u8]) -> Option<(f64, f64)> {
    let head = file[..file.len().min(MATROSKA_HEAD_BYTES)].strip_prefix(b"\x1a\x45\xdf\xa3")?;
    let milliseconds = match head.get(memmem::find(head, b"\x44\x89")? + 2..)?.split_first()? {
        (0x84, value) => f32::from_be_bytes(*value.first_chunk()?).into(),
        (0x88, value) => f64::from_be_bytes(*value.first_chunk()?),
        _ => return None,
    };
    Some((milliseconds / 1000.0, LOSSY_BYTES_PER_SECOND_MAX))
}

/// A file that fails after a number of reads and seeks, because lofty loops for ever on some broken frames.
struct BoundedReader<'a> {
    file: Cursor<&'a [u8]>,
    calls_left: usize,
}

impl<'a> BoundedReader<'a> {
    fn new(file: &'a [u8]) -> Self {
        Self { file: Cursor::new(file), calls_left: CALLS_MIN + CALLS_PER_BYTE * file.len() }
    }

    fn count_call(&mut self) -> io::Result<()> {
        self.calls_left = self.calls_left.checked_sub(1).ok_or(io::ErrorKind::InvalidData)?;
        Ok(())
    }
}

impl Read for BoundedReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.count_call()?;
        self.file.read(buffer)
    }
}

impl Seek for BoundedReader<'_> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.count_call()?;
        self.file.seek(to)
    }
}

/// The reads and seeks that any file gets.
const CALLS_MIN: usize = 4096;
/// Further calls for each byte of a file. The search for a frame reads one byte at a time.
const CALLS_PER_BYTE: usize = 2;
const MATROSKA_HEAD_BYTES: usize = 8 << 10;
/// MP3 ends at 320 kbit/s, and Opus at 510.
const LOSSY_BYTES_PER_SECOND_MAX: f64 = 64_000.0;
/// 128 kbit/s, as browsers record.
const BYTES_PER_SECOND_USUAL: f64 = 16_000.0;
/// Even silence in FLAC has more.
const BYTES_PER_SECOND_MIN: f64 = 30.0;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_on_which_the_parser_loops_is_measured_by_its_size() {
        let file = b"\xfc\x08RIFF\0\0\0\0W\0\x02\0\x10\0\xff\xf8\0\0\x01\0\x04\0\0\
                     \xff\xf8\0\0\0\x01\x04\0\0\xff\xf8\0\0\xff";
        assert_eq!(seconds(file), 39.0 / BYTES_PER_SECOND_USUAL);
    }
}
