//! `rhumb host upgrade`: has one host after another install a version of the package.

use crate::commands::{ClusterOptions, change};
use clap::Args;
use operator::upgrade;
use std::time::Instant;
use terminal::confirm::confirm;
use terminal::say;
use types::NodeKey;

#[derive(Debug, Args)]
pub struct Upgrade {
    /// Version of the package in the apt source of the hosts
    #[arg(id = "package", value_name = "VERSION", value_parser = version)]
    version: String,
    /// Only this host, to try the version; can be repeated
    #[arg(long = "host", value_name = "REGION/NAME")]
    hosts: Vec<NodeKey>,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    at: ClusterOptions,
}

impl Upgrade {
    pub async fn run(self) -> anyhow::Result<()> {
        let cluster = self.at.connect().await?;
        let plan = upgrade::plan(&cluster, &self.version, &self.hosts).await?;
        let upgrade::Upgrade { version, upgraded, skipped } = &plan;
        let question = format!("Install {version} on {} hosts, one after another?", upgraded.len());
        if !upgraded.is_empty() && !confirm(&question, self.yes)? {
            return Ok(());
        }
        for host in upgraded {
            let began = Instant::now();
            change::approved(|| upgrade::install(&cluster, host, version)).await?;
            say!("{host} runs {version} after {} s", began.elapsed().as_secs());
        }
        skipped.iter().for_each(|host| say!("note: nothing runs on {host}; run this again when it is back"));
        let hosts = if upgraded.len() == 1 { "host was" } else { "hosts were" };
        self.at.output.print(&plan, || format!("{} {hosts} upgraded to {version}\n", upgraded.len()))
    }
}

fn version(text: &str) -> Result<String, &'static str> {
    daemon::package::is_version(text)
        .then(|| text.to_owned())
        .ok_or("must be the version of a package, such as 0.2.0")
}
