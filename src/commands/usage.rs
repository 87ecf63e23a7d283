//! `rhumb usage`: usage and costs from the control plane's ledger; `reconcile` checks the ledger.

#[cfg(feature = "export")]
mod reconcile;

use crate::commands::cluster::Cluster;
use crate::commands::confirm::confirm;
use crate::commands::{ClusterOptions, key};
use crate::failure::{Problems, WrongUsage};
use crate::say::say;
use crate::table::aligned;
use crate::{moment, stdout};
use clap::{Args, Subcommand, ValueEnum};
use client::operator::metering::{self, Group, Question};
use serde::Serialize;
use std::collections::BTreeMap;
use std::ops::Range;
use std::process::ExitCode;
use types::intent::ResourceId;
use types::roll_up::{Dimension, Sums};
use types::{KeyId, ModelName, Money, RegionName, TenantName};
use usage::Destination;

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Usage {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    show: Show,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Check the ledger against the raw records; exits with 1 if they differ
    ///
    /// Compares all hours that are over, by tenant and model, and each answer with its region agent's token count.
    Reconcile(Reconcile),
    /// Remove a tenant's usage from the ledger for good
    ///
    /// Usage that edges have not sent yet is counted afterwards. Raw records in an object store are not changed. What
    /// the tenant used of its daily and monthly limits stays used.
    Erase {
        #[arg(long, value_name = "NAME")]
        tenant: TenantName,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        at: ClusterOptions,
    },
}

#[derive(Debug, Args)]
struct Show {
    /// Only this tenant, which may be removed already
    #[arg(long, value_name = "NAME")]
    tenant: Option<TenantName>,
    /// Only this key, given by the 16 characters after `rk_`
    #[arg(long, value_name = "ID", value_parser = key::parse_id)]
    key: Option<KeyId>,
    /// Only this model
    #[arg(long, value_name = "NAME")]
    model: Option<ModelName>,
    /// Only this region
    #[arg(long, value_name = "NAME")]
    region: Option<RegionName>,
    #[command(flatten)]
    during: During,
    /// Group by these, separated by commas
    #[arg(long, value_name = "WHAT", value_delimiter = ',', default_value = "model")]
    by: Vec<By>,
    #[command(flatten)]
    at: ClusterOptions,
}

#[derive(Debug, Args)]
struct Reconcile {
    /// Where edges export raw records: file:///FOLDER, or s3://BUCKET/PREFIX with AWS_… in the environment
    #[arg(long, value_name = "URL")]
    raw: Destination,
    #[command(flatten)]
    during: During,
    /// Also compare hours that are not over. Stop all edges first, since running edges have not exported these hours
    /// yet
    #[arg(long)]
    open_hours: bool,
    #[command(flatten)]
    at: ClusterOptions,
}

