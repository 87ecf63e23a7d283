//! `rhumb model suspension`: what edges keep from engines, because engines have crashed with it.

use crate::commands::ClusterOptions;
use clap::{Args, Subcommand};
use operator::suspension::{self, Suspensions};
use terminal::say;
use terminal::table::table;
use types::crashes::SuspensionFilter;
use types::{ModelName, TenantName};

#[derive(Debug, Subcommand)]
pub enum Suspension {
    /// List the requests, adapters, tenants and versions that are suspended for crashing engines
    List(Selection),
    /// End suspensions now, at all edges; new crashes cause new ones
    Lift(Selection),
}

#[derive(Debug, Args)]
pub struct Selection {
    /// Only those of this tenant
    #[arg(long, value_name = "NAME")]
    tenant: Option<TenantName>,
    /// Only those of this model or adapter
    #[arg(long)]
    model: Option<ModelName>,
    #[command(flatten)]
    at: ClusterOptions,
}

impl Suspension {
    pub async fn run(self) -> anyhow::Result<()> {
        let (Self::List(selection) | Self::Lift(selection)) = &self;
        let cluster = selection.at.connect().await?;
        let filter = SuspensionFilter { tenant: selection.tenant.clone(), model: selection.model.clone() };
        let found = match self {
            Self::List(_) => suspension::list(&cluster, &filter).await?,
            Self::Lift(_) => suspension::lift(&cluster, &filter)
                .await
                .inspect(|it| say!("suspensions lifted: {}", it.suspensions.len()))?,
        };
        for edge in &found.silent_edges {
            say!("warning: edge {edge} does not respond, or runs an earlier release");
        }
        selection.at.output.print(&found, || render(&found))
    }
}

fn render(found: &Suspensions) -> String {
    let rows = found.suspensions.iter().map(|it| {
        [
            it.kind.to_string(),
            it.tenant.as_ref().map_or("-", TenantName::as_str).to_owned(),
            it.model.to_string(),
            it.version.map_or_else(|| "-".to_owned(), |version| version.short()),
            it.crashes.to_string(),
            format!("{} s", it.seconds_left),
        ]
    });
    table(["SUSPENDED", "TENANT", "MODEL", "VERSION", "CRASHES", "LEFT"], rows)
}
