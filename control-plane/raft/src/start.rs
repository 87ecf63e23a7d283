//! Starts and stops a voter. Most of it decides whether the files on disk are safe to start from.

use crate::caller::{LocalVoter, Refusals};
use crate::change::hand_over;
use crate::commit::Commits;
use crate::damage::Damage;
use crate::forward::now;
use crate::image::{self, Image};
use crate::leadership::watch_standing;
use crate::log::{self, CHUNK_BYTES, Log};
use crate::machine::{Machine, OpenRaft};
use crate::members::Members;
use crate::network::{Channels, Network};
use crate::peer_exchange::meet_others;
use crate::process::{Boots, Contacts, Failure, LastContact};
use crate::purge::keep_short;
use crate::replicated::Replicated;
use crate::snapshot::{self, Snapshots};
use crate::starts::Starts;
use crate::{Inner, Options, Progress, Raft, Standing, VoterConfig, voter_file};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{InitializeError, RaftError};
use openraft::{Config, SnapshotPolicy};
use state::State;
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use tokio::sync::watch;
use tracing::{info, warn};

/// Why a voter cannot start. The other voters continue without it.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(
        "{} is not the data directory of a voter; `rhumb cluster voter add` creates one for a new voter; if voter {id} has run \
         before, restore the directory from a copy taken after it last ran, or replace it with `rhumb cluster voter replace`",
        data.display()
    )]
    NotCreated { data: PathBuf, id: u64 },
    #[error("{} belongs to voter {id} of cluster {cluster}", path.display())]
    OtherVoter { path: PathBuf, cluster: String, id: u64 },
    #[error("cannot read {}: {what}", path.display())]
    VoterFile { path: PathBuf, what: String },
    #[error("{} is not empty; a new voter needs an empty data directory", data.display())]
    NotEmpty { data: PathBuf },
    #[error("another process uses {}", data.display())]
    InUse { data: PathBuf },
    #[error("cannot use {}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("`members` is invalid: {0}")]
    Voters(String),
    #[error("{damage}; {repair}")]
    Damaged { damage: Damage, repair: String },
    #[error("{what}; {repair}")]
    Incomplete { what: String, repair: String },
    #[error("openraft rejects its settings: {0}")]
    Settings(String),
    #[error("openraft cannot start: {0}")]
    Raft(String),
}

/// Starts this process's voter in one group.
pub(crate) async fn start<S: Replicated>(
    options: &Options,
    channels: &Channels,
) -> Result<Raft<S>, StartError> {
    check_voters(options)?;
    let data = match S::DIRECTORY {
        "" => options.data.clone(),
        directory => options.data.join(directory),
    };
    voter_file::check(&data, &options.cluster, options.id, S::GROUP)?;
    let lock = voter_file::lock(&data)?;
    voter_file::close_to_others(&data);
    let [random, founding] = random();
    let (before, boot) = voter_file::boot(&data, now().0, random)?;
    let starts = Starts::open(&data, before, boot)?;
    let had_progress = starts.had_progress();
    let opened = tokio::task::spawn_blocking(move || open::<S>(&data, had_progress)).await;
    let (log, machine) = opened.map_err(|error| StartError::Raft(error.to_string()))??;

    let Options { cluster, id, voters, snapshot_every, .. } = options.clone();
    let is_joining = voter_file::is_joining(&options.data);
    let configured = Members::configured(&voters, is_joining.then_some(id));
    let listed = Members::from_stored(&machine.membership());
    let members = Arc::new(if listed.index.is_some() { listed } else { configured });
    if S::GROUP == State::GROUP {
        channels.first_group().send_replace(members.clone());
    }
    let election_ms = election_ms(id, &members.voters());
    let config = config(&cluster, snapshot_every, S::log_kept(snapshot_every), election_ms)?;
    let (boots, failure) = (Boots::default(), Failure::new());
    let contacts = Contacts::default();
    contacts.keep(&members);
    let local = Arc::new(LocalVoter {
        group: S::GROUP,
        cluster,
        id,
        members: watch::Sender::new(members),
        first_group: channels.first_group(),
        is_joining,
        boot,
        starts,
        boots,
        has_met: AtomicBool::new(false),
        has_left: watch::Sender::new(false),
        failure,
        leader_contact: LastContact::default(),
        contacts,
        refusals: Refusals::default(),
    });
    let network = Network::new(local.clone(), channels);
    let raft = OpenRaft::new(id, Arc::new(config), network.clone(), log.clone(), machine.clone()).await;
    let raft = raft.map_err(|error| StartError::Raft(error.to_string()))?;

    let (stopping, stopped) = watch::channel(false);
    let standing = watch_standing(&raft, local.clone(), stopped.clone());
    let commits = Commits::start(raft.clone());
    let inner = Inner { local, raft, log, machine, network, commits, standing, stopping, _lock: lock };
    let raft = Raft(Arc::new(inner));
    tokio::spawn(meet_others(Arc::downgrade(&raft.0), stopped));
    tokio::spawn(keep_short(Arc::downgrade(&raft.0), S::LOG_BYTES_MAX));
    tokio::spawn(write_first_command(Arc::downgrade(&raft.0), raft.standing(), founding));
    info!(group = S::GROUP, id, %boot, "voter started");
    Ok(raft)
}

