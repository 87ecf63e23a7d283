//! `rhumb tenant clear-cache`: empties the responses that edges keep for repeated requests.

use crate::commands::ClusterOptions;
use crate::commands::change::{self, Confirmed};
use operator::tenant::{self, TenantChange};
use terminal::say;
use types::TenantName;

pub async fn clear(tenant: &TenantName, at: &ClusterOptions) -> anyhow::Result<()> {
    let cluster = at.connect().await?;
    let clear = TenantChange { clear_cache: true, ..TenantChange::default() };
    let plan = tenant::plan_change(&cluster, tenant, &clear, None).await?;
    let revision = change::write(&cluster, &plan).await?;
    say!("cleared the cache of tenant/{tenant} at revision {revision}");
    let unconfirmed_edges = change::unconfirmed(&cluster, &plan, Some(revision)).await;
    let change = serde_json::json!({ "tenant": tenant, "revision": revision });
    at.output.print(&Confirmed { change, unconfirmed_edges }, String::new)
}
