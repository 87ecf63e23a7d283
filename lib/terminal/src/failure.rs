//! How a command fails: the error and its causes on standard error, and an exit status.

use crate::{say, stdout};
use serde_json::json;
use std::process::ExitCode;

/// Wrong usage that clap cannot detect. Exits with 2, as clap does.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct WrongUsage(pub String);

/// The same command may succeed later. Only for the commands that boot scripts run.
#[derive(Debug, thiserror::Error)]
#[error("{0:#}")]
pub struct TryLater(pub anyhow::Error);

/// Several problems, and what to do about them.
#[derive(Debug, thiserror::Error)]
#[error("{}", problems.join("; "))]
pub struct Problems {
    pub problems: Vec<String>,
    /// Next steps, as sentences.
    pub next: Vec<String>,
}

impl Problems {
    pub fn one(problem: impl Into<String>, next: impl Into<String>) -> anyhow::Error {
        Self { problems: vec![problem.into()], next: vec![next.into()] }.into()
    }
}

/// An error and its causes, one string each.
pub fn chain(error: &anyhow::Error) -> Vec<String> {
    error.chain().map(ToString::to_string).collect()
}

/// With `as_json`, standard output gets the error too, unless it has a result already.
pub fn report(error: &anyhow::Error, may_pass: bool, as_json: bool) -> ExitCode {
    let (problems, causes, next) = match (error.downcast_ref(), chain(error)) {
        (Some(Problems { problems, next }), _) => (problems.clone(), Vec::new(), next.clone()),
        (None, mut chain) => (chain.drain(..1).collect(), chain, Vec::new()),
    };
    for (label, lines) in [("error", &problems), ("  because", &causes), ("  next", &next)] {
        lines.iter().for_each(|line| say!("{label}: {line}"));
    }
    let code = match error.is::<WrongUsage>() {
        _ if may_pass => TRY_LATER,
        true => WRONG_USAGE,
        false => 1,
    };
    if as_json {
        print_json(&[vec![problems.join("; ")], causes].concat().join(": "), &next, code);
    }
    ExitCode::from(code)
}

pub fn print_json(message: &str, next: &[String], exit_code: u8) {
    if !stdout::is_used() {
        // Standard error has it in any case.
        let _ =
            stdout::print_json(&json!({"error": {"message": message, "next": next, "exit_code": exit_code}}));
    }
}

/// `EX_TEMPFAIL` of sysexits.h.
const TRY_LATER: u8 = 75;
/// As clap uses it.
pub const WRONG_USAGE: u8 = 2;
