//! `drain` and `undrain` of regions and nodes.

use crate::commands::ClusterOptions;
use crate::commands::change::{self, Confirmed, Removed, Reviewed};
use clap::Args;
use operator::Cluster;
use operator::drain::{self, DEFAULT_DURATION, Load, Row};
use operator::moment;
use std::time::Duration;
use terminal::{duration, say};
use types::UnixMs;
use types::intent::{Drain, DrainScope, ResourceId};

#[derive(Debug, Args)]
pub struct DrainOptions {
    /// End the drain automatically after this time, such as 2h [default: 24h]
    #[arg(long = "for", value_name = "TIME", value_parser = duration::parse_some)]
    lasts: Option<Duration>,
    /// Drain until `undrain`
    #[arg(long, conflicts_with = "lasts")]
    until_lifted: bool,
    /// Reason, for others who look at the drain
    #[arg(long, value_name = "TEXT", default_value = "")]
    reason: String,
    /// Return when no requests run there any more
    #[arg(long)]
    wait: bool,
    /// Do not ask for confirmation if a model or a tenant loses its last place
    #[arg(long)]
    yes: bool,
}

pub async fn begin(scope: DrainScope, how: DrainOptions, at: &ClusterOptions) -> anyhow::Result<()> {
    let cluster = at.connect().await?;
    let until_unix_ms = (!how.until_lifted).then(|| moment::from_now(how.lasts.unwrap_or(DEFAULT_DURATION)));
    let pod = drain::is_replica(&cluster, &scope).await?;
    let drain = Drain { scope: scope.clone(), reason: how.reason, until_unix_ms, pod };
    let plan = drain::plan_begin(drain.clone());
    let stranded = change::review(&cluster, &plan).await;
    if !change::accepts(&stranded, how.yes)? {
        return Ok(());
    }
    let revision = change::write(&cluster, &plan).await?;
    say!("drained {scope} {}, at revision {revision}", render_until(until_unix_ms));
    let unconfirmed_edges = change::unconfirmed(&cluster, &plan, Some(revision)).await;
    if how.wait {
        wait(&cluster, &scope).await?;
    }
    let change = Confirmed { change: Row::new(drain, revision), unconfirmed_edges };
    at.output.print(&Reviewed { change, stranded }, String::new)
}

pub async fn lift(scope: DrainScope, at: &ClusterOptions) -> anyhow::Result<()> {
    let cluster = at.connect().await?;
    let plan = drain::plan_lift(&cluster, &scope).await?;
    let revision = change::approved(|| cluster.commit(&plan)).await?;
    match revision {
        Some(revision) => say!("{scope} is undrained, at revision {revision}"),
        None => say!("{scope} is not drained"),
    }
    let unconfirmed_edges = change::unconfirmed(&cluster, &plan, revision).await;
    let change = Removed { id: ResourceId::Drain(scope), revision };
    at.output.print(&Confirmed { change, unconfirmed_edges }, String::new)
}

pub fn render_until(until: Option<UnixMs>) -> String {
    format!("until {}", until.map_or("undrained".to_owned(), moment::shown))
}

async fn wait(cluster: &Cluster, scope: &DrainScope) -> operator::Result<()> {
    let mut printed = None;
    let progress = |load: Option<&Load>| match load {
        None => say!("waiting: no reports from the control plane"),
        Some(load) if printed.replace(load.clone()).as_ref() == Some(load) => {}
        Some(Load { running, queued, silent }) => {
            let silent: String = silent.iter().map(|node| format!(", no reports from {node}")).collect();
            say!("waiting: {running} running, {queued} queued{silent}");
        }
    };
    let silent = drain::wait(cluster, scope, progress).await?.silent;
    silent.iter().for_each(|node| say!("no reports from {node}; requests may still run there"));
    say!("no requests are {} in {scope}", if silent.is_empty() { "running" } else { "known to run" });
    Ok(())
}
