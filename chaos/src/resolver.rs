//! The resolver of one process, with its outages.
//!
//! `resolver.c` runs inside the process and does what a file says.

use std::io;
use std::path::PathBuf;

pub struct Resolver {
    /// Exists during an outage. Its first byte says how lookups fail, and each of them adds one.
    pub outage: PathBuf,
}

impl Resolver {
    /// Names the file to the process.
    pub const VARIABLE: &str = "RHUMB_DRILL_RESOLVER";

    /// Lookups time out if it `hangs`, and otherwise find that no name exists.
    pub fn fail(&self, hangs: bool) -> io::Result<()> {
        std::fs::write(&self.outage, if hangs { "h" } else { "n" })
    }

    pub fn restore(&self) -> io::Result<()> {
        std::fs::remove_file(&self.outage)
    }

    pub fn failed_lookups(&self) -> u64 {
        self.outage.metadata().map_or(0, |file| file.len().saturating_sub(1))
    }
}
