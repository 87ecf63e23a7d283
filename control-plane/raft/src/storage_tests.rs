//! Tests of log, image and state machine: openraft's own suite, and what that leaves out, such as crashes and damage.

use crate::commands::Commands;
use crate::log::{CHUNK_BYTES, Log};
use crate::machine::Machine;
use crate::sample::{apply, assert_golden, command, commands, entries, hex, log_id, machine, normal};
use crate::tables::Tables;
use crate::wire::{LogId, TypeConfig, Vote, entry_to_wire};
use crate::{damage, format, image, intent, log, snapshot, voter_file};
use codeq::Encode;
use openraft::StorageError;
use openraft::storage::{
    RaftLogReader, RaftLogStorage, RaftLogStorageExt, RaftSnapshotBuilder, RaftStateMachine,
};
use openraft::testing::log::{StoreBuilder, Suite};
use prost::Message;
use proto::v1;
use state::{Command, Record, Stamped, State};
use std::path::{Path, PathBuf};
use tempfile::TempDir;
use types::intent::{Change, Expect, Operation, Removal, Revision};
use types::{ClusterVersion, UnixMs};

/// Applies all entries to a new machine, closes it and returns its state.
async fn applied(dir: &Path) -> State {
    let machine = machine(dir);
    apply(&machine, entries()).await.unwrap();
    machine.sync().unwrap();
    machine.state().clone()
}

struct Fresh;

impl StoreBuilder<TypeConfig, Log, Machine<State>, TempDir> for Fresh {
    async fn build(&self) -> Result<(TempDir, Log, Machine<State>), StorageError<TypeConfig>> {
        let dir = tempfile::tempdir().unwrap();
        let log = Log::open(&dir.path().join("log"), CHUNK_BYTES).unwrap();
        let machine = machine(dir.path());
        Ok((dir, log, machine))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn openraft_storage_suite_passes() {
    Suite::test_all(Fresh).await.unwrap();
}

/// Small files, so that a few entries fill several.
const SMALL: usize = 700;

/// For tests that sync hundreds of times, which takes minutes on a busy disk.
fn in_memory() -> TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap()
}

fn open(dir: &Path) -> Log {
    Log::open(dir, SMALL).unwrap()
}

#[tokio::test]
async fn every_change_survives_reopening() {
    let dir = tempfile::tempdir().unwrap();
    let all = entries();
    let read = async |mut log: Log| {
        let state = log.get_log_state().await.unwrap();
        let entries = log.try_get_log_entries(0..1_000).await.unwrap();
        let wires: Vec<_> = entries.into_iter().map(entry_to_wire).collect();
        let (vote, committed) = (log.read_vote().await.unwrap(), log.read_committed().await.unwrap());
        (state.last_purged_log_id, state.last_log_id, wires, vote, committed)
    };
    for step in 0..7 {
        let mut log = open(dir.path());
        match step {
            0 => log.save_vote(&Vote::new(1, 2)).await.unwrap(),
            1 => log.save_vote(&Vote::new_committed(1, 2)).await.unwrap(),
            2 => log.blocking_append(all.clone()).await.unwrap(),
            3 => log.save_committed(Some(log_id(1, 8))).await.unwrap(),
            4 => log.truncate_after(Some(log_id(1, 11))).await.unwrap(),
            5 => log.purge(log_id(1, 4)).await.unwrap(),
            _ => log.save_vote(&Vote::new(7, 3)).await.unwrap(),
        }
        let before = read(log.clone()).await;
        drop(log);
        assert_eq!(read(open(dir.path())).await, before, "step {step}");
    }
    let (purged, last, wires, vote, committed) = read(open(dir.path())).await;
    assert_eq!((purged, last), (Some(log_id(1, 4)), Some(log_id(1, 11))));
    assert_eq!(wires, all[5..=11].iter().cloned().map(entry_to_wire).collect::<Vec<_>>());
    assert_eq!((vote, committed), (Some(Vote::new(7, 3)), Some(log_id(1, 8))));
}

#[tokio::test]
async fn purged_log_is_smaller_and_opens_again() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(dir.path());
    for index in 0..200 {
        log.blocking_append([normal(1, index, vec![1; 100].into())]).await.unwrap();
    }
    let before = chunks(dir.path()).len();
    log.purge(log_id(1, 190)).await.unwrap();
    drop(log);
    let mut log = open(dir.path());
    assert_eq!(log.try_get_log_entries(0..1_000).await.unwrap().len(), 9);
    assert_eq!(log.purged(), Some(log_id(1, 190)));
    drop(log);
    assert!(chunks(dir.path()).len() < before / 4, "{before}");
}

