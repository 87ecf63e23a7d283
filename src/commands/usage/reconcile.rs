//! `rhumb usage reconcile`: checks the ledger against the raw records, and these against the region agents.
//!
//! Ledger and records are independent: edges send sums to one and files to the other. Engines count tokens too, but
//! only in total since their start. So each record carries the tokens that the region agent counted for that response,
//! and these are compared.

use super::{Reconcile, cells};
use anyhow::Context;
use client::operator::metering::{self, Group, Question};
use operator::moment::{self, Hour};
use operator::usage::{Amounts, period};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;
use terminal::failure::{Problems, WrongUsage};
use terminal::say;
use terminal::table::aligned;
use types::roll_up::{Dimension, Sums, UNKNOWN};
use types::{ModelName, ModelVersion, RequestId, TenantName};
use usage::export::{RawRecords, Row, Store};
use usage::{Item, Outcome, Tally};

/// What `--json` prints.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
struct Report {
    matches: bool,
    from: String,
    /// Not included. Hours that are not over are left out.
    to: String,
    /// Revision of the ledger.
    revision: u64,
    ledger: Amounts,
    raw: Amounts,
    differences: Vec<Difference>,
    witness: Witness,
}

/// An hour in which ledger and raw records differ.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
struct Difference {
    hour: String,
    /// `unknown`, like the model, if the ledger had no room for more rows.
    tenant: TenantName,
    model: String,
    version: ModelVersion,
    ledger: Amounts,
    raw: Amounts,
}

/// Tokens counted by region agents, for the responses that have such a count.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
struct Witness {
    records: u64,
    delivered_tokens: u64,
    counted_tokens: u64,
    /// Complete responses of a single replica whose counts differ. Others may differ: the last agent of a resumed
    /// response only saw its end.
    contradictions: u64,
    /// The first of them.
    examples: Vec<Contradiction>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
struct Contradiction {
    request: RequestId,
    tenant: TenantName,
    hour: String,
    delivered_tokens: u64,
    counted_tokens: u64,
}

/// By version too, because sums for requests without records know only the version.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    hour: u32,
    tenant: TenantName,
    version: ModelVersion,
}

#[derive(Debug, Default)]
struct Counted {
    sums: BTreeMap<Key, Sums>,
    models: BTreeMap<ModelVersion, BTreeSet<String>>,
}

impl Reconcile {
    pub(super) async fn run(self) -> anyhow::Result<ExitCode> {
        let wanted = period(self.during.from, self.during.to, Hour::now())?;
        let store = Store::open(&self.raw).context("cannot open the raw records")?;
        let cluster = self.at.connect().await?;
        let ask = async |hours, by: &[Dimension]| {
            let by = by.iter().copied().collect();
            cluster
                .operator()
                .usage(&Question { tenant: None, key: None, hours, by })
                .await
                .map_err(operator::Error::from)
        };
        // A month has hundreds of hours, and many are empty.
        let overview = ask(wanted.clone(), &[Dimension::Hour]).await?;
        let in_use: BTreeSet<u32> = overview.groups.into_iter().filter_map(|(group, _)| group.hour).collect();
        let (end, which) = if self.open_hours {
            (Hour::now().0 + 1, "have started")
        } else {
            (over_before(moment::now().0), "are over")
        };
        // Older usage is kept by day and cannot be compared by hour.
        let hours = wanted.start.max(overview.hourly_from)..wanted.end.min(end);
        if hours != wanted {
            let [from, to] = [hours.start, hours.end].map(moment::hour);
            say!(
                "note: comparing only {from} to {to}: hours that {which} and that the ledger still has by hour"
            );
        }
        if hours.is_empty() {
            return Err(WrongUsage("none of these hours can be compared".to_owned()).into());
        }
        let raw = RawRecords::new(store);
        let (mut in_ledger, mut in_raw, mut revision) = (Sums::default(), Sums::default(), overview.revision);
        let (mut found, mut witness) = (Vec::new(), Witness::default());
        // One hour at a time, to bound the memory.
        for hour in hours.clone() {
            // Raw records first: usage that arrives meanwhile belongs to later hours.
            let rows = raw.hour(hour).await.with_context(|| {
                format!("cannot read the raw records of {} in {}", moment::hour(hour), self.raw)
            })?;
            if rows.is_empty() && !in_use.contains(&hour) {
                continue;
            }
            let mut counted = Counted::default();
            for row in &rows {
                counted.add(row);
                witness.add(row);
            }
            let by = [Dimension::Tenant, Dimension::Model, Dimension::Version, Dimension::Hour];
            let usage = ask(hour..hour + 1, &by).await?;
            if usage.hourly_from > hour {
                say!("note: {} is skipped: the ledger has just merged its day", moment::hour(hour));
                continue;
            }
            revision = usage.revision;
            let ledger = Counted::from_ledger(usage);
            found.extend(differences(&ledger, &counted));
            in_ledger.add(&ledger.total());
            in_raw.add(&counted.total());
        }
        let report = Report {
            matches: found.is_empty() && witness.contradictions == 0,
            from: moment::hour(hours.start),
            to: moment::hour(hours.end),
            revision,
            ledger: in_ledger.into(),
            raw: in_raw.into(),
            differences: found,
            witness,
        };
        self.at.output.print(&report, || report.shown())?;
        match report.problems() {
            None => Ok(ExitCode::SUCCESS),
            Some(problems) => Err(problems.into()),
        }
    }
}

