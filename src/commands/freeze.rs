//! `rhumb rollout freeze` and `rhumb rollout unfreeze`.

use crate::commands::ClusterOptions;
use crate::commands::change::{self, Removed};
use clap::Args;
use operator::{freeze, moment};
use std::time::Duration;
use terminal::{duration, say};
use types::intent::{self, ResourceId};

#[derive(Debug, Args)]
pub struct Freeze {
    /// End the freeze automatically after this time, at most 90d
    #[arg(long = "for", value_name = "TIME", default_value = "4h", value_parser = lasts)]
    lasts: Duration,
    /// Reason, for others who see the freeze
    #[arg(long, value_name = "TEXT", default_value = "")]
    reason: String,
    #[command(flatten)]
    at: ClusterOptions,
}

impl Freeze {
    pub async fn run(self) -> anyhow::Result<()> {
        let freeze = intent::Freeze { reason: self.reason, until_unix_ms: moment::from_now(self.lasts) };
        let revision = change::write(&self.at.connect().await?, &freeze::plan_begin(freeze.clone())).await?;
        say!(
            "rollouts and scale-down are frozen until {}, at revision {revision}",
            moment::shown(freeze.until_unix_ms)
        );
        self.at.output.print(&freeze, String::new)
    }
}

pub async fn lift(at: &ClusterOptions) -> anyhow::Result<()> {
    let cluster = at.connect().await?;
    let plan = freeze::plan_lift(&cluster).await?;
    let revision = change::approved(|| cluster.commit(&plan)).await?;
    match revision {
        Some(revision) => say!("the freeze has ended, at revision {revision}"),
        None => say!("nothing to do: the cluster is not frozen"),
    }
    at.output.print(&Removed { id: ResourceId::Freeze, revision }, String::new)
}

/// A freeze that is forgotten would keep every replica forever.
fn lasts(text: &str) -> Result<Duration, &'static str> {
    Some(duration::parse_some(text)?).filter(|lasts| *lasts <= LASTS_MAX).ok_or("must be at most 90d")
}

const LASTS_MAX: Duration = Duration::from_secs(90 * 86_400);
