//! Control planes that break one promise each, and must be caught.
//!
//! The program is always the same. What breaks the promise stands around it: a disk that lies, or a proxy.

use crate::liar::{Lie, Proxies};
use crate::rhumb;
use consistency::{Cluster, DiskFaults, Equipment, Fault, Kind, Load, finish};
use history::{Broken, Contradiction, History, Part, Verdict, check};
use kit::blocking::eventually;
use std::time::Duration;

/// Enough for a few hundred operations.
const LASTS: Duration = Duration::from_secs(10);

fn first(history: &History, verdict: &Verdict) -> Contradiction {
    let first = verdict.contradictions.first().expect("it was not noticed");
    eprintln!("{}", first.explain(history));
    first.clone()
}

fn until_written(load: &Load, writes: u64) {
    let before = load.record().acknowledged();
    eventually("writes are accepted", || load.record().acknowledged() >= before + writes);
}

/// Runs clients that reach every voter through a proxy, until it has lied and they have gone on for a while.
fn with_proxies(lie: Lie) -> (History, Verdict) {
    let cluster = Cluster::start(&rhumb(), 3, Equipment::default()).unwrap();
    let proxies = Proxies::start(&cluster, lie);
    let load = Load::start(&cluster, proxies.addresses(), 1, LASTS).unwrap();
    eventually("the proxy has lied", || proxies.has_lied());
    until_written(&load, 20);
    let history = finish(&cluster, &load).unwrap();
    let verdict = check(&history);
    (history, verdict)
}

#[test]
fn acknowledging_before_the_sync_is_caught() {
    let equipment = Equipment { disks: true, ..Equipment::default() };
    let cluster = Cluster::start(&rhumb(), 3, equipment).unwrap();
    let load = Load::start(&cluster, &cluster.addresses(), 1, LASTS).unwrap();
    until_written(&load, 50);
    for voter in cluster.voters() {
        voter.disk().set(DiskFaults { syncs_are_ignored: true, ..DiskFaults::default() }).unwrap();
    }
    until_written(&load, 50);
    let power_loss = Fault::of(Kind::PowerLoss, 1).begin(&cluster, load.record()).unwrap();
    assert!(power_loss.end().unwrap(), "everything was synced");
    until_written(&load, 20);
    let history = finish(&cluster, &load).unwrap();
    let verdict = check(&history);
    let first = first(&history, &verdict);
    assert!(
        matches!(first.broken, Broken::SharedRevision { .. } | Broken::WentBack { .. }),
        "{}",
        first.broken
    );
    assert!(verdict.lost.len() >= 30, "{} of 50 writes are missing", verdict.lost.len());
}

#[test]
fn stale_read_is_caught() {
    let (history, verdict) = with_proxies(Lie::OldRead);
    let first = first(&history, &verdict);
    assert!(matches!(first.broken, Broken::Stale { .. }), "{}", first.broken);
    assert_eq!(verdict.lost, [].into());
}

#[test]
fn dropped_watch_event_is_caught() {
    let (history, verdict) = with_proxies(Lie::DroppedEvent);
    let first = first(&history, &verdict);
    assert!(matches!(first.broken, Broken::Missing { .. }), "{}", first.broken);
    assert!(matches!(first.between.last(), Some(Part::Update { .. })), "{:?}", first.between);
    assert_eq!(verdict.lost, [].into());
}
