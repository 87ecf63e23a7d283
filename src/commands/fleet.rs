//! `rhumb node capacity`, `rhumb region headroom` and `rhumb deployment explain`.

mod render;

use crate::commands::ClusterOptions;
use clap::Args;
use operator::fleet;
use std::process::ExitCode;
use types::{ModelName, RegionName};

#[derive(Debug, Args)]
pub struct Headroom {
    /// Only the loss of this region [default: of each]
    #[arg(long, value_name = "REGION")]
    without: Option<RegionName>,
    /// Only this model
    #[arg(long, value_name = "NAME")]
    model: Option<ModelName>,
    #[command(flatten)]
    at: ClusterOptions,
}

#[derive(Debug, Args)]
pub struct Explain {
    /// Only this model, with each of its replicas
    model: Option<ModelName>,
    #[command(flatten)]
    at: ClusterOptions,
}

pub async fn capacity(at: &ClusterOptions) -> anyhow::Result<()> {
    let capacity = fleet::capacity(&at.connect().await?).await?;
    at.output.print(&capacity, || render::capacity(&capacity))
}

impl Headroom {
    pub async fn run(self) -> anyhow::Result<ExitCode> {
        let rows =
            fleet::headroom(&self.at.connect().await?, self.model.as_ref(), self.without.as_ref()).await?;
        self.at.output.print(&rows, || render::headroom(&rows))?;
        Ok(if rows.iter().all(|row| row.is_enough == Some(true)) {
            ExitCode::SUCCESS
        } else {
            ExitCode::FAILURE
        })
    }
}

impl Explain {
    pub async fn run(self) -> anyhow::Result<()> {
        let Self { model, at } = self;
        let plans = fleet::plans(&at.connect().await?, model.as_ref()).await?;
        at.output.print(&plans, || render::plans(&plans, model.is_some()))
    }
}
