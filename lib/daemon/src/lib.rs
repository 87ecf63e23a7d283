//! What edges, region agents and voters do alike as services of a host.
//!
//! - [`systemd`]: tells the service manager how the process is
//! - [`handover`]: passes listening sockets to the process that replaces this one
//! - [`lifeline`]: exits when the parent process is gone
//! - [`package`]: the installed package, and how to ask for another version
//! - [`recent_log`]: the last lines of the log, for `rhumb logs`
//! - [`sabotage`]: turns safeguards off, for drills
//! - [`tcp`]: keeps silent connections alive
//! - [`workers`]: threads that each serve their own connections

pub mod handover;
pub mod lifeline;
pub mod package;
pub mod recent_log;
pub mod sabotage;
pub mod systemd;
pub mod tcp;
pub mod workers;

use rustix::process::{Resource, getrlimit, setrlimit};
use std::path::Path;

/// The space that is left on the disk of a directory. `None` if that cannot be found out.
pub fn free_bytes(dir: &Path) -> Option<u64> {
    let disk = rustix::fs::statvfs(dir).ok()?;
    Some(disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// The size of that disk.
pub fn disk_bytes(dir: &Path) -> Option<u64> {
    let disk = rustix::fs::statvfs(dir).ok()?;
    Some(disk.f_blocks.saturating_mul(disk.f_frsize))
}

/// Every connection takes a file. The usual soft limit of 1,024 is meant for programs that use `select`.
pub fn raise_open_files() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    if let Err(error) = setrlimit(Resource::Nofile, limit) {
        tracing::warn!(%error, "cannot raise the limit on open files");
    }
}
