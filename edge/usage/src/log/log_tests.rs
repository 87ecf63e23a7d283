use super::disk::tape::STARTS_FULL;
use super::harness::{Log, closed, opened, request, served, small};
use super::*;
use crate::tally::Tally;
use std::task::Poll;

fn directory() -> tempfile::TempDir {
    tempfile::tempdir().unwrap()
}

fn new_log() -> (tempfile::TempDir, Log) {
    let directory = directory();
    let (log, _) = Log::open(directory.path(), small());
    (directory, log)
}

#[test]
fn a_record_is_opened_closed_and_shipped() {
    let directory = directory();
    let (mut log, recovered) = Log::open(directory.path(), small());
    assert!(recovered.is_new);
    let ticket = log.begin(1);
    assert!(!log.has_synced(&ticket));
    log.step(false);
    assert!(log.has_synced(&ticket));
    ticket.served(served(800));
    log.step(false);
    ticket.close(closed(20));
    log.step(false);
    let batch = log.log.closed_after(0, 10, 10_000).unwrap();
    assert_eq!((batch.first, batch.last, batch.entries.len()), (1, 1, 1));
    assert_eq!(batch.log, recovered.log);
    let Item::Record(record) = &batch.entries[0].item else { panic!("{batch:?}") };
    assert_eq!((record.id, record.completion_tokens), (request(1), 20));
    assert_eq!((record.outcome, record.prompt_tokens), (Outcome::Complete, 800));
    log.log.shipped(1);
    log.step(true);
    drop(log);
    let (log, recovered) = Log::open(directory.path(), small());
    assert!(!recovered.is_new);
    assert_eq!((recovered.shipped, recovered.edge_lost), (1, 0));
    assert_eq!(log.records_after(recovered.shipped), []);
}

#[test]
fn records_of_a_dead_edge_are_closed_with_their_last_mark() {
    let directory = directory();
    let (mut log, first) = Log::open(directory.path(), small());
    let ticket = log.begin(1);
    ticket.served(served(800));
    log.step(false);
    ticket.progress(30);
    log.step(true);
    ticket.progress(99);
    log.step(false);
    drop(log);
    std::mem::forget(ticket);
    for lives in 0..3 {
        let (log, recovered) = Log::open(directory.path(), small());
        assert_eq!((recovered.log, recovered.edge_lost), (first.log, u64::from(lives == 0)));
        let [record] = &log.records_after(0)[..] else { panic!("{:?}", log.all_after(0)) };
        assert_eq!((record.completion_tokens, record.outcome), (30, Outcome::EdgeLost));
        assert_eq!(record.prompt_tokens, 800);
    }
}

#[test]
fn a_dropped_ticket_is_closed_as_failed_with_its_progress() {
    let (_directory, mut log) = new_log();
    let ticket = log.begin(1);
    ticket.served(served(800));
    ticket.progress(7);
    drop(ticket);
    log.step(false);
    let [record] = &log.records_after(0)[..] else { panic!("{:?}", log.all_after(0)) };
    assert_eq!((record.completion_tokens, record.outcome), (7, Outcome::Failed));
    assert_eq!(record.region, served(1).region);
}

#[test]
fn batches_keep_their_limits_and_miss_nothing() {
    let (_directory, mut log) = new_log();
    for id in 1..=100 {
        log.begin(id).close(closed(id));
        if id % 7 == 0 {
            log.step(false);
        }
    }
    log.step(true);
    let (mut after, mut ids) = (0, Vec::new());
    while after < 100 {
        let batch = log.log.closed_after(after, 9, 1_000).unwrap();
        assert!((1..=9).contains(&batch.entries.len()), "{}", batch.entries.len());
        assert_eq!(batch.first, after + 1);
        ids.extend(batch.entries.iter().map(|entry| entry.sequence));
        after = batch.last;
    }
    assert_eq!(ids, (1..=100).collect::<Vec<_>>());
    // One is returned, however small the limit is.
    assert_eq!(log.log.closed_after(0, 9, 1).unwrap().entries.len(), 1);
}

