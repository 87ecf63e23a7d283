//! Opens logs whose segments are cut or changed at every byte.

use super::crash_tests::in_memory;
use super::disk::tape::UNREADABLE;
use super::harness::{Log, closed, opened, served, small};
use super::*;
use std::collections::BTreeMap;
use std::fs;
use types::RequestId;

/// One segment with closed and resumed records, marks, a tally, the cursor and two open records: its name and content.
fn small_log() -> (PathBuf, Vec<u8>) {
    let directory = tempfile::tempdir().unwrap();
    let options = Options { segment_bytes: 64 << 10, ..small() };
    let (mut log, _) = Log::open(directory.path(), options);
    let open: Vec<_> = [100, 101].map(|id| log.begin(id)).into();
    for id in 1..=6 {
        let ticket = log.begin(id);
        ticket.served(served(id));
        open.iter().for_each(|ticket| ticket.progress(id));
        log.step(id % 2 == 0);
        ticket.close(closed(id));
    }
    log.step(true);
    drop(log);
    open.into_iter().for_each(std::mem::forget);
    let [name] = &segments_in(directory.path())[..] else { panic!("one segment") };
    (name.clone(), fs::read(name).unwrap())
}

fn segments_in(directory: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<_> = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.retain(|path| path.extension().is_some_and(|kind| kind == "usage"));
    paths.sort();
    paths
}

/// Opens a log with this segment, and returns its records by id. Each must be there once.
fn open_bytes(name: &Path, bytes: &[u8]) -> (BTreeMap<RequestId, Record>, Recovered) {
    let directory = in_memory();
    fs::write(directory.path().join(name.file_name().unwrap()), bytes).unwrap();
    let (mut log, recovered) = Log::open(directory.path(), small());
    let entries = log.all_after(0);
    let sequences: Vec<_> = entries.iter().map(|entry| entry.sequence).collect();
    assert!(sequences.is_sorted_by(|one, next| one < next), "{sequences:?}");
    let records = log.records_after(0);
    for (record, sequence) in records.iter().zip(&sequences) {
        let is_late = record.outcome == Outcome::EdgeLost;
        assert!(!is_late || *sequence > 6, "sequence {sequence} was given before, and perhaps handed out");
    }
    let by_id: BTreeMap<_, _> = records.iter().map(|record| (record.id, record.clone())).collect();
    assert_eq!(by_id.len(), records.len(), "a record is there twice");
    assert_eq!(recovered.records, records.len() as u64);
    // New records get higher sequences than all before.
    log.begin(999).close(closed(1));
    log.step(true);
    let last = log.all_after(sequences.last().copied().unwrap_or(0));
    assert_eq!(last.len(), 1);
    assert!(last[0].sequence > 6, "sequence {} was given before", last[0].sequence);
    (by_id, recovered)
}

/// The end of each frame in the segment.
fn ends(bytes: &[u8]) -> Vec<usize> {
    let mut ends = Vec::new();
    let mut at = 0;
    while at < bytes.len() {
        at += Raw::at_start_of(&bytes[at..]).unwrap().length();
        ends.push(at);
    }
    ends
}

/// The records that must be found if some frames are missing.
fn expected(bytes: &[u8], is_missing: impl Fn(usize) -> bool) -> BTreeMap<RequestId, (u64, Outcome)> {
    let mut records: BTreeMap<u64, Record> = BTreeMap::new();
    let mut start = 0;
    for (at, end) in ends(bytes).into_iter().enumerate() {
        let frame = Raw::at_start_of(&bytes[start..]).unwrap().decode().unwrap().unwrap();
        start = end;
        match frame {
            _ if is_missing(at) => {}
            Frame::Open { number, record } | Frame::Close { number, record, .. } => {
                records.insert(number, *record);
            }
            Frame::Marks(marks) => {
                for (number, tokens) in marks.numbers.iter().zip(marks.completion_tokens) {
                    if let Some(record) = records.get_mut(number) {
                        record.completion_tokens = record.completion_tokens.max(tokens);
                    }
                }
            }
            Frame::Head(_) | Frame::Tallies { .. } | Frame::Journal(_) | Frame::Copied(_) => {}
        }
    }
    records.into_values().map(|record| (record.id, (record.completion_tokens, record.outcome))).collect()
}

fn outline(records: &BTreeMap<RequestId, Record>) -> BTreeMap<RequestId, (u64, Outcome)> {
    records.iter().map(|(id, record)| (*id, (record.completion_tokens, record.outcome))).collect()
}