/// Stops a voter. If it leads, it first hands leadership to another one.
pub(crate) async fn stop<S: Replicated>(raft: &Raft<S>) {
    let (id, openraft) = (raft.0.local.id, &raft.0.raft);
    hand_over(raft, None).await;
    raft.0.stopping.send_replace(true);
    if let Err(error) = openraft.shutdown().await {
        warn!(group = S::GROUP, %error, "openraft did not stop cleanly");
    }
    let machine = raft.0.machine.clone();
    match tokio::task::spawn_blocking(move || machine.sync()).await {
        Ok(Ok(())) => info!(group = S::GROUP, id, "voter stopped"),
        // Nothing is lost, because the log holds all entries.
        Ok(Err(error)) => warn!(%error, "cannot sync the image; the next start replays more of the log"),
        Err(error) => warn!(%error, "cannot sync the image; the next start replays more of the log"),
    }
}

impl<S: Replicated> Raft<S> {
    /// Indexes in the log, for metrics.
    pub fn progress(&self) -> Progress {
        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow_watched();
        let index = |id: Option<&crate::wire::LogId>| id.map_or(0, |id| id.index);
        Progress {
            logged: metrics.last_log_index.unwrap_or(0),
            applied: index(metrics.last_applied.as_ref()),
            snapshot: index(metrics.snapshot.as_ref()),
            purged: index(metrics.purged.as_ref()),
        }
    }
}

impl<S: Replicated> Drop for Inner<S> {
    fn drop(&mut self) {
        self.stopping.send_replace(true);
    }
}

fn check_voters(options: &Options) -> Result<(), StartError> {
    let mut ids = BTreeSet::new();
    for VoterConfig { id, .. } in &options.voters {
        if *id == 0 {
            return Err(StartError::Voters("ids begin at 1".to_owned()));
        }
        if !ids.insert(*id) {
            return Err(StartError::Voters(format!("id {id} is listed twice")));
        }
    }
    if !ids.contains(&options.id) {
        return Err(StartError::Voters(format!("it does not list this voter, {}", options.id)));
    }
    Ok(())
}

