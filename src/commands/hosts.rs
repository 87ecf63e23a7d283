//! `rhumb host`: the hosts of a cluster, and what runs on them.

use crate::commands::ClusterOptions;
use crate::commands::change::{self, approved};
use crate::commands::show::Columns;
use clap::Subcommand;
use operator::hosts::{Hosts, Row};
use operator::resources::find;
use operator::{Error, access, moment};
use std::collections::BTreeSet;
use terminal::confirm::confirm;
use terminal::say;
use types::access::Order;
use types::intent::{Frontend, ResourceId};
use types::{NodeKey, UnixMs};

#[derive(Debug, Subcommand)]
pub enum Host {
    /// List hosts with their roles, releases and certificates
    List {
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Show a host
    Show {
        /// Region and name of the host
        #[arg(value_name = "REGION/NAME")]
        name: NodeKey,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Take hosts out permanently: remove their voters and nodes, and revoke their certificates
    Remove {
        /// Region and name of each host
        #[arg(value_name = "REGION/NAME", required = true)]
        names: Vec<NodeKey>,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Let a host come back whose certificates have expired; its roles renew them within seconds
    Readmit {
        /// Region and name of the host
        #[arg(value_name = "REGION/NAME")]
        name: NodeKey,
        #[command(flatten)]
        at: ClusterOptions,
    },
}

impl Host {
    pub async fn run(self) -> anyhow::Result<()> {
        match self {
            Self::List { at } => COLUMNS.list(&list(&at).await?, &at),
            Self::Show { name, at } => {
                COLUMNS.show(&name, list(&at).await?.iter().find(|row| row.name == name), &at)
            }
            Self::Remove { names, yes, at } => remove(&names, yes, &at).await,
            Self::Readmit { name, at } => {
                let done = format!("for one hour, {name} may renew certificates that have expired");
                change::order(&at, &Order::Readmit(name), &done).await
            }
        }
    }
}

async fn list(at: &ClusterOptions) -> anyhow::Result<Vec<Row>> {
    let cluster = at.connect().await?;
    Ok(Hosts::new(&cluster.access().await?, &cluster.operator().attendance().await).0)
}

async fn remove(names: &[NodeKey], yes: bool, at: &ClusterOptions) -> anyhow::Result<()> {
    let (cluster, mut present) = (at.connect().await?, Vec::new());
    let orders = Vec::from_iter(names.iter().cloned().map(Order::RemoveHost));
    for (name, order) in names.iter().zip(&orders) {
        match access::has_member(&cluster, name).await {
            Err(gone @ Error::Unknown(_)) => change::done_before(&cluster, gone, &order.to_string()).await?,
            is_voter => present.push((name, order, is_voter?)),
        }
    }
    let listed = Vec::from_iter(present.iter().map(|(name, ..)| name.to_string())).join(", ");
    let question = format!("Take {listed} out permanently? Requests that run there are resumed elsewhere.");
    if let Ok(plan) = operator::node::removed_with(&cluster, names).await {
        change::review(&cluster, &plan).await;
    }
    if !present.is_empty() && !confirm(&question, yes)? {
        return Ok(());
    }
    let known = operator::domain::read(&cluster).await.unwrap_or_default();
    for (name, order, is_voter) in present {
        approved(|| cluster.order(order)).await?;
        if find::<Frontend>(&known, &ResourceId::Frontend(name.clone())).is_some_and(|it| !it.dns.is_empty())
        {
            say!(
                "note: {name} was a name server; `rhumb domain check` names the records to remove from the parent zone"
            );
        }
        if is_voter {
            say!(
                "note: {name} had the CA's key; unless you wipe its disk, run `rhumb cluster ca rotate-authority`"
            );
        }
    }
    let line = |name| format!("{name} is removed; `rhumb host leave --local` deletes its files there\n");
    let text = || names.iter().map(line).collect();
    match &orders[..] {
        [only] => at.output.print(only, text),
        _ => at.output.print(&orders, text),
    }
}

pub const COLUMNS: Columns<Row, 6> = Columns {
    noun: "host",
    head: ["HOST", "ADDRESS", "ROLES", "RELEASE", "CERTIFICATES EXPIRE", "FOR CLIENTS"],
    cells,
};

fn cells(host: &Row) -> [String; 6] {
    let first = |ends: Option<UnixMs>| ends.map_or("-".to_owned(), moment::shown);
    let running = host
        .processes
        .iter()
        .map(|it| format!("{}{}", it.role, if it.waits_for.is_some() { " (not ready)" } else { "" }));
    let roles: Vec<String> =
        running.chain(host.missing.iter().map(|role| format!("{role} (missing)"))).collect();
    let releases: BTreeSet<&str> = host.processes.iter().map(|it| it.release.as_str()).collect();
    [
        host.name.to_string(),
        host.public_address
            .map_or_else(|| host.address.clone(), |public| format!("{}, {public}", host.address)),
        roles.join(", "),
        if releases.is_empty() { "-".to_owned() } else { Vec::from_iter(releases).join(", ") },
        first(host.processes.iter().map(|it| it.certificate_end_unix_ms).min()),
        first(host.processes.iter().filter_map(|it| it.public_certificate_end_unix_ms).min()),
    ]
}
