use super::*;
use kit::intent::{model, position, stored};
use tempfile::TempDir;
use types::ApiKey;
use types::intent::{Key, Kind, Resource, Tenant};

fn interest(dir: &TempDir) -> Interest {
    Interest {
        name: "routing",
        cluster: "c1".to_owned(),
        kinds: vec![Kind::Model],
        region: None,
        keep: dir.path().to_owned(),
    }
}

fn snapshot(revision: u64) -> Snapshot {
    Snapshot::new(position(revision), Revision(3), [stored(model("small"), revision)])
}

/// The revisions that a starting process would find, in the order in which it tries them.
fn readable(kept: &LastGood) -> Vec<u64> {
    let paths = kept.candidates().unwrap();
    paths.iter().filter_map(|path| Some(kept.read(path).ok()?.position().revision.0)).collect()
}

#[test]
fn the_newest_five_and_the_golden_snapshot_are_kept() {
    let dir = TempDir::new().unwrap();
    let kept = LastGood::open(dir.path(), &interest(&dir)).unwrap();
    kept.store_golden(&snapshot(1)).unwrap();
    for revision in 2..=9 {
        kept.store(&snapshot(revision)).unwrap();
    }
    assert_eq!(readable(&kept), [9, 8, 7, 6, 5, 1]);
    assert_eq!(kept.read(&kept.candidates().unwrap()[0]).unwrap(), snapshot(9));
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 6, "nothing else is left behind");
}

#[test]
fn a_large_snapshot_can_be_read_back() {
    let dir = TempDir::new().unwrap();
    let kept = LastGood::open(dir.path(), &interest(&dir)).unwrap();
    let model = |number: usize| stored(model(&format!("m{number:05}")), 1);
    let large = Snapshot::new(snapshot(1).position(), Revision(3), (0..2 * WRITTEN_AT_ONCE + 1).map(model));
    kept.store(&large).unwrap();
    assert_eq!(kept.read(&kept.candidates().unwrap()[0]).unwrap(), large);
}

#[test]
fn any_damaged_byte_is_detected() {
    let dir = TempDir::new().unwrap();
    let kept = LastGood::open(dir.path(), &interest(&dir)).unwrap();
    kept.store(&snapshot(1)).unwrap();
    kept.store(&snapshot(2)).unwrap();
    let newest = kept.candidates().unwrap().remove(0);
    let whole = std::fs::read(&newest).unwrap();
    for at in 0..whole.len() {
        std::fs::write(&newest, &whole[..at]).unwrap();
        assert_eq!(readable(&kept), [1], "cut at {at}");
        let mut flipped = whole.clone();
        flipped[at] ^= 0x10;
        std::fs::write(&newest, flipped).unwrap();
        assert_eq!(readable(&kept), [1], "flipped at {at}");
    }
    std::fs::write(&newest, whole).unwrap();
    assert_eq!(readable(&kept), [2, 1]);
}

#[test]
fn snapshots_of_other_clusters_and_interests_are_ignored() {
    let dir = TempDir::new().unwrap();
    let ours = interest(&dir);
    store(dir.path(), &ours, &snapshot(1)).unwrap();
    let others = [
        Interest { cluster: "c2".to_owned(), ..ours.clone() },
        Interest { kinds: vec![Kind::Node], ..ours.clone() },
        Interest { region: Some("us-east".parse().unwrap()), ..ours.clone() },
    ];
    for other in others {
        assert_eq!(readable(&LastGood::open(dir.path(), &other).unwrap()), [0; 0], "{other:?}");
    }
    store(dir.path(), &Interest { cluster: "c2".to_owned(), ..ours.clone() }, &snapshot(2)).unwrap();
    let kept = LastGood::open(dir.path(), &ours).unwrap();
    assert_eq!(readable(&kept), [1]);
    assert_eq!(kept.newest().unwrap(), snapshot(1));
}

#[test]
fn snapshots_of_other_releases_load_but_are_resumed_only_if_nothing_is_missing() {
    let dir = TempDir::new().unwrap();
    let kept = LastGood::open(dir.path(), &interest(&dir)).unwrap();
    let load = |kept: &LastGood, newer_kinds: &[&str], newest_version, more: &[Bytes]| {
        let model = v1::Stored::from(snapshot(1).resources().next().unwrap().as_ref()).encode_to_vec();
        let content = Content {
            cluster: "c1".to_owned(),
            kinds: vec!["model".to_owned()],
            resources: [more, &[model.into()]].concat(),
            newer_kinds: newer_kinds.iter().map(ToString::to_string).collect(),
            newest_version,
            ..Content::default()
        };
        let (content, path) = (content.encode_to_vec(), dir.path().join(GOLDEN));
        let file = [MAGIC, &FORMAT.to_le_bytes(), blake3::hash(&content).as_bytes(), &content].concat();
        std::fs::write(&path, file).unwrap();
        let loaded = kept.read(&path).unwrap();
        assert_eq!(loaded.resources, snapshot(1).resources);
        loaded.is_partial
    };
    let newest = ClusterVersion::NEWEST.number();
    assert!(!load(&kept, &[], newest, &[]));
    assert!(load(&kept, &[], 0, &[]), "an older release has dropped the fields that it does not know");
    let with_drains = LastGood { kinds: vec![Kind::Drain, Kind::Model], ..kept.clone() };
    assert!(load(&with_drains, &[], newest, &[]), "a kind is missing");
    assert!(!load(&with_drains, &["drain"], newest, &[]));

    // `Stored.resource`, with field 100 in its oneof.
    let unknown = Bytes::from_static(&[1 << 3 | 2, 3, 0xa2, 0x06, 0]);
    let unfollowed = v1::Stored::from(rights(1, &[]).resources().next().unwrap().as_ref()).encode_to_vec();
    assert!(!load(&kept, &["boss", "tenant"], newest + 1, &[unknown, unfollowed.into()]));
}

