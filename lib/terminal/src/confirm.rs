//! Asks for confirmation before a change.

use crate::failure::WrongUsage;
use crate::say;
use std::io::{IsTerminal, Write};

/// Whether to go on: because of `--yes`, or because of the response at the terminal.
pub fn confirm(question: &str, yes: bool) -> anyhow::Result<bool> {
    if yes {
        return Ok(true);
    }
    if !std::io::stdin().is_terminal() {
        let words = format!("{question} Cannot ask without a terminal; confirm with --yes");
        return Err(WrongUsage(words).into());
    }
    let mut stderr = std::io::stderr();
    let _ = write!(stderr, "{question} [y/N] ").and_then(|()| stderr.flush());
    let mut line = String::new();
    std::io::stdin().read_line(&mut line)?;
    let goes_on = matches!(line.trim().to_ascii_lowercase().as_str(), "y" | "yes");
    if !goes_on {
        say!("nothing was changed");
    }
    Ok(goes_on)
}
