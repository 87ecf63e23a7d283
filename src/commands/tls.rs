//! `rhumb domain tls`: the certificates that edges show to clients.

use crate::commands::ClusterOptions;
use crate::commands::change::{self, Confirmed, Removed};
use crate::commands::show::Columns;
use anyhow::Context;
use clap::Subcommand;
use operator::domain::tls::Row;
use operator::domain::{self, tls};
use operator::{Error, Plan, moment};
use std::path::{Path, PathBuf};
use terminal::say;
use types::DomainName;
use types::intent::ResourceId;

#[derive(Debug, Subcommand)]
pub enum Tls {
    /// Give all edges a certificate, for the clients that ask for one of its names
    ///
    /// It replaces the one of the same name, unless that is valid for more names. For ACME, see `rhumb domain set --acme`.
    Add {
        /// PEM file with the chain, the server's own certificate first
        certificate: PathBuf,
        /// PEM file with its private key [default: the same file]
        #[arg(long, value_name = "FILE")]
        key: Option<PathBuf>,
        /// Fail unless it is valid for this name, and store it under it [default: its first name]
        #[arg(long, value_name = "NAME")]
        name: Option<DomainName>,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// List the certificates, and orders that have failed
    List(ClusterOptions),
    /// Show a certificate
    Show {
        /// As `rhumb domain tls list` shows it
        name: DomainName,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Remove a certificate; one from ACME is ordered again
    Remove {
        /// As `rhumb domain tls list` shows it
        name: DomainName,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Repeat a failed order now, with a new ACME account
    Retry {
        /// The domain
        name: DomainName,
        #[command(flatten)]
        at: ClusterOptions,
    },
}

impl Tls {
    pub async fn run(self) -> anyhow::Result<()> {
        match self {
            Self::Add { certificate, key, name, at } => {
                let chain = read(&certificate)?;
                let key = key.as_deref().map_or_else(|| Ok(chain.clone()), read)?;
                let cluster = at.connect().await?;
                let (name, mut plan) = tls::plan_add(&domain::read(&cluster).await?, &chain, &key, name)?;
                plan.differences.iter_mut().for_each(|it| it.fields.retain(|it| it.field != "chain"));
                let revision = change::set(&cluster, &plan, ResourceId::Certificate(name.clone())).await?;
                let unconfirmed_edges = change::unconfirmed(&cluster, &plan, revision).await;
                let row = tls::list(&domain::read(&cluster).await?).into_iter().find(|row| row.name == name);
                at.output.print(&Confirmed { change: row, unconfirmed_edges }, String::new)
            }
            Self::List(at) => COLUMNS.list(&tls::list(&domain::read(&at.connect().await?).await?), &at),
            Self::Show { name, at } => {
                let rows = tls::list(&domain::read(&at.connect().await?).await?);
                COLUMNS.show(&name, rows.iter().find(|row| row.name == name), &at)
            }
            Self::Remove { name, at } => {
                let (cluster, id) = (at.connect().await?, ResourceId::Certificate(name));
                let plan = Plan::remove(domain::read(&cluster).await?.get(&id));
                if plan.is_empty() {
                    return change::removed_before(&at, &cluster, Error::NotFound(id.clone()), id).await;
                }
                let revision = change::set(&cluster, &plan, &id).await?;
                let unconfirmed_edges = change::unconfirmed(&cluster, &plan, revision).await;
                at.output
                    .print(&Confirmed { change: Removed { id, revision }, unconfirmed_edges }, String::new)
            }
            Self::Retry { name, at } => {
                let (cluster, id) = (at.connect().await?, ResourceId::Acme(name.clone()));
                let known = domain::read(&cluster).await?;
                domain::select(&known, Some(&name))?;
                let has_failed =
                    tls::list(&known).iter().any(|row| row.name == name && row.problem.is_some());
                let plan = Plan::remove(known.get(&id).filter(|_| has_failed));
                let revision = change::approved(|| cluster.commit(&plan)).await?;
                match revision {
                    Some(_) => say!("the leader orders again; `rhumb domain tls list` shows the result"),
                    None => say!("nothing to do: no order for {name} has failed"),
                }
                at.output.print(&Removed { id, revision }, String::new)
            }
        }
    }
}

fn read(path: &Path) -> anyhow::Result<String> {
    disk::files::read_text(path, PEM_BYTES_MAX)
        .with_context(|| format!("cannot read {}, which must be in PEM and not in DER", path.display()))
}

const COLUMNS: Columns<Row, 4> =
    Columns { noun: "domain tls", head: ["NAME", "VALID FOR", "EXPIRES", "RENEWAL"], cells };

fn cells(Row { name, names, ends_unix_ms, renewed_by, problem, next_order_unix_ms }: &Row) -> [String; 4] {
    let renewal = match (problem.as_ref().zip(*next_order_unix_ms), renewed_by) {
        (Some((problem, next)), _) => format!("failed, next on {}: {problem}", moment::shown(next)),
        (None, Some(directory)) => directory.clone(),
        (None, None) => "by hand".to_owned(),
    };
    [
        name.to_string(),
        names.join(", "),
        ends_unix_ms.map_or("not issued yet".to_owned(), moment::shown),
        renewal,
    ]
}

const PEM_BYTES_MAX: u64 = 1 << 20;
