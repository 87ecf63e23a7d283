//! A control plane of real `rhumb control-plane` processes on loopback, with an emulated link between any two voters.
//!
//! Clients connect to voters directly, so that they still reach a voter that is cut off from the others. Everything here
//! blocks: faults must be able to end while a test panics.

mod addresses;
mod guardian;
mod operating;
mod page;
mod voter;

pub use chaos::disk::{Disk, DiskFaults};
pub use chaos::equipment::Equipment;
pub(crate) use operating::Operating;
pub use voter::{Standing, Voter};

use addresses::Addresses;
use anyhow::{Context, bail};
use chaos::Network;
use chaos::equipment::Libraries;
use client::{Dialer, Operator, VoterAddress};
use control_plane::{File, VoterEntry};
use guardian::Guardian;
use identity::{Authority, Identity, Live, Name, Role};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tempfile::TempDir;
use time::OffsetDateTime;
use voter::Run;

pub struct Cluster {
    voters: Vec<Voter>,
    network: Network,
    authority: Authority,
    _guardian: Guardian,
    restarts: AtomicUsize,
    home: TempDir,
}

impl Cluster {
    /// The name of each voter, within its region.
    pub(crate) const NAME: &str = "c1";

    /// Founds a cluster and waits until every voter follows a leader.
    pub fn start(program: &Path, count: u64, equipment: Equipment) -> anyhow::Result<Self> {
        let home = tempfile::Builder::new().prefix("rhumb-drill-").tempdir()?;
        let authority = Authority::open(&home.path().join("authority"), CLUSTER, valid_from())?;
        let libraries = Libraries::prepare(equipment, home.path())?;
        let guardian =
            Guardian::start(home.path()).context("cannot start the shell that guards the voters")?;
        let addresses = Addresses::claim(count)?;
        let network = Network::start(addresses.network(), fastrand::u64(..))?;
        let entries = (1..=count).map(|id| VoterEntry {
            id,
            region: addresses::region(id),
            address: addresses.voter(id).into(),
            server_name: name(id).host_name(),
        });
        let entries: Vec<VoterEntry> = entries.collect();
        let mut voters = Vec::new();
        for VoterEntry { id, region, address, server_name } in entries.clone() {
            let home = home.path().join(format!("voter-{id}"));
            let disk = Disk::create(home.join("disk"), equipment)?;
            let (identity, data) = (home.join("identity"), disk.files().join(voter::DATA));
            authority.issue(&name(id), &identity, CERTIFICATE_LIFE, valid_from())?;
            control_plane::create(&data, CLUSTER, id)?;
            let file = File {
                keda_listen: None,
                region: region.clone(),
                name: name(id).name,
                id,
                listen: addresses.voter(id),
                admin: addresses.admin(id),
                identity,
                data,
                authority: None,
                certificate_life_seconds: CERTIFICATE_LIFE.whole_seconds().unsigned_abs(),
                snapshot_every: SNAPSHOT_EVERY,
                voters: entries.clone(),
                dial_map: addresses.dial_map(id),
                backup: None,
                api: None,
            };
            std::fs::write(home.join(voter::CONFIG), toml::to_string(&file)?)?;
            let address = VoterAddress { address, server_name };
            let run =
                Run { program: program.to_owned(), group: guardian.group(), preload: libraries.preload() };
            voters.push(Voter::new(id, address, file.admin, home, disk, run));
        }
        let restarts = AtomicUsize::new(0);
        let cluster = Self { voters, network, authority, _guardian: guardian, restarts, home };
        for voter in &cluster.voters {
            voter.move_clock(0)?;
            voter.start()?;
        }
        cluster.wait_until_ready(START_MAX)?;
        // The leader does it by itself, unless a fault or a resource comes first.
        let raised = cluster.operate()?.eventually(START_MAX, async |operator| {
            let reply = operator.raise_version().await?;
            if reply.held_back_by.is_empty() {
                Ok(())
            } else {
                bail!("not all voters support the newest version")
            }
        });
        raised.context("the cluster does not use the newest version")?;
        Ok(cluster)
    }

    pub fn voters(&self) -> &[Voter] {
        &self.voters
    }

    pub fn addresses(&self) -> Vec<VoterAddress> {
        self.voters.iter().map(|voter| voter.address().clone()).collect()
    }

    /// The links between the voters. Each voter is in a region of its own.
    pub fn network(&self) -> &Network {
        &self.network
    }

    /// A folder that is removed with the cluster.
    pub fn home(&self) -> &Path {
        self.home.path()
    }

