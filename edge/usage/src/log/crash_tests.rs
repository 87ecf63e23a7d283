//! Simulates three processes per seed. Each is killed or loses power at a random moment.

use super::disk::tape::{CrashedDisk, Operation, STARTS_FULL};
use super::harness::{Log, closed, opened, request, served, small};
use super::*;
use std::collections::{BTreeMap, BTreeSet};
use types::RequestId;

/// What is known outside of the log.
#[derive(Clone, Default)]
struct Outside {
    /// Tokens that the client has received, by request.
    delivered: BTreeMap<RequestId, u64>,
    /// Requests whose record must be in the log.
    durable: BTreeSet<RequestId>,
    /// Requests of the current process, and whether they have ended.
    begun: BTreeMap<RequestId, bool>,
    /// Requests whose record must be closed as they ended.
    ended: Vec<RequestId>,
    /// Shipped records by sequence.
    taken: BTreeMap<u64, Record>,
    /// Sums of shipped tallies by sequence.
    tallied: BTreeMap<u64, u64>,
    /// Tokens in the marks on disk, and the request of each record number.
    marked: BTreeMap<RequestId, u64>,
    numbers: BTreeMap<u64, RequestId>,
    /// Requests whose closing frame is on disk, by sequence.
    closed: BTreeMap<u64, RequestId>,
    unsynced: BTreeMap<String, Vec<u8>>,
    /// Files whose name may not be on disk yet, and whether their content is.
    nameless: BTreeMap<String, bool>,
    /// Requests that were counted without a record, and how many of them must be on disk.
    counted: u64,
    kept: u64,
}

#[derive(Clone)]
enum Event {
    Counted(u64),
    Kept(u64),
    Begun(RequestId),
    Delivered(RequestId, u64),
    Ended(RequestId),
    Durable(RequestId),
    Copied(Vec<Entry>),
}

impl Outside {
    fn note(&mut self, event: &Event) {
        match event {
            Event::Begun(id) => {
                self.begun.insert(*id, false);
            }
            Event::Delivered(id, tokens) => {
                self.delivered.insert(*id, *tokens);
            }
            Event::Ended(id) => {
                self.begun.insert(*id, true);
            }
            Event::Durable(id) => {
                self.durable.insert(*id);
            }
            Event::Counted(count) => self.counted = *count,
            Event::Kept(count) => self.kept = *count,
            Event::Copied(entries) => entries.iter().for_each(|entry| self.take(entry)),
        }
    }

    /// The process has ended. Everything reported is still there, unless the power failed.
    fn dies(&mut self, is_killed: bool) {
        for (id, has_ended) in std::mem::take(&mut self.begun).into_iter().filter(|_| is_killed) {
            self.durable.insert(id);
            self.ended.extend(has_ended.then_some(id));
        }
        self.unsynced.clear();
        self.nameless.clear();
    }

    /// A repeated (log, sequence) must have the same content, and does not count again.
    fn take(&mut self, entry: &Entry) {
        match &entry.item {
            Item::Record(record) => {
                let before = self.taken.insert(entry.sequence, (**record).clone());
                assert!(before.is_none_or(|before| before == **record), "sequence {} twice", entry.sequence);
                assert!(!self.tallied.contains_key(&entry.sequence));
            }
            Item::Tally(tally) => {
                let before = self.tallied.insert(entry.sequence, tally.sums.requests);
                assert!(before.is_none_or(|before| before == tally.sums.requests));
                assert!(!self.taken.contains_key(&entry.sequence));
            }
        }
    }

