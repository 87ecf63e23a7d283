use super::*;
use crate::backup::{self, AuthorityPem};
use crate::log::CHUNK_BYTES;
use crate::machine::{Captured, Machine};
use crate::sample::{command, entries, log_id, machine, machine_of, membership, normal, tenant, write};
use crate::start;
use crate::survivor::Survivor;
use crate::tables::Tables;
use crate::wire::{Entry, Vote};
use metering::{Grain, RowId, Series};
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use state::{Command, Stamped};
use std::collections::BTreeMap;
use std::io::Cursor;
use std::sync::Arc;
use std::time::Instant;
use tempfile::TempDir;
use types::intent::{Change, Expect, Key, Kind, Limit, Operation, Resource, Stored, Tenant};
use types::roll_up::Sums;
use types::{ApiKey, Draw, KeyId, LimitId, ModelVersion, Subject, TenantName, UnixMs};

fn apply<S: Replicated>(machine: &Machine<S>, entries: Vec<Entry>) {
    machine.apply_batch(entries.into_iter().map(|entry| (entry, None)).collect()).unwrap();
}

/// A cluster with one resource of each kind, and some usage.
fn cluster(dir: &TempDir) -> (Machine<State>, Machine<Ledger>) {
    let directories = ["intent", "ledger"].map(|name| dir.path().join(name));
    directories.iter().for_each(|directory| voter_file::create(directory, "c1", 1, &[]).unwrap());
    let (intent, ledger) = (machine(&directories[0]), machine_of::<Ledger>(&directories[1]));
    apply(&intent, entries());
    let limit =
        LimitId { tenant: "acme".parse().unwrap(), subject: Subject::Tenant, limit: Limit::TokensPerDay };
    let draw = Draw { limit, window: 20_000, since_hour: 0, amount: 30, most: 50 };
    let draw = <Ledger as crate::commands::Commands>::encode(UnixMs(0), &metering::Command::Draw(vec![draw]));
    apply(&ledger, vec![membership(0), normal(1, 1, draw)]);
    (intent, ledger)
}

fn backup_of(intent: Captured<State>, ledger: Captured<Ledger>) -> Vec<u8> {
    let authority = AuthorityPem { certificate: "certificate".to_owned(), key: "key".to_owned() };
    let mut bytes = Vec::new();
    backup::write(intent, ledger, Some(authority), UnixMs(5), &mut bytes).unwrap();
    bytes
}

fn opened(bytes: Vec<u8>) -> Result<Backup, BadBackup> {
    Backup::open(Path::new("c1.backup"), Cursor::new(bytes))
}

fn voters(dir: &TempDir, ids: &[u64]) -> Vec<NewVoter> {
    let voter = |id: &u64| NewVoter {
        config: VoterConfig {
            id: *id,
            region: "us-east".parse().unwrap(),
            address: "127.0.0.1:1".parse().unwrap(),
            server_name: format!("m{id}.control-plane.us-east.rhumb.internal"),
        },
        data: dir.path().join(format!("voter{id}")),
    };
    ids.iter().map(voter).collect()
}

/// Loads the state of a group as the first start of a restored voter does.
fn started<S: Replicated>(voter: &NewVoter) -> Machine<S> {
    let (log, machine) = start::open::<S>(&voter.data.join(S::DIRECTORY), false).unwrap();
    let (meta, snapshot) = machine.snapshots().newest::<S>().unwrap().unwrap();
    assert_eq!(meta.last_log_id, log.purged(), "the log continues after the snapshot");
    machine.install(snapshot).unwrap();
    machine
}

