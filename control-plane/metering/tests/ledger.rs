//! Every usage record counts exactly once, in whatever order it arrives, and every voter counts the same.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use metering::detail::{HOURLY_DAYS, KEPT_DAYS};
use metering::ledger::LINES_MAX;
use metering::logs::{LOGS_MAX, REMEMBERED_HOURS};
use metering::usage::GROUPS_MAX;
use metering::users::ROWS_OF_TENANT_MAX;
use metering::{Command, Ledger, Question, Record, Reply, RowId, Stamped, StockId, TooManyGroups};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};
use types::intent::Limit;
use types::roll_up::{Dimension, LogId, Mode, RollUp, RollUpRefusal, RolledUp, Sums, UsageLine};
use types::{CREDIT_PER_TOKEN, Draw, KeyId, LimitId, ModelVersion, Month, Subject, UnixMs, UserId};

/// A morning in 2026.
const NOW: u32 = 490_000;
const DAY: u32 = 24;

#[derive(Default)]
struct World {
    /// The ledger before the first command.
    empty: Ledger,
    ledger: Ledger,
    index: u64,
    commands: Vec<Stamped>,
    /// The tables, built only from the changes that the ledger returns.
    rows: BTreeMap<RowId, Sums>,
    logs: BTreeMap<LogId, Record>,
    stocks: BTreeMap<StockId, u64>,
}

impl World {
    /// With room for `rows` rows.
    fn bounded(rows: usize) -> Self {
        Self { empty: Ledger::bounded(rows), ledger: Ledger::bounded(rows), ..Self::default() }
    }

    fn apply(&mut self, hour: u32, command: Command) -> Reply {
        self.index += 1;
        let stamped = Stamped { at: UnixMs(u64::from(hour) * 3_600_000 + 7), command };
        let (reply, changed) = self.ledger.apply(self.index, &stamped);
        self.commands.push(stamped);
        for record in changed.put {
            match record {
                Record::Row(id, sums) => drop(self.rows.insert(id, sums)),
                Record::Log(log) => drop(self.logs.insert(log.id, Record::Log(log))),
                Record::Stock(id, drawn) => drop(self.stocks.insert(id, drawn)),
                Record::Spent(_) => unreachable!("the tests of the meter count these"),
            }
        }
        for id in changed.deleted_rows {
            assert!(self.rows.remove(&id).is_some(), "{id:?} was not there");
        }
        for id in changed.deleted_logs {
            assert!(self.logs.remove(&id).is_some(), "{id} was not there");
        }
        for id in changed.deleted_stocks {
            assert!(self.stocks.remove(&id).is_some(), "{id:?} was not there");
        }
        reply
    }

    fn roll_up(&mut self, hour: u32, roll_up: RollUp) -> RolledUp {
        match self.apply(hour, Command::RollUp(roll_up)) {
            Reply::RolledUp(rolled_up) => rolled_up,
            reply => panic!("not a reply to a roll-up: {reply:?}"),
        }
    }

    fn total(&self) -> Sums {
        self.usage(0..u32::MAX, &[]).totals
    }

    fn usage(&self, hours: std::ops::Range<u32>, by: &[Dimension]) -> metering::Usage {
        let by = by.iter().copied().collect();
        self.ledger.snapshot(None).usage(&Question { hours, by, ..Question::default() }).unwrap()
    }

    /// The same ledger must result from its records, from the changes that it returned, and from its commands.
    fn assert_consistent(&self) {
        let mut copy = Ledger::restore(self.ledger.head());
        self.ledger.records().for_each(|record| copy.restore_record(record));
        assert_eq!(copy, self.ledger);
        let rows = self.rows.iter().map(|(id, sums)| Record::Row(id.clone(), *sums));
        let mut copy = Ledger::restore(self.ledger.head());
        let stocks = self.stocks.iter().map(|(id, drawn)| Record::Stock(id.clone(), *drawn));
        self.logs.values().cloned().chain(stocks).chain(rows).for_each(|record| copy.restore_record(record));
        assert_eq!(copy, self.ledger);
        let mut again = self.empty.clone();
        for (index, stamped) in (1..).zip(&self.commands) {
            let _ = again.apply(index, stamped);
        }
        assert_eq!(again, self.ledger);
        assert_eq!(self.ledger.rows(), self.rows.len());
    }
}