    /// Learns from the recorded disk operations which marks were synced.
    fn watch(&mut self, operation: &Operation) {
        match operation {
            Operation::Write { name, bytes, .. } if name != "reserve" && name != journal::NAME => {
                self.unsynced.insert(name.clone(), bytes.clone());
            }
            Operation::SyncFailed(name) => {
                self.unsynced.remove(name);
            }
            Operation::Create(name) => {
                self.nameless.insert(name.clone(), false);
            }
            Operation::Sync(name) if self.nameless.contains_key(name) => {
                self.nameless.insert(name.clone(), true);
            }
            Operation::SyncDirectory => {
                for (name, is_synced) in std::mem::take(&mut self.nameless) {
                    if is_synced {
                        self.watch(&Operation::Sync(name));
                    }
                }
            }
            Operation::Sync(name) => {
                let bytes = self.unsynced.remove(name).unwrap_or_default();
                let mut rest = &bytes[..];
                while let Some(raw) = Raw::at_start_of(rest) {
                    match raw.decode().unwrap().unwrap() {
                        Frame::Open { number, record } => {
                            self.numbers.insert(number, record.id);
                            self.mark(record.id, record.completion_tokens);
                        }
                        Frame::Marks(marks) => {
                            for (number, tokens) in marks.numbers.iter().zip(marks.completion_tokens) {
                                self.mark(self.numbers[number], tokens);
                            }
                        }
                        Frame::Close { sequence, record, .. } => {
                            self.closed.insert(sequence, record.id);
                        }
                        Frame::Head(_) | Frame::Tallies { .. } | Frame::Copied(_) => {}
                        Frame::Journal(entry) => panic!("{entry:?}"),
                    }
                    rest = &rest[raw.length()..];
                }
                assert_eq!(rest, b"", "a write that is no row of frames");
            }
            _ => {}
        }
    }

    fn tallied(&self, log: &Log) -> u64 {
        let waiting = log.log.shared.state().tallies.list();
        self.tallied.values().sum::<u64>() + waiting.iter().map(|tally| tally.sums.requests).sum::<u64>()
    }

    fn mark(&mut self, id: RequestId, tokens: u64) {
        let marked = self.marked.entry(id).or_default();
        *marked = tokens.max(*marked);
    }

    fn check(&self, seed: u64, log: &Log) {
        let tallied = self.tallied(log);
        let expected = self.kept..=self.counted;
        assert!(expected.contains(&tallied), "seed {seed}: {tallied} are tallied of {expected:?}");
        let mut seen = BTreeMap::new();
        for (sequence, record) in &self.taken {
            let before = seen.insert(record.id, sequence);
            assert_eq!(before, None, "seed {seed}: request {} is there twice", record.id);
            let delivered = self.delivered[&record.id];
            let marked = self.marked.get(&record.id).copied().unwrap_or(0);
            let tokens = record.completion_tokens;
            assert!(
                (marked..=delivered).contains(&tokens),
                "seed {seed}: {tokens} tokens, marked {marked}, delivered {delivered}: {record:?}"
            );
            if record.outcome != Outcome::EdgeLost {
                assert_eq!(tokens, delivered, "seed {seed}: a close is whole");
            }
        }
        for (sequence, id) in &self.closed {
            assert_eq!(seen.get(id), Some(&sequence), "seed {seed}: request {id} was closed as {sequence}");
        }
        for id in &self.durable {
            assert!(seen.contains_key(id), "seed {seed}: request {id} is lost");
        }
        for id in &self.ended {
            let record = &self.taken[seen[id]];
            assert_ne!(record.outcome, Outcome::EdgeLost, "seed {seed}: request {id} had ended");
        }
    }
}

/// One process. Its disk operations are recorded, together with what was known outside at each moment.
struct Life<'a> {
    log: Log,
    rng: &'a mut fastrand::Rng,
    events: Vec<Event>,
    open: Vec<(Ticket, RequestId, u64, bool)>,
    next_id: &'a mut u64,
    taken_to: u64,
    counted: u64,
}

