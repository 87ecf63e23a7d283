//! Tests that the load and the checker catch real voters that break a promise. `RHUMB` names the binary to test; the
//! default is the one that was built with these tests.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod broken;
mod interrupted;
mod liar;

use std::path::{Path, PathBuf};
use std::process::Command;

/// The `rhumb` of this test's profile. Cargo names it only to the tests of its own package.
fn built() -> PathBuf {
    let test = std::env::current_exe().unwrap();
    let mut candidates = test.ancestors().map(|directory| directory.join("rhumb"));
    candidates.find(|path| path.is_file()).expect("rhumb is built; run `cargo build`, or set RHUMB")
}

/// It keeps its files in `home`.
fn rhumb(home: &Path) -> Command {
    let binary = std::env::var_os("RHUMB").map_or_else(built, PathBuf::from);
    let mut command = Command::new(binary.canonicalize().unwrap());
    command.current_dir(home).env("TMPDIR", home);
    command
}

/// `rhumb drill run` with one fault in one region. `fault` is the inside of an inline table.
fn drill(home: &Path, fault: &str) -> Command {
    let head =
        "title='t'\npromise='no-write-lost'\nhypothesis='h'\nfails_without='fsync'\nregions=['us-east']";
    let rest = format!("load={{history=true, rate=1}}\nobjectives={{recovery='10s'}}\nfault=[{{{fault}}}]");
    std::fs::write(home.join("drill.toml"), format!("{head}\n{rest}")).unwrap();
    let mut command = rhumb(home);
    command.args(["drill", "run"]).arg(home.join("drill.toml"));
    command
}