/// A range of hours in UTC; the current month by default.
#[derive(Debug, Clone, Default, Args)]
struct During {
    /// First day or hour (UTC), such as 2026-11-20 or 2026-11-20T15 [default: start of the month]
    #[arg(long, value_name = "DAY|HOUR", value_parser = moment::parse_hour)]
    from: Option<u32>,
    /// End (UTC); this day or hour is not included [default: end of the month]
    #[arg(long, value_name = "DAY|HOUR", value_parser = moment::parse_hour)]
    to: Option<u32>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum By {
    Tenant,
    Key,
    Model,
    Version,
    Region,
    Day,
    Hour,
}

/// What `--json` prints. Scripts depend on these names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
struct Report {
    #[serde(flatten)]
    totals: Amounts,
    from: String,
    to: String,
    /// Revision of the ledger.
    revision: u64,
    by: Vec<Row>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
struct Row {
    /// In the order of `--by`.
    #[serde(flatten)]
    of: Cells,
    #[serde(flatten)]
    amounts: Amounts,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Cells(Vec<(&'static str, String)>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
struct Amounts {
    requests: u64,
    prompt_tokens: u64,
    completion_tokens: u64,
    /// Prompt tokens that were in a cache.
    cached_tokens: u64,
    cost: Money,
    unpriced_requests: u64,
}

/// What `erase --json` prints.
#[derive(Debug, Serialize)]
struct Erased {
    tenant: TenantName,
    rows: u64,
}

impl Usage {
    pub fn run(self) -> anyhow::Result<ExitCode> {
        match self.command {
            None => self.show.run()?,
            Some(Command::Reconcile(reconcile)) => return reconcile.run(),
            Some(Command::Erase { tenant, yes, at }) => erase(tenant, yes, &at)?,
        }
        Ok(ExitCode::SUCCESS)
    }
}

#[cfg(not(feature = "export"))]
impl Reconcile {
    fn run(self) -> anyhow::Result<ExitCode> {
        anyhow::bail!("this build cannot read raw records; build rhumb with `--features export`")
    }
}

impl Show {
    fn run(self) -> anyhow::Result<()> {
        let hours = self.during.hours(this_hour())?;
        let cluster = Cluster::open(&self.at)?;
        let usage = cluster.usage(&self.question(hours.clone()))?;
        let metering::Usage { revision, hourly_from, daily_from, kept_from, .. } = usage;
        let report = self.report(usage, hours.clone());
        if let Some(tenant) = &self.tenant {
            self.check_there(&cluster, tenant, &report)?;
        }
        if let Some(note) = note_of_days(&hours, &self.by, hourly_from) {
            say!("note: {note}");
        }
        if hours.start < kept_from {
            say!("note: usage before {} is no longer kept", moment::hour(kept_from));
        }
        if hours.start < daily_from && kept_from < daily_from {
            let kept = moment::hour(daily_from);
            say!("note: usage before {kept} is kept by month and counted on the first day of the month");
        }
        if self.at.output.json {
            stdout::print_json(&report)?;
            return Ok(());
        }
        stdout::print(&report.shown(&self.by))?;
        say!("{} to {} (UTC), ledger revision {revision}", report.from, report.to);
        let unpriced = report.totals.unpriced_requests;
        if unpriced > 0 {
            let plural = if unpriced == 1 { "request" } else { "requests" };
            say!(
                "note: {unpriced} {plural} had no price; set one with `rhumb model price MODEL --input … --output …`"
            );
        }
        Ok(())
    }

    /// The ledger filters by tenant, key and time. For other filters it groups the rows, and they are filtered here.
    fn question(&self, hours: Range<u32>) -> Question {
        let chosen = [
            self.key.map(|_| Dimension::Key),
            self.model.as_ref().map(|_| Dimension::Model),
            self.region.as_ref().map(|_| Dimension::Region),
        ];
        let by = self.by.iter().map(|by| by.dimension()).chain(chosen.into_iter().flatten()).collect();
        Question { tenant: self.tenant.clone(), key: self.key, hours, by }
    }

    fn is_selected(&self, group: &Group) -> bool {
        fn fits<T: PartialEq>(wanted: Option<&T>, found: Option<&T>) -> bool {
            wanted.is_none() || wanted == found
        }
        fits(self.key.as_ref(), group.key.as_ref())
            && fits(self.model.as_ref(), group.model.as_ref())
            && fits(self.region.as_ref(), group.region.as_ref())
    }

    fn report(&self, usage: metering::Usage, hours: Range<u32>) -> Report {
        let mut rows: BTreeMap<Cells, Sums> = BTreeMap::new();
        let mut totals = Sums::default();
        for (group, sums) in usage.groups.iter().filter(|(group, _)| self.is_selected(group)) {
            totals.add(sums);
            rows.entry(Cells::of(&self.by, group)).or_default().add(sums);
        }
        let row = |(of, sums): (Cells, Sums)| Row { of, amounts: sums.into() };
        Report {
            totals: totals.into(),
            from: moment::hour(hours.start),
            to: moment::hour(hours.end),
            revision: usage.revision,
            by: rows.into_iter().map(row).collect(),
        }
    }

    /// A removed tenant still has usage; a tenant without any was probably misspelled.
    fn check_there(&self, cluster: &Cluster, tenant: &TenantName, report: &Report) -> anyhow::Result<()> {
        let id = ResourceId::Tenant(tenant.clone());
        if cluster.read(&[&id.to_string()])?.contains_key(&id) {
            return Ok(());
        }
        if report.totals.requests > 0 {
            say!("note: {id} was removed; this is its past usage");
            return Ok(());
        }
        Err(Problems {
            problems: vec![format!(
                "{id}: not found, and it has no usage from {} to {}",
                report.from, report.to
            )],
            next: vec![
                "`rhumb tenant list` lists tenants; `rhumb usage --by tenant --from DAY` lists those with usage"
                    .to_owned(),
            ],
        }
        .into())
    }
}

impl During {
    fn hours(&self, now: u32) -> anyhow::Result<Range<u32>> {
        // With only `--to`, the month that ends there.
        let within = self.from.unwrap_or(self.to.map_or(now, |to| now.min(to.saturating_sub(1))));
        let from = self.from.unwrap_or(moment::month_of(within).start);
        let to = self.to.unwrap_or(moment::month_of(now.max(from)).end);
        if from >= to {
            let [from, to] = [from, to].map(moment::hour);
            let words = format!("--from {from} must be before --to {to}");
            return Err(WrongUsage(words).into());
        }
        Ok(from..to)
    }
}

impl Report {
    fn shown(&self, by: &[By]) -> String {
        let heads = by.iter().map(|by| by.name().to_uppercase());
        let numbers = ["REQUESTS", "PROMPT", "CACHED", "COMPLETION", "COST"].map(str::to_owned);
        let head = heads.chain(numbers).collect();
        let rows = self.by.iter().map(|row| {
            let cells = row.of.0.iter().map(|(_, value)| value.clone());
            cells.chain(row.amounts.cells()).collect()
        });
        let mut totals = vec![String::new(); by.len()];
        if let Some(first) = totals.first_mut() {
            "total".clone_into(first);
        }
        totals.extend(self.totals.cells());
        let rows: Vec<Vec<String>> = std::iter::once(head).chain(rows).chain([totals]).collect();
        aligned(&rows, by.len())
    }
}

impl Amounts {
    fn cells(&self) -> [String; 5] {
        let Self { requests, prompt_tokens, completion_tokens, cached_tokens, cost, .. } = self;
        [requests, prompt_tokens, cached_tokens, completion_tokens]
            .map(ToString::to_string)
            .into_iter()
            .chain([cost.to_string()])
            .collect::<Vec<_>>()
            .try_into()
            .unwrap_or_default()
    }
}

impl From<Sums> for Amounts {
    fn from(sums: Sums) -> Self {
        Self {
            requests: sums.requests,
            prompt_tokens: sums.prompt_tokens,
            completion_tokens: sums.completion_tokens,
            cached_tokens: sums.cached_tokens,
            cost: Money(sums.cost_nanos),
            unpriced_requests: sums.unpriced_requests,
        }
    }
}

impl Cells {
    fn of(by: &[By], group: &Group) -> Self {
        fn text(value: Option<&impl ToString>) -> String {
            value.map(ToString::to_string).unwrap_or_default()
        }
        let cell = |by: &By| {
            let value = match by {
                By::Tenant => text(group.tenant.as_ref()),
                By::Key => text(group.key.as_ref()),
                By::Model => text(group.model.as_ref()),
                By::Version => text(group.version.as_ref()),
                By::Region => text(group.region.as_ref()),
                By::Day => group.day.map(moment::day).unwrap_or_default(),
                By::Hour => group.hour.map(moment::hour).unwrap_or_default(),
            };
            (by.name(), value)
        };
        Self(by.iter().map(cell).collect())
    }
}

impl Serialize for Cells {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(name, value)| (name, value)))
    }
}

impl By {
    fn dimension(self) -> Dimension {
        match self {
            Self::Tenant => Dimension::Tenant,
            Self::Key => Dimension::Key,
            Self::Model => Dimension::Model,
            Self::Version => Dimension::Version,
            Self::Region => Dimension::Region,
            Self::Day => Dimension::Day,
            Self::Hour => Dimension::Hour,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Tenant => "tenant",
            Self::Key => "key",
            Self::Model => "model",
            Self::Version => "version",
            Self::Region => "region",
            Self::Day => "day",
            Self::Hour => "hour",
        }
    }
}

/// The ledger keeps old usage by day only.
fn note_of_days(hours: &Range<u32>, by: &[By], hourly_from: u32) -> Option<String> {
    let cuts_a_day = |hour: u32| hour < hourly_from && !hour.is_multiple_of(HOURS_A_DAY);
    let is_coarse = cuts_a_day(hours.start) || cuts_a_day(hours.end) || by.contains(&By::Hour);
    let kept = moment::hour(hourly_from);
    (hours.start < hourly_from && is_coarse)
        .then(|| format!("usage before {kept} is kept by day and counted in the first hour of the day"))
}

fn erase(tenant: TenantName, yes: bool, at: &ClusterOptions) -> anyhow::Result<()> {
    let cluster = Cluster::open(at)?;
    let known: Amounts = cluster.usage(&Question::everything_of(&tenant))?.totals.into();
    let [requests, prompt, _, completion, cost] = known.cells();
    say!(
        "- {requests} requests of {tenant}, {prompt} prompt and {completion} completion tokens, cost {cost}"
    );
    if !confirm("Remove this from the ledger for good?", yes)? {
        return Ok(());
    }
    let mut rows = 0;
    while let more @ 1.. = cluster.erase(&tenant)? {
        rows += more;
        if rows >= SHOWN_FROM {
            say!("removed {rows} rows so far");
        }
    }
    say!("removed {rows} rows from the ledger; usage that edges have not sent yet is still counted");
    if at.output.json {
        stdout::print_json(&Erased { tenant, rows })?;
    }
    Ok(())
}

fn this_hour() -> u32 {
    u32::try_from(moment::now().0 / HOUR_MS).unwrap_or(u32::MAX)
}

/// Fewer rows take only a moment.
const SHOWN_FROM: u64 = 100_000;
const HOURS_A_DAY: u32 = 24;
const HOUR_MS: u64 = 3_600_000;

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        usage: Usage,
    }