impl Life<'_> {
    fn live(&mut self) {
        let turns = self.rng.usize(20..160);
        for _ in 0..turns {
            match self.rng.u8(..16) {
                0..=3 => self.begin(),
                4..=6 => self.deliver(),
                7..=8 => self.end(),
                9 => self.take_over(),
                12..=13 => self.count(),
                10 if self.rng.u8(..4) == 0 => {
                    let count = self.rng.u32(1..4);
                    self.log.writer.disk.tape.fail_syncs(count);
                }
                11 => {
                    let is_full = self.rng.u8(..3) == 0;
                    self.log.writer.disk.tape.set_full(is_full);
                }
                _ => self.step(),
            }
        }
    }

    fn tell(&mut self, event: Event) {
        self.log.writer.disk.tape.note(self.events.len());
        self.events.push(event);
    }

    fn begin(&mut self) {
        let id = request(*self.next_id);
        self.tell(Event::Delivered(id, 0));
        if let Ok(ticket) = self.log.log.begin(opened(*self.next_id)) {
            *self.next_id += 1;
            self.tell(Event::Begun(id));
            self.open.push((ticket, id, 0, false));
        }
    }

    fn deliver(&mut self) {
        if self.open.is_empty() {
            return;
        }
        let chosen = self.rng.usize(..self.open.len());
        let more = self.rng.u64(1..50);
        let (ticket, id, tokens, is_durable) = &mut self.open[chosen];
        if *is_durable {
            *tokens += more;
            let event = Event::Delivered(*id, *tokens);
            // The client receives the tokens first.
            self.log.writer.disk.tape.note(self.events.len());
            self.events.push(event);
            ticket.progress(*tokens);
        } else {
            ticket.served(served(more));
        }
    }

    fn end(&mut self) {
        if self.open.is_empty() {
            return;
        }
        let (ticket, id, tokens, _) = self.open.swap_remove(self.rng.usize(..self.open.len()));
        if self.rng.u8(..5) > 0 {
            ticket.close(closed(tokens));
        } else {
            drop(ticket);
        }
        self.tell(Event::Ended(id));
    }

    fn count(&mut self) {
        let count = self.rng.u64(1..4);
        let of = crate::tally::tests::subject(self.rng.u64(..12));
        let amounts = Sums { requests: count, ..Sums::default() };
        self.counted += count;
        self.tell(Event::Counted(self.counted));
        self.log.log.count_without_detail(of, UnixMs(0), amounts);
    }

    fn step(&mut self) {
        let is_due = self.rng.bool();
        self.log.step(is_due);
        if !self.log.log.shared.state().tallies_changed {
            self.tell(Event::Kept(self.counted));
        }
        let mut durable = Vec::new();
        for (ticket, id, _, is_durable) in &mut self.open {
            if !*is_durable && self.log.has_synced(ticket) {
                *is_durable = true;
                durable.push(*id);
            }
        }
        durable.into_iter().for_each(|id| self.tell(Event::Durable(id)));
    }

    fn take_over(&mut self) {
        let count = self.rng.usize(1..40);
        let batch = self.log.log.closed_after(self.taken_to, count, 1 << 20).unwrap();
        self.tell(Event::Copied(batch.entries));
        self.taken_to = batch.last;
        // Otherwise the acknowledgement is lost, and the collector reads the records again.
        if self.rng.u8(..4) > 0 {
            self.log.log.shipped(batch.last);
        }
    }
}

/// For tests that sync thousands of times, which takes minutes on a busy disk.
pub(super) fn in_memory() -> tempfile::TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap()
}

fn options(rng: &mut fastrand::Rng) -> Options {
    let segment_bytes = [4 << 10, 8 << 10, 64 << 10][rng.usize(..3)];
    Options { bytes_max: 2 << 20, segment_bytes, sync_interval: Duration::from_secs(1) }
}

