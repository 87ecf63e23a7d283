//! `rhumb logs`: the files of the sandbox, or the last lines that the processes of a cluster have in memory.

use crate::commands::{ClusterOptions, context};
use crate::runtime::block_on;
use anyhow::bail;
use clap::{Args, ValueEnum};
use identity::Role;
use operator::cluster::call;
use sandbox::logs::{Form, Writer};
use sandbox::{kept_layout, known_region, layout};
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;
use terminal::say;
use terminal::stdout::{self, Reader};
use types::{NodeName, RegionName};

#[derive(Debug, Args)]
pub struct Logs {
    /// `engine` prints the logs of all engines
    role: RoleName,
    /// Only this region [default: all]
    region: Option<RegionName>,
    /// Only this host of a cluster
    #[arg(long, value_name = "NAME")]
    host: Option<NodeName>,
    /// Keep printing new lines until Ctrl-C
    #[arg(long, short)]
    follow: bool,
    #[command(flatten)]
    at: ClusterOptions,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum RoleName {
    #[value(alias = "control-plane")]
    Voter,
    Edge,
    #[value(alias = "region-agent")]
    Agent,
    Dns,
    Engine,
}

impl RoleName {
    pub fn started_by_up(self) -> Option<layout::Role> {
        match self {
            Self::Voter => Some(layout::Role::ControlPlane),
            Self::Edge => Some(layout::Role::Edge),
            Self::Agent => Some(layout::Role::RegionAgent),
            Self::Dns => Some(layout::Role::Dns),
            Self::Engine => None,
        }
    }
}

impl Logs {
    pub fn run(self) -> anyhow::Result<()> {
        let form = if self.at.output.json { Form::Json } else { Form::Text };
        let role = self.role.started_by_up();
        if let Some(file) = self.at.context.named() {
            return block_on(follow_cluster(&file, role.map(layout::Role::identity), &self, form));
        }
        let paths = self.at.context.sandbox()?;
        let regions = match self.region {
            Some(region) => vec![known_region(&paths, region)?],
            None => kept_layout(&paths)?.hosts().map(|host| host.region).collect(),
        };
        sandbox::logs::show(&paths, role.map_or(Writer::Engines, Writer::Role), &regions, self.follow, form)
    }
}

/// `role` is `None` for engines.
async fn follow_cluster(context: &Path, role: Option<Role>, logs: &Logs, form: Form) -> anyhow::Result<()> {
    let Logs { region, host, follow, .. } = logs;
    let cluster = context::connect(context).await?;
    let (engines, role) = (role.is_none(), role.unwrap_or(Role::RegionAgent));
    if engines && *follow {
        bail!("the logs of engines can only be followed on their host, with `tail -f`; leave out --follow");
    }
    // By the run of a process, so that one that restarts is read from its first line.
    let mut positions = BTreeMap::new();
    loop {
        let mut processes = cluster.operator().processes().await;
        processes.retain(|it| {
            it.role == role
                && region.as_ref().is_none_or(|region| it.host.region == *region)
                && host.as_ref().is_none_or(|host| it.host.node == *host)
        });
        if processes.is_empty() && positions.is_empty() {
            // Also explains why no voter responds.
            operator::member::list(&cluster).await?;
            let place = region.as_ref().map(|region| format!(" in {region}")).unwrap_or_default();
            bail!(
                "no such {role} runs{place} and reaches a voter; `rhumb host list` shows all, and `journalctl -u rhumb-{role}` on a host its whole log"
            );
        }
        for process in &processes {
            let position = positions.entry(process.status.run).or_insert(0);
            let response = match call(process.log(*position, engines)).await {
                Err(error) if *follow && *position > 0 => {
                    say!("{}: {error}", process.host);
                    continue;
                }
                response => response?,
            };
            *position = response.next;
            let source = process.host.to_string();
            let prefix = match region {
                _ if processes.len() == 1 => String::new(),
                Some(_) => format!("{} ", process.host.node),
                None => format!("{source} "),
            };
            // A log may repeat what clients have sent, which must not control the terminal.
            let line = |line: &str| {
                form.line(
                    &source,
                    &prefix,
                    &line.replace(|it: char| it.is_control() && it != '\t', "\u{fffd}"),
                )
            };
            let text: String = String::from_utf8_lossy(&response.body).lines().map(line).collect();
            if stdout::print(&text)? == Reader::Gone {
                return Ok(());
            }
        }
        if !follow {
            return Ok(());
        }
        tokio::time::sleep(ASK_EVERY).await;
    }
}

const ASK_EVERY: Duration = Duration::from_secs(1);
