//! Commands that set up the host they run on.
//!
//! [`init`] creates a cluster, [`join`] adds the host to one, and [`leave`] removes it. [`layout`] says where files
//! are, [`install`] writes them, and [`units`] runs the roles.

pub mod init;
pub mod install;
pub mod join;
pub mod layout;
pub mod leave;
pub mod units;

use terminal::say;

/// One line of what a command has done.
fn step(what: &str, how: impl std::fmt::Display) {
    say!("  {what:10} {how}");
}