    /// Connects clients with the certificate of a role.
    pub fn dialer(&self, role: Role) -> anyhow::Result<Dialer> {
        Ok(Dialer::new(self.identity(&Name { role, ..name(1) })?))
    }

    /// Connects an operator.
    pub(crate) fn operate(&self) -> anyhow::Result<Operating> {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let operator = Operator::new(self.dialer(Role::Operator)?, self.addresses());
        Ok(Operating::new(runtime, operator))
    }

    /// Issues a certificate.
    pub fn identity(&self, name: &Name) -> anyhow::Result<Arc<Live>> {
        let dir = self.home.path().join(name.host_name());
        self.authority.issue(name, &dir, CERTIFICATE_LIFE, valid_from())?;
        Ok(Live::new(Identity::load(&dir)?))
    }

    /// The voter that leads, as far as the voters know.
    pub fn leader(&self) -> Option<&Voter> {
        let standings = self.voters.iter().filter_map(|voter| Some((voter.standing()?, voter)));
        let leaders = standings.filter(|(standing, _)| standing.is_leader);
        leaders.max_by_key(|(standing, _)| standing.term).map(|(_, voter)| voter)
    }

    pub fn wait_for_leader(&self) -> anyhow::Result<&Voter> {
        wait(LEADER_MAX, || self.leader()).context("the voters have elected no leader")
    }

    /// Asks until there is an answer, while no fault is active. Voters that end by themselves are started again, as by a
    /// supervisor.
    pub fn wait_for<T>(
        &self,
        patience: Duration,
        mut ask: impl FnMut() -> Option<T>,
    ) -> anyhow::Result<Option<T>> {
        let began = Instant::now();
        loop {
            for voter in self.voters.iter().filter(|voter| voter.ended().is_some()) {
                voter.start()?;
                self.restarts.fetch_add(1, Ordering::Relaxed);
            }
            let answer = wait(BETWEEN_RESTARTS, &mut ask);
            if answer.is_some() || began.elapsed() >= patience {
                return Ok(answer);
            }
        }
    }

    /// How often voters have ended by themselves.
    pub fn restarts(&self) -> usize {
        self.restarts.load(Ordering::Relaxed)
    }

    /// Waits until every voter follows a leader.
    pub fn wait_until_ready(&self, patience: Duration) -> anyhow::Result<()> {
        let all_ready = || self.voters.iter().all(Voter::is_ready).then_some(());
        if self.wait_for(patience, all_ready)?.is_some() {
            return Ok(());
        }
        let late = self.voters.iter().filter(|voter| !voter.is_ready());
        let late: Vec<String> = late.map(|voter| format!("{voter}: {}", voter.last_words())).collect();
        bail!("not ready after {} s:\n{}", patience.as_secs(), late.join("\n"))
    }

    /// Keeps all files, for a look, and returns where they are.
    pub fn keep(&mut self) -> PathBuf {
        self.voters.iter().for_each(|voter| voter.disk().keep());
        self.home.disable_cleanup(true);
        self.home.path().to_owned()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.voters.iter().for_each(Voter::kill);
    }
}

/// Asks until there is an answer.
pub(crate) fn wait<T>(patience: Duration, mut ask: impl FnMut() -> Option<T>) -> Option<T> {
    let began = Instant::now();
    loop {
        let answer = ask();
        if answer.is_some() || began.elapsed() >= patience {
            return answer;
        }
        std::thread::sleep(BETWEEN_LOOKS);
    }
}

/// The name in the certificate of a voter.
pub fn name(voter: u64) -> Name {
    Name {
        cluster: CLUSTER.to_owned(),
        region: addresses::region(voter),
        role: Role::ControlPlane,
        name: Cluster::NAME.parse().expect("it fits its pattern"),
    }
}

/// Certificates are also valid for voters whose clock is a day behind or ahead.
fn valid_from() -> OffsetDateTime {
    OffsetDateTime::now_utc() - time::Duration::days(2)
}

pub const CLUSTER: &str = "drill";
const CERTIFICATE_LIFE: time::Duration = time::Duration::days(30);
/// So that a run of a minute includes several snapshots and purges.
const SNAPSHOT_EVERY: u64 = 500;
const START_MAX: Duration = Duration::from_secs(60);
const LEADER_MAX: Duration = Duration::from_secs(30);
const BETWEEN_LOOKS: Duration = Duration::from_millis(20);
const BETWEEN_RESTARTS: Duration = Duration::from_secs(2);
