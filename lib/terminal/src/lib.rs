//! How commands read their input, and print results and errors.
//!
//! - Input: [`options`] that many commands have, a [`duration`], and the response to [`confirm`]
//! - Output: data on [`stdout`], often as a [`table`]; messages with [`say!`]; a [`failure`] and its exit status
//! - The [`text`] of others, in output and in commands

pub mod confirm;
pub mod duration;
pub mod failure;
pub mod options;
pub mod say;
pub mod stdout;
pub mod table;
pub mod text;

use nix::unistd::{getpgrp, tcgetpgrp};
use std::os::fd::AsFd;

/// A background process may neither change the terminal nor write over the output of others.
pub fn is_ours(terminal: &impl AsFd) -> bool {
    // An error means that this is not the terminal of our session, so nobody shares it.
    tcgetpgrp(terminal).map_or(true, |group| group == getpgrp())
}
