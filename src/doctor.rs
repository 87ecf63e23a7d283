//! `rhumb doctor`: looks at this [`host`] and at the [`cluster`], and names each fault with what to do about it.

mod cluster;
mod host;

use crate::commands::ClusterOptions;
use crate::commands::hosts::Hosts;
use crate::commands::status;
use crate::host::layout::Layout;
use crate::{failure, moment};
use clap::Args;
use serde::Serialize;
use std::process::ExitCode;

#[derive(Debug, Args)]
pub struct Doctor {
    #[command(flatten)]
    at: ClusterOptions,
    #[command(flatten)]
    layout: Layout,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// False for what will be a fault later.
    is_fault: bool,
    problem: String,
    next: String,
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
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            match runtime.block_on(crate::commands::context::connect(&context)) {
                Ok(cluster) => {
                    found
                        .findings
                        .extend(cluster::findings(&runtime.block_on(Hosts::ask(&cluster)), moment::now()));
                    found.findings.extend(runtime.block_on(status::ask(cluster.operator())).findings());
                }
                Err(error) if is_host => {
                    found.findings.push(Finding::of(&error, "`rhumb login` gets new credentials"));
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
        let line = |it: &Finding| {
            format!(
                "{}: {}\n  next: {}\n",
                if it.is_fault { "fault" } else { "warning" },
                it.problem,
                it.next
            )
        };
        match self.findings.is_empty() {
            true => format!("nothing is wrong with {}\n", self.looked_at.join(" or ")),
            false => self.findings.iter().map(line).collect(),
        }
    }
}

impl Finding {
    pub fn fault(problem: impl Into<String>, next: impl Into<String>) -> Self {
        Self { is_fault: true, problem: problem.into(), next: next.into() }
    }

    pub fn warning(problem: impl Into<String>, next: impl Into<String>) -> Self {
        Self { is_fault: false, ..Self::fault(problem, next) }
    }

    fn of(error: &anyhow::Error, next: &str) -> Self {
        Self::fault(failure::chain(error).join(": "), next)
    }

    /// `whose` names a role and its host.
    fn of_disk(whose: &str, free_bytes: u64) -> Option<Self> {
        let problem = format!("the disk of {whose} has {} MB left", free_bytes / 1_000_000);
        let finding = Self::warning(
            problem,
            "free some space there; a voter ends when its disk is full, and systemd starts it again",
        );
        (free_bytes < FREE_BYTES_LOW).then_some(Self { is_fault: free_bytes < FREE_BYTES_MIN, ..finding })
    }

    fn of_clock(host: &str, ahead_ms: i64) -> Option<Self> {
        let problem =
            format!("the clock of {host} is {} that of a voter", crate::token::clock_offset(ahead_ms)?);
        Some(Self::fault(
            problem,
            "correct the one that is wrong, for example with `timedatectl set-ntp true`",
        ))
    }
}

/// An edge may keep this much usage on its disk.
const FREE_BYTES_LOW: u64 = 1 << 30;
const FREE_BYTES_MIN: u64 = 16 << 20;