/// One record. Its number of tokens identifies it.
fn line(hour: u32, tenant: u8, key: u8, tokens: u64) -> UsageLine {
    let sums = Sums { requests: 1, completion_tokens: tokens, cost_nanos: 2 * tokens, ..Sums::default() };
    UsageLine {
        mode: Mode::Online,
        user: None,
        tenant: format!("t{tenant}").parse().unwrap(),
        key: KeyId::from_random([key; 10]),
        model: if key.is_multiple_of(2) { "even" } else { "odd" }.parse().unwrap(),
        version: ModelVersion::from_digest([key; 32]),
        region: "us-east".parse().unwrap(),
        hour,
        sums,
    }
}

fn roll_up(log: u8, first: u64, last: u64, lines: Vec<UsageLine>) -> RollUp {
    RollUp { log: LogId([log; 16]), edge: format!("us-east/e{log}").parse().unwrap(), first, last, lines }
}

fn one(log: u8, sequence: u64, line: UsageLine) -> RollUp {
    roll_up(log, sequence, sequence, vec![line])
}

/// The records of one log.
fn records() -> impl Strategy<Value = Vec<UsageLine>> {
    let record = (0..100_u32, 0..3_u8, 0..4_u8, 1..1_000_u64);
    let record = record.prop_map(|(ago, tenant, key, tokens)| line(NOW - ago, tenant, key, tokens));
    prop::collection::vec(record, 1..60)
}

fn cut(log: usize, records: &[UsageLine], first: u64, length: u64) -> RollUp {
    let last = (first + length).min(records.len() as u64);
    let of = &records[first as usize - 1..last as usize];
    let mut lines: Vec<UsageLine> = Vec::new();
    for record in of {
        let is_same = |line: &&mut UsageLine| UsageLine { sums: record.sums, ..(**line).clone() } == *record;
        match lines.iter_mut().find(is_same) {
            Some(line) => line.sums.add(&record.sums),
            None => lines.push(record.clone()),
        }
    }
    roll_up(log as u8, first, last, lines)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn every_record_counts_once_in_any_order(
        logs in prop::collection::vec(records(), 1..4),
        sent in prop::collection::vec((any::<prop::sample::Index>(), any::<prop::sample::Index>(), 0..20_u64), 0..80),
    ) {
        let mut world = World::default();
        let mut counted = vec![0; logs.len()];
        let sum = |counted: &[u64]| {
            let mut sums = Sums::default();
            for (records, counted) in logs.iter().zip(counted) {
                records[..*counted as usize].iter().for_each(|record| sums.add(&record.sums));
            }
            sums
        };
        let mut take = |world: &mut World, log: usize, roll_up: RollUp| {
            let (first, last) = (roll_up.first, roll_up.last);
            let rolled_up = world.roll_up(NOW, roll_up);
            let before = counted[log];
            let expected = if last <= before {
                RolledUp::Repeated { last: before }
            } else if first == before + 1 {
                counted[log] = last;
                RolledUp::Applied { last }
            } else {
                RolledUp::Expected { next: before + 1 }
            };
            assert_eq!(rolled_up, expected);
            assert_eq!(world.total(), sum(&counted));
            rolled_up
        };
        // Roll-ups arrive late, early, twice or overlapping, as networks and crashing edges cause.
        for (log, first, length) in sent {
            let log = log.index(logs.len());
            let first = first.index(logs[log].len()) as u64 + 1;
            take(&mut world, log, cut(log, &logs[log], first, length));
        }
        // Then each edge sends the rest, until everything is counted.
        for (log, records) in logs.iter().enumerate() {
            let mut first = 1;
            while first <= records.len() as u64 {
                first = match take(&mut world, log, cut(log, records, first, 7)) {
                    RolledUp::Applied { last } | RolledUp::Repeated { last } => last + 1,
                    RolledUp::Expected { next } => next,
                    RolledUp::Refused(refusal) => panic!("{refusal}"),
                };
            }
        }
        assert_eq!(world.total().requests, logs.iter().map(|records| records.len() as u64).sum::<u64>());
        world.assert_consistent();
    }

    #[test]
    fn usage_is_kept_for_its_full_time(
        steps in prop::collection::vec((0..40 * DAY, 0..3_u8, prop::collection::vec((0..70 * DAY, 0..3_u8), 0..6)), 1..40),
    ) {
        let (mut world, mut now) = (World::default(), NOW);
        let mut sequence = [0; 3];
        let mut records: Vec<(u32, u64)> = Vec::new();
        for (pause, log, ago) in steps {
            now += pause;
            let lines: Vec<UsageLine> = ago.iter().map(|(ago, tenant)| line(now - ago, *tenant, 1, 1)).collect();
            let next = &mut sequence[usize::from(log)];
            match world.roll_up(now, roll_up(log, *next + 1, *next + 1, lines.clone())) {
                RolledUp::Applied { last } => {
                    *next = last;
                    records.extend(lines.iter().map(|line| (line.hour, 1)));
                }
                // The log was forgotten. The edge starts a new one, which may hold records of the old one.
                RolledUp::Expected { next: 1 } => *next = 0,
                RolledUp::Refused(RollUpRefusal::TooOld { oldest }) => {
                    assert!(*next == 0 && lines.iter().any(|line| line.hour < oldest));
                    assert!(oldest <= now - REMEMBERED_HOURS + 2 * DAY);
                }
                other => panic!("{other:?}"),
            }
            // The ledger's clock follows the usage.
            let today = world.ledger.head().now / DAY;
            let kept = |hour: u32| hour / DAY >= today.saturating_sub(KEPT_DAYS);
            let expected = records.iter().filter(|(hour, _)| kept(*hour)).map(|(_, count)| count).sum::<u64>();
            prop_assert_eq!(world.total().requests, expected);
            prop_assert!(world.ledger.head().detail.hourly_from + HOURLY_DAYS <= today.max(HOURLY_DAYS));
            let hours = world.usage(0..u32::MAX, &[Dimension::Hour]).groups;
            let is_whole_day = |hour: u32| hour.is_multiple_of(DAY);
            let mut old = hours.iter().filter(|(group, _)| group.hour.unwrap() / DAY < world.ledger.head().detail.hourly_from);
            prop_assert!(old.all(|(group, _)| is_whole_day(group.hour.unwrap())));
        }
        world.assert_consistent();
    }
}