/// Opens the files on disk. Never repairs anything if that could lose acknowledged writes.
pub(crate) fn open<S: Replicated>(data: &Path, had_progress: bool) -> Result<(Log, Machine<S>), StartError> {
    let (log_dir, image_path, snapshot_dir) =
        (data.join("log"), data.join("image.redb"), data.join("snapshots"));
    let file_error = |path: &Path| {
        let path = path.to_owned();
        move |source| StartError::File { path, source }
    };
    let log = Log::open(&log_dir, CHUNK_BYTES).map_err(|error| match error {
        log::OpenError::Damaged(damage) => StartError::Damaged { damage, repair: RESTORE.to_owned() },
        log::OpenError::Io(source) => StartError::File { path: log_dir.clone(), source },
    })?;
    let purged = log.purged();

    let snapshots = Snapshots::open(&snapshot_dir).map_err(file_error(&snapshot_dir))?;
    for kept in snapshots.kept().map_err(file_error(&snapshot_dir))? {
        snapshot::check::<S>(&kept).map_err(|damage| {
            let repair = if image_path.exists() {
                "delete the file and start again; the voter takes a new snapshot when it needs one".to_owned()
            } else {
                RESTORE.to_owned()
            };
            StartError::Damaged { damage, repair }
        })?;
    }
    let newest = snapshots
        .newest::<S>()
        .map_err(|damage| StartError::Damaged { damage, repair: RESTORE.to_owned() })?;
    let newest = newest.and_then(|(meta, _)| meta.last_log_id);

    let (image, held) = Image::open::<S>(&image_path).map_err(|error| match error {
        image::OpenError::Damaged(damage) => {
            let repair = if newest >= purged {
                "delete the file and start again; it is rebuilt from snapshot and log".to_owned()
            } else {
                RESTORE.to_owned()
            };
            StartError::Damaged { damage, repair }
        }
        image::OpenError::Io { path, source } => StartError::File { path, source },
    })?;
    let path = image.path().to_owned();
    let machine = Machine::new(image, snapshots, held).map_err(|what| StartError::Damaged {
        damage: Damage { file: path, offset: 0, what },
        repair: RESTORE.to_owned(),
    })?;
    // The log is written before everything else.
    if log.is_empty() && (had_progress || machine.last().is_some() || newest.is_some()) {
        let what = format!("{} is empty although this voter has run before", log_dir.display());
        return Err(StartError::Incomplete { what, repair: RESTORE.to_owned() });
    }
    if machine.last().max(newest) < purged {
        let what = format!("the log begins after the end of {} and all snapshots", image_path.display());
        return Err(StartError::Incomplete { what, repair: RESTORE.to_owned() });
    }
    Ok((log, machine))
}

/// The range in milliseconds from which a voter draws its election timeout. The ranges do not overlap: if two voters
/// asked for the same term at the same time, both could lose the election, which costs another second.
///
/// After a change of voters, they may overlap until these have restarted.
fn election_ms(id: u64, voters: &BTreeSet<u64>) -> (u64, u64) {
    let before = voters.range(..id).count() as u64;
    let steps = voters.len().saturating_sub(1).max(1) as u64;
    let (first, last) = ELECTION_MS;
    let earliest = first + (last - first) * before / steps;
    (earliest, earliest + ELECTION_RANGE_MS)
}

fn config(
    cluster: &str,
    snapshot_every: u64,
    log_kept: u64,
    election_ms: (u64, u64),
) -> Result<Config, StartError> {
    let config = Config {
        cluster_name: cluster.to_owned(),
        // `leadership` sends heartbeats, so their interval here is only their deadline.
        enable_heartbeat: false,
        heartbeat_interval: HEARTBEAT_REPLY_MS,
        election_timeout_min: election_ms.0,
        election_timeout_max: election_ms.1,
        enable_pre_vote: Some(true),
        // Only after this voter has met the others.
        enable_elect: false,
        // After a restart, a leader has forgotten what it promised.
        enable_leader_restore: Some(false),
        allow_log_reversion: Some(false),
        broadcast_submitted_on_append: Some(true),
        max_payload_entries: 1_024,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(snapshot_every),
        // A follower that was away briefly catches up from the log.
        max_in_snapshot_log_to_keep: log_kept,
        replication_lag_threshold: snapshot_every.saturating_mul(4),
        install_snapshot_timeout: 600_000,
        // A voter that returns is found within half a second.
        backoff: Some("20ms 40ms 80ms 160ms 320ms ...500ms".to_owned()),
        ..Config::default()
    };
    config.validate().map_err(|error| StartError::Settings(error.to_string()))
}

/// Whether the log is empty, so that this voter may have to found the group.
pub(crate) async fn is_founding<S: Replicated>(raft: &OpenRaft<S>) -> Result<bool, StartError> {
    let is_initialized = raft.is_initialized().await;
    is_initialized.map(|is_initialized| !is_initialized).map_err(|error| StartError::Raft(error.to_string()))
}

/// Writes the list of voters to an empty log. All voters do this, with the same result.
pub(crate) async fn initialize<S: Replicated>(
    raft: &OpenRaft<S>,
    members: &Members,
) -> Result<(), StartError> {
    match raft.initialize(members.peers()).await {
        Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
        Err(error) => Err(StartError::Raft(error.to_string())),
    }
}

