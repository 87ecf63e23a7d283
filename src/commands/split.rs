//! `rhumb rollout split`: traffic that stays on other versions than the deployed one.

use crate::commands::{ClusterOptions, change, show};
use clap::{Args, Subcommand};
use operator::split::{self, Row, SplitChange};
use terminal::table::table;
use types::intent::Share;
use types::{ModelName, TenantName};

#[derive(Debug, Subcommand)]
pub enum Split {
    /// Give other versions a share of the traffic, for an A/B test
    ///
    /// The deployed version gets the rest, and the requests that another one fails. Nothing is rolled back.
    Set {
        #[command(flatten)]
        target: Target,
        /// Such as v2=10; none removes all shares
        #[arg(value_name = "VERSION=PERCENT", value_parser = share)]
        shares: Vec<(String, u8)>,
        /// Draw whole tenants instead of conversations
        #[arg(long)]
        by_tenant: bool,
    },
    /// Copy requests to another version, and drop its responses; nobody is billed for them
    Shadow {
        #[command(flatten)]
        target: Target,
        /// Such as v2=10; none ends it
        #[arg(value_name = "VERSION=PERCENT", value_parser = share)]
        share: Option<(String, u8)>,
    },
    /// Keep a tenant on one version, also during and after rollouts
    Pin {
        #[command(flatten)]
        target: Target,
        /// Name of the tenant
        tenant: TenantName,
        /// Name or digest of the version
        version: String,
    },
    /// Treat a pinned tenant like the others again
    Unpin {
        #[command(flatten)]
        target: Target,
        /// Name of the tenant
        tenant: TenantName,
    },
    /// Remove the shares, the shadow and the pins of a model
    Remove(Target),
    /// Show the shares, the shadow and the pins of a model
    Show(Target),
    /// List all shares, shadows and pins
    List(ClusterOptions),
}

#[derive(Debug, Args)]
pub struct Target {
    /// Name of the model
    model: ModelName,
    #[command(flatten)]
    at: ClusterOptions,
}

impl Split {
    pub async fn run(self) -> anyhow::Result<()> {
        let (Target { model, at }, wanted) = match self {
            Self::Set { target, shares, by_tenant } => {
                (target, SplitChange::Shares { percents: shares, by_tenant })
            }
            Self::Shadow { target, share } => (target, SplitChange::Shadow(share)),
            Self::Pin { target, tenant, version } => (target, SplitChange::Pin(tenant, Some(version))),
            Self::Unpin { target, tenant } => (target, SplitChange::Pin(tenant, None)),
            Self::Remove(target) => (target, SplitChange::Remove),
            Self::Show(Target { model, at }) => {
                let rows = split::list(&at.connect().await?).await?;
                let row = rows.iter().find(|row| row.split.model == model);
                let row = row.ok_or_else(|| show::not_found("rollout split", &model))?;
                return at.output.print(row, || render(std::slice::from_ref(row)));
            }
            Self::List(at) => {
                let rows = split::list(&at.connect().await?).await?;
                return at.output.print(&rows, || render(&rows));
            }
        };
        let cluster = at.connect().await?;
        let plan = wanted.plan(&cluster, &model).await?;
        let revision = change::set(&cluster, &plan, format!("split/{model}")).await?;
        change::unconfirmed(&cluster, &plan, revision).await;
        let row = split::list(&cluster).await?.into_iter().find(|row| row.split.model == model);
        at.output.print(&row, String::new)
    }
}

fn render(rows: &[Row]) -> String {
    let mut lines = Vec::new();
    for Row { split, names } in rows {
        let mut line = |version, gets| lines.push([split.model.to_string(), names[version].clone(), gets]);
        let unit = if split.by_tenant { "tenants" } else { "conversations" };
        split
            .shares
            .iter()
            .for_each(|Share { version, percent }| line(version, format!("{percent} % of {unit}")));
        split.pins.iter().for_each(|(tenant, version)| line(version, format!("tenant {tenant}")));
        split
            .shadow
            .iter()
            .for_each(|it| line(&it.version, format!("a copy of {} % of conversations", it.percent)));
    }
    table(["MODEL", "VERSION", "GETS"], lines)
}

fn share(text: &str) -> Result<(String, u8), &'static str> {
    let (version, share) = text.rsplit_once('=').ok_or("must be like v2=10")?;
    Ok((version.to_owned(), percent(share)?))
}

pub(super) fn percent(text: &str) -> Result<u8, &'static str> {
    let percent = text.trim().trim_end_matches('%').parse().ok();
    percent.filter(|percent| (1..=100).contains(percent)).ok_or("must be a whole percentage from 1 to 100")
}