    fn line(words: &str) -> Result<Usage, clap::Error> {
        Line::try_parse_from(format!("x {words}").split_whitespace()).map(|line| line.usage)
    }

    fn hour(text: &str) -> u32 {
        moment::parse_hour(text).unwrap()
    }

    fn hours(words: &str) -> Result<String, String> {
        let hours = line(words).unwrap().show.during.hours(hour("2026-11-21T09"));
        let hours = hours.map_err(|error| error.to_string())?;
        Ok(format!("{} {}", moment::hour(hours.start), moment::hour(hours.end)))
    }

    fn usage() -> metering::Usage {
        let group = |model: &str, region: &str, requests, cost_nanos| {
            let group = Group {
                model: Some(model.parse().unwrap()),
                region: Some(region.parse().unwrap()),
                ..Group::default()
            };
            let sums = Sums {
                requests,
                prompt_tokens: 100 * requests,
                cached_tokens: requests,
                completion_tokens: 7,
                cost_nanos,
                unpriced_requests: u64::from(cost_nanos == 0),
            };
            (group, sums)
        };
        metering::Usage {
            revision: 42,
            totals: Sums::default(),
            hourly_from: 0,
            daily_from: 0,
            kept_from: 0,
            groups: vec![
                group("small", "us-east", 3, 1_500_000_000),
                group("large", "eu-west", 10, 12_000_000),
                group("large", "us-east", 1, 0),
            ],
        }
    }

