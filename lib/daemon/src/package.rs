//! The package that this program came in.
//!
//! Roles have no rights to install anything. They leave a request in a file, for which systemd starts
//! `packaging/upgrade` as root. That takes nothing but a version from it, and leaves its outcome in another file.

use std::io;
use std::path::PathBuf;

#[derive(Debug, thiserror::Error)]
pub enum NotRequested {
    #[error("it does not run from the units of Rhumb's package, so it must be upgraded manually")]
    NoPackage,
    #[error("{0:?} is not the version of a package")]
    BadVersion(String),
    #[error("cannot write the request: {0}")]
    Write(io::Error),
}

/// The version of the package, or else of the program.
pub fn release() -> String {
    std::env::var(PACKAGE).unwrap_or_else(|_| env!("CARGO_PKG_VERSION").to_owned())
}

pub fn is_version(text: &str) -> bool {
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || ".+~-".contains(letter);
    text.len() <= VERSION_BYTES_MAX
        && text.starts_with(|first: char| first.is_ascii_digit())
        && text.chars().all(is_allowed)
}

pub fn request_upgrade(id: u64, version: &str) -> Result<(), NotRequested> {
    let path = request_file().ok_or(NotRequested::NoPackage)?;
    if !is_version(version) {
        return Err(NotRequested::BadVersion(version.chars().take(VERSION_BYTES_MAX).collect()));
    }
    disk::write_unsynced(&path, format!("{id} {version}\n")).map_err(NotRequested::Write)
}

/// The id and the outcome of the last upgrade, or 0. `None` if nothing installs packages for this process.
pub fn last_upgrade() -> Option<(u64, String)> {
    let text = std::fs::read_to_string(request_file().map(|_| OUTCOME)?).unwrap_or_default();
    let (id, outcome) = text.trim_end().split_once(' ').unwrap_or_default();
    Some((id.parse().unwrap_or(0), outcome.to_owned()))
}

fn request_file() -> Option<PathBuf> {
    let dir = std::env::var_os(PACKAGE).and(std::env::var_os("RUNTIME_DIRECTORY"))?;
    Some(PathBuf::from(dir).join("upgrade"))
}

/// The units of the Debian package set it.
const PACKAGE: &str = "RHUMB_PACKAGE";
const OUTCOME: &str = "/run/rhumb/upgraded";
const VERSION_BYTES_MAX: usize = 64;