#[test]
fn a_thousand_requests_cost_no_sync_and_are_not_read_back() {
    // Late readers read only new data from the segments, and nothing twice.
    for is_late in [false, true] {
        let directory = directory();
        let options = Options { bytes_max: 16 << 20, segment_bytes: 1 << 20, ..small() };
        let (mut log, _) = Log::open(directory.path(), options);
        let before = log.log.status();
        let mut after = [0; 2];
        for id in 0..1_000 {
            let ticket = log.begin(id);
            ticket.served(served(800));
            ticket.close(closed(20));
            if id % 100 == 99 {
                log.step(true);
                if is_late {
                    log.log.shared.recent().forget(id + 1);
                }
                for reader in &mut after {
                    *reader = log.log.closed_after(*reader, 1_000, 1 << 20).unwrap().last;
                    // There is nothing new.
                    assert_eq!(log.log.closed_after(*reader, 1_000, 1 << 20).unwrap().entries, []);
                }
            }
        }
        let status = log.log.status();
        assert_eq!((after, status.syncs - before.syncs), ([1_000; 2], 10));
        let written = status.bytes - before.bytes;
        // Includes the first head frame, which was written earlier.
        let most = if is_late { 2 * (written + 200) } else { 0 };
        assert!(status.read_bytes <= most, "{} of {written}", status.read_bytes);
    }
}

#[test]
fn old_segments_are_deleted_although_records_stay_open() {
    let (directory, mut log) = new_log();
    let long: Vec<_> = (0..20).map(|id| log.begin(id)).collect();
    log.step(true);
    let mut most = 0;
    for id in 100..1_000 {
        for ticket in &long {
            ticket.progress(id);
        }
        log.begin(id).close(closed(1));
        log.step(true);
        log.log.shipped(u64::MAX);
        most = log.log.status().bytes.max(most);
    }
    log.step(true);
    // Twice the open records, and the current segment.
    let bound = RESERVE_BYTES + 2 * 20 * frame::RECORD_FRAME_MAX + 2 * small().segment_bytes;
    assert!(most <= bound, "{most} bytes of {bound}");
    let status = log.log.status();
    assert!(status.rewritten >= 20, "{status:?}");
    assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), status.segments + 3);
    drop(log);
    long.into_iter().for_each(std::mem::forget);
    let (log, recovered) = Log::open(directory.path(), small());
    assert_eq!(recovered.edge_lost, 20);
    let tokens: Vec<_> =
        log.records_after(recovered.shipped).iter().map(|record| record.completion_tokens).collect();
    assert_eq!(tokens, [999; 20]);
}

#[test]
fn a_full_log_refuses_new_records_and_closes_open_ones() {
    let directory = directory();
    let options = Options { bytes_max: RESERVE_BYTES + (32 << 10), ..small() };
    let (mut log, _) = Log::open(directory.path(), options);
    let mut tickets = Vec::new();
    let (mut id, mut closed_ones) = (0, 0);
    // Some stay open, the others fill the disk.
    while let Ok(ticket) = log.log.begin(opened(id)) {
        id += 1;
        if id % 8 == 0 {
            tickets.push(ticket);
        } else {
            ticket.close(closed(1));
            closed_ones += 1;
        }
        log.step(true);
    }
    assert_eq!(log.log.begin(opened(id)).err(), Some(Full::Spool));
    let status = log.log.status();
    assert_eq!(status.full.unwrap().why, Full::Spool);
    assert_eq!(status.refused, 2);
    for _ in 0..200 {
        tickets.iter().for_each(|ticket| ticket.progress(log.log.status().marks_skipped + 1));
        log.step(true);
    }
    closed_ones += tickets.len();
    tickets.into_iter().for_each(|ticket| ticket.close(closed(1)));
    log.step(true);
    let status = log.log.status();
    assert!(status.bytes <= options.bytes_max, "{status:?}");
    assert_eq!(log.records_after(0).len(), closed_ones);

    log.log.shipped(status.last_sequence);
    log.step(true);
    assert_eq!(log.log.status().full, None);
    log.begin(id).close(closed(1));
}