fn chunks(dir: &Path) -> Vec<PathBuf> {
    let files = std::fs::read_dir(dir).unwrap().map(|file| file.unwrap().path());
    let mut chunks: Vec<_> = files.filter(|path| path.extension().is_some_and(|end| end == "wal")).collect();
    chunks.sort();
    chunks
}

fn remove_chunks_after(last: &Path) {
    for file in chunks(last.parent().unwrap()).iter().filter(|file| *file > last) {
        std::fs::remove_file(file).unwrap();
    }
}

async fn last_id(dir: &Path) -> Option<LogId> {
    open(dir).get_log_state().await.unwrap().last_log_id
}

/// A log of several files with every kind of record in them, also in the last file.
async fn long_log(dir: &Path) {
    let mut log = open(dir);
    log.save_vote(&Vote::new_committed(1, 1)).await.unwrap();
    log.blocking_append(entries()).await.unwrap();
    log.save_committed(Some(log_id(1, 5))).await.unwrap();
    log.truncate_after(Some(log_id(1, 12))).await.unwrap();
    log.purge(log_id(1, 2)).await.unwrap();
    for index in 13..20 {
        log.blocking_append([normal(3, index, vec![index as u8; 30].into())]).await.unwrap();
        log.save_committed(Some(log_id(3, index))).await.unwrap();
    }
    log.save_vote(&Vote::new(4, 2)).await.unwrap();
    log.truncate_after(Some(log_id(3, 19))).await.unwrap();
    // The last record is a long one, in a file that is not full yet. An incomplete record may be of any kind.
    for index in 20.. {
        log.blocking_append([normal(4, index, vec![0x5a; 270].into())]).await.unwrap();
        let last = chunks(dir).pop().unwrap();
        if std::fs::metadata(last).unwrap().len() > 300 {
            break;
        }
    }
}

/// Where each record of a file begins, and where the last one ends.
fn boundaries(bytes: &[u8]) -> Vec<usize> {
    let mut boundaries = vec![0];
    while let Some(at) = boundaries.last().copied().filter(|at| *at < bytes.len()) {
        boundaries.push(at + damage::record_length(&bytes[at..]).unwrap());
    }
    boundaries
}

#[tokio::test]
async fn every_damaged_byte_is_found_with_file_and_record() {
    let dir = in_memory();
    long_log(dir.path()).await;
    let chunks = chunks(dir.path());
    assert!(chunks.len() > 2, "{}", chunks.len());
    for path in &chunks {
        let good = std::fs::read(path).unwrap();
        let boundaries = boundaries(&good);
        for at in 0..good.len() {
            for change in [0x01, 0x02, 0x04, 0x80, 0xff] {
                let mut bad = good.clone();
                bad[at] ^= change;
                std::fs::write(path, &bad).unwrap();
                let found = damage::check_log(dir.path()).expect_err(&format!("{at} of {}", path.display()));
                assert_eq!(&found.file, path);
                let begin = *boundaries.iter().rfind(|begin| **begin <= at).unwrap();
                assert_eq!(found.offset, begin as u64, "byte {at} ^ {change:02x}: {found}");
            }
        }
        std::fs::write(path, &good).unwrap();
    }
    damage::check_log(dir.path()).unwrap();
}

