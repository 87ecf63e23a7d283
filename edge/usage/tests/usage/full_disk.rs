//! The usage log on a file system that is really full.

use crate::records::{self, completed, opened, tally_of};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use std::path::Path;
use std::time::Duration;
use types::UnixMs;
use usage::{Full, Item, Options, Outcome, Served, Sums, Ticket, UsageLog};

/// A small file system that is unmounted when the test ends.
struct SmallDisk(tempfile::TempDir);

impl SmallDisk {
    fn mount() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let tmpfs = Some("tmpfs");
        mount(tmpfs, directory.path(), tmpfs, MsFlags::empty(), Some("size=1m"))
            .expect("only root can mount");
        Self(directory)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        umount2(self.0.path(), MntFlags::MNT_DETACH).unwrap();
    }
}

fn open(directory: &Path) -> (UsageLog, u64) {
    let options =
        Options { bytes_max: 16 << 20, segment_bytes: 64 << 10, sync_interval: Duration::from_millis(5) };
    let (log, recovered) = records::open(directory, options);
    (log, recovered.edge_lost)
}

fn begin(log: &UsageLog, id: u64) -> Result<Ticket, Full> {
    log.begin(opened(id.into()))
}

fn close(ticket: Ticket) {
    ticket.close(completed(1, Served::default()));
}

/// Reads all entries after a sequence.
async fn take(log: &UsageLog, mut after: u64, count: usize) -> (Vec<Item>, u64) {
    let mut items = Vec::new();
    while items.len() < count {
        log.wait_closed(after).await;
        let batch = log.closed_after(after, 100, 1 << 20).unwrap();
        items.extend(batch.entries.into_iter().map(|entry| entry.item));
        after = batch.last;
    }
    (items, after)
}

/// Begins records until there is no more room, and closes each before the next. Returns their number, and the last one,
/// which is still open.
async fn fill(log: &UsageLog) -> (u64, Ticket) {
    let (mut begun, mut last) = (0, None);
    loop {
        match log.begin_or_wait(opened(begun.into())).await {
            Ok(ticket) => {
                begun += 1;
                last.replace(ticket).into_iter().for_each(close);
            }
            Err(why) => {
                assert_eq!(why, Full::NoSpace);
                return (begun, last.unwrap());
            }
        }
    }
}

#[tokio::test]
#[ignore = "needs root: make full-disk"]
async fn a_full_disk_refuses_new_records_and_loses_none() {
    let disk = SmallDisk::mount();
    let (log, _) = open(disk.0.path());
    let (begun, last) = fill(&log).await;
    assert!(begun > 100, "{begun}");
    log.count_without_detail(tally_of("m"), UnixMs(0), Sums { requests: 3, ..Sums::default() });
    close(last);

    // Shipping the records makes room.
    let status = log.status();
    let (_, after) = take(&log, 0, usize::try_from(status.last_sequence).unwrap()).await;
    log.shipped(after);
    let count = usize::try_from(begun - after).unwrap() + 1;
    let (items, after) = take(&log, after, count).await;
    let records = items.iter().filter(|item| matches!(item, Item::Record(_))).count();
    assert_eq!(records + 1, count, "every record that began");
    let tallies = items.iter().filter(|item| matches!(item, Item::Tally(tally) if tally.sums.requests == 3));
    assert_eq!(tallies.count(), 1);
    close(begin(&log, begun).unwrap());
    take(&log, after, 1).await;
    assert_eq!(log.status().full, None);
}

#[tokio::test]
#[ignore = "needs root: make full-disk"]
async fn a_log_on_a_full_disk_continues_after_a_restart() {
    let disk = SmallDisk::mount();
    let (log, _) = open(disk.0.path());
    let (begun, last) = fill(&log).await;
    std::mem::forget(last);
    drop(log);
    let (log, lost) = open(disk.0.path());
    assert_eq!((lost, begin(&log, begun).err()), (1, Some(Full::NoSpace)));
    // Nothing is shipped, so only the log itself can free space.
    let there = log.closed_after(0, usize::MAX, u64::MAX).unwrap();
    log.shipped(there.last);
    // The other records, and the open one, are only in the journal.
    let rest = usize::try_from(begun).unwrap() - there.entries.len();
    let (items, _) = take(&log, there.last, rest).await;
    let was_lost = |item: &&Item| matches!(item, Item::Record(record) if record.outcome == Outcome::EdgeLost);
    assert_eq!((items.len(), items.iter().filter(was_lost).count()), (rest, 1));
    close(begin(&log, begun).unwrap());
}

#[tokio::test]
#[ignore = "needs root: make full-disk"]
async fn an_edge_starts_although_its_disk_is_full() {
    let disk = SmallDisk::mount();
    let (log, _) = open(disk.0.path());
    std::mem::forget(begin(&log, 1).unwrap());
    drop(log);
    let filler = disk.0.path().join("filler");
    let mut zeros = std::io::repeat(0);
    let full = std::io::copy(&mut zeros, &mut std::fs::File::create(&filler).unwrap()).unwrap_err();
    assert_eq!(full.kind(), std::io::ErrorKind::StorageFull);
    let (log, lost) = open(disk.0.path());
    assert_eq!((lost, begin(&log, 2).err()), (1, Some(Full::NoSpace)));
    std::fs::remove_file(filler).unwrap();
    let (items, _) = take(&log, 0, 1).await;
    assert!(matches!(&items[0], Item::Record(record) if record.outcome == Outcome::EdgeLost));
}
