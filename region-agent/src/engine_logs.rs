//! The ends of the engines' logs, for `rhumb logs engine`.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::Path;

/// The newest logs, each below a line with its name. Blocks.
pub(crate) fn ends(dir: &Path) -> io::Result<Vec<u8>> {
    let files = dir.read_dir()?.filter_map(|entry| {
        Some((entry.as_ref().ok()?.metadata().ok()?.modified().ok()?, entry.ok()?.path()))
    });
    let mut logs: Vec<_> = files.filter(|(_, path)| path.extension().is_some_and(|it| it == "log")).collect();
    logs.sort();
    let mut text = Vec::new();
    for (_, path) in &logs[logs.len().saturating_sub(LOGS_MAX)..] {
        let mut file = File::open(path)?;
        let skipped = file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(BYTES_EACH)))?;
        let mut end = Vec::new();
        file.take(BYTES_EACH).read_to_end(&mut end)?;
        let first_line = if skipped > 0 { memchr::memchr(b'\n', &end).map_or(0, |at| at + 1) } else { 0 };
        writeln!(text, "==> {} <==", path.display())?;
        text.extend(&end[first_line..]);
    }
    Ok(text)
}

const LOGS_MAX: usize = 16;
/// Enough for a stack trace of Python.
const BYTES_EACH: u64 = 64 << 10;