#[test]
fn a_truncated_log_keeps_all_complete_frames() {
    let (name, bytes) = small_log();
    let ends = ends(&bytes);
    for length in 0..=bytes.len() {
        let directory = in_memory();
        fs::write(directory.path().join(name.file_name().unwrap()), &bytes[..length]).unwrap();
        let (log, recovered) = Log::open(directory.path(), small());
        let records = log.records_after(0);
        let by_id: BTreeMap<_, _> = records.iter().map(|record| (record.id, record.clone())).collect();
        assert_eq!(by_id.len(), records.len(), "cut at {length}");
        assert_eq!(outline(&by_id), expected(&bytes, |at| ends[at] > length), "cut at {length}");
        let whole = ends.iter().rev().find(|end| **end <= length).copied().unwrap_or(0);
        assert_eq!((recovered.cut_bytes, recovered.damaged_bytes), ((length - whole) as u64, 0));
        if length == bytes.len() {
            assert_eq!(records.len(), 8);
        }
    }
}

#[test]
fn a_flipped_byte_costs_one_frame() {
    let (name, bytes) = small_log();
    let ends = ends(&bytes);
    let rng = &mut fastrand::Rng::with_seed(6);
    for position in 0..bytes.len() {
        let mut damaged = bytes.clone();
        damaged[position] ^= rng.u8(1..);
        let (records, recovered) = open_bytes(&name, &damaged);
        let hit = ends.iter().position(|end| position < *end).unwrap();
        assert_eq!(outline(&records), expected(&bytes, |at| at == hit), "byte {position}");
        let lost = (ends[hit] - hit.checked_sub(1).map_or(0, |before| ends[before])) as u64;
        assert_eq!(recovered.damaged_bytes + recovered.cut_bytes, lost, "byte {position}");
    }
}

#[test]
fn damage_in_an_older_segment_is_counted_and_skipped() {
    let directory = tempfile::tempdir().unwrap();
    let (mut log, _) = Log::open(directory.path(), small());
    let open: Vec<_> = (1..=60).map(|id| (id, log.begin(id))).collect();
    log.step(true);
    for (id, ticket) in open {
        ticket.close(closed(id));
        log.step(true);
    }
    let paths = segments_in(directory.path());
    assert!(paths.len() > 3);
    let mut bytes = fs::read(&paths[1]).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle..middle + 700].fill(0);
    fs::write(&paths[1], &bytes).unwrap();
    // The end of the next segment is missing too, but its successor knows its length.
    let bytes = fs::read(&paths[2]).unwrap();
    fs::write(&paths[2], &bytes[..bytes.len() - 100]).unwrap();

    let here = log.all_after(0);
    assert!((50..60).contains(&here.len()), "{} of 60", here.len());
    assert_eq!(log.log.closed_after(0, 1_000, u64::MAX).unwrap().last, 60);
    assert!(log.log.status().damaged_bytes >= 700);
    drop(log);
    let (log, recovered) = Log::open(directory.path(), small());
    assert_eq!((recovered.damaged_frames, recovered.cut_bytes), (2, 0), "{recovered:?}");
    // Without its closing frame, a record is closed as lost.
    let there = log.all_after(0);
    assert!(there.len() >= here.len() && there[..here.len() - 1].starts_with(&here[..10]));
}

#[test]
fn an_unreadable_page_costs_only_its_records() {
    for unreadable in [(4096, 8192), (8192, u64::MAX)] {
        let directory = tempfile::tempdir().unwrap();
        let options = Options { segment_bytes: 64 << 10, ..small() };
        let (mut log, _) = Log::open(directory.path(), options);
        for id in 1..=90 {
            log.begin(id).close(closed(id));
            log.step(true);
        }
        UNREADABLE.set(unreadable);
        let read = |log: &Log| log.log.closed_after(0, usize::MAX, u64::MAX);
        // The whole disk may be unavailable for a while.
        assert!(read(&log).is_err() && read(&log).is_err());
        // Only the log itself writes to the disk.
        log.step(true);
        let batch = read(&log).unwrap();
        assert!((10..90).contains(&batch.entries.len()) && batch.last == 90, "{batch:?}");
        assert!(log.log.status().damaged_bytes >= 4096);
        drop(log);

        let (mut log, recovered) = Log::open(directory.path(), options);
        assert!(recovered.damaged_bytes >= 4096, "{recovered:?}");
        log.begin(92).close(closed(92));
        log.step(true);
        UNREADABLE.set((0, 0));
        let given: Vec<_> = log.all_after(0).iter().map(|entry| entry.sequence).collect();
        assert!(given.is_sorted_by(|one, next| one < next), "{given:?} are given again");
    }
}

