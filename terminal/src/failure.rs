//! How a command fails: the error and its causes on standard error, and an exit status.

use crate::say;
use std::process::ExitCode;

/// Wrong usage that clap cannot detect. Exits with 2, as clap does.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct WrongUsage(pub String);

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

pub fn report(error: &anyhow::Error) -> ExitCode {
    if let Some(Problems { problems, next }) = error.downcast_ref() {
        for problem in problems {
            say!("error: {problem}");
        }
        for step in next {
            say!("  next: {step}");
        }
        return ExitCode::FAILURE;
    }
    let mut chain = chain(error).into_iter();
    say!("error: {}", chain.next().unwrap_or_default());
    for cause in chain {
        say!("  because: {cause}");
    }
    match error.downcast_ref::<WrongUsage>() {
        Some(_) => ExitCode::from(WRONG_USAGE),
        None => ExitCode::FAILURE,
    }
}

/// As clap uses it.
const WRONG_USAGE: u8 = 2;
