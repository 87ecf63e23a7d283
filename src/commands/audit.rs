//! `rhumb audit`: who changed what.

use crate::commands::ClusterOptions;
use crate::commands::cluster::Cluster;
use crate::commands::context::ContextOptions;
use crate::table::table;
use crate::{files, moment, stdout};
use anyhow::{Context, bail};
use clap::Subcommand;
use std::path::{Path, PathBuf};
use types::access::AuditEntry;

#[derive(Debug, Subcommand)]
pub enum Audit {
    /// Show the newest entries
    List {
        /// Number of entries
        #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u64).range(1..))]
        last: u64,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Print all entries as lines of JSON, to keep them elsewhere; the cluster keeps the newest 50,000
    Export {
        /// Only entries with a higher number, to append to an earlier export
        #[arg(long, value_name = "NUMBER", default_value_t = 0)]
        after: u64,
        #[command(flatten)]
        at: ContextOptions,
    },
    /// Check that no entry was changed or removed; only with an export does this also hold against the voters' hosts
    Verify {
        /// An earlier export, which the cluster's log must continue
        file: Option<PathBuf>,
        #[command(flatten)]
        at: ContextOptions,
    },
}

impl Audit {
    pub fn run(self) -> anyhow::Result<()> {
        match self {
            Self::List { last, at } => {
                let entries = read(&at.context, 0, last)?;
                let row = |it: &AuditEntry| {
                    [it.number.to_string(), moment::shown(it.unix_ms), it.by.to_string(), it.what.clone()]
                };
                at.output.print(&entries, || {
                    table(["NUMBER", "TIME", "BY", "WHAT"].map(str::to_owned), entries.iter().map(row))
                })
            }
            Self::Export { after, at } => {
                stdout::print(
                    &read(&at, after, 0)?
                        .iter()
                        .map(|entry| proto::json::text(entry) + "\n")
                        .collect::<String>(),
                )?;
                Ok(())
            }
            Self::Verify { file, at } => {
                let kept = file.as_deref().map(read_export).transpose()?.unwrap_or_default();
                let all = joined(kept, read(&at, 0, 0)?)?;
                let text = match all.first().zip(all.last()) {
                    Some((first, last)) => format!(
                        "entries {} to {} are intact; the last hash is {}\n",
                        first.number, last.number, last.hash
                    ),
                    None => "the audit log is empty\n".to_owned(),
                };
                Ok(stdout::print(&text).map(drop)?)
            }
        }
    }
}

fn read(at: &ContextOptions, after: u64, last: u64) -> anyhow::Result<Vec<AuditEntry>> {
    let cluster = Cluster::of_context(&at.file()?)?;
    cluster.ask(async || cluster.operator.audit(after, last).await)
}

fn read_export(path: &Path) -> anyhow::Result<Vec<AuditEntry>> {
    let text = files::read_text(path, EXPORT_BYTES_MAX)
        .with_context(|| format!("cannot read {}", path.display()))?;
    let lines = text.lines().zip(1_u64..).filter(|(line, _)| !line.trim().is_empty());
    lines
        .map(|(line, number)| {
            serde_json::from_str(line)
                .with_context(|| format!("{}: line {number} is not an entry", path.display()))
        })
        .collect()
}

/// One chain from an export and the cluster's log.
fn joined(mut kept: Vec<AuditEntry>, current: Vec<AuditEntry>) -> anyhow::Result<Vec<AuditEntry>> {
    AuditEntry::verify(&kept).context("the export is not intact")?;
    AuditEntry::verify(&current).context("the cluster's audit log is not intact")?;
    let Some(last) = kept.last().cloned() else { return Ok(current) };
    let newest = current.last().map_or(0, |entry| entry.number);
    if newest < last.number {
        bail!(
            "the export ends with entry {}, but the cluster's log with {newest}: entries were removed, or it was restored",
            last.number
        );
    }
    if current.iter().any(|entry| entry.number == last.number && *entry != last) {
        bail!(
            "entry {} differs between the export and the cluster: its log was rewritten, or it was restored",
            last.number
        );
    }
    kept.extend(current.into_iter().filter(|entry| entry.number > last.number));
    AuditEntry::verify(&kept).context("the cluster's audit log does not continue the export")?;
    Ok(kept)
}

const EXPORT_BYTES_MAX: u64 = 1 << 30;

#[cfg(test)]
mod tests {
    use super::*;
    use types::UnixMs;

    fn log(whats: &str) -> Vec<AuditEntry> {
        whats.chars().fold(Vec::new(), |mut log, what| {
            log.push(AuditEntry::after(log.last(), UnixMs(1), "operator/ada".parse().unwrap(), what.into()));
            log
        })
    }

    #[test]
    fn log_that_was_rewritten_as_a_whole_is_found_by_an_export() {
        let problem = |current: &[AuditEntry]| {
            joined(log("abc"), current.to_vec()).err().map(|error| format!("{error:#}"))
        };
        assert_eq!(
            [problem(&log("abc")), problem(&log("abcde")[1..]), problem(&log("abcde")[3..])],
            [None, None, None]
        );
        assert!(problem(&log("aXcd")).unwrap().contains("was rewritten"));
        assert!(problem(&log("aXcd")[3..]).unwrap().contains("was replaced"));
        assert!(problem(&log("ab")).unwrap().contains("were removed"));
        assert!(problem(&log("abcde")[4..]).unwrap().contains("entry 5 follows entry 3"));
    }
}
