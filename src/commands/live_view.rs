//! `rhumb console` and `rhumb top`: a live view of a cluster, in a browser or in the terminal.

use crate::commands::{ClusterOptions, context};
use crate::runtime::block_on;
use clap::Args;
use sandbox::view::watch;
use std::path::Path;
use std::time::Duration;
use terminal::say;

#[derive(Debug, Args)]
pub struct Console {
    #[command(flatten)]
    at: ClusterOptions,
}

#[derive(Debug, Args)]
pub struct Top {
    /// Time between updates
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = watch::interval)]
    interval: Duration,
    #[command(flatten)]
    at: ClusterOptions,
}

impl Console {
    pub async fn run(self) -> anyhow::Result<()> {
        let ClusterOptions { context, output } = self.at;
        let url = match context.named() {
            Some(file) => {
                let url = operator::access::console_link(&context::connect(&file).await?).await?;
                say!("Open this link within 5 minutes. It signs you in, so keep it to yourself.");
                say!(
                    "Unless voters have a certificate of yours, your browser must trust {}",
                    context::clients_authority(&file)?.display()
                );
                url
            }
            None => sandbox::console::url(&context.sandbox()?)?,
        };
        output.print(&serde_json::json!({ "url": url }), || format!("{url}\n"))
    }
}

impl Top {
    pub fn run(self) -> anyhow::Result<()> {
        match self.at.context.named() {
            Some(file) => block_on(self.watch_cluster(&file)),
            None => watch::run(&self.at.context.sandbox()?, self.interval, self.at.output.json),
        }
    }

    async fn watch_cluster(&self, file: &Path) -> anyhow::Result<()> {
        watch::cluster(context::connect(file).await?, file, self.interval, self.at.output.json).await
    }
}