#[test]
fn forgotten_log_is_not_counted_again() {
    let mut world = World::default();
    let old = one(1, 1, line(NOW, 1, 1, 5));
    assert_eq!(world.roll_up(NOW, old.clone()), RolledUp::Applied { last: 1 });
    // Another edge continues. The first one returns with a roll-up to which it never got a reply.
    let later = NOW + REMEMBERED_HOURS;
    for (sequence, hour) in (1..).zip((NOW + DAY..later).step_by(24)) {
        let applied = RolledUp::Applied { last: sequence };
        assert_eq!(world.roll_up(hour, one(2, sequence, line(hour, 1, 1, 5))), applied);
    }
    assert_eq!(world.roll_up(later - 1, old.clone()), RolledUp::Repeated { last: 1 });
    assert_eq!(world.ledger.logs().len(), 2);
    world.roll_up(later + DAY, one(2, 60, line(later + DAY, 1, 1, 5)));
    assert_eq!(world.ledger.logs().len(), 1, "the first log is forgotten");
    let again = world.roll_up(later + DAY, old.clone());
    assert_eq!(again, RolledUp::Refused(RollUpRefusal::TooOld { oldest: NOW + DAY + DAY + 1 }));
    // It is refused under a new log id, too. Without the old records, the new log is counted.
    let again = world.roll_up(later + DAY, RollUp { log: LogId([9; 16]), ..old });
    assert!(matches!(again, RolledUp::Refused(RollUpRefusal::TooOld { .. })), "{again:?}");
    assert_eq!(world.roll_up(later + DAY, one(3, 1, line(later, 1, 1, 5))), RolledUp::Applied { last: 1 });
    assert_eq!(world.total().requests, 62);
    world.assert_consistent();
}

#[test]
fn single_wrong_clock_does_no_harm() {
    let mut world = World::default();
    world.roll_up(NOW, one(1, 1, line(NOW - 7, 1, 1, 5)));
    let before = world.usage(0..u32::MAX, &[Dimension::Hour]).groups;
    // First the clock of the leader is wrong, then that of an edge.
    assert_eq!(world.roll_up(NOW * 2, one(1, 2, line(NOW, 1, 1, 5))), RolledUp::Applied { last: 2 });
    assert_eq!(world.ledger.head().now, NOW + DAY);
    let ahead = world.roll_up(NOW, one(1, 3, line(NOW * 2, 1, 1, 5)));
    assert_eq!(ahead, RolledUp::Refused(RollUpRefusal::Ahead { newest: NOW + 2 * DAY }));
    assert_eq!(world.roll_up(0, one(1, 3, line(NOW + 1, 1, 1, 5))), RolledUp::Applied { last: 3 });
    // Even if both clocks are wrong in the same way, nothing panics.
    let mut broken = World::default();
    broken.roll_up(u32::MAX, one(1, 1, line(u32::MAX, 1, 1, 5)));
    broken.assert_consistent();
    let after = world.usage(0..NOW, &[Dimension::Hour]).groups;
    assert_eq!(after, before, "all hours are kept");
    world.assert_consistent();
}

