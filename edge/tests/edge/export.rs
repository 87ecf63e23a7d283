//! The export of usage records: each must be in the store exactly once.

use crate::usage::{copy, now_ms};
use crate::world::{Scene, World};
use edge::File;
use edge::config::{ExportFile, UsageFile};
use kit::voter::Voter;
use std::path::Path;
use usage::Item;
use usage::export::{RawRecords, Row, Store};

/// Settings to export to a directory of this world.
pub fn exporting(dir: &Path) -> UsageFile {
    let url = format!("file://{}", dir.join("raw").display());
    UsageFile { export: Some(ExportFile { url }), ..UsageFile::default() }
}

async fn start_exporting(scene: Scene, voter: &Voter) -> World {
    let file = File { usage: exporting(scene.dir.path()), ..scene.file(Some(voter)) };
    let world = scene.start_as(file).await;
    world.until_ready().await;
    world
}

/// The exported records of this hour and the one before.
pub async fn exported(dir: &Path) -> Vec<Row> {
    let place = exporting(dir).export.unwrap().url.parse().unwrap();
    let raw = RawRecords::new(Store::open(&place).unwrap());
    let hour = u32::try_from(now_ms() / 3_600_000).unwrap();
    let mut rows = raw.hour(hour - 1).await.unwrap();
    rows.extend(raw.hour(hour).await.unwrap());
    rows
}

fn completion_tokens(rows: &[Row]) -> u64 {
    let of = |row: &Row| match &row.item {
        Item::Record(record) => record.completion_tokens,
        Item::Tally(tally) => tally.sums.completion_tokens,
    };
    rows.iter().map(of).sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn records_wait_until_both_the_ledger_and_the_store_have_them() {
    let scene = Scene::set().await;
    let voter = scene.voter(scene.resources()).await;
    // The store fails.
    let in_the_way = scene.dir.path().join("raw/v1");
    std::fs::create_dir(scene.dir.path().join("raw")).unwrap();
    std::fs::write(&in_the_way, "").unwrap();
    let world = start_exporting(scene, &voter).await;
    for _ in 0..3 {
        assert_eq!(world.ask("").await.status, 200);
    }
    voter.until_counted(3).await;
    let scene = world.stop().await;
    std::fs::remove_file(&in_the_way).unwrap();
    assert_eq!(exported(scene.dir.path()).await, []);

    // The ledger accepts nothing.
    voter.accept_usage(false);
    let world = start_exporting(scene, &voter).await;
    assert_eq!(world.ask("").await.status, 200);
    let scene = world.stop().await;
    let rows = exported(scene.dir.path()).await;
    assert_eq!((rows.len(), completion_tokens(&rows)), (4, 4 * 3));

    voter.accept_usage(true);
    let world = start_exporting(scene, &voter).await;
    voter.until_counted(4).await;
    let scene = world.stop().await;
    assert_eq!(exported(scene.dir.path()).await, rows);
    assert_eq!(voter.counted().totals().requests, 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_edge_that_is_killed_after_an_export_does_not_repeat_it() {
    let scene = Scene::set().await;
    let voter = scene.voter(scene.resources()).await;
    let world = start_exporting(scene, &voter).await;
    for _ in 0..3 {
        assert_eq!(world.ask("").await.status, 200);
    }
    voter.until_counted(3).await;
    let (usage, image) = (world.dir.path().join("data/usage"), world.dir.path().join("image"));
    copy(&usage, &image);
    let scene = world.stop().await;
    let rows = exported(scene.dir.path()).await;
    assert_eq!(rows.len(), 3);
    // This copy of the log does not know that the store and the ledger have its records.
    std::fs::remove_dir_all(&usage).unwrap();
    std::fs::rename(&image, &usage).unwrap();
    let world = start_exporting(scene, &voter).await;
    assert_eq!(world.ask("").await.status, 200);
    voter.until_counted(4).await;
    let scene = world.stop().await;
    let now = exported(scene.dir.path()).await;
    assert!(now.len() == 4 && now.starts_with(&rows), "{now:?}");
    assert_eq!(voter.counted().totals().requests, 4);
}