#[test]
fn tallies_are_kept_and_shipped_once_there_is_room() {
    let (directory, mut log) = new_log();
    let before = log.begin(1);
    log.writer.disk.tape.set_full(true);
    log.step(true);
    assert_eq!(log.log.begin(opened(2)).err(), Some(Full::NoSpace));
    let of = crate::tally::tests::subject(1);
    let one = Sums { requests: 1, completion_tokens: 10, ..Sums::default() };
    for _ in 0..3 {
        log.log.count_without_detail(of.clone(), UnixMs(3_600_000), one);
        log.step(true);
    }
    // The process dies while the disk is full, and the next one has no more room either.
    drop(log);
    std::mem::forget(before);
    STARTS_FULL.set(true);
    let (mut log, recovered) = Log::open(directory.path(), small());
    assert_eq!((recovered.edge_lost, recovered.tallies), (1, 1), "the journal has the record");
    log.log.count_without_detail(of.clone(), UnixMs(3_600_000), one);
    log.step(true);
    drop(log);
    let (mut log, _) = Log::open(directory.path(), small());
    log.writer.disk.tape.set_full(true);
    let unwritten = log.begin(3);
    log.step(true);
    assert_eq!(log.log.status().tallies, 1);
    log.writer.disk.tape.set_full(false);
    log.step(true);
    assert!(log.has_synced(&unwritten), "what waited is written");
    let sums = Sums { requests: 4, completion_tokens: 40, ..Sums::default() };
    let total = Tally { of: Some(of), hour: 1, sums };
    for lives in 0..3 {
        let entries = log.all_after(0);
        let tallies: Vec<_> = entries.iter().filter(|entry| matches!(entry.item, Item::Tally(_))).collect();
        let [Entry { item: Item::Tally(tally), .. }] = &tallies[..] else { panic!("{entries:?}") };
        assert_eq!(tally, &total, "life {lives}");
        assert_eq!(log.log.status().tallies, 0);
        drop(log);
        log = Log::open(directory.path(), small()).0;
        log.step(true);
    }
    std::mem::forget(unwritten);
}

#[test]
fn tallies_are_not_saved_while_they_may_be_in_the_log() {
    let (directory, mut log) = new_log();
    log.writer.disk.tape.fail_syncs(2);
    std::mem::forget(log.begin(1));
    log.step(false);
    assert_eq!(log.log.status().stuck, Some(NotDurable::Failing));
    log.writer.disk.tape.set_full(true);
    log.log.count_without_detail(crate::tally::tests::subject(1), UnixMs(0), Sums::default());
    log.step(true);
    drop(log);
    assert_eq!(Log::open(directory.path(), small()).1.tallies, 1);
}

#[test]
fn shipped_records_make_room_for_the_last_write() {
    let (directory, mut log) = new_log();
    for id in 1..=40 {
        log.begin(id).close(closed(1));
        log.step(true);
    }
    log.writer.disk.tape.set_full(true);
    log.begin(41).close(closed(1));
    log.log.shipped(40);
    log.writer.stop();
    drop(log);
    assert_eq!(Log::open(directory.path(), small()).0.records_after(40).len(), 1);
}

#[test]
fn lost_records_are_kept_while_the_disk_is_full() {
    for (begun_at, frees) in [(1, false), (25, true)] {
        let (directory, mut log) = new_log();
        let mut ticket = None;
        for id in 1..50 {
            if id == begun_at {
                ticket = Some(log.begin(id));
            } else {
                log.begin(id).close(closed(1));
            }
            log.step(true);
        }
        drop(log);
        std::mem::forget(ticket);
        // The closing frames cannot be written, so all segments from the one with the opening on are kept.
        STARTS_FULL.set(true);
        let (mut log, recovered) = Log::open(directory.path(), small());
        let before = log.log.status();
        assert_eq!((recovered.edge_lost, before.open), (1, 1));
        log.log.shipped(u64::MAX);
        log.step(true);
        let after = log.log.status();
        assert_eq!((after.segments < before.segments, after.open), (frees, 1), "begun at {begun_at}");
        drop(log);
        let (_, recovered) = Log::open(directory.path(), small());
        assert_eq!(recovered.edge_lost, 1);
    }
}

