#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use series::Store;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use telemetry::frame::{Counts, Coverage, Frame};
use telemetry::series::{Query, Series};
use types::UnixMs;

const HOUR: u64 = 3_600;
const DAY: u64 = 24 * HOUR;

/// Three requests a second, in a frame at each of these seconds.
fn write(store: &mut Store, seconds: impl Iterator<Item = u64>) {
    let rows =
        [(("m".parse().ok(), "r".parse().unwrap()), Counts { requests: 30, ..Counts::default() })].into();
    let frame = Frame { coverage: Coverage { ms: 10_000, edge_ms: 10_000, samples: 10 }, rows };
    seconds.for_each(|second| store.add(UnixMs(second * 1_000), &frame).unwrap());
}

fn read(store: &Store, seconds: Range<u64>, points: u16, now: u64) -> Series {
    let [from, until, now] = [seconds.start, seconds.end, now].map(|second| UnixMs(second * 1_000));
    let query = Query { from, until, points, model: None, region: None, by: None };
    store.reader(query, Vec::new(), now).unwrap().read().unwrap()
}

fn files(directory: &Path) -> Vec<PathBuf> {
    fs::read_dir(directory.join("10s")).unwrap().map(|entry| entry.unwrap().path()).collect()
}

#[test]
fn all_steps_agree_over_restarts_and_show_the_time_between_as_a_gap() {
    let directory = tempfile::tempdir().unwrap();
    for run in [0..1_230, 1_230..3_600, 3_600..3_650, 3 * HOUR + 90..3 * HOUR + 700] {
        write(&mut Store::open(directory.path()).unwrap(), run.step_by(10));
    }
    let store = Store::open(directory.path()).unwrap();
    for (points, step) in [(1_440, 10), (240, 60), (24, 600), (4, 3_600)] {
        let series = read(&store, 0..4 * HOUR, points, 4 * HOUR);
        assert_eq!((series.step_seconds, series.groups[0].total.requests), (step, 3 * (3_650 + 610)));
        assert_eq!(series.groups[0].points[(2 * HOUR / step) as usize], None);
    }
}

#[test]
fn old_segments_go_and_coarser_ones_answer() {
    let directory = tempfile::tempdir().unwrap();
    let mut store = Store::open(directory.path()).unwrap();
    write(&mut store, (0..70 * DAY).step_by(3 * HOUR as usize));
    assert_eq!(files(directory.path()).len(), 25);
    let known = |days_ago: u64| {
        let from = (70 - days_ago) * DAY;
        let series = read(&store, from..from + HOUR, 360, 70 * DAY);
        (series.step_seconds, series.groups[0].total.requests)
    };
    assert_eq!([1, 7, 30, 65].map(known), [(10, 30), (600, 30), (3_600, 30), (3_600, 0)]);
}

#[test]
fn a_clock_that_steps_neither_erases_the_past_nor_changes_rates() {
    let directory = tempfile::tempdir().unwrap();
    let mut store = Store::open(directory.path()).unwrap();
    for run in [0..600, 400 * DAY..400 * DAY + 60, 300..900] {
        write(&mut store, run.step_by(10));
    }
    for points in [90, 15] {
        let series = read(&store, 0..900, points, 900);
        let rate = |(point, seconds): (&Option<_>, &f64)| {
            point.map(|it: telemetry::series::Point| it.requests as f64 / seconds)
        };
        assert!(series.groups[0].points.iter().zip(&series.seconds).map(rate).all(|rate| rate == Some(3.0)));
    }
}

#[test]
fn damage_costs_only_the_frames_that_it_hits() {
    let directory = tempfile::tempdir().unwrap();
    write(&mut Store::open(directory.path()).unwrap(), (0..50).step_by(10));
    let [file] = &files(directory.path())[..] else { panic!() };
    let mut bytes = fs::read(file).unwrap();
    let record = bytes.len() / 5;
    bytes[2 * record - 8] ^= 1;
    fs::write(file, &bytes[..bytes.len() - 3]).unwrap();
    fs::write(file.with_file_name("notes-1.txt"), "not a segment").unwrap();
    let mut store = Store::open(directory.path()).unwrap();
    write(&mut store, [50].into_iter());
    let known = read(&store, 0..60, 6, 60).groups.remove(0).points.into_iter().map(|it| it.is_some());
    assert_eq!(Vec::from_iter(known), [true, false, true, true, false, true]);
}