impl Counted {
    fn from_ledger(usage: metering::Usage) -> Self {
        let mut counted = Self::default();
        for (group, sums) in usage.groups {
            let Group { hour: Some(hour), tenant: Some(tenant), version: Some(version), model, .. } = group
            else {
                continue;
            };
            counted.models.entry(version).or_default().extend(model.map(String::from));
            counted.sums.entry(Key { hour, tenant, version }).or_default().add(&billed(sums));
        }
        counted
    }

    fn add(&mut self, row: &Row) {
        let (tenant, version) = match &row.item {
            Item::Record(record) => {
                self.models.entry(record.version).or_default().insert(record.model.to_string());
                (record.tenant.clone(), record.version)
            }
            Item::Tally(Tally { of: Some(of), .. }) => (of.tenant.clone(), of.version),
            // As edges send it to the ledger.
            Item::Tally(Tally { of: None, .. }) => {
                let model: ModelName = UNKNOWN.parse().expect("a fixed name");
                let version = ModelVersion::for_servers(&model);
                self.models.entry(version).or_default().insert(model.into());
                (UNKNOWN.parse().expect("a fixed name"), version)
            }
        };
        self.sums.entry(Key { hour: row.hour(), tenant, version }).or_default().add(&billed(row.item.sums()));
    }

    fn total(&self) -> Sums {
        let mut total = Sums::default();
        self.sums.values().for_each(|sums| total.add(sums));
        total
    }
}

impl Witness {
    fn add(&mut self, row: &Row) {
        let Item::Record(record) = &row.item else { return };
        let Some(counted) = record.witness else { return };
        self.records += 1;
        self.delivered_tokens = self.delivered_tokens.saturating_add(record.completion_tokens);
        self.counted_tokens = self.counted_tokens.saturating_add(counted);
        let is_whole = record.outcome == Outcome::Complete && record.resumed == 0;
        if is_whole && counted != record.completion_tokens {
            self.contradictions += 1;
            if self.examples.len() < EXAMPLES_MAX {
                self.examples.push(Contradiction {
                    request: record.id,
                    tenant: record.tenant.clone(),
                    hour: moment::hour(row.hour()),
                    delivered_tokens: record.completion_tokens,
                    counted_tokens: counted,
                });
            }
        }
    }
}

/// The ledger has saved tokens only from cluster version 20 on.
fn billed(sums: Sums) -> Sums {
    Sums { saved_tokens: 0, ..sums }
}

fn differences(ledger: &Counted, raw: &Counted) -> Vec<Difference> {
    let keys: BTreeSet<&Key> = ledger.sums.keys().chain(raw.sums.keys()).collect();
    let of = |counted: &Counted, key: &Key| counted.sums.get(key).copied().unwrap_or_default();
    let difference = |key: &Key| {
        let (in_ledger, in_raw) = (of(ledger, key), of(raw, key));
        let models: BTreeSet<&str> = [ledger, raw]
            .iter()
            .filter_map(|counted| counted.models.get(&key.version))
            .flatten()
            .map(String::as_str)
            .collect();
        (in_ledger != in_raw).then(|| Difference {
            hour: moment::hour(key.hour),
            tenant: key.tenant.clone(),
            model: models.into_iter().collect::<Vec<_>>().join(","),
            version: key.version,
            ledger: in_ledger.into(),
            raw: in_raw.into(),
        })
    };
    keys.into_iter().filter_map(difference).collect()
}

