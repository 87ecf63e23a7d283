//! Tests of the drills themselves, with real voters. `RHUMB` names the program to test; the default is the one that was
//! built with these tests.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod broken;
mod interrupted;
mod liar;

use std::path::PathBuf;

fn rhumb() -> PathBuf {
    let built = || PathBuf::from(env!("CARGO_BIN_EXE_rhumb-drill")).with_file_name("rhumb");
    std::env::var_os("RHUMB").map_or_else(built, PathBuf::from).canonicalize().unwrap()
}
