//! Reads the requests of one model from the records that edges export, and finds what those lack.

#![cfg_attr(not(feature = "export"), allow(dead_code, unused_imports))]

use crate::commands::usage::During;
use anyhow::{Context, ensure};
use operator::Cluster;
use operator::moment::{self, Hour};
use operator::resources::all;
use outbound::Destination;
use simulator::replay::Recorded;
use std::collections::{BTreeMap, BTreeSet};
use types::ModelName;
use types::intent::{Kind, Version};
use types::roll_up::{Dimension, LogId};
use types::usage::Question;
use usage::Item;

pub(super) struct Recording {
    /// In the order of their start.
    pub(super) requests: Vec<Recorded>,
    pub(super) gaps: Vec<String>,
}

/// What has been read so far.
#[derive(Default)]
struct Reader {
    /// The model and its adapters.
    names: BTreeSet<ModelName>,
    requests: Vec<Recorded>,
    /// The first and the last number in each edge's log, and how many there are.
    logs: BTreeMap<LogId, [u64; 3]>,
    /// Requests of which edges have kept only sums.
    summed: u64,
    /// All of its requests that are in records or sums, and those in the ledger.
    found: u64,
    billed: u64,
    /// The hours that have records of any model.
    hours: BTreeSet<u32>,
}

impl Recording {
    #[cfg(not(feature = "export"))]
    pub(super) async fn read(_: &Destination, _: During, _: &ModelName, _: &Cluster) -> anyhow::Result<Self> {
        anyhow::bail!("this build cannot read raw records; build rhumb with `--features export`")
    }

    #[cfg(feature = "export")]
    pub(super) async fn read(
        from: &Destination,
        during: During,
        model: &ModelName,
        cluster: &Cluster,
    ) -> anyhow::Result<Self> {
        use usage::export::{RawRecords, Store};

        let hours = operator::usage::period(during.from, during.to, Hour::now())?;
        let hours = hours.start..hours.end.min(Hour::now().0 + 1);
        ensure!(
            hours.len() <= HOURS_MAX,
            "a replay covers at most 31 days; choose them with --since and --until"
        );
        let raw = RawRecords::new(Store::open(from).context("cannot open the raw records")?);
        let versions = cluster.read(&[Kind::Version]).await?;
        let adapters = all::<Version>(&versions)
            .filter(|(it, _)| it.adapter.as_ref().is_some_and(|it| it.base == *model));
        let mut reader = Reader {
            names: adapters.map(|(it, _)| it.model.clone()).chain([model.clone()]).collect(),
            ..Reader::default()
        };
        for hour in hours.clone() {
            let rows = raw.hour(hour).await.with_context(|| {
                format!("cannot read the raw records of {} in {from}", moment::hour(hour))
            })?;
            for row in rows {
                reader.add(hour, row.log, row.sequence, &row.item);
            }
            ensure!(
                reader.requests.len() <= REQUESTS_MAX,
                "there are more than {REQUESTS_MAX} requests; choose a shorter period"
            );
        }
        let [first, end] = [hours.start, hours.end].map(moment::hour);
        ensure!(
            !reader.requests.is_empty(),
            "{from} has no requests for {model} from {first} to {end}; edges export an hour when it is over"
        );
        let usage = cluster
            .operator()
            .usage(&Question { hours, by: [Dimension::Model].into(), ..Question::default() })
            .await
            .map_err(operator::Error::from)?;
        let own = usage
            .groups
            .iter()
            .filter(|(group, _)| group.model.as_ref().is_some_and(|it| reader.names.contains(it)));
        reader.billed = own.map(|(_, sums)| sums.requests).sum();
        Ok(reader.finish())
    }
}

impl Reader {
    fn add(&mut self, hour: u32, log: LogId, sequence: u64, item: &Item) {
        self.hours.insert(hour);
        let [first, last, count] = self.logs.entry(log).or_insert([sequence, sequence, 0]);
        *first = sequence.min(*first);
        *last = sequence.max(*last);
        *count += 1;
        self.found += match item {
            Item::Record(it) => self.names.contains(&it.model).into(),
            Item::Tally(it) => it.sums.requests,
        };
        let tokens = |count: u64| count.min(TOKENS_MAX) as u32;
        match item {
            // The lines of batches only fill idle slots, and the cache needs none.
            Item::Record(it)
                if self.names.contains(&it.model)
                    && it.batch.is_none()
                    && it.prompt_tokens > 0
                    && it.ended_ms < LASTS_MS_MAX =>
            {
                self.requests.push(Recorded {
                    started: it.started_unix_ms,
                    region: it.edge.region.clone(),
                    prompt_tokens: tokens(it.prompt_tokens.saturating_sub(it.cached_tokens)),
                    output_tokens: tokens(it.completion_tokens),
                    first_token_ms: it.first_token_ms,
                    ended_ms: it.ended_ms,
                });
            }
            Item::Tally(it) if it.of.as_ref().is_none_or(|of| self.names.contains(&of.model)) => {
                self.summed = self.summed.saturating_add(it.sums.requests);
            }
            Item::Record(_) | Item::Tally(_) => {}
        }
    }

    fn finish(mut self) -> Recording {
        self.requests.sort_by_key(|it| it.started);
        let missing: u64 =
            self.logs.values().map(|[first, last, count]| (last - first).saturating_sub(count - 1)).sum();
        let spanned = self.hours.last().zip(self.hours.first()).map_or(0, |(last, first)| last - first + 1);
        let empty = u64::from(spanned) - self.hours.len() as u64;
        let gaps = [
            (missing, "records of any model are missing between others, so the demand may have been higher"),
            (
                self.billed.saturating_sub(self.found),
                "requests of the ledger have no record: files are missing, or not exported yet",
            ),
            (self.summed, "requests are only in sums, because an edge had no room for their records"),
            (empty, "hours have no records, and are replayed as idle"),
        ];
        let gaps =
            gaps.into_iter().filter(|(count, _)| *count > 0).map(|(count, what)| format!("{count} {what}"));
        Recording { gaps: gaps.collect(), requests: self.requests }
    }
}

const HOURS_MAX: usize = 31 * 24;
/// They take about two gigabytes.
const REQUESTS_MAX: usize = 20_000_000;
const TOKENS_MAX: u64 = 10_000_000;
/// A longer one is a background response that has waited for its turn.
const LASTS_MS_MAX: u64 = 6 * 3_600_000;

#[cfg(test)]
mod tests {
    use super::*;
    use types::roll_up::Sums;

    #[test]
    fn missing_records_sums_and_empty_hours_are_reported() {
        let mut reader = Reader::default();
        let summed =
            Item::Tally(usage::Tally { of: None, hour: 0, sums: Sums { requests: 5, ..Sums::default() } });
        for (hour, log, sequence) in [(10, 1, 7), (10, 2, 1), (10, 1, 8), (13, 1, 12)] {
            reader.add(hour, LogId([log; 16]), sequence, &summed);
        }
        let counts =
            reader.finish().gaps.into_iter().map(|gap| Vec::from_iter(gap.split(' ').take(2)).join(" "));
        assert_eq!(Vec::from_iter(counts), ["3 records", "20 requests", "2 hours"]);
    }
}