impl Report {
    fn shown(&self) -> String {
        let mut text = String::new();
        if !self.differences.is_empty() {
            let head = ["HOUR", "TENANT", "MODEL", "", "REQUESTS", "PROMPT", "CACHED", "COMPLETION", "COST"];
            let mut rows = vec![head.map(str::to_owned).to_vec()];
            for difference in &self.differences {
                let tenant = difference.tenant.to_string();
                for (side, amounts) in [("ledger", &difference.ledger), ("raw", &difference.raw)] {
                    let of =
                        [difference.hour.clone(), tenant.clone(), difference.model.clone(), side.to_owned()];
                    rows.push(of.into_iter().chain(cells(amounts)).collect());
                }
            }
            text += &aligned(&rows, 4);
        }
        for example in &self.witness.examples {
            let Contradiction { request, tenant, hour, delivered_tokens, counted_tokens } = example;
            text += &format!(
                "request {request} of {tenant} in {hour}: {delivered_tokens} tokens delivered, {counted_tokens} counted by its region agent\n"
            );
        }
        let [requests, prompt, _, completion, cost] = cells(&self.raw);
        let (from, to) = (&self.from, &self.to);
        text += &format!(
            "raw records from {from} to {to}: {requests} requests, {prompt} prompt and {completion} completion tokens, cost {cost}\n"
        );
        if self.matches {
            text += &format!("the ledger matches, at revision {}\n", self.revision);
        }
        let Witness { records, delivered_tokens, counted_tokens, .. } = &self.witness;
        text += &match records {
            0 => "no record has a region agent's count\n".to_owned(),
            _ => format!(
                "{records} records have a region agent's count: {delivered_tokens} tokens delivered, {counted_tokens} counted\n"
            ),
        };
        text
    }

    fn problems(&self) -> Option<Problems> {
        let (mut problems, mut next) = (Vec::new(), Vec::new());
        if !self.differences.is_empty() {
            problems.push(format!(
                "ledger and raw records differ in {} combinations of tenant, model and hour",
                self.differences.len()
            ));
            next.push(
                "edges export an hour's records after it ends, or when they stop. An edge that could not reach the control plane \
                 or the store catches up; try again then. Usage that was erased from the ledger stays in the raw records"
                    .to_owned(),
            );
        }
        let contradictions = self.witness.contradictions;
        if contradictions > 0 {
            problems.push(format!(
                "{contradictions} complete responses differ from their region agent's token count"
            ));
            next.push(
                "`rhumb request explain ID` shows what happened to a request, if it was recent".to_owned(),
            );
        }
        (!problems.is_empty()).then_some(Problems { problems, next })
    }
}

/// Hours before this one are over, and edges had time to send and export their usage.
fn over_before(unix_ms: u64) -> u32 {
    u32::try_from(unix_ms.saturating_sub(LATE_MS) / HOUR_MS).unwrap_or(u32::MAX)
}

const LATE_MS: u64 = 5 * 60_000;
const EXAMPLES_MAX: usize = 20;
const HOUR_MS: u64 = 3_600_000;

#[cfg(test)]
mod tests {
    use super::*;
    use types::{KeyId, PerMillion, Price, Priority, UnixMs};
    use usage::{LogId, Record, TallyOf};

    const HOUR: u32 = 498_681;

    fn version() -> ModelVersion {
        ModelVersion::from_digest([9; 32])
    }

    fn record(id: u8, completion_tokens: u64, witness: Option<u64>) -> Record {
        Record {
            id: RequestId::from_random([id; 16]),
            tenant: "acme".parse().unwrap(),
            key: KeyId::from_random([1; 10]),
            model: "small".parse().unwrap(),
            version: version(),
            edge: "us-east/e1".parse().unwrap(),
            region: None,
            class: Priority::Standard,
            // It ends in the hour after the one in which it began.
            started_unix_ms: UnixMs(u64::from(HOUR) * HOUR_MS - 10),
            first_token_ms: None,
            ended_ms: 10,
            prompt_tokens: 10,
            cached_tokens: 4,
            completion_tokens,
            outcome: Outcome::Complete,
            resumed: 0,
            price: Some(Price {
                input: PerMillion::from_nanos(3),
                cached_input: PerMillion::from_nanos(1),
                output: PerMillion::from_nanos(2),
            }),
            witness,
            subject: None,
            saved_tokens: None,
            response: None,
            user: None,
            batch: None,
        }
    }

    fn counted(items: Vec<Item>) -> (Counted, Witness) {
        let (mut counted, mut witness) = (Counted::default(), Witness::default());
        for (sequence, item) in (1..).zip(items) {
            let row = Row { log: LogId([1; 16]), sequence, item };
            counted.add(&row);
            witness.add(&row);
        }
        (counted, witness)
    }

    fn ledger(requests: u64, completion_tokens: u64, cost_nanos: u64) -> Counted {
        let group = Group {
            hour: Some(HOUR),
            tenant: Some("acme".parse().unwrap()),
            model: Some("small".parse().unwrap()),
            version: Some(version()),
            ..Group::default()
        };
        let (prompt_tokens, cached_tokens) = (10 * requests, 4 * requests);
        let sums =
            Sums { requests, prompt_tokens, cached_tokens, completion_tokens, cost_nanos, ..Sums::default() };
        ledger_of(group, sums)
    }

