//! A process starts from saved snapshots while no voter answers.

use crate::world::{Watched, World, put, whole};
use client::{Follower, Snapshot, Timeouts, last_good};
use kit::intent::{model, position, stored};
use kit::{eventually, eventually_within};
use std::path::PathBuf;
use std::time::Duration;
use types::intent::Revision;

fn files(world: &World, start: &str) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(world.dir.path().join("kept")).unwrap();
    let mut paths: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    paths.retain(|path| path.file_name().unwrap().to_str().unwrap().starts_with(start));
    paths.sort();
    paths
}

fn keep(world: &World, revision: u64, name: &str) {
    let snapshot = Snapshot::new(position(revision), Revision(0), [stored(model(name), 1)]);
    last_good::store(&world.interest().keep, &world.interest(), &snapshot).unwrap();
}

#[tokio::test]
async fn the_last_snapshot_is_loaded_at_start() {
    let world = World::new();
    let mut voter = world.voter(1).await;
    let watched = Watched::start(&world, &[&voter]);
    let mut subscription = voter.subscription().await;
    for (at, name) in ["a", "b", "c", "d", "e", "f", "g", "h"].into_iter().enumerate() {
        let at = at as u64;
        let update = if at == 0 { whole(1, &[name]) } else { put(at, at + 1, name) };
        subscription.send(update).await;
        subscription.acked(at + 1).await;
    }
    watched.stop().await;
    assert!(files(&world, "good-").len() < 4, "one write a second, and one at the end");

    let mut watched = Watched::start(&world, &[]);
    watched.sees(8, &["a", "b", "c", "d", "e", "f", "g", "h"]).await;
    assert!(!watched.state.borrow().is_live);
    watched.stop().await;
    let mut watched = Watched::start(&world, &[&voter]);
    watched.sees(8, &["a", "b", "c", "d", "e", "f", "g", "h"]).await;
    assert_eq!(voter.subscription().await.resumes_at(), Some(8));
    watched.stop().await;
}

#[tokio::test]
async fn truncated_rejected_and_crashing_snapshots_are_skipped() {
    let world = World::new();
    for (revision, name) in [(1, "a"), (2, "b"), (3, "poison"), (4, "d")] {
        keep(&world, revision, name);
    }
    let newest = files(&world, "good-").pop().unwrap();
    let whole = std::fs::read(&newest).unwrap();
    std::fs::write(&newest, &whole[..whole.len() - 1]).unwrap();
    let open = || {
        let mut opened = None;
        let follower = Follower::open(world.interest(), |snapshot: &Snapshot, _: client::Changed<'_>| {
            let name = snapshot.resources().next().unwrap().resource.id().to_string();
            if name == "model/poison" {
                return Err("poison".to_owned());
            }
            opened = Some(snapshot.position().revision.0);
            Ok(())
        });
        // Dropped without running, as after a crash.
        drop(follower.unwrap());
        opened
    };
    // If all snapshots are suspected of crashes, the newest is used.
    assert_eq!([open(), open(), open(), open(), open()], [Some(2), Some(2), Some(1), Some(1), Some(2)]);
    // A snapshot is not suspected after a regular shutdown, or after the process ran long enough.
    std::fs::write(newest, whole).unwrap();
    for _ in 0..4 {
        let mut watched = Watched::start(&world, &[]);
        watched.sees(4, &["d"]).await;
        watched.stop().await;
    }
    let timeouts = Timeouts { trial: Duration::from_millis(1), ..Timeouts::default() };
    let mut watched = Watched::start_with(&world, &[], timeouts);
    watched.sees(4, &["d"]).await;
    eventually("the trial ends", async || files(&world, "good-00000000000000000004.trials").is_empty()).await;
    watched.stop().await;
}

#[tokio::test]
async fn the_golden_snapshot_is_the_last_resort() {
    let world = World::new();
    keep(&world, 1, "a");
    let timeouts = Timeouts { golden: Duration::from_millis(1), ..Timeouts::default() };
    let watched = Watched::start_with(&world, &[], timeouts);
    eventually("it becomes golden", async || !files(&world, "golden.picture").is_empty()).await;
    watched.stop().await;
    // The newer snapshots were not in use long enough, and are then lost.
    let mut voter = world.voter(1).await;
    let watched = Watched::start(&world, &[&voter]);
    let mut subscription = voter.subscription().await;
    subscription.send(put(1, 2, "b")).await;
    subscription.acked(2).await;
    watched.stop().await;
    for path in files(&world, "good-") {
        std::fs::write(path, "nonsense").unwrap();
    }
    let mut watched = Watched::start(&world, &[]);
    watched.sees(1, &["a"]).await;
    watched.stop().await;
}

#[tokio::test]
async fn a_failed_write_is_retried() {
    let world = World::new();
    let mut voter = world.voter(1).await;
    let timeouts = Timeouts { write: Duration::from_millis(1), ..Timeouts::default() };
    let watched = Watched::start_with(&world, &[&voter], timeouts);
    let (kept, away) = (world.interest().keep, world.dir.path().join("away"));
    std::fs::rename(&kept, &away).unwrap();
    std::fs::write(&kept, "no directory").unwrap();
    let mut subscription = voter.subscription().await;
    subscription.send(whole(1, &["a"])).await;
    subscription.acked(1).await;
    // Long enough for the first attempt to fail; otherwise the test would prove nothing.
    tokio::time::sleep(Duration::from_millis(100)).await;
    std::fs::remove_file(&kept).unwrap();
    std::fs::rename(&away, &kept).unwrap();
    let is_written = async || !files(&world, "good-").is_empty();
    eventually_within("the write is retried without further changes", Duration::from_secs(10), is_written)
        .await;
    watched.stop().await;
}

#[tokio::test]
async fn a_snapshot_that_makes_the_consumer_panic_is_skipped() {
    let world = World::new();
    keep(&world, 1, "a");
    keep(&world, 2, "panic");
    let mut watched = Watched::start(&world, &[]);
    watched.sees(1, &["a"]).await;
    watched.stop().await;
}

#[tokio::test]
async fn a_change_of_a_large_snapshot_is_appended_and_folded_in_at_the_end() {
    let world = World::new();
    let models = (0..5_000).map(|number| stored(model(&format!("m{number}")), 1));
    let (large, interest) = (Snapshot::new(position(1), Revision(0), models), world.interest());
    last_good::store(&interest.keep, &interest, &large).unwrap();
    let sizes =
        || Vec::from_iter(files(&world, "good-").iter().map(|it| it.metadata().map_or(0, |it| it.len())));
    let mut voter = world.voter(1).await;
    let watched = Watched::start(&world, &[&voter]);
    let subscription = voter.subscription().await;
    subscription.send(put(1, 2, "new")).await;
    let copy = interest.keep.join("good-00000000000000000002.copy");
    eventually("the change is saved", async || copy.exists()).await;
    assert!(sizes()[1..].iter().sum::<u64>() < 1_000, "{:?}", sizes());
    // As in a crash.
    watched.task.abort();

    let mut watched = Watched::start(&world, &[]);
    let (revision, models) = watched.seen.recv().await.unwrap();
    assert_eq!((revision, models.len()), (2, 5_001));
    watched.stop().await;
    assert!(sizes().last() > sizes().first(), "the newest file is whole again: {:?}", sizes());
}
