//! `rhumb console` and `rhumb status --watch`: a live view of a cluster, in a browser or in the terminal.

use crate::commands::{ClusterOptions, context};
use crate::runtime::block_on;
use clap::Args;
use sandbox::view::watch;
use std::time::Duration;
use terminal::say;

#[derive(Debug, Args)]
pub struct Console {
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

pub fn watch(at: &ClusterOptions, interval: Duration) -> anyhow::Result<()> {
    match at.context.named() {
        Some(file) => block_on(async {
            watch::cluster(context::connect(&file).await?, &file, interval, at.output.json).await
        }),
        None => watch::run(&at.context.sandbox()?, interval, at.output.json),
    }
}