/// On a single host, edge and voter share one clock.
#[test]
fn wrong_clock_on_a_single_host_deletes_nothing() {
    let mut world = World::default();
    let old = [40 * DAY, 30 * DAY, 7].map(|ago| line(NOW - ago, 1, 1, 5));
    world.roll_up(NOW, roll_up(1, 1, 3, old.to_vec()));
    let before = world.usage(0..NOW, &[Dimension::Hour]).groups;
    let ahead = NOW + 10 * 365 * DAY;
    assert_eq!(world.roll_up(ahead, one(1, 4, line(ahead, 1, 1, 5))), RolledUp::Applied { last: 4 });
    assert_eq!(world.usage(0..NOW, &[Dimension::Hour]).groups, before);
    // The clock is right again. This log continues, and new ones start.
    assert_eq!(world.roll_up(NOW + 1, one(1, 5, line(NOW + 1, 1, 1, 5))), RolledUp::Applied { last: 5 });
    assert_eq!(world.roll_up(NOW + 1, one(2, 1, line(NOW + 1, 1, 1, 5))), RolledUp::Applied { last: 1 });
    assert_eq!(world.total().requests, 6);
    // After 90 days offline, the usage of known and new logs is counted at once.
    let later = NOW + 90 * DAY;
    assert_eq!(world.roll_up(later, one(1, 6, line(later, 1, 1, 5))), RolledUp::Applied { last: 6 });
    assert_eq!(world.roll_up(later, one(3, 1, line(later - 1, 1, 1, 5))), RolledUp::Applied { last: 1 });
    assert_eq!(world.total().requests, 8);
    world.assert_consistent();
}

#[test]
fn log_belongs_to_one_edge() {
    let mut world = World::default();
    world.roll_up(NOW, one(1, 1, line(NOW, 1, 1, 5)));
    let stolen = RollUp { edge: "us-east/e2".parse().unwrap(), ..one(1, 2, line(NOW, 1, 1, 5)) };
    let refused = RolledUp::Refused(RollUpRefusal::OtherEdge("us-east/e1".parse().unwrap()));
    assert_eq!(world.roll_up(NOW, stolen), refused);
}

#[test]
fn invalid_roll_up_is_refused_and_counts_nothing() {
    let mut world = World::default();
    let many = vec![line(NOW, 1, 1, 1); LINES_MAX + 1];
    let huge = line(NOW, 1, 1, u64::MAX / 2);
    for (refused, is_why) in [
        (roll_up(1, 0, 3, vec![]), "Malformed"),
        (roll_up(1, 3, 2, vec![]), "Malformed"),
        (roll_up(1, 1, u64::MAX, vec![]), "Malformed"),
        (one(1, 1, huge), "Malformed"),
        (roll_up(1, 1, 9, many), "TooManyLines"),
    ] {
        let RolledUp::Refused(why) = world.roll_up(NOW, refused) else { panic!("the roll-up was accepted") };
        assert!(format!("{why:?}").starts_with(is_why), "{why:?}");
    }
    assert_eq!(world.ledger, Ledger::default());
    let all = roll_up(1, 1, 9, vec![line(NOW, 1, 1, 1); LINES_MAX]);
    assert_eq!(world.roll_up(NOW, all), RolledUp::Applied { last: 9 });
    assert_eq!(
        world.roll_up(NOW, roll_up(1, 10, 12, vec![])),
        RolledUp::Applied { last: 12 },
        "a roll-up may have no lines"
    );
}

