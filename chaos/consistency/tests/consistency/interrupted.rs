//! A drill that is killed leaves nothing behind.

use crate::drill;
use kit::blocking::{eventually, eventually_within};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

/// The processes whose command line contains this directory, with their states.
fn processes(directory: &Path) -> Vec<(u32, char)> {
    let directory = directory.to_str().unwrap();
    let process = |entry: std::io::Result<std::fs::DirEntry>| {
        let path = entry.ok()?.path();
        let id: u32 = path.file_name()?.to_str()?.parse().ok()?;
        let is_ours = std::fs::read_to_string(path.join("cmdline")).ok()?.contains(directory);
        let state = std::fs::read_to_string(path.join("stat")).ok()?.rsplit(") ").next()?.chars().next()?;
        is_ours.then_some((id, state))
    };
    std::fs::read_dir("/proc").unwrap().filter_map(process).collect()
}

#[test]
fn killed_drill_ends_its_voters_even_if_they_are_paused() {
    let directory = tempfile::tempdir().unwrap();
    let mut drill =
        drill(directory.path(), "kind='pause', targets=['control-plane/leader'], at='1s', for='5m'");
    let mut drill = drill.stderr(Stdio::null()).spawn().unwrap();
    eventually_within("a voter is paused", Duration::from_secs(60), || {
        assert!(drill.try_wait().unwrap().is_none(), "the drill has ended");
        processes(directory.path()).iter().any(|(_, state)| *state == 'T')
    });
    drill.kill().unwrap();
    drill.wait().unwrap();
    eventually("all voters are gone", || processes(directory.path()).is_empty());
}
