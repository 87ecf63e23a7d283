//! `rhumb logs` for a cluster: the last lines that its processes have in memory.

use crate::commands::context;
use anyhow::bail;
use identity::Role;
use operator::cluster::call;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;
use terminal::say;
use terminal::stdout::{self, Reader};
use types::{NodeName, RegionName};

/// `role` is `None` for engines.
pub async fn show(
    context: &Path,
    role: Option<Role>,
    region: &RegionName,
    host: Option<&NodeName>,
    follow: bool,
) -> anyhow::Result<()> {
    let cluster = context::connect(context).await?;
    let (engines, role) = (role.is_none(), role.unwrap_or(Role::RegionAgent));
    if engines && follow {
        bail!("the logs of engines can only be followed on their host, with `tail -f`; leave out --follow");
    }
    // By the run of a process, so that one that restarts is read from its first line.
    let mut positions = BTreeMap::new();
    loop {
        let mut processes = cluster.operator().processes().await;
        processes.retain(|it| {
            it.role == role && it.host.region == *region && host.is_none_or(|host| it.host.node == *host)
        });
        if processes.is_empty() && positions.is_empty() {
            // Also explains why no voter responds.
            operator::member::list(&cluster).await?;
            bail!(
                "no such {role} runs in {region} and reaches a voter; `rhumb host list` shows all, and `journalctl -u rhumb-{role}` on a host its whole log"
            );
        }
        for process in &processes {
            let position = positions.entry(process.status.run).or_insert(0);
            let response = match call(process.log(*position, engines)).await {
                Err(error) if follow && *position > 0 => {
                    say!("{}: {error}", process.host);
                    continue;
                }
                response => response?,
            };
            *position = response.next;
            let prefix = if processes.len() > 1 { format!("{} ", process.host.node) } else { String::new() };
            // A log may repeat what clients have sent, which must not control the terminal.
            let line = |line: &str| {
                format!("{prefix}{}\n", line.replace(|it: char| it.is_control() && it != '\t', "\u{fffd}"))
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