#[test]
fn number_of_logs_is_bounded() {
    let mut ledger = Ledger::default();
    let mut apply = |number: usize| {
        let mut log = [0; 16];
        log[..8].copy_from_slice(&(number as u64).to_be_bytes());
        let roll_up = RollUp { log: LogId(log), ..one(1, 1, line(NOW, 1, 1, 1)) };
        let stamped = Stamped { at: UnixMs(u64::from(NOW) * 3_600_000), command: Command::RollUp(roll_up) };
        ledger.apply(number as u64 + 1, &stamped).0
    };
    for number in 0..LOGS_MAX {
        assert_eq!(apply(number), Reply::RolledUp(RolledUp::Applied { last: 1 }));
    }
    let most = LOGS_MAX as u64;
    assert_eq!(apply(LOGS_MAX), Reply::RolledUp(RolledUp::Refused(RollUpRefusal::TooManyLogs { most })));
    assert_eq!(apply(7), Reply::RolledUp(RolledUp::Repeated { last: 1 }), "known logs are still counted");
}

/// The first hour of the month that is `ago` months before that of `hour`.
fn month(hour: u32, ago: u32) -> u32 {
    let month = Month::containing(u64::from(hour / DAY));
    Month(month.0 - ago).first_day() as u32 * DAY
}

#[test]
fn full_ledger_gives_up_the_oldest_detail_first() {
    let mut world = World::bounded(48);
    let mut records: Vec<(u32, u64)> = Vec::new();
    // A year of usage by four tenants, in three hours of each day.
    for (sequence, hour) in (1..).zip((NOW..NOW + 365 * DAY).step_by(8)) {
        let lines = (0..4).map(|tenant| line(hour, tenant, tenant, 1)).collect();
        assert_eq!(
            world.roll_up(hour, roll_up(1, sequence, sequence, lines)),
            RolledUp::Applied { last: sequence }
        );
        records.push((hour, 4));
        assert!(world.ledger.rows() <= 48);
        // Limits and bills need this month, the three before it, and today.
        for since in (0..4).map(|ago| month(hour, ago)).chain([hour / DAY * DAY]) {
            let expected =
                records.iter().filter(|(hour, _)| *hour >= since).map(|(_, count)| count).sum::<u64>();
            assert_eq!(world.usage(since..u32::MAX, &[]).totals.requests, expected, "{hour} since {since}");
        }
    }
    world.assert_consistent();
    assert!(world.total().requests < 4 * 365 * 3, "the oldest months are gone");
}

#[test]
fn series_without_room_are_counted_by_tenant_and_month() {
    let mut world = World::bounded(16);
    for sequence in 1..=3 {
        let lines = (0..40).map(|key| line(NOW, key % 20, key, 1)).collect();
        assert_eq!(
            world.roll_up(NOW, roll_up(1, sequence, sequence, lines)),
            RolledUp::Applied { last: sequence }
        );
    }
    let tenants = world.usage(month(NOW, 0)..u32::MAX, &[Dimension::Tenant]).groups;
    assert_eq!(tenants.iter().map(|(_, sums)| sums.requests).collect::<Vec<_>>(), [6; 20]);
    assert!(world.ledger.rows() <= 16 + 20);
    world.assert_consistent();
}

#[test]
fn many_rows_are_folded_over_several_commands() {
    let mut world = World::default();
    let key = |key: u16| KeyId::from_random([key.to_be_bytes(); 5].concat().try_into().unwrap());
    let mut sequence = 0;
    let mut next = |world: &mut World, hour, lines| {
        sequence += 1;
        let applied = RolledUp::Applied { last: sequence };
        assert_eq!(world.roll_up(hour, roll_up(1, sequence, sequence, lines)), applied);
        world.ledger.head().folding.is_some()
    };
    for first in (0..5_000).step_by(LINES_MAX) {
        let lines = (first..first + 1_000).map(|number| UsageLine { key: key(number), ..line(NOW, 1, 1, 1) });
        assert!(!next(&mut world, NOW, lines.collect()));
    }
    let mut later = NOW;
    while !next(&mut world, later, vec![line(later, 2, 1, 1)]) {
        later += DAY;
    }
    world.assert_consistent();
    assert!(next(&mut world, later, vec![line(NOW, 1, 1, 1)]));
    assert!(!next(&mut world, later, vec![line(NOW, 1, 1, 1)]));
    let hours = world.usage(NOW..NOW + 1, &[Dimension::Hour]);
    assert!(hours.groups.is_empty(), "all rows are kept by day");
    world.assert_consistent();
}

