//! `rhumb model prefetch`: brings the files of a version to regions before replicas need them.

use crate::commands::{ClusterOptions, change};
use anyhow::bail;
use clap::Args;
use operator::model::prefetch::{self, Prefetched};
use operator::{Cluster, Error};
use serde_json::json;
use std::time::{Duration, Instant};
use terminal::say;
use terminal::table::printable;
use types::fleet::FetchState;
use types::{ModelName, ModelVersion, RegionName};

#[derive(Debug, Args)]
pub struct Prefetch {
    /// Name of the model in the API
    model: ModelName,
    /// Name or digest of the version
    version: String,
    /// Regions whose agents keep the files
    #[arg(long, required = true, value_delimiter = ',', value_name = "REGION,...")]
    regions: Vec<RegionName>,
    /// Wait until all agents have them; fails if one cannot get them
    #[arg(long)]
    wait: bool,
    /// Let the agents of these regions remove the files when they need the room
    #[arg(long, conflicts_with = "wait")]
    remove: bool,
    #[command(flatten)]
    at: ClusterOptions,
}

impl Prefetch {
    pub async fn run(self) -> anyhow::Result<()> {
        let cluster = self.at.connect().await?;
        let (plan, version) =
            prefetch::plan(&cluster, &self.model, &self.version, &self.regions, self.remove).await?;
        change::set(&cluster, &plan, format!("version {} of {}", version.label(), self.model)).await?;
        if self.wait {
            wait(&cluster, version.version, &self.regions).await?;
        } else if !self.remove {
            say!("`rhumb status` shows the progress");
        }
        let result = json!({"model": self.model, "version": version.version, "regions": version.prefetch});
        self.at.output.print(&result, String::new)
    }
}

/// Waits for those that can get the files, also if others cannot.
async fn wait(cluster: &Cluster, version: ModelVersion, regions: &[RegionName]) -> anyhow::Result<()> {
    let (mut said, mut worked) = (Instant::now(), Instant::now());
    loop {
        tokio::time::sleep(POLL_EVERY).await;
        let now = match prefetch::progress(cluster, version, regions).await {
            Err(Error::Unavailable { .. }) if worked.elapsed() < TIMEOUT => continue,
            now => now?,
        };
        let (ready, all) = (now.in_state(FetchState::Ready).count(), now.fetches.len() + now.silent.len());
        if ready == all {
            say!("{ready} of {all} nodes have the files");
            return Ok(());
        }
        if let Some(last) = now.in_state(FetchState::Fetching).min_by_key(|it| it.fetch.done_bytes) {
            worked = Instant::now();
            if said.elapsed() >= SAY_EVERY {
                say!(
                    "{ready} of {all} nodes have the files; {} is {}",
                    last.node,
                    printable(&last.fetch.detail)
                );
                said = worked;
            }
        } else if worked.elapsed() > TIMEOUT {
            bail!("only {ready} of {all} nodes have the files; the others keep trying{}", problems(&now));
        }
    }
}

fn problems(now: &Prefetched) -> String {
    let failed =
        now.in_state(FetchState::Failed).map(|it| format!("\n{}: {}", it.node, printable(&it.fetch.detail)));
    let silent =
        now.silent.iter().map(|node| format!("\n{node}: its agent is down, or runs an older release"));
    failed.chain(silent).take(NAMED_MAX).collect()
}

const POLL_EVERY: Duration = Duration::from_millis(500);
const SAY_EVERY: Duration = Duration::from_secs(3);
/// Agents report each second, so one that has not by then will not.
const TIMEOUT: Duration = Duration::from_secs(10);
const NAMED_MAX: usize = 10;
