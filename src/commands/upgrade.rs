//! `rhumb upgrade`: has one host after another install a version of the package. `packaging/upgrade` does the work on
//! each.

use crate::commands::ClusterOptions;
use crate::commands::cluster::Cluster;
use crate::commands::confirm::confirm;
use crate::commands::hosts::Hosts;
use crate::failure::Problems;
use crate::say::say;
use anyhow::{Context, bail};
use clap::Args;
use client::operator::processes::Process;
use identity::Role;
use serde::Serialize;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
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

/// What `--json` prints.
#[derive(Debug, Serialize)]
struct Upgraded {
    version: String,
    upgraded: Vec<NodeKey>,
    /// Hosts on which nothing runs.
    skipped: Vec<NodeKey>,
}

impl Upgrade {
    pub fn run(self) -> anyhow::Result<()> {
        let cluster = Cluster::open(&self.at)?;
        let processes = cluster.run(cluster.operator.processes());
        let mut hosts = Hosts::of(&cluster.access()?, &processes).0;
        if let Some(unknown) = self.hosts.iter().find(|name| !hosts.iter().any(|host| host.name == **name)) {
            bail!("the cluster has no host {unknown}; `rhumb host list` shows all");
        }
        hosts.retain(|host| self.hosts.is_empty() || self.hosts.contains(&host.name));
        let skipped: Vec<NodeKey> =
            hosts.extract_if(.., |host| host.processes.is_empty()).map(|host| host.name).collect();
        hosts.retain(|host| host.processes.iter().any(|process| process.release != self.version));
        // A bad release should show first where it costs least.
        hosts.sort_by_key(|host| host.processes.iter().any(|process| process.role == Role::ControlPlane));
        let upgraded: Vec<NodeKey> = hosts.into_iter().map(|host| host.name).collect();
        if let Some(by_hand) = upgraded
            .iter()
            .find(|host| !processes.iter().any(|it| it.host == **host && it.status.upgrade.is_some()))
        {
            let next = "upgrade it by hand, or name the other hosts with --host";
            return Err(Problems::one(
                format!("{by_hand} does not run from the units of Rhumb's package"),
                next,
            ));
        }
        let question = format!("Install {} on {} hosts, one after another?", self.version, upgraded.len());
        if !upgraded.is_empty() && !confirm(&question, self.yes)? {
            return Ok(());
        }
        for host in &upgraded {
            let began = Instant::now();
            self.upgrade(&cluster, host)?;
            say!("{host} runs {} after {} s", self.version, began.elapsed().as_secs());
        }
        skipped.iter().for_each(|host| say!("note: nothing runs on {host}; run this again when it is back"));
        let result = Upgraded { version: self.version, upgraded, skipped };
        self.at.output.print(&result, || {
            let hosts = if result.upgraded.len() == 1 { "host was" } else { "hosts were" };
            format!("{} {hosts} upgraded to {}\n", result.upgraded.len(), result.version)
        })
    }

    fn upgrade(&self, cluster: &Cluster, host: &NodeKey) -> anyhow::Result<()> {
        let on_host = || -> Vec<Process> {
            cluster.run(cluster.operator.processes()).into_iter().filter(|it| it.host == *host).collect()
        };
        // Processes whose voter was restarted a moment ago are on their way to another one.
        let before = until(SETTLED_WITHIN, || Some(on_host()).filter(|found| !found.is_empty()));
        let roles: BTreeSet<Role> = before.iter().flatten().map(|process| process.role).collect();
        if roles.contains(&Role::ControlPlane) {
            let is_whole = || {
                cluster
                    .members()
                    .ok()?
                    .members
                    .iter()
                    .all(|it| !it.votes || it.lag.is_some_and(|lag| lag < LAG_MAX))
                    .then_some(())
            };
            until(SETTLED_WITHIN, is_whole).ok_or_else(|| {
                let next = "`rhumb status` shows which; when all are well, run this again";
                Problems::one(
                    format!("a voter is missing or behind, so the one on {host} must not restart"),
                    next,
                )
            })?;
        }
        let asked = on_host().into_iter().find(|process| process.status.upgrade.is_some());
        let asked = asked.with_context(|| format!("nothing runs on {host} any more; run this again"))?;
        // Readable by all JSON parsers and shells, and never 0.
        let id = fastrand::u64(1..1 << 50);
        let answer = cluster.ask(async || asked.upgrade(id, &self.version).await)?;
        if answer.status != u32::from(http::StatusCode::OK.as_u16()) {
            bail!("{host} refuses the upgrade: {}", String::from_utf8_lossy(&answer.body));
        }
        let outcome = until(INSTALLED_WITHIN, || {
            let processes = on_host();
            let mut outcomes = processes
                .iter()
                .filter_map(|it| it.status.upgrade.as_ref())
                .filter(|upgrade| upgrade.id == id);
            let outcome = outcomes.find(|upgrade| upgrade.outcome != "installing")?.outcome.clone();
            let are_back = roles
                .iter()
                .all(|role| processes.iter().any(|it| it.role == *role && it.status.release == self.version));
            (outcome != "done" || are_back).then_some(outcome)
        });
        let next = "later hosts were not touched; `journalctl -u 'rhumb-*'` on that host says more";
        match outcome.as_deref() {
            Some("done") => Ok(()),
            Some(why) => Err(Problems::one(format!("{host}: {why}"), next)),
            None => Err(Problems::one(
                format!("{host} has not reported for {} minutes", INSTALLED_WITHIN.as_secs() / 60),
                next,
            )),
        }
    }
}

fn until<T>(max: Duration, mut ask: impl FnMut() -> Option<T>) -> Option<T> {
    let deadline = Instant::now() + max;
    loop {
        match ask() {
            None if Instant::now() < deadline => std::thread::sleep(ASK_EVERY),
            answer => return answer,
        }
    }
}

fn version(text: &str) -> Result<String, &'static str> {
    daemon::package::is_version(text)
        .then(|| text.to_owned())
        .ok_or("must be the version of a package, such as 0.2.0")
}

const ASK_EVERY: Duration = Duration::from_millis(500);
const SETTLED_WITHIN: Duration = Duration::from_secs(30);
/// As `TimeoutStartSec` of the unit.
const INSTALLED_WITHIN: Duration = Duration::from_secs(30 * 60);
/// A voter receives this many entries in a moment.
const LAG_MAX: u64 = 1_000;
