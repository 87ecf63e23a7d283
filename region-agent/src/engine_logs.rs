//! The directory of the engines' logs: their ends for `rhumb logs engine`, and the removal of old ones.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use types::NodeName;

/// The newest logs, each below a line with its name. Blocks.
pub(crate) fn ends(dir: &Path) -> io::Result<Vec<u8>> {
    let logs = oldest_first(dir)?;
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

/// Each replica of the planner has a new name, and so a new log. Keeps the newest of those that have ended. Blocks.
pub(crate) fn prune(dir: &Path, live: &[NodeName]) -> io::Result<()> {
    let has_ended = |path: &PathBuf| {
        let name = path.file_stem().and_then(|stem| stem.to_str()?.strip_prefix(REPLICA_LOG));
        name.is_some_and(|name| live.iter().all(|live| live.as_str() != name))
    };
    for path in oldest_first(dir)?.into_iter().map(|(_, path)| path).filter(has_ended).rev().skip(LOGS_MAX) {
        // Only a long log has an older half.
        let _ = std::fs::remove_file(path.with_extension("log.1"));
        std::fs::remove_file(path)?;
    }
    Ok(())
}

fn oldest_first(dir: &Path) -> io::Result<Vec<(SystemTime, PathBuf)>> {
    let files = dir.read_dir()?.filter_map(|entry| {
        Some((entry.as_ref().ok()?.metadata().ok()?.modified().ok()?, entry.ok()?.path()))
    });
    let mut logs: Vec<_> = files.filter(|(_, path)| path.extension().is_some_and(|it| it == "log")).collect();
    logs.sort();
    Ok(logs)
}

pub(crate) const REPLICA_LOG: &str = "replica-";
const LOGS_MAX: usize = 16;
/// Enough for a stack trace of Python.
const BYTES_EACH: u64 = 64 << 10;
