//! `rhumb status`: the state of a cluster as its control plane knows it, or of the sandbox.

pub mod render;

use crate::commands::{ClusterOptions, context, live_view};
use crate::runtime::block_on;
use clap::Args;
use sandbox::view::watch;
use serde::Serialize;
use std::process::ExitCode;
use std::time::Duration;
use terminal::say;
use types::UnixMs;

#[derive(Debug, Args)]
pub struct Status {
    /// Show the live state of each region instead, until Ctrl-C
    ///
    /// A terminal shows a table that updates in place; a pipe gets lines of text. FAILED counts requests that were
    /// rejected or cut off since the command started.
    #[arg(long, short)]
    pub watch: bool,
    /// Time between updates
    #[arg(long, requires = "watch", value_name = "TIME", default_value = "1s", value_parser = watch::interval)]
    pub interval: Duration,
    #[command(flatten)]
    pub at: ClusterOptions,
}

/// What `--json` prints for a cluster.
#[derive(Serialize)]
struct WithCertificate<'a> {
    #[serde(flatten)]
    status: &'a operator::status::Status,
    own_certificate_end_unix_ms: UnixMs,
}

impl Status {
    pub fn run(self) -> anyhow::Result<ExitCode> {
        if self.watch {
            live_view::watch(&self.at, self.interval)?;
            return Ok(ExitCode::SUCCESS);
        }
        block_on(self.print_once())
    }

    async fn print_once(self) -> anyhow::Result<ExitCode> {
        let ClusterOptions { context, output } = self.at;
        let status = if let Some(file) = context.named() {
            let cluster = context::connect(&file).await?;
            let status = operator::status::read(&cluster).await;
            let end = identity::tls::unix_ms(cluster.operator().dialer().identity().current().not_after());
            let json = WithCertificate { status: &status, own_certificate_end_unix_ms: end };
            output.print(&json, || render::cluster(&status, end))?;
            status
        } else {
            let status = sandbox::status::read(&context.sandbox()?).await?;
            output.print(&status.to_json(), || render::sandbox(&status))?;
            status.cluster
        };
        for error in &status.errors {
            say!("{error}");
        }
        Ok(if status.healthy { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }
}