#[test]
fn a_failed_sync_begins_a_new_segment() {
    let (directory, mut log) = new_log();
    let ticket = log.begin(1);
    log.step(false);
    log.writer.disk.tape.fail_syncs(1);
    let late = log.begin(2);
    log.step(false);
    assert!(log.has_synced(&late));
    let status = log.log.status();
    assert_eq!((status.sync_failures, status.rewritten, status.stuck), (1, 1, None));
    // Two failures in a row: the log reports it and keeps its data.
    log.writer.disk.tape.fail_syncs(2);
    ticket.close(closed(5));
    let waiting = log.begin(3);
    log.step(false);
    assert_eq!(log.log.status().stuck, Some(NotDurable::Failing));
    assert_eq!(log.log.begin(opened(4)).err(), Some(Full::Failing));
    assert_eq!(log.records_after(0), []);
    log.step(true);
    assert_eq!(log.log.status().stuck, None);
    assert!(log.has_synced(&waiting));
    late.close(closed(6));
    waiting.close(closed(7));
    log.step(true);
    let tokens: Vec<_> = log.records_after(0).iter().map(|record| record.completion_tokens).collect();
    assert_eq!(tokens, [5, 6, 7]);
    drop(log);
    let (log, recovered) = Log::open(directory.path(), small());
    assert_eq!((recovered.edge_lost, recovered.records, recovered.damaged_frames), (0, 3, 0));
    assert_eq!(log.records_after(0).len(), 3);
}

#[test]
fn a_directory_is_used_by_one_process() {
    let directory = directory();
    let edge: EdgeId = "us-east/edge-1".parse().unwrap();
    let (log, _) = UsageLog::open(directory.path(), edge.clone(), small()).unwrap();
    let error = UsageLog::open(directory.path(), edge.clone(), small()).err().unwrap();
    assert!(matches!(error, OpenError::Busy { .. }), "{error}");
    drop(log);
    UsageLog::open(directory.path(), edge, small()).unwrap();
}

#[test]
fn a_log_belongs_to_one_edge() {
    let (directory, mut log) = new_log();
    let ticket = log.begin(1);
    log.begin(2).close(closed(1));
    log.step(true);
    drop(log);
    std::mem::forget(ticket);
    for _ in 0..2 {
        let error = UsageLog::open(directory.path(), "us-east/edge-2".parse().unwrap(), small()).err();
        let Some(OpenError::OtherEdge { edge, waiting, .. }) = error else { panic!("{error:?}") };
        assert_eq!((edge.to_string().as_str(), waiting), ("us-east/edge-1", 2));
    }
    let (log, recovered) = Log::open(directory.path(), small());
    assert_eq!((recovered.edge_lost, log.records_after(0).len()), (1, 2));
}

#[test]
fn the_owner_is_read_from_records_if_the_head_has_none() {
    let directory = directory();
    let mut frames = Vec::new();
    frame::append_head(&mut frames, &frame::Head::default());
    frame::append_close(&mut frames, 1, 1, &crate::record::tests::usual(1));
    frame::append_head(&mut frames, &frame::Head { edge: "us-east/edge-2".to_owned(), ..Default::default() });
    let name = SegmentName { number: 1, first_sequence: 1, log: LogId([1; 16]) };
    std::fs::write(directory.path().join(name.to_string()), frames).unwrap();
    let error = UsageLog::open(directory.path(), "us-east/edge-2".parse().unwrap(), small()).err();
    assert!(matches!(error, Some(OpenError::OtherEdge { waiting: 1, .. })), "{error:?}");
}

#[test]
fn invalid_options_are_rejected() {
    let directory = directory();
    for options in [
        Options { bytes_max: RESERVE_BYTES, ..small() },
        Options { segment_bytes: 100, ..small() },
        Options { segment_bytes: u64::MAX, ..small() },
        Options { sync_interval: Duration::ZERO, ..small() },
    ] {
        assert!(UsageLog::open(directory.path(), "a/a".parse().unwrap(), options).is_err(), "{options:?}");
    }
}

#[tokio::test]
async fn tickets_that_outlive_their_log_do_not_affect_the_next() {
    let directory = directory();
    let open = || {
        let options = Options { sync_interval: Duration::from_millis(1), ..small() };
        UsageLog::open(directory.path(), "a/a".parse().unwrap(), options).unwrap()
    };
    let (log, _) = open();
    log.begin(opened(1)).unwrap().close(closed(1));
    log.wait_closed(0).await;
    assert_eq!(log.closed_after(0, 10, 10_000).unwrap().entries.len(), 1);
    let late = log.begin(opened(2)).unwrap();
    drop(log);
    let (log, recovered) = open();
    assert_eq!(recovered.edge_lost, 1);
    late.close(closed(99));
    drop(log);
    let (log, recovered) = open();
    assert_eq!((recovered.edge_lost, recovered.records), (0, 2));
    let Item::Record(lost) = &log.closed_after(1, 10, 10_000).unwrap().entries[0].item else { panic!() };
    assert_eq!((lost.id, lost.completion_tokens, lost.outcome), (request(2), 0, Outcome::EdgeLost));
}