#[test]
fn saved_rights_list_the_kinds_that_older_releases_expect() {
    let dir = TempDir::new().unwrap();
    let kinds = vec![Kind::Policy, Kind::Tenant, Kind::Key, Kind::Model, Kind::Guard, Kind::Region];
    let kept = LastGood::open(dir.path(), &Interest { kinds, ..interest(&dir) }).unwrap();
    let (snapshot, path) = (rights(1, &[1]), dir.path().join(GOLDEN));
    kept.store_golden(&snapshot).unwrap();
    let head = Content::decode(&std::fs::read(&path).unwrap()[CONTENT_AT..]).unwrap();
    assert_eq!(head.kinds, ["key", "policy", "tenant"]);
    assert_eq!(head.newest_version, 0, "they must not resume it, because they ignore guards and networks");
    assert_eq!(kept.read(&path).unwrap(), snapshot);
}

#[test]
fn a_snapshot_is_skipped_after_two_crashes() {
    let dir = TempDir::new().unwrap();
    let kept = LastGood::open(dir.path(), &interest(&dir)).unwrap();
    kept.store(&snapshot(1)).unwrap();
    let path = kept.candidates().unwrap().remove(0);
    // A rejected snapshot and a proven one do not count as crashes.
    kept.attempt(&path, None, false).unwrap().1.withdraw().unwrap();
    kept.attempt(&path, None, false).unwrap().1.passed().unwrap();
    drop(kept.attempt(&path, None, false).unwrap());
    drop(kept.attempt(&path, None, false).unwrap());
    assert!(matches!(kept.attempt(&path, None, false), Err(BadFile::Crashed(2))));
    drop(kept.attempt(&path, None, true).unwrap());
    assert!(matches!(kept.attempt(&path, None, false), Err(BadFile::Crashed(3))));
    std::fs::write(path.with_extension("trials"), "nonsense").unwrap();
    assert!(kept.attempt(&path, None, false).is_ok());
}

/// A tenant with keys of these numbers.
fn rights(revision: u64, keys: &[u8]) -> Snapshot {
    let key = |number: &u8| {
        let key = ApiKey::from_random([*number; 10], [0; 32]);
        Resource::Key(Key::new(&key, "acme".parse().unwrap()))
    };
    let tenant = Resource::Tenant(Tenant::named("acme".parse().unwrap()));
    let resources = keys.iter().map(key).chain([tenant]);
    Snapshot::new(position(revision), Revision(0), resources.map(|resource| stored(resource, 1)))
}

/// The revision and the number of keys that a process starts with which then crashes.
fn started(kept: &LastGood) -> Option<(u64, usize)> {
    let loaded = crate::load::load(kept, "tenants", |_| Ok(())).unwrap();
    loaded.map(|(snapshot, _)| (snapshot.position().revision.0, snapshot.count(Kind::Key)))
}

fn kept_rights(dir: &TempDir) -> LastGood {
    let kinds = vec![Kind::Policy, Kind::Tenant, Kind::Key];
    LastGood::open(dir.path(), &Interest { name: "tenants", kinds, ..interest(dir) }).unwrap()
}

#[test]
fn a_revoked_key_stays_revoked_after_any_number_of_crashes() {
    let dir = TempDir::new().unwrap();
    let kept = kept_rights(&dir);
    for (revision, keys) in [(1, &[1][..]), (2, &[1, 2, 3]), (3, &[1, 2])] {
        kept.store(&rights(revision, keys)).unwrap();
    }
    let starts: Vec<_> = (0..20).map(|_| started(&kept).unwrap()).collect();
    assert_eq!(starts[..4], [(3, 2); 4], "they are not suspected soon");
    // Then the keys that are as old as the second file, and as the first. After that, the newest rights are used again.
    assert_eq!([starts[4], starts[8], starts[12], starts[19]], [(3, 2), (3, 1), (3, 2), (3, 2)]);
}

