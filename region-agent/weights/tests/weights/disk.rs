//! What is on the disk of one node: its bounds, and files that change behind its back.

use crate::world::{PART, World, content};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use types::intent::Version;
use weights::cache::{Cache, CacheError};

#[tokio::test]
async fn the_least_recently_used_files_go_but_never_those_in_use_or_prefetched() {
    let world = World { bytes_max: Some(4 * PART as u64), ..World::new() };
    let [used, prefetched, old, recent, new] =
        ["a", "b", "c", "d", "e"].map(|name| world.version(&[(name, PART)]));
    let node = world.start("n1");
    let _lease = node.provide(&used).await;
    world.region.catalog.lock().prefetched.insert(prefetched.version);
    for version in [&prefetched, &recent, &old, &recent, &new] {
        node.provide(version).await;
    }
    let too_large = world.version(&[("f", 2 * PART + 1)]);
    let why = node.failure(&too_large).await;
    assert!(why.ends_with("it may hold 4 kB, of which 2 kB are in use"), "{why}");
    let has = |version: &Version| version.files.values().all(|file| node.store.cache.has(*file));
    assert_eq!([&used, &prefetched, &old, &recent, &new].map(|it| has(it)), [true, true, false, true, true]);
}

#[tokio::test]
async fn a_full_disk_is_noticed_before_the_fetch() {
    let world = World { bytes_max: Some(u64::MAX), ..World::new() };
    let mut version = (*world.version(&[("a", 1)])).clone();
    version.files.get_mut("a").unwrap().bytes = 1 << 60;
    let why = world.start("n1").failure(&world.add(version)).await;
    assert!(why.contains("is full") && world.sent() == 0, "{why}");
}

#[tokio::test]
async fn a_file_that_changed_between_two_starts_is_fetched_again() {
    let world = World::new();
    let (version, node) = (world.version(&[("a", PART), ("b", 9)]), world.start("n1"));
    let directory = node.provide(&version).await.directory().to_owned();
    fs::set_permissions(directory.join("a"), PermissionsExt::from_mode(0o644)).unwrap();
    fs::write(directory.join("a"), [0; PART]).unwrap();
    fs::remove_file(directory.join("b")).unwrap();
    for name in ["b", "foreign"] {
        fs::write(directory.join(name), "123456789").unwrap();
    }
    world.sent();
    node.provide(&version).await;
    assert_eq!((world.sent(), directory.join("foreign").exists()), (PART, false));
}

#[tokio::test]
async fn files_in_place_are_used_only_while_they_match() {
    let world = World::new();
    let (fetched, node, path) =
        (world.version(&[("a", PART)]), world.start("n1"), world.dir.path().join("a"));
    let with_both =
        Version { source: format!("file://{}", world.dir.path().display()), ..(*fetched).clone() };
    let in_place = world.add(Version { origin: None, ..with_both.clone() });
    fs::write(&path, content("a", PART)).unwrap();
    assert_eq!(node.provide(&in_place).await.directory(), world.dir.path());
    for (content, cause) in [(vec![0; PART], "has the digest"), (content("a", 500), "has 500 bytes")] {
        fs::write(&path, content).unwrap();
        let why = node.failure(&in_place).await;
        assert!(why.contains(cause), "{why}");
    }
    assert_ne!(node.provide(&world.add(with_both)).await.directory(), world.dir.path());
}

#[tokio::test]
async fn no_name_leaves_the_directory() {
    let world = World::new();
    let outside = world.dir.path().join("outside");
    for name in ["../../../outside", outside.to_str().unwrap()] {
        let why = world.start("n1").failure(&world.version(&[(name, 0)])).await;
        assert!(why.ends_with("is not the path of a file inside a directory"), "{why}");
        assert!(outside.symlink_metadata().is_err());
    }
}

#[test]
fn an_upload_continues_where_it_stopped_and_counts_only_with_its_digest() {
    let world = World::new();
    let (file, data) = (world.version(&[("a", 9)]).files["a"], content("a", 9));
    let cache = Cache::new(world.dir.path(), Some(10));
    assert!(matches!(cache.append(file, 0, b"123456789"), Err(CacheError::Digest { .. })));
    let steps =
        [(0, &data[..4]), (0, &[][..]), (2, &data[2..]), (4, &data[..]), (4, &data[4..]), (0, &[][..])];
    assert_eq!(steps.map(|(offset, data)| cache.append(file, offset, data).unwrap()), [4, 4, 4, 4, 9, 9]);
    let other = world.version(&[("b", 2)]).files["b"];
    assert!(matches!(cache.append(other, 0, &[]), Err(CacheError::Limit { .. })) && cache.has(file));
}