#[test]
fn restored_voters_have_everything_under_a_new_incarnation() {
    let dir = tempfile::tempdir().unwrap();
    let (intent, ledger) = cluster(&dir);
    let removal =
        vec![Change { expect: Expect::Anything, operation: Operation::Delete(tenant("umbrella").id()) }];
    let changes = [Command::RaiseVersion(ClusterVersion::NEWEST), Command::Write(write(21, removal))];
    let next = intent.last().unwrap().index + 1;
    let changes = (next..).zip(changes);
    apply(
        &intent,
        changes.map(|(at, change)| command(1, at, &Stamped { at: UnixMs(1), command: change })).collect(),
    );
    let backup = opened(backup_of(intent.capture(), ledger.capture())).unwrap();
    assert_eq!((backup.head.cluster.as_str(), backup.head.last_voter), ("c1", 3));
    assert_eq!(backup.head.authority.as_ref().unwrap().key, "key");
    let before = intent.state().position();
    let new = voters(&dir, &[4, 5, 6]);
    let position = restore(backup, &new).unwrap();
    assert_ne!(position.incarnation, before.incarnation);
    assert!(position.revision.0 >= before.revision.0 + SKIPPED);
    for voter in &new {
        voter_file::check(&voter.data, "c1", voter.config.id, State::GROUP).unwrap();
        let machine = started::<State>(voter);
        let state = machine.state();
        assert!(state.resources().eq(intent.state().resources()));
        assert_eq!(state.position(), position);
        let restore = Restore::new(before.incarnation, None, position.revision);
        assert_eq!(state.restored(), Some(&restore));
        assert_eq!(state.version(), ClusterVersion::NEWEST);
        assert_eq!(state.removals().map(|removal| removal.id).collect::<Vec<_>>(), [tenant("umbrella").id()]);
        assert_eq!(machine.membership().membership().voter_ids().collect::<Vec<_>>(), [4, 5, 6]);
        let machine = started::<Ledger>(voter);
        assert!(machine.state().records().eq(ledger.state().records()));
    }
    let same = opened(backup_of(intent.capture(), ledger.capture())).unwrap();
    let again = restore(same, &voters(&dir, &[7])).unwrap();
    assert!(again.revision > position.revision, "followers of the first restore must accept the second");
}

#[test]
fn bad_backup_or_directory_leaves_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let (intent, ledger) = cluster(&dir);
    let bytes = backup_of(intent.capture(), ledger.capture());
    let new = voters(&dir, &[4]);
    let refused = |bytes: Vec<u8>| {
        let restored = opened(bytes).map_err(RestoreError::from).and_then(|backup| restore(backup, &new));
        assert!(!new[0].data.exists());
        restored.unwrap_err()
    };
    for end in (0..bytes.len()).step_by(bytes.len() / 20) {
        let error = refused(bytes[..end].to_vec());
        assert!(matches!(error, RestoreError::Bad(BadBackup::Damaged(_))), "cut at {end}: {error}");
    }
    let changed = |at: usize, value: u8| {
        let mut changed = bytes.clone();
        changed[at] ^= value;
        refused(changed)
    };
    let damaged =
        [changed(bytes.len() / 2, 1), changed(bytes.len() - 1, 1), refused([&bytes[..], &[0]].concat())];
    for error in damaged {
        assert!(matches!(error, RestoreError::Bad(BadBackup::Damaged(_))), "{error}");
    }
    assert!(matches!(changed(0, 1), RestoreError::Bad(BadBackup::NoBackup { .. })));
    assert!(matches!(changed(11, 8), RestoreError::Bad(BadBackup::Newer { .. })));
    let used = restore(opened(bytes.clone()).unwrap(), &voters(&dir, &[3]));
    assert!(matches!(used, Err(RestoreError::UsedId { id: 3, last: 3 })));
    std::fs::create_dir(&new[0].data).unwrap();
    let file = new[0].data.join("important");
    std::fs::write(&file, "").unwrap();
    let full = restore(opened(bytes).unwrap(), &new);
    assert!(matches!(full, Err(RestoreError::Directory(StartError::NotEmpty { .. }))));
    assert!(file.exists());
}

/// All files below a directory, without the lock.
fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        if entry.is_dir() {
            files.extend(self::files(&entry));
        } else if !entry.ends_with("lock") {
            files.insert(entry.clone(), std::fs::read(entry).unwrap());
        }
    }
    files
}

