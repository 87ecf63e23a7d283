//! `rhumb doctor`: looks at this [`host`], its [`gpus`] and the cluster, and names each fault with what to do about it.

mod gpus;
mod host;

use crate::commands::status::render;
use crate::commands::{ClusterOptions, context};
use crate::host::layout::Layout;
use crate::runtime::block_on;
use clap::Args;
use operator::status::Finding;
use serde::Serialize;
use std::process::ExitCode;
use terminal::{failure, say};

#[derive(Debug, Args)]
pub struct Doctor {
    #[command(flatten)]
    at: ClusterOptions,
    #[command(flatten)]
    layout: Layout,
}

/// What `--json` prints.
#[derive(Debug, Default, Serialize)]
struct Diagnosis {
    looked_at: Vec<&'static str>,
    findings: Vec<Finding>,
}

impl Doctor {
    pub fn run(self) -> anyhow::Result<ExitCode> {
        let mut found = Diagnosis::default();
        let means_other_cluster = self.layout.is_system() && self.at.context.is_given();
        let is_host = !means_other_cluster && !self.layout.roles().is_empty();
        if is_host {
            found.looked_at.push("this host");
            found.findings.extend(host::findings(&self.layout));
        }
        let context = self.at.context.file()?;
        if !is_host || context.exists() {
            found.looked_at.push("the cluster");
            match block_on(cluster_findings(&self.at)) {
                Ok(findings) => found.findings.extend(findings),
                Err(error) if is_host => {
                    found.findings.push(fault(&error, "`rhumb login` gets new credentials"));
                }
                Err(error) => return Err(error),
            }
        }
        found.findings.sort_by_key(|finding| !finding.is_fault);
        self.at.output.print(&found, || found.text())?;
        Ok(if found.findings.iter().any(|finding| finding.is_fault) {
            ExitCode::FAILURE
        } else {
            ExitCode::SUCCESS
        })
    }
}

impl Diagnosis {
    fn text(&self) -> String {
        render::findings(&self.findings)
            .unwrap_or_else(|| format!("nothing is wrong with {}\n", self.looked_at.join(" or ")))
    }
}

async fn cluster_findings(at: &ClusterOptions) -> anyhow::Result<Vec<Finding>> {
    let status = match at.context.named() {
        Some(file) => operator::status::read(&context::connect(&file).await?).await,
        None => sandbox::status::read(&at.context.sandbox()?).await?.cluster,
    };
    for error in &status.errors {
        say!("{error}");
    }
    Ok(status.findings)
}

fn fault(error: &anyhow::Error, next: &str) -> Finding {
    Finding::fault(failure::chain(error).join(": "), next)
}