#[test]
fn a_killed_process_loses_no_events() {
    let (directory, mut log) = new_log();
    let [synced, long] = [1, 2].map(|id| log.begin(id));
    log.step(true);
    log.begin(3).close(closed(30));
    synced.close(closed(10));
    long.served(served(800));
    let _fourth = std::mem::ManuallyDrop::new(log.begin(4));
    // As after a kill: no last step, and no ticket is closed.
    std::mem::forget(long);
    drop(log);
    let (log, recovered) = Log::open(directory.path(), small());
    assert_eq!((recovered.records, recovered.edge_lost), (4, 2));
    let records = log.records_after(0).into_iter();
    let records =
        records.map(|record| (record.id, record.outcome, record.prompt_tokens, record.completion_tokens));
    assert_eq!(
        records.collect::<Vec<_>>(),
        [
            (request(3), Outcome::Complete, 800, 30),
            (request(1), Outcome::Complete, 800, 10),
            (request(2), Outcome::EdgeLost, 800, 0),
            (request(4), Outcome::EdgeLost, 0, 0),
        ]
    );
}

#[test]
fn a_hanging_disk_refuses_new_records_and_blocks_nothing() {
    let (_directory, log) = new_log();
    let ticket = log.begin(1);
    let before = std::time::Instant::now().checked_sub(Duration::from_secs(3));
    log.log.shared.state().writing_since = before;
    assert_eq!(log.log.begin(opened(2)).err(), Some(Full::Failing));
    assert_eq!(log.log.status().stuck, Some(NotDurable::Failing));
    ticket.close(closed(1));
    log.log.shared.state().writing_since = None;
    log.begin(3).close(closed(1));
}

/// Runs requests that need no wait, until one does. Returns the one that waits.
async fn until_one_waits(log: &UsageLog) -> Result<impl Future<Output = Result<Ticket, Full>>, Full> {
    loop {
        let mut begin = Box::pin(log.begin_or_wait(opened(1)));
        match std::future::poll_fn(|context| Poll::Ready(begin.as_mut().poll(context))).await {
            Poll::Ready(ticket) => ticket?.close(closed(1)),
            Poll::Pending => return Ok(begin),
        }
    }
}

/// The writer is as late as it can be: it only runs while a request waits.
#[tokio::test(start_paused = true)]
async fn a_lagging_writer_refuses_nothing_until_the_log_is_full() {
    let directory = directory();
    let options = Options { bytes_max: RESERVE_BYTES + (512 << 10), ..small() };
    let (Log { log, mut writer }, _) = Log::open(directory.path(), options);
    let why = loop {
        let begun = until_one_waits(&log).await.inspect(|_| {
            assert!(log.shared.state().is_urgent, "the writer does not wait for its interval");
            writer.step(false);
        });
        match async { begun?.await }.await {
            Ok(ticket) => ticket.close(closed(1)),
            Err(why) => break why,
        }
    };
    writer.step(true);
    let status = log.status();
    assert_eq!((why, status.refused), (Full::Spool, 1), "{status:?}");
    let free = options.bytes_max - status.bytes;
    assert!(free < 2 * options.segment_bytes && status.full.is_some(), "{status:?}");
}

#[tokio::test(start_paused = true)]
async fn a_request_waits_two_seconds_for_a_writer_that_never_catches_up() {
    let (_directory, log) = new_log();
    let began = tokio::time::Instant::now();
    let waiting = until_one_waits(&log.log).await.unwrap();
    assert_eq!((waiting.await.err(), began.elapsed()), (Some(Full::Queue), Duration::from_secs(2)));
}

#[test]
fn the_writer_wakes_before_a_small_journal_is_full() {
    let (_directory, log) = new_log();
    (0..40).for_each(|id| log.begin(id).close(closed(1)));
    let due = std::time::Instant::now() + Duration::from_secs(20);
    log.log.shared.wait(due);
    assert!(std::time::Instant::now() < due, "it slept until its interval ended");
}
