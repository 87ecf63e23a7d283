//! `rhumb access audit`: who changed what.

use crate::commands::ClusterOptions;
use anyhow::Context;
use clap::Subcommand;
use disk::files;
use operator::audit;
use operator::moment;
use std::path::{Path, PathBuf};
use std::time::Duration;
use terminal::table::table;
use terminal::{duration, stdout};
use types::access::AuditEntry;

#[derive(Debug, Subcommand)]
pub enum Audit {
    /// Show the newest entries
    List {
        /// Number of entries
        #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u64).range(1..))]
        last: u64,
        /// Show all entries within this time instead, such as 24h
        #[arg(long, conflicts_with = "last", value_name = "TIME", value_parser = duration::parse_some)]
        since: Option<Duration>,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Print all entries as lines of JSON, to keep them elsewhere; the cluster keeps the newest 50,000
    Export {
        /// Only entries with a higher number, to append to an earlier export
        #[arg(long, value_name = "NUMBER", default_value_t = 0)]
        after: u64,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Check that no entry was changed or removed; only with an export does this also hold against the voters' hosts
    Verify {
        /// An earlier export, which the cluster's log must continue
        file: Option<PathBuf>,
        #[command(flatten)]
        at: ClusterOptions,
    },
}

impl Audit {
    pub async fn run(self) -> anyhow::Result<()> {
        match self {
            Self::List { last, since, at } => {
                let mut entries = read(&at, 0, if since.is_some() { 0 } else { last }).await?;
                if let Some(start) = since.map(moment::ago) {
                    entries.retain(|entry| entry.unix_ms >= start);
                }
                let row = |it: &AuditEntry| {
                    [it.number.to_string(), moment::shown(it.unix_ms), it.by.to_string(), audit::in_words(it)]
                };
                at.output.print(&entries, || table(["NUMBER", "TIME", "BY", "WHAT"], entries.iter().map(row)))
            }
            Self::Export { after, at } => {
                let entries = read(&at, after, 0).await?;
                stdout::print(
                    &entries.iter().map(|entry| proto::json::text(entry) + "\n").collect::<String>(),
                )?;
                Ok(())
            }
            Self::Verify { file, at } => {
                let kept = file.as_deref().map(read_export).transpose()?.unwrap_or_default();
                let all = audit::verify(kept, read(&at, 0, 0).await?)?;
                let text = match all.first().zip(all.last()) {
                    Some((first, last)) => format!(
                        "entries {} to {} are intact; the last hash is {}\n",
                        first.number, last.number, last.hash
                    ),
                    None => "the audit log is empty\n".to_owned(),
                };
                let verified = serde_json::json!({
                    "first": all.first().map(|it| it.number),
                    "last": all.last().map(|it| it.number),
                    "last_hash": all.last().map(|it| it.hash.to_string()),
                });
                at.output.print(&verified, || text)
            }
        }
    }
}

async fn read(at: &ClusterOptions, after: u64, last: u64) -> anyhow::Result<Vec<AuditEntry>> {
    Ok(audit::read(&at.connect().await?, after, last).await?)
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

const EXPORT_BYTES_MAX: u64 = 1 << 30;