fn run(seed: u64) -> [u64; 3] {
    let rng = &mut fastrand::Rng::with_seed(seed);
    let mut outside = Outside::default();
    let mut directory = in_memory();
    let (mut next_id, mut id_of_log, mut lost) = (1, None, 0);
    for _ in 0..3 {
        let mut disk = CrashedDisk::from_directory(directory.path());
        let options = options(rng);
        STARTS_FULL.set(rng.u8(..8) == 0);
        let (log, recovered) = Log::open(directory.path(), options);
        lost += recovered.edge_lost;
        // If the power failed before the first segment was on disk, there is no log yet.
        if *id_of_log.get_or_insert(recovered.log) != recovered.log {
            assert!(outside.durable.is_empty(), "seed {seed}: the log's id is lost");
            id_of_log = Some(recovered.log);
        }

        // Checks the log after the last crash, with one more record.
        let mut after = outside.clone();
        log.all_after(recovered.shipped).iter().for_each(|entry| after.take(entry));
        // On a full disk, lost records are only closed in memory.
        if log.log.status().stuck.is_none() {
            after.check(seed, &log);
        }
        outside.counted = after.tallied(&log);
        outside.kept = outside.counted;
        let highest = after.taken.keys().last().copied().unwrap_or(0);

        let taken_to = recovered.shipped;
        let (events, open, counted) = (Vec::new(), Vec::new(), outside.counted);
        let mut life = Life { log, rng, events, open, next_id: &mut next_id, taken_to, counted };
        life.begin();
        life.end();
        life.step();
        let given = life.log.all_after(highest);
        assert!(given.iter().all(|entry| entry.sequence > highest), "seed {seed}: a sequence is used again");
        life.live();

        let operations = life.log.writer.disk.tape.operations();
        let Life { log, events, open, .. } = life;
        open.into_iter().for_each(|(ticket, ..)| std::mem::forget(ticket));
        drop(log);
        let moment = rng.usize(..=operations.len());
        for operation in &operations[..moment] {
            disk.apply(operation);
            outside.watch(operation);
            if let Operation::Note(note) = operation {
                outside.note(&events[*note]);
            }
        }
        let image = in_memory();
        let is_killed = rng.bool();
        outside.dies(is_killed);
        if is_killed {
            // Possibly in the middle of a write.
            if let Some(Operation::Write { name, offset, bytes }) = operations.get(moment) {
                let bytes = bytes[..rng.usize(..=bytes.len())].to_vec();
                disk.apply(&Operation::Write { name: name.clone(), offset: *offset, bytes });
            }
            disk.write_all_to(image.path());
        } else {
            disk.write_to(image.path(), rng);
        }
        directory = image;
    }
    let (log, recovered) = Log::open(directory.path(), options(rng));
    log.all_after(recovered.shipped).iter().for_each(|entry| outside.take(entry));
    outside.check(seed, &log);
    [outside.durable.len() as u64, outside.taken.len() as u64, lost + recovered.edge_lost]
}

#[test]
fn records_count_once_whatever_crashes() {
    let seeds: u64 = std::env::var("RHUMB_CRASH_SEEDS").map_or(300, |seeds| seeds.parse().unwrap());
    let mut sums = [0; 3];
    for seed in 0..seeds {
        let sum = std::panic::catch_unwind(|| run(seed)).unwrap_or_else(|_| panic!("seed {seed}"));
        sums = std::array::from_fn(|at| sums[at] + sum[at]);
    }
    let [durable, taken, lost] = sums;
    // The test is only useful if enough records were durable, and enough were open during a crash.
    assert!(durable > seeds * 5 && taken > durable && lost > seeds, "{durable} {taken} {lost}");
}

#[test]
fn a_segment_that_could_not_be_created_costs_nothing() {
    let directory = in_memory();
    let mut disk = CrashedDisk::from_directory(directory.path());
    let (mut log, _) = Log::open(directory.path(), small());
    let mut tickets: Vec<_> = (0..12).map(|id| log.begin(id)).collect();
    log.step(true);
    // More than fits into the current segment.
    for number in 0..40 {
        let one = Sums { requests: 1, ..Sums::default() };
        log.log.count_without_detail(crate::tally::tests::subject(number), UnixMs(0), one);
    }
    log.writer.disk.tape.set_full(true);
    log.step(true);
    assert_eq!(log.log.status().stuck, Some(NotDurable::NoSpace));
    log.writer.disk.tape.set_full(false);
    // Goes into the segment that would have had a successor.
    tickets.split_off(6).into_iter().for_each(|ticket| ticket.close(closed(0)));
    log.step(true);
    let operations = log.writer.disk.tape.operations();
    drop(log);
    tickets.into_iter().for_each(std::mem::forget);

    let delivered = (0..12).map(|id| (request(id), 0)).collect();
    let mut outside = Outside { delivered, ..Outside::default() };
    for operation in &operations {
        disk.apply(operation);
        outside.watch(operation);
        for seed in 0..8 {
            let image = in_memory();
            disk.write_to(image.path(), &mut fastrand::Rng::with_seed(seed));
            let (log, _) = Log::open(image.path(), small());
            let mut after = outside.clone();
            after.counted = u64::MAX;
            log.all_after(0).iter().for_each(|entry| after.take(entry));
            after.check(seed, &log);
        }
    }
    assert_eq!((outside.numbers.len(), outside.closed.len()), (12, 6));
}

