//! `rhumb domain`: the global name.

mod render;
mod settings;

use crate::commands::ClusterOptions;
use crate::commands::change::{self, Removed};
use clap::{Args, Subcommand};
use operator::domain::{self, CheckOptions, Described, Severity, dnssec};
use operator::resources::all;
use operator::{Cluster, Error};
use serde_json::json;
use settings::Settings;
use std::net::{IpAddr, SocketAddr};
use std::process::ExitCode;
use std::time::{Duration, Instant};
use terminal::confirm::confirm;
use terminal::failure::Problems;
use terminal::say;
use types::DomainName;
use types::intent::{self, DrainScope, ResourceId};

#[derive(Debug, Subcommand)]
pub enum Domain {
    /// Set a name up, print the records for its parent zone, and check them
    Create(Setup),
    /// Change a name, or set it up; options that are not given keep their value
    ///
    /// `rhumb get domain` and `rhumb apply` also change its other records.
    #[command(alias = "setup")]
    Set(Setup),
    /// Check the delegation from this machine
    ///
    /// Exits with 1 if clients cannot rely on the name.
    Check {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        ask: Ask,
    },
    /// Show a name, its records for the parent zone, and its edges as each name server sees them
    Show(Target),
    /// List all names
    List(ClusterOptions),
    /// Set the percentage of its clients that a region or an edge keeps; the others move gradually
    Weight {
        /// REGION, or REGION/HOST for one edge
        scope: DrainScope,
        /// From 0 to 100
        #[arg(value_parser = clap::value_parser!(u8).range(..=100))]
        percent: u8,
        /// The domain [default: the only one]
        #[arg(long, value_name = "NAME")]
        domain: Option<DomainName>,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Stop answering for a name, and delete its keys
    Remove {
        /// Such as api.example.com
        name: DomainName,
        /// Do not ask
        #[arg(long, short)]
        yes: bool,
        #[command(flatten)]
        at: ClusterOptions,
    },
}

#[derive(Debug, Args)]
pub struct Setup {
    /// Such as api.example.com
    name: DomainName,
    #[command(flatten)]
    settings: Box<Settings>,
    /// Sign the zone
    #[arg(long)]
    dnssec: bool,
    /// Do not check the delegation
    #[arg(long)]
    no_check: bool,
    #[command(flatten)]
    ask: Ask,
    #[command(flatten)]
    at: ClusterOptions,
}

#[derive(Debug, Args)]
pub struct Target {
    /// The domain [default: the only one]
    pub name: Option<DomainName>,
    #[command(flatten)]
    pub at: ClusterOptions,
}

/// Which servers a check asks.
#[derive(Debug, Args)]
pub struct Ask {
    /// Resolver to ask [default: that of this machine]
    #[arg(long, value_name = "IP[:PORT]", value_parser = server)]
    resolver: Option<SocketAddr>,
    /// A name server of the parent zone [default: those that the resolver finds]
    #[arg(long, value_name = "IP[:PORT]", value_parser = server)]
    parent: Option<SocketAddr>,
}

impl Domain {
    pub async fn run(self) -> anyhow::Result<ExitCode> {
        match self {
            Self::Create(setup) => {
                change::ensure_new(&setup.at, ResourceId::Domain(setup.name.clone())).await?;
                setup.run().await?;
            }
            Self::Set(setup) => setup.run().await?,
            Self::Check { target: Target { name, at }, ask } => {
                let known = domain::read(&at.connect().await?).await?;
                let described = Described::new(&known, domain::select(&known, name.as_ref())?);
                if described.name_servers.is_empty() {
                    return Err(Problems::one(
                        "the cluster has no name server to delegate to",
                        render::ADD_SERVERS,
                    ));
                }
                let findings = described.check(&ask.options()).await.findings;
                at.output.print(&findings, || render::findings(&findings))?;
                if findings.iter().any(|finding| finding.severity == Severity::Error) {
                    return Ok(ExitCode::FAILURE);
                }
            }
            Self::Show(Target { name, at }) => {
                let cluster = at.connect().await?;
                let known = domain::read(&cluster).await?;
                let described = Described::new(&known, domain::select(&known, name.as_ref())?);
                let seen = domain::edges_seen(&cluster).await;
                at.output.print(&json!({"domain": described, "seen_by": seen}), || {
                    render::shown(&described, &seen)
                })?;
            }
            Self::List(at) => {
                let known = domain::read(&at.connect().await?).await?;
                let all = Vec::from_iter(all(&known).map(|(domain, _)| Described::new(&known, domain)));
                at.output.print(&all, || render::list(&all))?;
            }
            Self::Weight { scope, percent, domain, at } => {
                weight(&at, domain.as_ref(), scope, percent).await?;
            }
            Self::Remove { name, yes, at } => remove(&at, name, yes).await?,
        }
        Ok(ExitCode::SUCCESS)
    }
}

impl Ask {
    pub fn options(&self) -> CheckOptions {
        CheckOptions { resolver: self.resolver, parent: self.parent }
    }
}

impl Setup {
    async fn run(self) -> anyhow::Result<()> {
        let Self { name, settings, dnssec, no_check, ask, at } = self;
        let described = set_up(&at.connect().await?, name, *settings, dnssec).await?;
        let is_checked = !no_check && !described.name_servers.is_empty() && !described.is_published();
        let findings = if is_checked { described.check(&ask.options()).await.findings } else { Vec::new() };
        let text = || render::setup(&described, &findings);
        at.output.print(&json!({"domain": described, "findings": findings}), text)
    }
}

async fn set_up(
    cluster: &Cluster,
    name: DomainName,
    settings: Settings,
    signs: bool,
) -> anyhow::Result<Described> {
    let known = domain::read(cluster).await?;
    let before = domain::select(&known, Some(&name)).ok().cloned();
    let is_first = all::<intent::Domain>(&known).next().is_none();
    let wanted = settings.applied_to(before.unwrap_or_else(|| intent::Domain::named(name.clone())))?;
    let mut plan = domain::plan_put(&known, wanted.clone());
    plan.differences.extend(dnssec::plan_add(&known, &wanted, signs.into())?.differences);
    // Before the plan is shown, because a file that was given by mistake may hold a key.
    cluster.check(&plan).await?;
    change::set(cluster, &plan, ResourceId::Domain(name)).await?;
    // The leader lists the addresses of hosts only once there is a domain.
    let deadline = Instant::now() + if is_first { LISTED_WITHIN } else { Duration::ZERO };
    loop {
        let described = Described::new(&domain::read(cluster).await?, &wanted);
        if !described.edges.is_empty() || Instant::now() >= deadline {
            return Ok(described);
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

async fn weight(
    at: &ClusterOptions,
    name: Option<&DomainName>,
    scope: DrainScope,
    percent: u8,
) -> anyhow::Result<()> {
    let cluster = at.connect().await?;
    let known = domain::read(&cluster).await?;
    let Described { domain: mut wanted, edges, .. } = Described::new(&known, domain::select(&known, name)?);
    let had_one = wanted.weights.remove(&scope).is_some();
    if let DrainScope::Node(host) = &scope
        && !had_one
        && !edges.contains_key(host)
    {
        return Err(Problems::one(format!("{host} has no edge"), "`rhumb domain show` lists the edges"));
    }
    if let DrainScope::Node(host) = &scope
        && let Some((other, _)) =
            edges.iter().find(|(other, at)| *other != host && Some(*at) == edges.get(host))
    {
        say!("note: {other} has the same address, which gets the higher of their weights");
    }
    wanted.weights.extend((percent < 100).then_some((scope, percent)));
    let plan = domain::plan_put(&known, wanted.clone());
    if change::set(&cluster, &plan, ResourceId::Domain(wanted.name.clone())).await?.is_some() {
        say!("clients move within {} s", wanted.shift_seconds + wanted.ttl_seconds);
    }
    at.output.print(&wanted, String::new)
}

async fn remove(at: &ClusterOptions, name: DomainName, yes: bool) -> anyhow::Result<()> {
    let (cluster, id) = (at.connect().await?, ResourceId::Domain(name.clone()));
    let known = domain::read(&cluster).await?;
    let Ok(removed) = domain::select(&known, Some(&name)) else {
        return change::removed_before(at, &cluster, Error::NotFound(id.clone()), id).await;
    };
    let plan = domain::plan_remove(&known, &name);
    if !confirm(&format!("{plan}\nClients that use {name} will no longer find an edge. Remove it?"), yes)? {
        return Ok(());
    }
    let revision = change::write(&cluster, &plan).await?;
    say!("removed at revision {revision}");
    if !domain::is_published(removed) {
        say!(
            "note: remove its NS and DS records from the parent zone; with the old DS record, a new {name} does not resolve"
        );
    }
    if let Some(zone) = &removed.route53_zone {
        say!(
            "note: the leader tries once to delete its records and health checks from the hosted zone {zone}"
        );
    }
    at.output.print(&Removed { id, revision: Some(revision) }, String::new)
}

fn server(text: &str) -> Result<SocketAddr, &'static str> {
    let without_port = |_| text.parse().map(|ip: IpAddr| (ip, 53).into());
    text.parse().or_else(without_port).map_err(|_| "must be an IP address, with or without a port")
}

const LISTED_WITHIN: Duration = Duration::from_secs(8);
const LOOK_EVERY: Duration = Duration::from_millis(250);
