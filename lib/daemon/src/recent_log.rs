//! The last lines of this process's log, in memory. Operators read them from afar, wherever standard error leads.

use parking_lot::{Mutex, MutexGuard};
use std::collections::VecDeque;
use std::io;

/// Adds what is written to it to the log.
pub struct Writer;

#[derive(Default)]
struct Ring {
    bytes: VecDeque<u8>,
    /// All bytes since the start.
    written: u64,
}

static LOG: Mutex<Ring> = Mutex::new(Ring { bytes: VecDeque::new(), written: 0 });

/// The whole lines that are still there from this position on, and the position after them.
pub fn since(position: u64) -> (Vec<u8>, u64) {
    log().since(position)
}

impl io::Write for Writer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        log().add(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Ring {
    fn add(&mut self, bytes: &[u8]) {
        self.bytes.extend(bytes);
        self.written += bytes.len() as u64;
        while self.bytes.len() > BYTES_MAX {
            let line = self.bytes.iter().position(|byte| *byte == b'\n');
            self.bytes.drain(..line.map_or(self.bytes.len(), |end| end + 1));
        }
    }

    fn since(&self, position: u64) -> (Vec<u8>, u64) {
        let new = usize::try_from(self.written.saturating_sub(position)).unwrap_or(usize::MAX);
        (self.bytes.range(self.bytes.len().saturating_sub(new)..).copied().collect(), self.written)
    }
}

fn log() -> MutexGuard<'static, Ring> {
    LOG.lock()
}

/// More than a thousand lines.
const BYTES_MAX: usize = 256 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reader_goes_on_where_it_was_and_old_lines_go_whole() {
        let mut ring = Ring::default();
        ring.add(b"first\n");
        let (_, position) = ring.since(0);
        ring.add(b"second\n");
        assert_eq!(ring.since(position), (b"second\n".to_vec(), 13));
        ring.add(&[&vec![b'x'; BYTES_MAX - 9][..], b"\n"].concat());
        assert!(ring.since(0).0.starts_with(b"second\nx"));
    }
}