#[test]
fn usage_is_grouped_by_the_requested_fields() {
    let mut world = World::default();
    let day = NOW / DAY * DAY;
    let lines = vec![
        line(day, 1, 1, 1),
        line(day + 1, 1, 2, 10),
        line(day + DAY, 2, 1, 100),
        line(day + DAY, 1, 1, 1_000),
    ];
    world.roll_up(day + DAY, roll_up(1, 1, 4, lines));
    let tokens = |hours: std::ops::Range<u32>, by: &[Dimension]| -> Vec<u64> {
        let usage = world.usage(hours, by);
        let sum = usage.groups.iter().map(|(_, sums)| sums.tokens()).sum::<u64>();
        assert_eq!(sum, usage.totals.tokens());
        usage.groups.iter().map(|(_, sums)| sums.tokens()).collect()
    };
    assert_eq!(tokens(0..u32::MAX, &[]), [1_111]);
    assert_eq!(tokens(0..u32::MAX, &[Dimension::Tenant]), [1_011, 100]);
    assert_eq!(tokens(0..u32::MAX, &[Dimension::Model]), [10, 1_101]);
    assert_eq!(tokens(0..u32::MAX, &[Dimension::Day]), [11, 1_100]);
    assert_eq!(tokens(day + 1..u32::MAX, &[Dimension::Hour, Dimension::Tenant]), [10, 1_000, 100]);
    assert_eq!(tokens(0..day, &[Dimension::Key]), [0; 0], "no groups, and totals of zero");
    let (tenant, by) = (Some("t1".parse().unwrap()), BTreeSet::from([Dimension::Version]));
    let question = Question { tenant, key: None, hours: 0..u32::MAX, by };
    let for_one_tenant = world.ledger.snapshot(None).usage(&question).unwrap();
    assert_eq!(world.ledger.snapshot(question.tenant.as_ref()).usage(&question).unwrap(), for_one_tenant);
    assert_eq!((for_one_tenant.groups.len(), for_one_tenant.totals.tokens()), (2, 1_011));
}

#[test]
fn size_of_a_result_is_bounded() {
    let mut world = World::default();
    let key = |number: u32| {
        let mut bytes = [0; 10];
        bytes[..4].copy_from_slice(&number.to_be_bytes());
        KeyId::from_random(bytes)
    };
    let mut sequence = 0;
    let mut add = |world: &mut World, keys: std::ops::Range<u32>| {
        sequence += 1;
        let lines = keys.map(|number| UsageLine { key: key(number), ..line(NOW, 1, 1, 1) }).collect();
        assert_eq!(
            world.roll_up(NOW, roll_up(1, sequence, sequence, lines)),
            RolledUp::Applied { last: sequence }
        );
    };
    let most = GROUPS_MAX as u32;
    (0..most).step_by(LINES_MAX).for_each(|first| add(&mut world, first..first + LINES_MAX as u32));
    let by = BTreeSet::from([Dimension::Key]);
    let question = Question { hours: 0..u32::MAX, by, ..Question::default() };
    assert_eq!(world.ledger.snapshot(None).usage(&question).unwrap().groups.len(), GROUPS_MAX);
    add(&mut world, most..most + 1);
    assert_eq!(world.ledger.snapshot(None).usage(&question), Err(TooManyGroups));
    let for_one_key = Question { key: Some(key(7)), ..question };
    assert_eq!(
        world.ledger.snapshot(None).usage(&for_one_key).unwrap().groups.len(),
        1,
        "only this key counts"
    );
}

#[test]
fn erased_tenant_can_be_counted_again() {
    let mut world = World::default();
    world.roll_up(NOW, roll_up(1, 1, 3, vec![line(NOW, 1, 1, 1), line(NOW, 1, 2, 1), line(NOW, 2, 1, 1)]));
    // A snapshot still shows what was deleted later.
    let snapshot = world.ledger.snapshot(None);
    let tenant: types::TenantName = "t1".parse().unwrap();
    assert_eq!(world.apply(NOW, Command::Erase { tenant: tenant.clone() }), Reply::Erased { rows: 2 });
    assert_eq!(world.apply(NOW, Command::Erase { tenant: tenant.clone() }), Reply::Erased { rows: 0 });
    let question = Question { hours: 0..u32::MAX, ..Question::default() };
    assert_eq!(snapshot.usage(&question).unwrap().totals.requests, 3);
    assert_eq!(world.total().requests, 1);
    world.assert_consistent();
    assert_eq!(world.roll_up(NOW, one(1, 4, line(NOW, 1, 1, 1))), RolledUp::Applied { last: 4 });
    assert_eq!(world.ledger.snapshot(Some(&tenant)).usage(&question).unwrap().totals.requests, 1);
    world.assert_consistent();
}

