//! `rhumb status`: the state of a cluster as its control plane knows it, or of the sandbox.

pub mod render;

use crate::commands::{ClusterOptions, context};
use clap::Args;
use serde::Serialize;
use std::process::ExitCode;
use terminal::say;
use types::UnixMs;

#[derive(Debug, Args)]
pub struct Status {
    #[command(flatten)]
    at: ClusterOptions,
}

/// What `--json` prints for a cluster.
#[derive(Serialize)]
struct WithCertificate<'a> {
    #[serde(flatten)]
    status: &'a operator::status::Status,
    own_certificate_end_unix_ms: UnixMs,
}

impl Status {
    pub async fn run(self) -> anyhow::Result<ExitCode> {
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