    #[test]
    fn the_default_is_the_current_month() {
        assert_eq!(hours("").unwrap(), "2026-11-01T00 2026-12-01T00");
        assert_eq!(hours("--to 2026-11-01").unwrap(), "2026-10-01T00 2026-11-01T00");
        assert_eq!(hours("--from 2026-09-05T07").unwrap(), "2026-09-05T07 2026-12-01T00");
        assert_eq!(hours("--from 2027-01-05").unwrap(), "2027-01-05T00 2027-02-01T00");
        assert!(hours("--from 2026-11-02 --to 2026-11-02").unwrap_err().contains("must be before"));
        let wrong = line("--from yesterday").unwrap_err();
        assert_eq!(wrong.exit_code(), 2);
        assert!(wrong.to_string().contains("such as 2026-11-20T15"), "{wrong}");
    }

    #[test]
    fn filters_apply_to_rows_and_totals() {
        let show = line("--by model --region us-east --json").unwrap().show;
        let question = show.question(0..1);
        assert_eq!(question.by.iter().copied().collect::<Vec<_>>(), [Dimension::Model, Dimension::Region]);
        let json =
            serde_json::to_value(show.report(usage(), hour("2026-11-01")..hour("2026-12-01"))).unwrap();
        assert_eq!(
            json,
            serde_json::json!({
                "requests": 4, "prompt_tokens": 400, "completion_tokens": 14, "cached_tokens": 4,
                "cost": "1.5", "unpriced_requests": 1,
                "from": "2026-11-01T00", "to": "2026-12-01T00", "revision": 42,
                "by": [
                    {"model": "large", "requests": 1, "prompt_tokens": 100, "completion_tokens": 7,
                     "cached_tokens": 1, "cost": "0", "unpriced_requests": 1},
                    {"model": "small", "requests": 3, "prompt_tokens": 300, "completion_tokens": 7,
                     "cached_tokens": 3, "cost": "1.5", "unpriced_requests": 0},
                ],
            })
        );
    }