#[tokio::test]
async fn damaged_log_is_not_opened() {
    let dir = tempfile::tempdir().unwrap();
    long_log(dir.path()).await;
    let chunks = chunks(dir.path());
    for path in [&chunks[0], &chunks[chunks.len() / 2], chunks.last().unwrap()] {
        let good = std::fs::read(path).unwrap();
        let mut bad = good.clone();
        let last = bad.len() - 1;
        bad[last] ^= 1;
        std::fs::write(path, &bad).unwrap();
        let Err(log::OpenError::Damaged(found)) = Log::open(dir.path(), SMALL) else {
            panic!("opened a damaged log")
        };
        assert_eq!(&found.file, path);
        assert_eq!(std::fs::read(path).unwrap(), bad, "the check does not change the file");
        std::fs::write(path, &good).unwrap();
    }
    // Without a file in the middle, and without the first that is still needed.
    for path in [&chunks[1], &chunks[0]] {
        let good = std::fs::read(path).unwrap();
        std::fs::remove_file(path).unwrap();
        assert!(
            matches!(Log::open(dir.path(), SMALL), Err(log::OpenError::Damaged(_))),
            "{}",
            path.display()
        );
        std::fs::write(path, &good).unwrap();
    }
    open(dir.path());
}

#[tokio::test]
async fn incomplete_last_record_is_cut_off() {
    let dir = in_memory();
    long_log(dir.path()).await;
    let before = last_id(dir.path()).await.unwrap();
    let next = || normal(5, before.index + 1, vec![0xab; 120].into());
    open(dir.path()).blocking_append([next()]).await.unwrap();
    let path = chunks(dir.path()).pop().unwrap();
    let whole = std::fs::read(&path).unwrap();
    let begin = boundaries(&whole).iter().rev().nth(1).copied().unwrap();
    for end in begin..whole.len() {
        std::fs::write(&path, &whole[..end]).unwrap();
        remove_chunks_after(&path);
        let mut log = open(dir.path());
        assert_eq!(log.get_log_state().await.unwrap().last_log_id, Some(before), "cut at {end}");
        log.blocking_append([next()]).await.unwrap();
        drop(log);
        assert_eq!(last_id(dir.path()).await, Some(log_id(5, before.index + 1)));
    }
    // The file was extended, but its data never reached the disk.
    let mut zeros = whole[..begin].to_vec();
    zeros.resize(whole.len(), 0);
    std::fs::write(&path, &zeros).unwrap();
    remove_chunks_after(&path);
    assert_eq!(last_id(dir.path()).await, Some(before));
}

#[tokio::test]
async fn crash_between_two_files_is_not_damage() {
    let dir = in_memory();
    long_log(dir.path()).await;
    let path = chunks(dir.path()).pop().unwrap();
    let whole = std::fs::read(&path).unwrap();
    let begin = boundaries(&whole).iter().rev().nth(1).copied().unwrap();
    let last = last_id(dir.path()).await.unwrap();
    let wal = raft_log::chunked_wal::Config::new(dir.path().display());
    let start = |path: &Path| {
        raft_log::chunked_wal::Config::parse_chunk_file_name(&path.file_name().unwrap().to_string_lossy())
            .unwrap()
    };
    let next = start(&path) + whole.len() as u64;
    for end in begin..=whole.len() {
        let index = if end == whole.len() { last.index } else { last.index - 1 };
        remove_chunks_after(&path);
        std::fs::write(&path, &whole[..end]).unwrap();
        // The next files exist before this one has all of its data.
        for start in [next, next + 1_000] {
            std::fs::write(wal.chunk_path(raft_log::ChunkId(start)), []).unwrap();
        }
        let found = last_id(dir.path()).await.unwrap();
        assert_eq!(found.index, index, "cut at {end}");
        open(dir.path()).blocking_append([normal(9, index + 1, vec![1; 9].into())]).await.unwrap();
        assert_eq!(last_id(dir.path()).await, Some(log_id(9, index + 1)));
    }
}

#[tokio::test]
async fn image_restores_the_state() {
    let dir = tempfile::tempdir().unwrap();
    let before = applied(dir.path()).await;
    assert_eq!(before.count(types::intent::Kind::Tenant), 2);
    let mut machine = machine(dir.path());
    assert_eq!(*machine.state(), before);
    let (last, membership) = machine.applied_state().await.unwrap();
    assert_eq!(last, Some(log_id(2, 13)));
    assert_eq!(membership.membership().voter_ids().collect::<Vec<_>>(), [1, 2, 3]);
}