#[test]
fn many_unreadable_pages_are_skipped_quickly() {
    let mut frames = Vec::new();
    while frames.len() < 4 << 20 {
        frame::append_close(&mut frames, 1, 1, &crate::record::tests::usual(1));
    }
    let mut file = tempfile::tempfile().unwrap();
    std::io::Write::write_all(&mut file, &frames).unwrap();
    let mut reader = read::SegmentReader::new(file, 0, frames.len() as u64);
    let mut pages = (4096..4 << 20).step_by(1 << 20).map(|from| (from, from + 4096));
    UNREADABLE.set(pages.next().unwrap());
    let mut damaged = Vec::new();
    loop {
        match reader.next() {
            Ok(Some(read::Piece::Damage { bytes })) => damaged.push(bytes),
            Ok(Some(read::Piece::Frame { .. })) => {}
            Ok(Some(read::Piece::Rest { .. }) | None) => break,
            Err(_) => {
                reader.pass_over();
                UNREADABLE.set(pages.next().unwrap_or_default());
            }
        }
    }
    let most = 4096 + 2 * frame::RECORD_FRAME_MAX;
    assert!(damaged.len() == 4 && damaged.iter().all(|bytes| *bytes <= most), "{damaged:?}");
}

#[test]
fn any_content_can_be_opened() {
    let (_, bytes) = small_log();
    for seed in 0..300 {
        let rng = &mut fastrand::Rng::with_seed(seed);
        let directory = tempfile::tempdir().unwrap();
        // Parts of real segments in any order, random bytes, and very large numbers.
        let mut made = Vec::new();
        for _ in 0..rng.usize(1..12) {
            match rng.u8(..4) {
                0 => (0..rng.usize(..900)).for_each(|_| made.push(rng.u8(..))),
                1 => {
                    let from = rng.usize(..bytes.len());
                    made.extend(&bytes[from..rng.usize(from..bytes.len())]);
                }
                2 => frame::append_head(
                    &mut made,
                    &frame::Head {
                        segment: rng.u64(..3),
                        next_sequence: rng.u64(..) | rng.u64(..),
                        next_number: u64::MAX - rng.u64(..2),
                        previous: rng.u64(..),
                        previous_length: rng.u64(..),
                        shipped: rng.u64(..),
                        drained: u64::MAX,
                        copied: rng.u64(..) | rng.u64(..),
                        edge: ["", "?", "us-east/edge-1"][rng.usize(..3)].to_owned(),
                    },
                ),
                _ => {
                    let edge = "us-east/edge-1".parse().unwrap();
                    let record = Record { edge, ..crate::record::tests::longest() };
                    frame::append_close(&mut made, u64::MAX, u64::MAX, &record);
                }
            }
        }
        for copies in 0..rng.u64(1..4) {
            let number = if rng.bool() { copies } else { u64::MAX - copies };
            let name = SegmentName { number, first_sequence: rng.u64(..), log: LogId([1; 16]) };
            fs::write(directory.path().join(name.to_string()), &made).unwrap();
        }
        fs::write(directory.path().join("reserve"), &made).unwrap();
        let (mut log, _) = Log::open(directory.path(), small());
        if let Ok(ticket) = log.log.begin(opened(1)) {
            ticket.close(closed(1));
        }
        log.step(true);
        log.log.shipped(3);
        log.step(true);
        let _ = log.log.closed_after(rng.u64(..), 10, 10);
        let _ = log.log.closed_after(0, 10, 10_000);
    }
}

#[test]
fn records_duplicated_by_a_failed_sync_count_once() {
    let directory = tempfile::tempdir().unwrap();
    let record = crate::record::tests::usual(5);
    let mut first = Vec::new();
    frame::append_head(&mut first, &frame::Head { segment: 1, ..frame::Head::default() });
    frame::append_open(&mut first, 5, &record);
    frame::append_close(&mut first, 5, 1, &record);
    // A power failure has destroyed its head and the closing frame.
    let mut second = vec![0; 512];
    frame::append_open(&mut second, 5, &record);
    for (number, bytes) in [(1, first), (2, second)] {
        let name = SegmentName { number, first_sequence: 1, log: LogId([1; 16]) };
        fs::write(directory.path().join(name.to_string()), bytes).unwrap();
    }
    let (log, recovered) = Log::open(directory.path(), small());
    assert_eq!((recovered.edge_lost, recovered.damaged_bytes), (0, 512));
    assert_eq!(log.records_after(0), [record]);
}
