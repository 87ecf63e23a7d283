//! Commands that set up the host they run on.
//!
//! [`init`] and [`join`] take the host's [`options`]. They [`found`] a cluster or [`enrol`] in one, and leave a
//! [`receipt`], by which they can be run again. [`waiting`] decides whether a cluster may be founded unattended, and
//! [`leave`] removes the host. [`layout`] says where files are, [`install`] writes and [`place`]s them, and [`units`]
//! runs the roles. In Kubernetes, a [`pod`] joins and runs its role in one process.

pub mod enrol;
pub mod found;
pub mod init;
pub mod install;
pub mod join;
pub mod layout;
pub mod leave;
pub mod options;
mod place;
pub mod pod;
pub mod receipt;
pub mod units;
mod waiting;

use terminal::say;

/// One line of what a command has done.
fn step(what: &str, how: impl std::fmt::Display) {
    say!("  {what:10} {how}");
}