#[test]
fn damaged_rights_are_replaced_by_their_copy_or_by_none() {
    let dir = TempDir::new().unwrap();
    let kept = kept_rights(&dir);
    kept.store(&rights(1, &[1, 2])).unwrap();
    kept.store_copy(&rights(1, &[1, 2])).unwrap();
    kept.store(&rights(2, &[1])).unwrap();
    let newest = kept.candidates().unwrap().remove(0);
    let whole = std::fs::read(&newest).unwrap();
    std::fs::write(&newest, &whole[1..]).unwrap();
    assert_eq!(started(&kept), None, "older rights would open a revoked key");
    std::fs::write(&newest, whole).unwrap();
    kept.store_copy(&rights(2, &[1])).unwrap();
    for _ in 0..2 {
        assert_eq!(started(&kept), Some((2, 1)));
        let _ = std::fs::remove_file(&newest);
    }
}

/// Rights that are too many to be written whole each time.
fn many_rights(revision: u64, keys: &[u8]) -> Snapshot {
    let mut snapshot = rights(revision, keys);
    for number in 0..5_000 {
        let tenant = Tenant::named(format!("t{number}").parse().unwrap());
        snapshot.resources.insert(stored(Resource::Tenant(tenant), 1).into());
    }
    snapshot
}

fn key_ids(numbers: &[u8]) -> BTreeSet<ResourceId> {
    rights(1, numbers).resources().map(|it| it.resource.id()).filter(|id| id.kind() == Kind::Key).collect()
}

/// Keys 1, 3 and 5 in a snapshot. Its journal revokes 1 and adds 2, and then revokes 5. Returns the tail after each.
fn journaled(kept: &LastGood) -> [Tail; 2] {
    let base = many_rights(1, &[1, 3, 5]);
    kept.store(&base).unwrap();
    let first = kept.append(kept.tail(&base).unwrap(), &many_rights(2, &[2, 3, 5]), &key_ids(&[1, 2]));
    let first = first.unwrap().unwrap();
    [first, kept.append(first, &many_rights(3, &[2, 3]), &key_ids(&[5])).unwrap().unwrap()]
}

#[test]
fn a_journal_continues_its_snapshot_but_never_lets_that_pass_for_the_newest() {
    let dir = TempDir::new().unwrap();
    let kept = kept_rights(&dir);
    journaled(&kept);
    assert_eq!(kept.newest().unwrap(), many_rights(3, &[2, 3]));
    let newest = kept.candidates().unwrap().remove(0);
    assert!(matches!(intact_or_copy(&newest), Err(BadFile::Header)), "this is what earlier releases read");
    let starts: Vec<_> = (0..5).map(|_| started(&kept).unwrap()).collect();
    assert_eq!([starts[0], starts[4]], [(3, 2), (3, 1)], "after crashes, only key 3 is as old as the base");
    kept.write(&kept.good(1), &many_rights(0, &[1, 3, 4])).unwrap();
    assert!(matches!(kept.newest(), Err(BadFile::Damaged)), "another process has replaced the base");
}

#[test]
fn a_power_loss_costs_only_the_record_that_it_cut_and_damage_costs_none() {
    let dir = TempDir::new().unwrap();
    let kept = kept_rights(&dir);
    let [first, last] = journaled(&kept);
    let (path, copy) = (kept.good(2), kept.good(2).with_extension(COPY));
    let (whole, first_ends) = (std::fs::read(&path).unwrap(), first.journal_bytes as usize);
    let revision = |own: &[u8], copied: &[u8]| {
        std::fs::write(&path, own).unwrap();
        std::fs::write(&copy, copied).unwrap();
        Journal::read(&path).ok().map(|journal| journal.head.revision)
    };
    let flipped = |at: usize| [&whole[..at], &[whole[at] ^ 0x10], &whole[at + 1..]].concat();
    for at in 0..whole.len() {
        assert_eq!([revision(&flipped(at), &whole), revision(&whole[..at], &whole)], [Some(3); 2], "{at}");
    }
    assert_eq!(revision(&flipped(first_ends - 1), &flipped(first_ends - 1)), None);
    for at in first_ends..whole.len() {
        let zeroed = [&whole[..at], &vec![0; whole.len() - at]].concat();
        assert_eq!(
            [revision(&zeroed, &[]), revision(&whole[..at], &whole[..first_ends])],
            [Some(2); 2],
            "{at}"
        );
    }
    assert_eq!(kept.newest().unwrap(), many_rights(2, &[2, 3, 5]));
    for tail in [first, last] {
        assert!(
            kept.append(tail, &many_rights(4, &[2]), &key_ids(&[3])).unwrap().is_none(),
            "after half a record"
        );
    }
}

#[test]
fn nothing_is_appended_to_a_long_journal_or_behind_another_process() {
    let dir = TempDir::new().unwrap();
    let kept = kept_rights(&dir);
    let ([_, tail], next) = (journaled(&kept), many_rights(4, &[2]));
    assert!(
        kept.append(tail, &next, &next.resources().map(|it| it.resource.id()).collect()).unwrap().is_none()
    );
    kept.store(&many_rights(3, &[2, 3])).unwrap();
    std::fs::copy(kept.good(2), kept.good(2).with_extension(COPY)).unwrap();
    assert!(kept.append(tail, &next, &key_ids(&[3])).unwrap().is_none());
}
