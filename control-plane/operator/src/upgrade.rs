//! Has one host after another install a version of the package. `packaging/upgrade` does the work on each.

use crate::cluster::{Cluster, call};
use crate::error::{Conflict, Failure, Result, Unknown};
use crate::member::{self, Member};
use crate::seed::random;
use client::operator::processes::Process;
use identity::Role;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use types::NodeKey;
use types::access::Record;

/// What an upgrade has to do.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "UpgradePlan")]
pub struct Upgrade {
    pub version: String,
    /// The hosts that run another version, in the order in which to install it.
    pub upgraded: Vec<NodeKey>,
    /// Hosts on which nothing runs.
    pub skipped: Vec<NodeKey>,
}

/// An upgrade that a host has accepted.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "StartedUpgrade")]
pub struct Started {
    pub id: u64,
    pub host: NodeKey,
    pub version: String,
    /// The roles that ran before, and so must come back.
    #[schemars(with = "Vec<Role>")]
    pub roles: BTreeSet<Role>,
}

/// How far the upgrade of a host is.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "UpgradeProgress")]
pub struct Progress {
    pub state: State,
    /// Why it has failed, and whether the host has rolled back; null in other states.
    pub reason: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "UpgradeState")]
pub enum State {
    /// Also while the host does not report.
    Installing,
    Done,
    Failed,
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
    let started = start(cluster, host, version, SETTLE_TIMEOUT).await?;
    let ended = || async { Some(started.progress(cluster).await).filter(|it| it.state != State::Installing) };
    let why = match until(INSTALL_TIMEOUT, ended).await {
        Some(Progress { reason: None, .. }) => return Ok(()),
        Some(Progress { reason: Some(why), .. }) => why,
        None => format!("has not reported for {} minutes", INSTALL_TIMEOUT.as_secs() / 60),
    };
    Err(Failure::Upgrade { host: host.clone(), why }.into())
}

/// Asks the host to install the version. Waits for up to `settle` for its processes, and as long for the other voters.
pub async fn start(cluster: &Cluster, host: &NodeKey, version: &str, settle: Duration) -> Result<Started> {
    // Processes whose voter was restarted a moment ago are on their way to another one.
    let before = until(settle, || async { Some(on(cluster, host).await).filter(|it| !it.is_empty()) }).await;
    let roles: BTreeSet<Role> = before.iter().flatten().map(|process| process.role).collect();
    if roles.contains(&Role::ControlPlane) {
        let is_whole =
            || async { member::list(cluster).await.ok()?.voters().all(Member::is_healthy).then_some(()) };
        until(settle, is_whole).await.ok_or_else(|| Conflict::VoterBehind(host.clone()))?;
    }
    // A voter that has only just appeared was not checked above.
    let mut now = on(cluster, host).await.into_iter().filter(|it| roles.contains(&it.role));
    let asked =
        now.find(|it| it.status.upgrade.is_some()).ok_or_else(|| Conflict::NothingRuns(host.clone()))?;
    // Readable by all JSON parsers and shells, and never 0.
    let id = (u64::from_le_bytes(random()?) >> 14).max(1);
    let response = call(asked.upgrade(id, version)).await?;
    if response.status != ACCEPTED {
        let why = String::from_utf8_lossy(&response.body);
        return Err(Failure::Other(format!("{host} rejects the upgrade: {why}")).into());
    }
    Ok(Started { id, host: host.clone(), version: version.to_owned(), roles })
}

impl Started {
    pub async fn progress(&self, cluster: &Cluster) -> Progress {
        let processes = on(cluster, &self.host).await;
        let mut upgrades = processes.iter().filter_map(|it| it.status.upgrade.as_ref());
        let is_back =
            |role: &Role| processes.iter().any(|it| it.role == *role && it.status.release == self.version);
        let ended = upgrades.find(|upgrade| upgrade.id == self.id && upgrade.outcome != "installing");
        let (state, reason) = match ended.map(|upgrade| upgrade.outcome.as_str()) {
            Some("done") if self.roles.iter().all(is_back) => (State::Done, None),
            Some("done") | None => (State::Installing, None),
            Some(why) => (State::Failed, Some(why.to_owned())),
        };
        Progress { state, reason }
    }
}

async fn on(cluster: &Cluster, host: &NodeKey) -> Vec<Process> {
    cluster.operator().processes().await.into_iter().filter(|it| it.host == *host).collect()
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
