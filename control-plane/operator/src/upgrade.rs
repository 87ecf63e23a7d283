//! Has one host after another install a version of the package. `packaging/upgrade` does the work on each.

use crate::cluster::{Cluster, call};
use crate::error::{Conflict, Failure, Result, Unknown};
use crate::key::random;
use crate::member;
use client::operator::processes::Process;
use identity::Role;
use serde::Serialize;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use types::NodeKey;
use types::access::Record;

#[derive(Debug, Serialize)]
pub struct Upgrade {
    pub version: String,
    /// The hosts that run another version, in the order in which to [`install`] it.
    pub upgraded: Vec<NodeKey>,
    /// Hosts on which nothing runs.
    pub skipped: Vec<NodeKey>,
}

/// `only` selects hosts; all if it is empty.
pub async fn plan(cluster: &Cluster, version: &str, only: &[NodeKey]) -> Result<Upgrade> {
    let (processes, records) = (cluster.operator().processes().await, cluster.access().await?);
    let joined =
        records.iter().filter_map(|it| if let Record::Host(host) = it { Some(&host.name) } else { None });
    let hosts: BTreeSet<&NodeKey> = joined.chain(processes.iter().map(|process| &process.host)).collect();
    if let Some(unknown) = only.iter().find(|name| !hosts.contains(name)) {
        return Err(Unknown::Host(unknown.clone()).into());
    }
    let runs = |host: &NodeKey, is_meant: &dyn Fn(&Process) -> bool| {
        processes.iter().any(|process| process.host == *host && is_meant(process))
    };
    let hosts = hosts.into_iter().filter(|host| only.is_empty() || only.contains(host)).cloned();
    let (mut upgraded, skipped): (Vec<_>, _) = hosts.partition(|host| runs(host, &|_| true));
    upgraded.retain(|host| runs(host, &|it| it.status.release != version));
    // A bad release should show first where it costs least.
    upgraded.sort_by_key(|host| runs(host, &|it| it.role == Role::ControlPlane));
    if let Some(by_hand) = upgraded.iter().find(|host| !runs(host, &|it| it.status.upgrade.is_some())) {
        return Err(Conflict::NotPackaged(by_hand.clone()).into());
    }
    Ok(Upgrade { version: version.to_owned(), upgraded, skipped })
}

/// Returns when all roles of the host run the version.
pub async fn install(cluster: &Cluster, host: &NodeKey, version: &str) -> Result<()> {
    let on_host = || async {
        cluster.operator().processes().await.into_iter().filter(|it| it.host == *host).collect::<Vec<_>>()
    };
    // Processes whose voter was restarted a moment ago are on their way to another one.
    let before =
        until(SETTLE_TIMEOUT, || async { Some(on_host().await).filter(|found| !found.is_empty()) }).await;
    let roles: BTreeSet<Role> = before.iter().flatten().map(|process| process.role).collect();
    if roles.contains(&Role::ControlPlane) {
        let is_whole = || async {
            let members = member::list(cluster).await.ok()?;
            members.voters().all(|voter| voter.lag.is_some_and(|lag| lag < LAG_MAX)).then_some(())
        };
        until(SETTLE_TIMEOUT, is_whole).await.ok_or_else(|| Conflict::VoterBehind(host.clone()))?;
    }
    let asked = on_host().await.into_iter().find(|process| process.status.upgrade.is_some());
    let asked =
        asked.ok_or_else(|| Failure::Other(format!("nothing runs on {host} any more; run this again")))?;
    // Readable by all JSON parsers and shells, and never 0.
    let id = (u64::from_le_bytes(random()?) >> 14).max(1);
    let response = call(asked.upgrade(id, version)).await?;
    if response.status != ACCEPTED {
        let why = String::from_utf8_lossy(&response.body);
        return Err(Failure::Other(format!("{host} rejects the upgrade: {why}")).into());
    }
    let outcome = || async {
        let processes = on_host().await;
        let mut upgrades = processes.iter().filter_map(|it| it.status.upgrade.as_ref());
        let outcome =
            upgrades.find(|upgrade| upgrade.id == id && upgrade.outcome != "installing")?.outcome.clone();
        let is_back =
            |role: &Role| processes.iter().any(|it| it.role == *role && it.status.release == version);
        (outcome != "done" || roles.iter().all(is_back)).then_some(outcome)
    };
    let silent = || format!("has not reported for {} minutes", INSTALL_TIMEOUT.as_secs() / 60);
    match until(INSTALL_TIMEOUT, outcome).await.unwrap_or_else(silent) {
        outcome if outcome == "done" => Ok(()),
        why => Err(Failure::Upgrade { host: host.clone(), why }.into()),
    }
}

/// Polls until there is a result, or the time is up.
async fn until<T, F: Future<Output = Option<T>>>(timeout: Duration, poll: impl Fn() -> F) -> Option<T> {
    let deadline = Instant::now() + timeout;
    loop {
        match poll().await {
            None if Instant::now() < deadline => {}
            result => return result,
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

const ACCEPTED: u32 = 200;
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);
/// As `TimeoutStartSec` of the unit.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// A voter receives this many entries in a moment.
const LAG_MAX: u64 = 1_000;
