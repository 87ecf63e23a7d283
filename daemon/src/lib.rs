//! What edges, region agents and voters do alike as services of a host.
//!
//! - [`systemd`]: tells the service manager how the process is
//! - [`handover`]: passes listening sockets to the process that replaces this one
//! - [`package`]: the installed package, and how to ask for another version
//! - [`files`]: reads the files of operators
//! - [`recent_log`]: the last lines of the log, for `rhumb logs`

pub mod files;
pub mod handover;
pub mod package;
pub mod recent_log;
pub mod systemd;

use std::path::Path;

/// The space that is left on the disk of a directory. `None` if that cannot be found out.
pub fn free_bytes(dir: &Path) -> Option<u64> {
    let disk = rustix::fs::statvfs(dir).ok()?;
    Some(disk.f_bavail.saturating_mul(disk.f_frsize))
}