/// Writes the first command of a new group, once this voter leads.
async fn write_first_command<S: Replicated>(
    inner: std::sync::Weak<Inner<S>>,
    mut standing: watch::Receiver<Standing>,
    random: u64,
) {
    loop {
        if standing.wait_for(|standing| standing.is_leader).await.is_err() {
            return;
        }
        {
            let Some(inner) = inner.upgrade() else { return };
            let founding = inner.machine.state().founding(now(), &inner.local.cluster, random);
            let Some(command) = founding else { return };
            if inner.commits.commit(command).await.is_ok() {
                info!(group = S::GROUP, "group founded");
                return;
            }
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Two random numbers other than zero.
pub(crate) fn random() -> [u64; 2] {
    [(); 2].map(|()| {
        loop {
            let mut bytes = [0; 8];
            getrandom::fill(&mut bytes).expect("the system has random numbers");
            let number = u64::from_be_bytes(bytes);
            if number != 0 {
                return number;
            }
        }
    })
}

/// openraft needs it below the shortest election timeout, which is also the deadline for a vote.
const HEARTBEAT_REPLY_MS: u64 = 800;
/// Where the ranges of the first and the last voter begin. The first range tolerates a heartbeat that arrives late from
/// across the world. openraft adds the end of a voter's range to each timeout that the voter draws. So the first voter
/// replaces a dead leader after 1.75 s, and each of three voters waits 0.3 s longer than the one before, which is more
/// than a message takes.
const ELECTION_MS: (u64, u64) = (850, 1_150);
const ELECTION_RANGE_MS: u64 = 50;
const RETRY_PAUSE: Duration = Duration::from_millis(100);
const RESTORE: &str = "restore the data directory from a copy taken after this voter last ran, or replace the voter \
                       with `rhumb cluster voter replace`; the others continue meanwhile";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Unavailable;
    use crate::leadership::{HEARTBEAT, LEADER_SILENT_MAX};
    use identity::{Authority, Identity, Live, Name};
    use tokio::time::timeout;
    use types::intent::{Freeze, Pool, Replica, ReplicaState, Resource};

    /// A group with a single voter, which connects to no other.
    fn alone(dir: &Path) -> Options {
        let name: Name = "spiffe://c1/us-east/control-plane/m1".parse().unwrap();
        let now = time::OffsetDateTime::now_utc();
        let authority = Authority::create("c1", now).unwrap();
        authority.issue(&name, &dir.join("identity"), time::Duration::days(1), now).unwrap();
        let identity = Live::new(Identity::load(&dir.join("identity")).unwrap());
        voter_file::create(&dir.join("data"), "c1", 1, &[]).unwrap();
        let address = "127.0.0.1:1".parse().unwrap();
        let server_name = name.host_name();
        Options {
            cluster: "c1".to_owned(),
            id: 1,
            voters: vec![VoterConfig { id: 1, region: name.region, address, server_name }],
            data: dir.join("data"),
            snapshot_every: 1_000,
            dialer: client::Dialer::new(identity),
        }
    }

    async fn start(options: Options) -> Result<Raft<State>, StartError> {
        Raft::<State>::start(&options, &Channels::open(&options)).await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn unreadable_command_stops_the_voter_with_a_reason() {
        let dir = tempfile::tempdir().unwrap();
        let raft = start(alone(dir.path())).await.unwrap();
        raft.standing().wait_for(|standing| standing.is_leader).await.unwrap();
        assert!(raft.0.commits.commit(bytes::Bytes::from_static(&[0xff])).await.is_err());
        let why = raft.failed().await;
        assert!(why.contains("cannot apply"), "{why}");
        let write = crate::sample::write(1, vec![crate::sample::put(crate::sample::tenant("acme"))]);
        assert!(matches!(raft.write(write).await, Err(Unavailable::Stopped)));
        assert_eq!(raft.standing().borrow().leader, None, "a stopped voter still names a leader");
        drop(raft);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn single_voter_stays_leader() {
        let dir = tempfile::tempdir().unwrap();
        let raft = start(alone(dir.path())).await.unwrap();
        let mut standing = raft.standing();
        standing.wait_for(|standing| standing.leader == Some(1)).await.unwrap();
        let lost = standing.wait_for(|standing| standing.leader.is_none());
        assert!(
            timeout(LEADER_SILENT_MAX + 2 * HEARTBEAT, lost).await.is_err(),
            "a single voter lost its leadership"
        );
        raft.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn oversized_command_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let raft = start(alone(dir.path())).await.unwrap();
        let tenant = |at| crate::sample::put(crate::sample::tenant(&format!("t{at:030}")));
        let many = (0..60_000).map(tenant);
        let decided = raft.write(crate::sample::write(1, many.collect())).await.unwrap();
        assert!(decided.faults[0].to_string().contains("more than the maximum"), "{:?}", decided.faults);
        assert_ne!(decided.position.incarnation.0, 0);
        raft.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn log_of_a_few_large_entries_is_purged() {
        let dir = tempfile::tempdir().unwrap();
        let raft = start(alone(dir.path())).await.unwrap();
        let bytes_max = 3 * CHUNK_BYTES as u64;
        tokio::spawn(keep_short(Arc::downgrade(&raft.0), bytes_max));
        let freeze = Freeze { reason: "x".repeat(CHUNK_BYTES / 8), until_unix_ms: now() };
        for sequence in 1..=40 {
            // The state refuses such a reason, but only after it was logged.
            let change = crate::sample::put(Resource::Freeze(freeze.clone()));
            raft.write(crate::sample::write(sequence, vec![change])).await.unwrap();
        }
        kit::eventually("the log is short", async || raft.0.log.bytes() <= bytes_max).await;
        assert!(raft.0.log.bytes() >= bytes_max / 2, "a voter that was away briefly needs the rest");
        raft.stop().await;
    }

    /// `cargo nextest run -p rhumb-raft large_pool --run-ignored only --no-capture`
    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "it measures"]
    #[allow(clippy::print_stdout, reason = "figures for those who ask with --no-capture")]
    async fn memory_and_log_are_flat_over_many_writes_of_a_large_pool() {
        let dir = tempfile::tempdir().unwrap();
        let raft = start(Options { snapshot_every: 10_000, ..alone(dir.path()) }).await.unwrap();
        let replica = |number| Replica {
            name: format!("large-model-{number}").parse().unwrap(),
            gpus_from: Vec::new(),
            state: ReplicaState::Active,
            spec: 1,
            nodes: vec![format!("gpu-host-{number}").parse().unwrap()],
            external: None,
        };
        let pool = Pool {
            replicas: (0..1_000).map(replica).collect(),
            ..Pool::new("us-east/m".parse().unwrap(), None)
        };
        let mut sizes = Vec::new();
        for sequence in 1..=100_000 {
            let pool = Resource::Pool(Box::new(Pool { wanted: Some(sequence), ..pool.clone() }));
            let write = crate::sample::write(sequence.into(), vec![crate::sample::put(pool)]);
            assert_eq!(raft.write(write).await.unwrap().faults, []);
            assert!(raft.0.log.bytes() < 2 * State::LOG_BYTES_MAX);
            if sequence % 10_000 == 0 {
                sizes.push(kit::resident_bytes() / 1_000_000);
            }
        }
        println!("MB of memory after each 10,000 writes: {sizes:?}");
        assert!(sizes[9] < sizes[0] * 3 / 2);
        raft.stop().await;
    }

    #[test]
    fn election_timeouts_of_voters_do_not_overlap() {
        // How long a leader is silent before a voter campaigns, in milliseconds: openraft adds the end of the range to
        // the timeout.
        let silences = |count: u64| {
            let voters: BTreeSet<u64> = (1..=count).collect();
            let silence = |id| {
                let draws = election_ms(id, &voters);
                config("c1", 1_000, 500, draws).unwrap();
                (draws.1 + draws.0, 2 * draws.1)
            };
            (1..=count).map(silence).collect::<Vec<_>>()
        };
        assert_eq!(silences(1), [(1_750, 1_800)]);
        assert_eq!(silences(3), [(1_750, 1_800), (2_050, 2_100), (2_350, 2_400)]);
        let five = silences(5);
        assert!(five.windows(2).all(|pair| pair[0].1 < pair[1].0), "{five:?}");
    }

    #[tokio::test]
    async fn invalid_list_of_voters_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let good = alone(dir.path());
        let voter = good.voters[0].clone();
        let refused =
            |voters: Vec<VoterConfig>| Options { voters, ..alone(tempfile::tempdir().unwrap().path()) };
        let zero = VoterConfig { id: 0, ..voter.clone() };
        let two = VoterConfig { id: 2, ..voter.clone() };
        for voters in [vec![], vec![two], vec![voter.clone(), voter.clone()], vec![voter, zero]] {
            assert!(matches!(start(refused(voters)).await, Err(StartError::Voters(_))));
        }
    }
}