#[tokio::test]
async fn image_after_a_crash_is_the_last_durable_one() {
    let (dir, crashed) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let machine = machine(dir.path());
    let mut all = entries();
    let later = all.split_off(6);
    apply(&machine, all).await.unwrap();
    machine.sync().unwrap();
    let durable = machine.state().clone();
    apply(&machine, later.clone()).await.unwrap();
    // A copy of the file while it is in use is what `kill -9` leaves.
    std::fs::copy(dir.path().join("image.redb"), crashed.path().join("image.redb")).unwrap();
    let recovered = crate::sample::machine(crashed.path());
    assert_eq!(recovered.last(), Some(log_id(1, 5)));
    assert_eq!(*recovered.state(), durable);
    apply(&recovered, later).await.unwrap();
    assert_eq!(*recovered.state(), *machine.state());
}

#[tokio::test]
async fn crash_while_creating_the_image_is_not_damage() {
    let dir = tempfile::tempdir().unwrap();
    // What redb leaves of a new file after a crash.
    let half = vec![0; 8 * 4_096];
    std::fs::write(dir.path().join("image.redb"), &half).unwrap();
    assert!(matches!(
        image::Image::open::<State>(&dir.path().join("image.redb")),
        Err(image::OpenError::Damaged(_))
    ));
    std::fs::rename(dir.path().join("image.redb"), dir.path().join("image.unfinished")).unwrap();
    let before = applied(dir.path()).await;
    assert!(!dir.path().join("image.unfinished").exists(), "the temporary file was renamed");
    assert_eq!(*machine(dir.path()).state(), before);
}

#[tokio::test]
async fn damaged_image_is_never_used() {
    let dir = in_memory();
    let path = dir.path().join("image.redb");
    let before = applied(dir.path()).await;
    let good = std::fs::read(&path).unwrap();
    let held = good.iter().enumerate().filter(|(_, byte)| **byte != 0).map(|(at, _)| at);
    let (mut refused, mut unharmed) = (0, 0);
    // redb panics on some damaged files, and its messages are of no use here.
    std::panic::set_hook(Box::new(|_| {}));
    for at in held.step_by(61) {
        let mut bad = good.clone();
        bad[at] ^= 0x40;
        std::fs::write(&path, &bad).unwrap();
        match image::Image::open::<State>(&path) {
            Err(image::OpenError::Damaged(damage)) => {
                assert_eq!(damage.file, path);
                refused += 1;
            }
            Err(error) => panic!("byte {at}: {error}"),
            // The byte was in an unused page, or redb repaired it from a second copy.
            Ok((_, held)) => {
                if let Some((_, state)) =
                    held.filter(|(head, _)| head.last.is_some_and(|last| last.index == 13))
                {
                    assert_eq!(state, before, "byte {at}");
                }
                unharmed += 1;
            }
        }
    }
    drop(std::panic::take_hook());
    assert!(refused > 50, "{refused} refused, {unharmed} unharmed");
}

#[tokio::test]
async fn unreadable_command_is_not_skipped() {
    let dir = tempfile::tempdir().unwrap();
    let machine = machine(dir.path());
    let (_, found) = &commands()[0];
    // An unknown command of a newer release, bytes that are not a message, and a resource of an unknown kind.
    for bytes in [&[0x08, 1, 0x7a, 1, 0][..], &[0xff], &[0x1a, 0x16, 0x0a, 0x10]] {
        let batch = vec![normal(1, 0, bytes.to_vec().into()), crate::sample::command(1, 1, found)];
        let error = apply(&machine, batch).await.unwrap_err();
        assert!(error.to_string().starts_with("cannot apply log entry 0"), "{error}");
        assert_eq!(machine.state().cluster(), None);
    }
}

#[tokio::test]
async fn snapshot_replaces_the_whole_state() {
    let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut from = machine(dir.path());
    apply(&from, entries()).await.unwrap();
    let snapshot = from.build_snapshot().await.unwrap();
    let mut to = machine(other.path());
    let (_, found) = &commands()[0];
    let put = crate::sample::put(crate::sample::tenant("gone"));
    let foreign = Stamped { at: UnixMs(1), command: Command::Write(crate::sample::write(9, vec![put])) };
    let mine = vec![crate::sample::command(1, 0, found), crate::sample::command(1, 1, &foreign)];
    apply(&to, mine).await.unwrap();
    to.install_snapshot(&snapshot.meta, copied(&to, snapshot.snapshot.path())).await.unwrap();
    assert_eq!(*to.state(), *from.state());
    assert_eq!(to.applied_state().await.unwrap(), from.applied_state().await.unwrap());
    assert_eq!(to.recent().after(types::intent::Revision(1)), None, "earlier writes are unknown");
    assert_eq!(to.get_current_snapshot().await.unwrap().unwrap().meta, snapshot.meta);
    drop(to);
    let again = machine(other.path());
    assert_eq!(*again.state(), *from.state(), "the image was replaced too");
}

