//! `rhumb cache`: the responses that edges keep for repeated requests.

use crate::commands::ClusterOptions;
use crate::commands::change::{self, Confirmed};
use clap::Subcommand;
use operator::tenant::{self, TenantChange};
use terminal::say;
use types::TenantName;

#[derive(Debug, Subcommand)]
pub enum Cache {
    /// Make all edges forget the cached responses of a tenant
    ///
    /// Run it after a server has got other weights under the same version. `rhumb tenant set --cache` turns the cache on.
    Clear {
        /// Name of the tenant
        #[arg(long, value_name = "NAME")]
        tenant: TenantName,
        #[command(flatten)]
        at: ClusterOptions,
    },
}

impl Cache {
    pub async fn run(self) -> anyhow::Result<()> {
        let Self::Clear { tenant, at } = self;
        let (cluster, clear) =
            (at.connect().await?, TenantChange { clear_cache: true, ..TenantChange::default() });
        let plan = tenant::plan_change(&cluster, &tenant, &clear, None).await?;
        let revision = change::write(&cluster, &plan).await?;
        say!("cleared the cache of tenant/{tenant} at revision {revision}");
        let unconfirmed_edges = change::unconfirmed(&cluster, &plan, Some(revision)).await;
        let change = serde_json::json!({ "tenant": tenant, "revision": revision });
        at.output.print(&Confirmed { change, unconfirmed_edges }, String::new)
    }
}
