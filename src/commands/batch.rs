//! `rhumb batch`: the batches that tenants have created.

use crate::commands::{ClusterOptions, change};
use anyhow::{Context, ensure};
use clap::{Args, Subcommand};
use operator::{Cluster, batch, moment};
use std::time::Duration;
use terminal::table::table;
use terminal::{duration, say};
use types::admin::batches::{self, Selection};
use types::id::BadId;
use types::{StoredId, TenantName};

#[derive(Debug, Subcommand)]
pub enum Batch {
    /// List the batches that have not ended, with their progress
    List {
        /// List the latest 100 batches of this tenant instead, ended or not
        #[arg(long, value_name = "NAME")]
        tenant: Option<TenantName>,
        /// Only those that were created within this time, such as 24h
        #[arg(long, value_name = "TIME", value_parser = duration::parse_some)]
        since: Option<Duration>,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Show a batch, and what it waits for
    Show(One),
    /// Cancel a batch; its finished lines are kept and billed
    Cancel(One),
}

#[derive(Debug, Args)]
pub struct One {
    /// ID of the batch
    #[arg(value_parser = parse_id)]
    id: StoredId,
    /// Its tenant; only needed once it has ended
    #[arg(long, value_name = "NAME")]
    tenant: Option<TenantName>,
    #[command(flatten)]
    at: ClusterOptions,
}

impl Batch {
    pub async fn run(self) -> anyhow::Result<()> {
        match self {
            Self::List { tenant, since, at } => {
                let mut batches = read(&at.connect().await?, Selection { tenant, id: None }).await;
                if let Some(start) = since.map(moment::ago) {
                    batches.retain(|batch| batch.id.created() >= start);
                }
                at.output.print(&batches, || render_list(&batches))
            }
            Self::Show(one) => {
                let batch = one.find(&one.at.connect().await?).await?;
                one.at.output.print(&batch, || render(&batch))
            }
            Self::Cancel(one) => {
                let cluster = one.at.connect().await?;
                let batch = one.find(&cluster).await?;
                let can_be_cancelled = matches!(&*batch.status, "validating" | "in_progress" | "cancelling");
                ensure!(
                    can_be_cancelled,
                    "batch_{} is {}, so it cannot be cancelled",
                    batch.id,
                    batch.status
                );
                let revision = change::write(&cluster, &batch::plan_cancel(&cluster, &batch).await?).await?;
                say!("cancelling batch_{} at revision {revision}", batch.id);
                one.at.output.print(&serde_json::json!({ "id": batch.id, "revision": revision }), String::new)
            }
        }
    }
}

impl One {
    async fn find(&self, cluster: &Cluster) -> anyhow::Result<batches::Batch> {
        let found =
            read(cluster, Selection { tenant: self.tenant.clone(), id: Some(self.id.clone()) }).await.pop();
        found.with_context(|| format!("no edge finds batch_{}; if it has ended, name its --tenant", self.id))
    }
}

async fn read(cluster: &Cluster, selection: Selection) -> Vec<batches::Batch> {
    let found = batch::list(cluster, &selection).await;
    found.problems.iter().for_each(|problem| say!("warning: {problem}"));
    found.items
}

fn parse_id(text: &str) -> Result<StoredId, BadId> {
    text.trim_start_matches("msgbatch_").trim_start_matches("batch_").parse()
}

fn expected_end(batch: &batches::Batch) -> String {
    let note = |end| if end > batch.expires_unix_ms { " (too late)" } else { "" };
    batch.expected_end_unix_ms.map(|end| moment::shown(end) + note(end)).unwrap_or_default()
}

fn render_list(batches: &[batches::Batch]) -> String {
    let cells = |it: &batches::Batch| {
        let done = format!("{}/{}", it.completed + it.failed, it.lines);
        [
            format!("batch_{}", it.id),
            it.tenant.to_string(),
            it.status.to_string(),
            done,
            it.failed.to_string(),
            expected_end(it),
        ]
    };
    table(["BATCH", "TENANT", "STATUS", "DONE", "FAILED", "EXPECTED END"], batches.iter().map(cells))
}

fn render(batch: &batches::Batch) -> String {
    let lines = [
        ("batch", format!("batch_{}", batch.id)),
        ("tenant", batch.tenant.to_string()),
        ("endpoint", batch.endpoint.clone()),
        // The tenant has written it.
        ("model", batch.model.iter().flat_map(|name| name.escape_debug()).collect()),
        ("status", batch.status.to_string()),
        (
            "waits for",
            batch.waits_for.iter().flat_map(|why| why.chars()).filter(|it| !it.is_control()).collect(),
        ),
        ("lines", format!("{} completed and {} failed, of {}", batch.completed, batch.failed, batch.lines)),
        ("tokens", format!("{} input, {} output", batch.input_tokens, batch.output_tokens)),
        ("edge", batch.edge.clone().unwrap_or_default()),
        ("takeovers", batch.takeovers.to_string()),
        ("created", moment::shown(batch.id.created())),
        ("expected end", expected_end(batch)),
        ("expires", moment::shown(batch.expires_unix_ms)),
    ];
    lines
        .iter()
        .filter(|(_, value)| !value.is_empty())
        .map(|(name, value)| format!("{name:13} {value}\n"))
        .collect()
}