/// A copy of a snapshot, as if it had been received.
fn copied(machine: &Machine<State>, path: &Path) -> snapshot::SnapshotFile {
    let (_, file) = machine.snapshots().begin().unwrap();
    std::fs::copy(path, file.path()).unwrap();
    file
}

#[tokio::test]
async fn damaged_snapshot_is_neither_read_nor_sent() {
    let dir = tempfile::tempdir().unwrap();
    let mut machine = machine(dir.path());
    apply(&machine, entries()).await.unwrap();
    let path = machine.build_snapshot().await.unwrap().snapshot.path().to_owned();
    let good = std::fs::read(&path).unwrap();
    for at in 0..good.len() {
        let mut bad = good.clone();
        bad[at] ^= 0x10;
        std::fs::write(&path, &bad).unwrap();
        let damage = snapshot::read::<State>(&path).expect_err(&format!("byte {at}"));
        assert_eq!(damage.file, path);
    }
    for end in 0..good.len() {
        std::fs::write(&path, &good[..end]).unwrap();
        snapshot::read::<State>(&path).expect_err(&format!("cut at {end}"));
    }
    assert!(machine.get_current_snapshot().await.is_err());
    let state = machine.state().clone();
    let file = copied(&machine, &path);
    assert!(machine.install_snapshot(&Default::default(), file).await.is_err());
    assert_eq!(*machine.state(), state);
}

#[tokio::test]
async fn two_snapshots_are_kept() {
    let dir = tempfile::tempdir().unwrap();
    let mut machine = machine(dir.path());
    for entry in entries() {
        apply(&machine, vec![entry]).await.unwrap();
        machine.build_snapshot().await.unwrap();
    }
    let kept = machine.snapshots().kept().unwrap();
    assert_eq!(kept.len(), 2);
    assert!(kept[0].to_string_lossy().contains("00000000000000000013"), "{kept:?}");
}

#[tokio::test]
async fn format_of_log_entries_is_unchanged() {
    let mut text = String::new();
    for (name, stamped) in commands() {
        let bytes = intent::encode(&stamped);
        assert_eq!(State::decode(bytes.clone()).unwrap(), stamped, "{name}");
        text += &format!("{name} {}\n", hex(&bytes));
    }
    for entry in entries() {
        let wire = entry_to_wire(entry);
        let encoded = format::Encoded { kind: wire.kind as u8, data: wire.data.clone() };
        let mut bytes = Vec::new();
        encoded.encode(&mut bytes).unwrap();
        if wire.kind != 1 {
            text += &format!("record-of-kind-{} {}\n", wire.kind, hex(&bytes));
        }
    }
    assert_golden("log-entries.txt", &text);
}

#[tokio::test]
async fn format_of_snapshots_is_unchanged() {
    let dir = tempfile::tempdir().unwrap();
    let mut machine = machine(dir.path());
    apply(&machine, entries()).await.unwrap();
    let snapshot = machine.build_snapshot().await.unwrap();
    let bytes = std::fs::read(snapshot.snapshot.path()).unwrap();
    let (head, state) = snapshot::read::<State>(snapshot.snapshot.path()).unwrap();
    let mut text = format!("head {}\n", hex(&head.encode_to_vec()));
    text += &format!("records {}\n", crate::tables::Tables::all_records(&state).count());
    for line in hex(&bytes).as_bytes().chunks(100) {
        text += std::str::from_utf8(line).unwrap();
        text += "\n";
    }
    assert_golden("snapshot.txt", &text);
}

