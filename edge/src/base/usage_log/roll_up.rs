//! Sums closed usage records into roll-ups for the ledger: one line per tenant, key, model, version, region, hour, mode
//! and user.

use std::collections::BTreeMap;
use types::roll_up::{Mode, RollUp, Sums, UNKNOWN, UsageLine};
use types::{KeyId, ModelName, ModelVersion, RegionName, TenantName, UserId};
use usage::{Batch, EdgeId, Item, Record, Tally};

/// How a batch is to be summed.
pub(crate) struct SumOptions<'a> {
    pub(crate) edge: &'a EdgeId,
    /// The record of the log that the ledger expects next. Records between it and the batch's first are lost to damage,
    /// or were counted before the ledger forgot them: they add nothing.
    pub(crate) first: u64,
    pub(crate) lines_max: usize,
    /// Earlier hours are left out.
    pub(crate) oldest_hour: u32,
    /// Later hours count as this one.
    pub(crate) newest_hour: u32,
}

/// A roll-up and what the metrics need of it.
#[derive(Debug)]
pub(crate) struct Summed {
    pub(crate) roll_up: RollUp,
    /// Requests that are too old to count.
    pub(crate) too_old: u64,
    /// When the first of the requests ended, in milliseconds since 1970.
    pub(crate) oldest_ms: Option<u64>,
}

type LineKey = (TenantName, KeyId, ModelName, ModelVersion, RegionName, u32, Mode, Option<UserId>);

/// Sums as much of the batch as fits into one roll-up, at least its first entry.
pub(crate) fn sum(batch: &Batch, options: &SumOptions<'_>) -> Summed {
    let mut lines: BTreeMap<LineKey, Sums> = BTreeMap::new();
    let (mut too_old, mut oldest_ms) = (0, None::<u64>);
    let mut last = options.first.saturating_sub(1);
    let mut is_whole = true;
    for entry in &batch.entries {
        let of = match &entry.item {
            Item::Record(record) => record_key(record, options),
            Item::Tally(tally) => tally_key(tally, options),
        };
        let sums = entry.item.sums();
        if of.5 < options.oldest_hour {
            too_old += sums.requests;
            last = entry.sequence;
            continue;
        }
        let before = lines.get(&of);
        let mut after = before.copied().unwrap_or_default();
        after.add(&sums);
        let fits = (before.is_some() || lines.len() < options.lines_max.max(1)) && after.largest() <= SUM_MAX;
        if !fits && last >= options.first && !lines.is_empty() {
            is_whole = false;
            break;
        }
        lines.insert(of, after.at_most(SUM_MAX));
        last = entry.sequence;
        if let Item::Record(record) = &entry.item {
            let ended = record.started_unix_ms.0.saturating_add(record.ended_ms);
            oldest_ms = Some(oldest_ms.map_or(ended, |oldest| oldest.min(ended)));
        }
    }
    if is_whole {
        last = last.max(batch.last);
    }
    let line = |((tenant, key, model, version, region, hour, mode, user), sums)| UsageLine {
        mode,
        user,
        tenant,
        key,
        model,
        version,
        region,
        hour,
        sums,
    };
    let roll_up = RollUp {
        log: batch.log,
        edge: options.edge.clone(),
        first: options.first,
        last,
        lines: lines.into_iter().map(line).collect(),
    };
    Summed { roll_up, too_old, oldest_ms }
}

fn record_key(record: &Record, options: &SumOptions<'_>) -> LineKey {
    // The hour in which it ended, as in the exported files.
    let hour = record.ended_hour().min(options.newest_hour);
    // A request that no region served counts for the edge's own.
    let region = record.region.clone().unwrap_or_else(|| options.edge.region.clone());
    (
        record.tenant.clone(),
        record.key,
        record.model.clone(),
        record.version,
        region,
        hour,
        record.mode(),
        record.user,
    )
}

fn tally_key(tally: &Tally, options: &SumOptions<'_>) -> LineKey {
    let hour = u32::try_from(tally.hour).unwrap_or(u32::MAX).min(options.newest_hour);
    let region = options.edge.region.clone();
    match &tally.of {
        Some(of) => {
            (of.tenant.clone(), of.key, of.model.clone(), of.version, region, hour, Mode::default(), None)
        }
        None => {
            let model: ModelName = UNKNOWN.parse().expect("a fixed name");
            let tenant = UNKNOWN.parse().expect("a fixed name");
            let version = ModelVersion::for_servers(&model);
            (tenant, KeyId::from_random([0; 10]), model, version, region, hour, Mode::default(), None)
        }
    }
}