#[test]
fn records_not_written_at_the_end_count_once() {
    // They fit into the current segment, or need another one.
    for (late, is_full, syncs_that_fail) in [2, 12]
        .into_iter()
        .flat_map(|late| (0..10).flat_map(move |fail| [(late, false, fail), (late, true, fail)]))
    {
        let directory = in_memory();
        let mut disk = CrashedDisk::from_directory(directory.path());
        let (mut log, _) = Log::open(directory.path(), small());
        (0..4).for_each(|id| log.begin(id).close(closed(1)));
        log.step(true);
        (0..late).for_each(|id| log.begin(10 + id).close(closed(1)));
        std::mem::forget(log.begin(30));
        log.writer.disk.tape.set_full(is_full);
        log.writer.disk.tape.fail_syncs(syncs_that_fail);
        log.writer.stop();
        log.writer.disk.tape.operations().iter().for_each(|operation| disk.apply(operation));
        for seed in 0..16 {
            let image = in_memory();
            disk.write_to(image.path(), &mut fastrand::Rng::with_seed(seed));
            let (log, _) = Log::open(image.path(), small());
            let mut after = Outside::default();
            log.all_after(0).iter().for_each(|entry| after.take(entry));
            let counted = after.taken.len() as u64 + after.tallied(&log);
            let all = 4 + late + 1;
            let least = if syncs_that_fail == 0 { all } else { 4 };
            assert!(
                (least..=all).contains(&counted),
                "{counted} of {all}, full: {is_full}, {syncs_that_fail} syncs fail, seed {seed}"
            );
        }
    }
}

#[test]
fn tallies_survive_power_failures() {
    // When tallies are moved to the log, the current segment fails and the next one too. Or they need a new segment,
    // which fails and cannot be deleted.
    for (rows, syncs_that_fail) in [(5, 2), (30, 3)] {
        tallies_outlive(rows, syncs_that_fail);
    }
}

fn tallies_outlive(rows: u64, syncs_that_fail: u32) {
    let directory = in_memory();
    let mut disk = CrashedDisk::from_directory(directory.path());
    let (mut log, _) = Log::open(directory.path(), small());
    let ticket = log.begin(1);
    log.writer.disk.tape.set_full(true);
    log.step(true);
    let mut counted = 0;
    for turn in 0..6 {
        for number in 0..rows {
            let one = Sums { requests: 1, ..Sums::default() };
            log.log.count_without_detail(crate::tally::tests::subject(number), UnixMs(0), one);
            counted += 1;
        }
        log.writer.disk.tape.fail_syncs(u32::from(turn == 3));
        log.step(true);
        if turn != 3 {
            log.writer.disk.tape.note(counted);
        }
    }
    // There is room again.
    log.writer.disk.tape.set_full(false);
    log.step(false);
    assert!(log.has_synced(&ticket));
    log.writer.disk.tape.fail_syncs(syncs_that_fail);
    log.step(true);
    assert_eq!(log.log.status().stuck, Some(NotDurable::Failing));
    log.step(true);
    assert_eq!(log.log.status().tallies, 0);
    assert!(!log.log.shared.state().tallies_changed, "the reserve has them no longer");
    let operations = log.writer.disk.tape.operations();
    drop(log);
    std::mem::forget(ticket);

    let (mut kept, mut seeds) = (0, 0..);
    for operation in &operations {
        disk.apply(operation);
        if let Operation::Note(sum) = operation {
            kept = *sum as u64;
        }
        for seed in seeds.by_ref().take(8) {
            let image = in_memory();
            disk.write_to(image.path(), &mut fastrand::Rng::with_seed(seed));
            let (log, _) = Log::open(image.path(), small());
            let mut after = Outside::default();
            log.all_after(0).iter().for_each(|entry| match &entry.item {
                Item::Tally(_) => after.take(entry),
                Item::Record(_) => {}
            });
            let tallied = after.tallied(&log);
            assert!((kept..=counted as u64).contains(&tallied), "{tallied} of {kept}, seed {seed}");
        }
    }
    assert_eq!(kept, 6 * rows);
}