    #[test]
    fn the_table_has_the_columns_of_by_and_a_total() {
        let show = line("--by region,model").unwrap().show;
        let shown = show.report(usage(), 0..1).shown(&show.by);
        assert_eq!(
            shown,
            "REGION   MODEL  REQUESTS  PROMPT  CACHED  COMPLETION   COST\n\
             eu-west  large        10    1000      10           7  0.012\n\
             us-east  large         1     100       1           7      0\n\
             us-east  small         3     300       3           7    1.5\n\
             total                 14    1400      14          21  1.512\n"
        );
    }

    #[test]
    fn a_note_says_which_days_have_no_hours() {
        let kept = hour("2026-11-01");
        let note =
            |from: &str, to: &str, by: &[By]| note_of_days(&(hour(from)..hour(to)), by, kept).is_some();
        assert!(note("2026-10-01T05", "2026-11-02", &[]));
        assert!(note("2026-10-01", "2026-10-02T05", &[]));
        assert!(note("2026-10-01", "2026-10-02", &[By::Hour]));
        assert!(!note("2026-10-01", "2026-11-02T05", &[By::Day]));
        assert!(!note("2026-11-02T05", "2026-11-03", &[By::Hour]));
    }

    #[test]
    fn erasing_needs_a_name_and_takes_no_filters() {
        assert!(matches!(line("erase --tenant acme --yes").unwrap().command, Some(Command::Erase { .. })));
        for wrong in
            ["erase", "erase --tenant acme --by model", "--model m erase --tenant acme", "--by color"]
        {
            assert_eq!(line(wrong).unwrap_err().exit_code(), 2, "{wrong}");
        }
    }
}
