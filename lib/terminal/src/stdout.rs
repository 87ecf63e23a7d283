//! Data on standard output. Everything else goes to standard error.

use std::io::{self, ErrorKind, Write};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

static IS_USED: AtomicBool = AtomicBool::new(false);

/// Whether the reader of standard output is still there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reader {
    There,
    /// `rhumb … | head` closes the pipe early, which is not an error.
    Gone,
}

pub fn print(text: &str) -> io::Result<Reader> {
    IS_USED.fetch_or(!text.is_empty(), Relaxed);
    let mut stdout = io::stdout().lock();
    match stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush()) {
        Ok(()) => Ok(Reader::There),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(Reader::Gone),
        Err(error) => Err(error),
    }
}

pub(crate) fn is_used() -> bool {
    IS_USED.load(Relaxed)
}

/// Prints one value as indented JSON.
pub fn print_json(value: &impl serde::Serialize) -> io::Result<Reader> {
    let mut text = serde_json::to_string_pretty(value)?;
    text.push('\n');
    print(&text)
}