pub(crate) const HOUR_MS: u64 = 3_600_000;
/// The ledger accepts no larger sum. Only a server that reports false figures exceeds it in one request.
const SUM_MAX: u64 = 1 << 53;

#[cfg(test)]
mod tests {
    use super::*;
    use types::{PerMillion, Price, Priority, RequestId, UnixMs};
    use usage::{Entry, Outcome};

    fn record(sequence: u64, key: u8, tokens: u64) -> Entry {
        let item = Item::Record(std::sync::Arc::new(Record {
            subject: None,
            saved_tokens: None,
            user: None,
            response: None,
            batch: None,
            id: RequestId::from_random([1; 16]),
            tenant: "acme".parse().unwrap(),
            key: KeyId::from_random([key; 10]),
            model: "m".parse().unwrap(),
            version: ModelVersion::from_digest([1; 32]),
            edge: "us-east/e1".parse().unwrap(),
            region: None,
            class: Priority::Standard,
            started_unix_ms: UnixMs(500 * HOUR_MS + sequence),
            first_token_ms: None,
            ended_ms: 10,
            prompt_tokens: 1,
            cached_tokens: 0,
            completion_tokens: tokens,
            outcome: Outcome::Complete,
            resumed: 0,
            price: Some(Price { output: PerMillion::from_nanos(2), ..Price::default() }),
            witness: None,
        }));
        Entry { sequence, item }
    }

    fn summed(entries: Vec<Entry>, last: u64, change: impl FnOnce(&mut SumOptions<'_>)) -> Summed {
        let edge = "us-east/e1".parse().unwrap();
        let batch = Batch { log: usage::LogId([9; 16]), first: 4, last, entries };
        let mut options =
            SumOptions { edge: &edge, first: 2, lines_max: 10, oldest_hour: 0, newest_hour: u32::MAX };
        change(&mut options);
        sum(&batch, &options)
    }

    #[test]
    fn roll_ups_cover_gaps_and_leave_what_does_not_fit_to_the_next() {
        let entries = || vec![record(4, 1, 3), record(7, 1, 4), record(8, 2, 5), record(9, 1, u64::MAX)];
        let whole = summed(entries()[..3].to_vec(), 11, |_| {});
        assert_eq!((whole.roll_up.first, whole.roll_up.last), (2, 11), "the last two are lost to damage");
        let sums: Vec<_> = whole.roll_up.lines.iter().map(|line| line.sums).collect();
        assert_eq!(
            sums.iter().map(|sums| (sums.requests, sums.completion_tokens)).collect::<Vec<_>>(),
            [(2, 7), (1, 5)]
        );
        assert_eq!(sums.iter().map(|sums| sums.cost_nanos).sum::<u64>(), 24);
        assert_eq!(whole.oldest_ms, Some(500 * HOUR_MS + 14));
        let part = summed(entries(), 9, |options| options.lines_max = 1);
        assert_eq!((part.roll_up.last, part.roll_up.lines.len()), (7, 1));
        let huge = summed(entries(), 9, |_| {});
        assert_eq!(huge.roll_up.last, 8, "a sum that the ledger would refuse stands alone");
        let alone = summed(entries()[3..].to_vec(), 9, |_| {});
        assert_eq!((alone.roll_up.last, alone.roll_up.lines[0].sums.completion_tokens), (9, SUM_MAX));
    }

    #[test]
    fn old_hours_are_left_out_and_future_ones_moved() {
        let old = summed(vec![record(4, 1, 3)], 4, |options| options.oldest_hour = 501);
        assert_eq!((old.too_old, old.roll_up.lines.len(), old.roll_up.last), (1, 0, 4));
        let ahead = summed(vec![record(4, 1, 3)], 4, |options| options.newest_hour = 400);
        assert_eq!(ahead.roll_up.lines[0].hour, 400);
    }

    #[test]
    fn tallies_without_a_tenant_are_sent_as_unknown() {
        let sums = Sums { requests: 7, unpriced_requests: 4, ..Sums::default() };
        let tally = Tally { of: None, hour: 500, sums };
        let summed = summed(vec![Entry { sequence: 5, item: Item::Tally(tally) }], 5, |_| {});
        let [line] = &summed.roll_up.lines[..] else { panic!("{summed:?}") };
        assert_eq!(
            (line.tenant.to_string().as_str(), line.sums.requests, line.sums.unpriced_requests),
            (UNKNOWN, 7, 4)
        );
    }
}