    fn ledger_of(group: Group, sums: Sums) -> Counted {
        Counted::from_ledger(metering::Usage { groups: vec![(group, sums)], ..metering::Usage::default() })
    }

    fn tally() -> Item {
        let of = TallyOf {
            tenant: "acme".parse().unwrap(),
            key: KeyId::from_random([2; 10]),
            model: "llama".parse().unwrap(),
            version: version(),
        };
        let sums = Sums {
            requests: 2,
            prompt_tokens: 20,
            cached_tokens: 8,
            completion_tokens: 1,
            cost_nanos: 9,
            ..Sums::default()
        };
        Item::Tally(Tally { of: Some(of), hour: HOUR.into(), sums })
    }

    fn item(record: Record) -> Item {
        Item::Record(record.into())
    }

    #[test]
    fn records_and_sums_add_up_to_the_ledger() {
        let (raw, _) = counted(vec![item(record(1, 5, None)), item(record(2, 6, None)), tally()]);
        // Each record: 6 · 3 + 4 · 1 and its completion at 2.
        assert_eq!(differences(&ledger(4, 12, 32 + 34 + 9), &raw), []);
    }

    #[test]
    fn usage_without_a_tenant_matches_the_ledgers_unknown() {
        let Item::Tally(tally) = tally() else { unreachable!() };
        let (raw, _) = counted(vec![Item::Tally(Tally { of: None, ..tally })]);
        let model: ModelName = "unknown".parse().unwrap();
        let group = Group {
            hour: Some(HOUR),
            tenant: Some("unknown".parse().unwrap()),
            version: Some(ModelVersion::for_servers(&model)),
            model: Some(model),
            ..Group::default()
        };
        assert_eq!(differences(&ledger_of(group, raw.total()), &raw), []);
    }

    #[test]
    fn one_extra_token_is_a_difference() {
        let (raw, _) = counted(vec![item(record(1, 5, None))]);
        let found = differences(&ledger(1, 6, 32), &raw);
        let [difference] = &found[..] else { panic!("{found:?}") };
        assert_eq!((difference.hour.as_str(), difference.model.as_str()), ("2026-11-21T09", "small"));
        assert_eq!((difference.ledger.completion_tokens, difference.raw.completion_tokens), (6, 5));
        let (nothing, _) = counted(Vec::new());
        assert_eq!(differences(&nothing, &raw).len(), 1, "rows on one side only differ");
        assert_eq!(differences(&raw, &nothing).len(), 1);
    }

    #[test]
    fn complete_responses_match_their_agents_count() {
        let gone = Record { outcome: Outcome::ClientGone, ..record(3, 5, Some(9)) };
        let resumed = Record { resumed: 1, ..record(4, 5, Some(2)) };
        let items = vec![item(record(1, 5, Some(5))), item(record(2, 5, None)), item(gone), item(resumed)];
        let (_, witness) = counted(items);
        assert_eq!((witness.records, witness.delivered_tokens, witness.counted_tokens), (3, 15, 16));
        assert_eq!(witness.contradictions, 0);
        let many = (0..30).map(|id| item(record(id, 5, Some(6)))).collect();
        let (_, witness) = counted(many);
        assert_eq!((witness.contradictions, witness.examples.len()), (30, EXAMPLES_MAX));
    }

    #[test]
    fn an_hour_is_compared_after_edges_had_time_to_send_it() {
        let hour = u64::from(HOUR) * HOUR_MS;
        assert_eq!(over_before(hour + LATE_MS - 1), HOUR - 1);
        assert_eq!(over_before(hour + LATE_MS), HOUR);
    }

    #[test]
    fn differences_are_errors_with_next_steps() {
        let (raw, witness) = counted(vec![item(record(1, 5, Some(6)))]);
        let ledger = ledger(1, 7, 32);
        let report = Report {
            matches: false,
            from: moment::hour(HOUR),
            to: moment::hour(HOUR + 1),
            revision: 1,
            ledger: ledger.total().into(),
            raw: raw.total().into(),
            differences: differences(&ledger, &raw),
            witness,
        };
        let shown = report.shown();
        assert!(
            shown.contains("2026-11-21T09  acme    small  ledger         1      10       4           7"),
            "{shown}"
        );
        assert!(shown.contains("5 tokens delivered, 6 counted by its region agent"), "{shown}");
        let problems = report.problems().unwrap();
        assert_eq!((problems.problems.len(), problems.next.len()), (2, 2));
    }
}