#[test]
fn large_tenant_is_erased_in_parts() {
    let mut world = World::default();
    for hour in 0..44 {
        let lines = (0..250).map(|key| line(NOW - hour, 1, key, 1)).collect();
        let first = u64::from(hour) * 250 + 1;
        world.roll_up(NOW, roll_up(1, first, first + 249, lines));
    }
    let erase = || Command::Erase { tenant: "t1".parse().unwrap() };
    for rows in [10_000, 1_000, 0] {
        assert_eq!(world.apply(NOW, erase()), Reply::Erased { rows });
        world.assert_consistent();
    }
}

/// A budget that is set in the middle of a month applies to the whole month.
#[test]
fn earlier_usage_counts_towards_a_new_limit() {
    let mut world = World::default();
    let today = NOW / DAY * DAY;
    let lines = vec![line(today - 1, 1, 1, 1), line(today, 1, 1, 10), line(today + 1, 1, 2, 100)];
    world.roll_up(NOW, roll_up(1, 1, 3, lines));
    let most = 1_000 * CREDIT_PER_TOKEN;
    for (subject, limit, used) in [
        (Subject::Tenant, Limit::TokensPerDay, 110 * CREDIT_PER_TOKEN),
        (Subject::Key(KeyId::from_random([1; 10])), Limit::TokensPerDay, 10 * CREDIT_PER_TOKEN),
        (Subject::Model("even".parse().unwrap()), Limit::BudgetPerMonth, 200),
        (Subject::Model("another".parse().unwrap()), Limit::BudgetPerMonth, 0),
    ] {
        let limit = LimitId { tenant: "t1".parse().unwrap(), subject, limit };
        let draw = |amount| Draw { limit: limit.clone(), window: 1, since_hour: today, amount, most };
        let drawn = world.apply(NOW, Command::Draw(vec![draw(1), draw(u64::MAX)]));
        assert_eq!(drawn, Reply::Drawn { amounts: vec![1, most - used - 1] }, "{limit:?}");
        // More was used than the limit now allows. All voters must remember that.
        let late = Draw { window: 2, most: used / 2, ..draw(1) };
        assert_eq!(world.apply(NOW, Command::Draw(vec![late])), Reply::Drawn { amounts: vec![0] });
    }
    world.assert_consistent();
}

#[test]
fn stock_is_deleted_only_after_its_day() {
    let mut world = World::default();
    let draw = |tenant: &str, window: u32, amount: u64| {
        let limit =
            LimitId { tenant: tenant.parse().unwrap(), subject: Subject::Tenant, limit: Limit::TokensPerDay };
        Draw { limit, window, since_hour: window * 24, amount, most: 100 }
    };
    let day = NOW / 24;
    let draws = vec![draw("acme", day, 70), draw("acme", day, 70), draw("umbrella", day, 1)];
    let drawn = world.apply(NOW, Command::Draw(draws));
    assert_eq!(drawn, Reply::Drawn { amounts: vec![70, 30, 1] });
    world.assert_consistent();
    let _ = world.apply(NOW, Command::Erase { tenant: "acme".parse().unwrap() });
    let again = world.apply(NOW, Command::Draw(vec![draw("acme", day, 1)]));
    assert_eq!(again, Reply::Drawn { amounts: vec![0] }, "erasing gives no credit back");
    world.assert_consistent();
    // The ledger's clock follows the usage.
    let later = NOW + 24 * 4;
    let log = LogId([3; 16]);
    let edge = "us-east/e1".parse().unwrap();
    let line = UsageLine {
        mode: Mode::Online,
        user: None,
        tenant: "acme".parse().unwrap(),
        key: KeyId::from_random([1; 10]),
        model: "m".parse().unwrap(),
        version: ModelVersion::from_digest([1; 32]),
        region: "us-east".parse().unwrap(),
        hour: later,
        sums: Sums { requests: 1, ..Sums::default() },
    };
    let _ = world.roll_up(later, RollUp { log, edge, first: 1, last: 1, lines: vec![line] });
    assert_eq!(world.stocks.len(), 0, "the stock of a past day is deleted");
    world.assert_consistent();
}