#[tokio::test]
async fn newer_version_marks_all_files_and_survives_reopening() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    voter_file::create(&data, "c1", 1, &[]).unwrap();
    let format = || std::fs::read_to_string(data.join("member.toml")).unwrap();
    let snapshot_format = async |machine: &Machine<State>| {
        let built = machine.clone().build_snapshot().await.unwrap();
        std::fs::read(built.snapshot.path()).unwrap()[11]
    };
    {
        let machine = machine(&data);
        apply(&machine, entries()).await.unwrap();
        assert!(format().contains("format = 1"));
        assert_eq!(snapshot_format(&machine).await, 1);
        let raise = State::raise_version(types::UnixMs(0), ClusterVersion::NEWEST);
        let again = State::raise_version(types::UnixMs(0), ClusterVersion::FIRST);
        apply(&machine, vec![normal(2, 14, raise), normal(2, 15, again)]).await.unwrap();
        assert_eq!(machine.state().version(), ClusterVersion::NEWEST, "it never goes back");
        assert!(format().contains(&format!("format = {}", ClusterVersion::NEWEST)));
        assert_eq!(u32::from(snapshot_format(&machine).await), ClusterVersion::NEWEST.number());
    }
    assert_eq!(machine(&data).state().version(), ClusterVersion::NEWEST);
    let mut newer = v1::Command { unix_ms: 0, command: None };
    newer.command = Some(v1::command::Command::RaiseVersion(ClusterVersion::NEWEST.number() + 1));
    let error = apply(&machine(&data), vec![normal(2, 16, newer.encode_to_vec().into())]).await.unwrap_err();
    assert!(error.to_string().contains("does not support"), "{error}");
}

/// A write of the client that also made the entries of [`entries`].
fn write(sequence: u64, expect: Expect, operation: Operation) -> Stamped {
    let write = crate::sample::write(sequence, vec![Change { expect, operation }]);
    Stamped { at: UnixMs(1_700_000_000_000), command: Command::Write(write) }
}

#[tokio::test]
async fn removals_are_kept_on_disk_and_in_snapshots() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    voter_file::create(&data, "c1", 1, &[]).unwrap();
    let key = crate::sample::resources().remove(5);
    let kept = async |entries| {
        let mut machine = machine(&data);
        apply(&machine, entries).await.unwrap();
        let state = machine.state().clone();
        let snapshot = machine.build_snapshot().await.unwrap();
        assert_eq!(snapshot::read::<State>(snapshot.snapshot.path()).unwrap().1, state);
        drop(machine);
        assert_eq!(*crate::sample::machine(&data).state(), state);
        state.removal(&key.id())
    };
    let mut removed = entries();
    removed.push(normal(2, 14, State::raise_version(UnixMs(0), ClusterVersion::NEWEST)));
    removed.push(command(2, 15, &write(21, Expect::Anything, Operation::Delete(key.id()))));
    assert_eq!(kept(removed).await.map(|removal| removal.revision), Some(Revision(15)));
    let restored = command(2, 16, &write(22, Expect::AbsentOrRemoved, Operation::Put(key.clone())));
    assert_eq!(kept(vec![restored]).await, None);
}

#[test]
fn format_of_removals_is_unchanged() {
    let removal = |id: &str, expires_unix_ms| {
        let (revision, removed_unix_ms) = (Revision(15), UnixMs(1_700_000_000_000));
        Removal { id: id.parse().unwrap(), revision, removed_unix_ms, expires_unix_ms, created_unix_ms: None }
    };
    let mut text = String::new();
    for removal in [
        removal("key/aaaaaaaaaaaaaaaa", Some(UnixMs(1_900_000_000_000))),
        removal("tenant/acme", None),
        removal("policy/gold", None),
    ] {
        let record = Record::Removal(removal);
        let bytes = State::to_bytes(&record);
        let wire = v1::SnapshotRecord { record: Some(bytes.clone()) };
        text += &format!("{} {}\n", State::key(&record), hex(&wire.encode_to_vec()));
        assert_eq!(State::from_bytes(bytes).unwrap(), record);
    }
    let restore = write(21, Expect::AbsentOrRemoved, Operation::Put(crate::sample::tenant("beta")));
    let bytes = intent::encode(&restore);
    assert_eq!(State::decode(bytes.clone()).unwrap(), restore);
    text += &format!("restore {}\n", hex(&bytes));
    assert_golden("removals.txt", &text);
}
