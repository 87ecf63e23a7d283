//! `rhumb host`: the hosts of a cluster, and what runs on them.

use crate::commands::ClusterOptions;
use crate::commands::change::{self, approved};
use crate::commands::confirm::confirm;
use crate::host::units;
use crate::moment;
use crate::say::say;
use crate::table::table;
use clap::Subcommand;
use client::operator::processes::{Process, ProcessStatus};
use identity::Role;
use operator::{Cluster, access};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use types::access::{Order, Record};
use types::{NodeKey, UnixMs};

#[derive(Debug, Subcommand)]
pub enum Host {
    /// List hosts with their roles, releases and certificates
    List {
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Take a host out permanently: remove its voter and its nodes, and revoke its certificates
    Remove {
        /// Region and name of the host
        #[arg(value_name = "REGION/NAME")]
        name: NodeKey,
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

/// The hosts that have joined, and those of all processes that run.
#[derive(Debug, Default, Serialize)]
pub struct Hosts(pub Vec<Row>);

#[derive(Debug, Serialize)]
pub struct Row {
    pub name: NodeKey,
    pub address: String,
    /// Its roles that do not run, or reach no voter.
    pub missing: BTreeSet<Role>,
    pub processes: Vec<Running>,
}

#[derive(Debug, Serialize)]
pub struct Running {
    pub role: Role,
    /// As its voter sees it.
    pub address: String,
    pub release: String,
    /// Null if it is ready, or an agent with nothing to run.
    pub waits_for: Option<String>,
    pub clock_ahead_ms: i64,
    pub free_bytes: Option<u64>,
    pub certificate_end_unix_ms: UnixMs,
    pub authority_end_unix_ms: UnixMs,
    /// Of the certificate that clients see; null for all but edges with HTTPS.
    pub public_certificate_end_unix_ms: Option<UnixMs>,
    pub public_port: Option<u32>,
}

impl Host {
    #[tokio::main(flavor = "current_thread")]
    pub async fn run(self) -> anyhow::Result<()> {
        match self {
            Self::List { at } => {
                let cluster = at.connect().await?;
                let hosts = Hosts::of(&cluster.access().await?, &cluster.operator().processes().await);
                at.output.print(&hosts, || hosts.table())
            }
            Self::Remove { name, yes, at } => remove(&name, yes, &at).await,
            Self::Readmit { name, at } => {
                change::order(
                    &at,
                    &Order::Readmit(name.clone()),
                    &format!("for one hour, {name} may renew certificates that have expired"),
                )
                .await
            }
        }
    }
}

async fn remove(name: &NodeKey, yes: bool, at: &ClusterOptions) -> anyhow::Result<()> {
    let cluster = at.connect().await?;
    let is_voter = access::has_member(&cluster, name).await?;
    if !confirm(&format!("Take {name} out permanently? Requests that run there are resumed elsewhere."), yes)?
    {
        return Ok(());
    }
    let order = Order::RemoveHost(name.clone());
    approved(|| cluster.order(&order)).await?;
    if is_voter {
        say!(
            "note: {name} had the CA's key; unless you wipe its disk, run `rhumb certificate rotate-authority`"
        );
    }
    at.output.print(&order, || format!("{name} is removed; `rhumb leave --local` deletes its files there\n"))
}

impl Hosts {
    /// As much as can be learnt, also without a leader and from older releases.
    pub async fn ask(cluster: &Cluster) -> Self {
        let records = tokio::time::timeout(RECORDS_MAX, cluster.access());
        let (records, processes) = tokio::join!(records, cluster.operator().processes());
        Self::of(&records.ok().and_then(Result::ok).unwrap_or_default(), &processes)
    }

    pub fn of(records: &[Record], processes: &[Process]) -> Self {
        let mut rows: BTreeMap<&NodeKey, Row> = BTreeMap::new();
        let row = |name: &NodeKey, address: &str, missing| Row {
            name: name.clone(),
            address: address.to_owned(),
            missing,
            processes: Vec::new(),
        };
        for record in records {
            if let Record::Host(host) = record {
                rows.insert(&host.name, row(&host.name, &host.address, host.roles.clone()));
            }
        }
        for Process { role, host, status, .. } in processes {
            let row = rows.entry(host).or_insert_with(|| row(host, &status.address, BTreeSet::new()));
            row.missing.remove(role);
            row.processes.push(Running::of(*role, status));
        }
        Self(rows.into_values().collect())
    }

    pub fn processes(&self) -> impl Iterator<Item = (&Row, &Running)> {
        self.0.iter().flat_map(|host| host.processes.iter().map(move |process| (host, process)))
    }

    pub fn table(&self) -> String {
        let first = |ends: Option<UnixMs>| ends.map_or("-".to_owned(), moment::shown);
        let row = |host: &Row| {
            let running = host
                .processes
                .iter()
                .map(|it| format!("{}{}", it.role, if it.waits_for.is_some() { " (not ready)" } else { "" }));
            let roles: Vec<String> =
                running.chain(host.missing.iter().map(|role| format!("{role} (missing)"))).collect();
            let releases: BTreeSet<&str> = host.processes.iter().map(|it| it.release.as_str()).collect();
            [
                host.name.to_string(),
                host.address.clone(),
                roles.join(", "),
                if releases.is_empty() { "-".to_owned() } else { Vec::from_iter(releases).join(", ") },
                first(host.processes.iter().map(|it| it.certificate_end_unix_ms).min()),
                first(host.processes.iter().filter_map(|it| it.public_certificate_end_unix_ms).min()),
            ]
        };
        let head = ["HOST", "ADDRESS", "ROLES", "RELEASE", "CERTIFICATES END", "FOR CLIENTS"];
        table(head.map(str::to_owned), self.0.iter().map(row))
    }

    pub fn authority_ends(&self) -> Option<UnixMs> {
        self.processes().map(|(_, process)| process.authority_end_unix_ms).min()
    }
}

impl Running {
    pub fn of(role: Role, status: &ProcessStatus) -> Self {
        Self {
            role,
            address: status.address.clone(),
            release: status.release.clone(),
            waits_for: Some(status.waits_for.clone()).filter(|why| !why.is_empty() && !units::is_idle(why)),
            clock_ahead_ms: status.clock_ahead_ms,
            free_bytes: status.free_bytes,
            certificate_end_unix_ms: UnixMs(status.certificate_end_unix_ms),
            authority_end_unix_ms: UnixMs(status.authority_end_unix_ms),
            public_certificate_end_unix_ms: status.public_certificate_end_unix_ms.map(UnixMs),
            public_port: status.public_port,
        }
    }
}

const RECORDS_MAX: Duration = Duration::from_secs(3);