#[test]
fn modes_are_counted_only_once_all_voters_know_them() {
    let mut world = World::default();
    let hit = UsageLine {
        mode: Mode::Cached,
        sums: Sums { requests: 1, saved_tokens: 7, ..Sums::default() },
        ..line(NOW, 1, 1, 0)
    };
    let _ = world.roll_up(NOW, one(1, 1, hit.clone()));
    let _ = world.apply(NOW, Command::RaiseVersion(types::ClusterVersion::COUNTS_MODES));
    let _ = world.roll_up(NOW, one(1, 2, hit));
    let groups = world.usage(0..u32::MAX, &[Dimension::Mode]).groups;
    let counted = Vec::from_iter(
        groups.iter().map(|(group, sums)| (group.mode.unwrap(), sums.requests, sums.saved_tokens)),
    );
    assert_eq!(counted, [(Mode::Online, 1, 0), (Mode::Cached, 1, 7)]);
    world.assert_consistent();
}

fn of_user(hour: u32, tenant: u8, user: u64) -> UsageLine {
    UsageLine { user: Some(UserId(user.to_be_bytes())), ..line(hour, tenant, 1, 1) }
}

/// The requests of each user, with `None` for those without one.
fn requests_by_user(world: &World) -> BTreeMap<Option<u64>, u64> {
    let groups = world.usage(0..u32::MAX, &[Dimension::User]).groups;
    groups
        .iter()
        .map(|(group, sums)| (group.user.map(|it| u64::from_be_bytes(it.0)), sums.requests))
        .collect()
}

fn counting_users() -> World {
    let mut world = World::default();
    let _ = world.apply(NOW, Command::RaiseVersion(types::ClusterVersion::COUNTS_USERS));
    world
}

#[test]
fn users_are_counted_only_once_all_voters_know_them() {
    let mut world = World::default();
    let _ = world.roll_up(NOW, one(1, 1, of_user(NOW, 1, 7)));
    assert_eq!(world.ledger.rows(), 1);
    let _ = world.apply(NOW, Command::RaiseVersion(types::ClusterVersion::COUNTS_USERS));
    let _ = world.roll_up(NOW, roll_up(1, 2, 3, vec![of_user(NOW, 1, 7), of_user(NOW - 1, 1, 7)]));
    assert_eq!(requests_by_user(&world), [(None, 1), (Some(7), 2)].into());
    world.assert_consistent();
}

#[test]
fn a_million_users_are_billed_and_take_no_room_from_other_tenants() {
    let mut world = counting_users();
    for first in (0..1_000_000).step_by(LINES_MAX) {
        let last = first + LINES_MAX as u64;
        let lines = (first..last).map(|user| of_user(NOW, 1, user)).collect();
        assert_eq!(world.roll_up(NOW, roll_up(1, first + 1, last, lines)), RolledUp::Applied { last });
        world.commands.clear();
    }
    let _ = world.roll_up(NOW, roll_up(2, 1, 2, vec![of_user(NOW, 1, 0), of_user(NOW, 2, u64::MAX)]));
    let requests = requests_by_user(&world);
    assert_eq!(requests.values().sum::<u64>(), 1_000_002);
    assert_eq!(requests[&None], 1_000_000 - ROWS_OF_TENANT_MAX as u64);
    assert_eq!([requests[&Some(0)], requests[&Some(u64::MAX)]], [2, 1]);
    assert_eq!(world.ledger.rows(), ROWS_OF_TENANT_MAX + 3);
}

#[test]
fn users_end_with_their_tenant_and_after_three_months() {
    let mut world = counting_users();
    let _ = world.roll_up(NOW, roll_up(1, 1, 2, vec![of_user(NOW, 1, 1), of_user(NOW, 2, 2)]));
    let erase = || Command::Erase { tenant: "t1".parse().unwrap() };
    while world.apply(NOW, erase()) != (Reply::Erased { rows: 0 }) {}
    assert_eq!(world.ledger.rows(), 2);
    for day in 1..=93 {
        let hour = NOW + day * DAY;
        let _ = world.roll_up(hour, one(1, u64::from(day) + 2, line(hour, 3, 1, 1)));
        let is_kept = month(hour, 2) <= month(NOW, 0);
        assert_eq!(requests_by_user(&world).contains_key(&Some(2)), is_kept, "day {day}");
    }
    assert_eq!(world.total().requests, 94);
    world.assert_consistent();
}