#[test]
fn survivor_is_read_to_the_end_of_its_log_and_stays_unchanged() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    voter_file::create(&data, "c1", 1, &[Ledger::DIRECTORY]).unwrap();
    {
        let mut log = Log::open(&data.join("log"), CHUNK_BYTES).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(async {
            log.blocking_append(entries()).await.unwrap();
            log.save_committed(Some(log_id(1, 11))).await.unwrap();
            log.save_vote(&Vote::new(9, 1)).await.unwrap();
        });
        // It has applied only a part.
        let machine = machine(&data);
        apply(&machine, entries().into_iter().take(6).collect());
        machine.sync().unwrap();
    }
    let (before, work) = (files(&data), dir.path().join("work"));
    let survivor = Survivor::read(&data, &work).unwrap();
    assert_eq!((survivor.id, survivor.uncertain), (1, 2));
    assert!(!work.exists());
    assert_eq!(files(&data), before);
    let new = voters(&dir, &[4]);
    restore(survivor.backup, &new).unwrap();
    let (complete, _) = cluster(&dir);
    let restored = started::<State>(&new[0]);
    assert!(restored.state().resources().eq(complete.state().resources()));
    assert_eq!(restored.state().version(), ClusterVersion::FIRST, "only an operator raises the version");
}

/// 100,000 tenants with a key each, and 30 days of usage, should be restored within a minute on two cores. Run it with
/// `cargo test --release -p rhumb-raft large_cluster -- --ignored --nocapture`.
#[test]
#[ignore = "takes a minute and some gigabytes, and prints how long a restore takes"]
fn large_cluster_is_restored() {
    let dir = tempfile::tempdir().unwrap();
    let random = |tenant: u32| {
        let mut random = [0; 10];
        random[..4].copy_from_slice(&tenant.to_be_bytes());
        random
    };
    let name = |tenant: u32| -> TenantName { format!("tenant-{tenant}").parse().unwrap() };
    let stored = |resource| {
        state::Record::Resource(Arc::new(Stored {
            resource,
            revision: Revision(1),
            created_unix_ms: UnixMs(1),
        }))
    };
    let rights = (0..TENANTS).flat_map(|tenant| {
        let key = ApiKey::from_random(random(tenant), [1; 32]);
        let key = Key::new(&key, name(tenant));
        [Resource::Tenant(Tenant::named(name(tenant))), Resource::Key(key)].map(stored)
    });
    let head = state::Head { cluster: "c1".to_owned(), incarnation: Incarnation(1), ..Default::default() };
    let intent = State::restore(head, rights);
    let mut ledger = Ledger::default();
    for tenant in 0..TENANTS {
        let of = Arc::new(Series {
            mode: types::roll_up::Mode::Online,
            user: None,
            key: KeyId::from_random(random(tenant)),
            model: "llama".parse().unwrap(),
            version: ModelVersion::from_digest([7; 32]),
            region: "us-east".parse().unwrap(),
        });
        for at in 20_000..20_000 + DAYS {
            let id = RowId { tenant: name(tenant), grain: Grain::Day, at, of: of.clone() };
            ledger.restore_record(metering::Record::Row(id, Sums { requests: 1, ..Sums::default() }));
        }
    }
    let bytes = backup_of((intent.to_head(), intent.all_records()), (ledger.to_head(), ledger.all_records()));
    let (size, new) = (bytes.len() >> 20, voters(&dir, &[4, 5, 6]));
    drop((intent, ledger));
    let began = Instant::now();
    restore(opened(bytes).unwrap(), &new).unwrap();
    let restored = began.elapsed();
    let intent = started::<State>(&new[0]);
    let ledger = started::<Ledger>(&new[0]);
    let total = began.elapsed();
    eprintln!("{size} MiB restored in {restored:.1?}, and loaded by the first voter after {total:.1?}");
    assert_eq!(intent.state().count(Kind::Key), TENANTS as usize);
    assert_eq!(ledger.state().rows(), (TENANTS * DAYS) as usize);
}

const TENANTS: u32 = 100_000;
const DAYS: u32 = 30;
