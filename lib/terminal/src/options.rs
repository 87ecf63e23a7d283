//! Command-line options that many commands share.

use crate::stdout;
use clap::Args;
use serde::Serialize;

#[derive(Debug, Args)]
pub struct Output {
    /// Print JSON with stable field names
    #[arg(long)]
    pub json: bool,
}

impl Output {
    /// Prints a result as JSON, or as `text`.
    pub fn print(&self, result: &impl Serialize, text: impl FnOnce() -> String) -> anyhow::Result<()> {
        if self.json {
            stdout::print_json(result)?;
        } else {
            stdout::print(&text())?;
        }
        Ok(())
    }
}
