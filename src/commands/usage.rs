//! `rhumb usage`: usage and costs from the control plane's ledger; `reconcile` checks the ledger.

mod costs;
#[cfg(feature = "export")]
mod reconcile;

use crate::commands::{ClusterOptions, change, key};
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand};
use operator::moment::{self, Hour};
use operator::usage::{Amounts, Query, Report, erase, report, total};
use outbound::Destination;
use serde::Serialize;
use std::process::ExitCode;
use terminal::confirm::confirm;
use terminal::table::aligned;
use terminal::{say, stdout};
use types::roll_up::Dimension;
use types::{KeyId, ModelName, RegionName, TenantName};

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
    /// Show what models cost you, with revenue and margin
    ///
    /// Joins the time and price of replicas, and the prices of providers, to usage. It counts whole days in UTC.
    Costs(costs::ShowCosts),
    /// Check the ledger against the raw records; exits with 1 if they differ
    ///
    /// Compares all hours that are over, by tenant and model, and each response with its region agent's token count.
    Reconcile(Reconcile),
    /// Remove a tenant's usage from the ledger permanently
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
    /// Only this end user: the `user` of its requests, with --tenant, or its hash from `--by user`
    #[arg(long, value_name = "USER")]
    user: Option<String>,
    #[command(flatten)]
    during: During,
    /// Group by these, separated by commas
    #[arg(long, value_name = "WHAT", value_delimiter = ',', default_value = "model", value_parser = dimension())]
    by: Vec<Dimension>,
    /// Print CSV, for a spreadsheet
    #[arg(long, conflicts_with = "json")]
    csv: bool,
    #[command(flatten)]
    at: ClusterOptions,
}

#[derive(Debug, Args)]
struct Reconcile {
    /// Where edges export raw records: file:///DIR, or BUCKET/PREFIX in s3://, gs:// or az://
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
pub(super) struct During {
    /// Start: a time ago, such as 7d, from the start of that hour; or a day or hour (UTC), such as 2026-11-20 or
    /// 2026-11-20T15 [default: start of the month]
    #[arg(long = "since", alias = "from", value_name = "TIME|DAY", value_parser = hour)]
    pub(super) from: Option<Hour>,
    /// End, in the same forms; this day or hour is not included [default: end of the month]
    #[arg(long = "until", alias = "to", value_name = "TIME|DAY", value_parser = hour)]
    pub(super) to: Option<Hour>,
}

/// What `erase --json` prints.
#[derive(Debug, Serialize)]
struct Erased {
    tenant: TenantName,
    rows: u64,
}

impl Usage {
    pub async fn run(self) -> anyhow::Result<ExitCode> {
        match self.command {
            None => self.show.run().await?,
            Some(Command::Costs(costs)) => costs.run().await?,
            Some(Command::Reconcile(reconcile)) => return reconcile.run().await,
            Some(Command::Erase { tenant, yes, at }) => confirm_and_erase(tenant, yes, &at).await?,
        }
        Ok(ExitCode::SUCCESS)
    }
}

#[cfg(not(feature = "export"))]
impl Reconcile {
    async fn run(self) -> anyhow::Result<ExitCode> {
        anyhow::bail!("this build cannot read raw records; build rhumb with `--features export`")
    }
}

impl Show {
    async fn run(self) -> anyhow::Result<()> {
        let Self { tenant, key, model, region, user, during: During { from, to }, by, csv, at } = self;
        // Wrong usage is reported also without a cluster.
        operator::usage::period(from, to, Hour::now())?;
        let mut query = Query { tenant, key, model, region, user, from, to, by };
        // Many models have a v1. Each version has one model, so this splits no row.
        let needs_model = query.model.is_none() && !query.by.contains(&Dimension::Model) && !at.output.json;
        if let Some(at) = query.by.iter().position(|by| *by == Dimension::Version).filter(|_| needs_model) {
            query.by.insert(at, Dimension::Model);
        }
        let report = report(&at.connect().await?, &query).await?;
        report.notes.iter().for_each(|note| say!("note: {note}"));
        if at.output.json {
            stdout::print_json(&report)?;
            return Ok(());
        }
        stdout::print(&if csv { report.to_csv(&query.by) } else { render(&report, &query.by) })?;
        say!("{} to {} (UTC), ledger revision {}", report.from, report.to, report.revision);
        for it in &report.reservations {
            say!(
                "the reservation for {} was met for {} of {} s",
                it.model,
                it.met_seconds,
                it.reserved_seconds
            );
        }
        if report.totals.saved_tokens > 0 {
            say!(
                "note: the response cache has saved {} tokens; `--by mode` shows its hits",
                report.totals.saved_tokens
            );
        }
        let unpriced = report.totals.unpriced_requests;
        if unpriced > 0 {
            let plural = if unpriced == 1 { "request" } else { "requests" };
            say!(
                "note: {unpriced} {plural} had no price; set one with `rhumb model price MODEL --input … --output …`"
            );
        }
        Ok(())
    }
}

fn render(report: &Report, by: &[Dimension]) -> String {
    let heads = by.iter().map(|by| by.as_str().to_uppercase());
    let numbers = ["REQUESTS", "PROMPT", "CACHED", "COMPLETION", "COST"].map(str::to_owned);
    let head = heads.chain(numbers).collect();
    let rows = report.by.iter().map(|row| {
        let values = row.group.iter().map(|(by, value)| match (by, &row.version_name, &row.key_name) {
            (Dimension::Version, Some(name), _) => name.clone(),
            (Dimension::Key, _, Some(name)) => format!("{value} ({name})"),
            _ => value.clone(),
        });
        values.chain(cells(&row.amounts)).collect()
    });
    let mut totals = vec![String::new(); by.len()];
    if let Some(first) = totals.first_mut() {
        "total".clone_into(first);
    }
    totals.extend(cells(&report.totals));
    let rows: Vec<Vec<String>> = std::iter::once(head).chain(rows).chain([totals]).collect();
    aligned(&rows, by.len())
}

fn cells(amounts: &Amounts) -> [String; 5] {
    let Amounts { requests, prompt_tokens, completion_tokens, cached_tokens, cost, .. } = amounts;
    [requests as &dyn ToString, prompt_tokens, cached_tokens, completion_tokens, cost]
        .map(ToString::to_string)
}

async fn confirm_and_erase(tenant: TenantName, yes: bool, at: &ClusterOptions) -> anyhow::Result<()> {
    let cluster = at.connect().await?;
    let [requests, prompt, _, completion, cost] = cells(&total(&cluster, &tenant).await?);
    say!(
        "- {requests} requests of {tenant}, {prompt} prompt and {completion} completion tokens, cost {cost}"
    );
    if !confirm("Remove this from the ledger permanently?", yes)? {
        return Ok(());
    }
    let progress = |rows| {
        if rows >= PROGRESS_FROM {
            say!("removed {rows} rows so far");
        }
    };
    let rows = change::approved(|| erase(&cluster, &tenant, progress)).await?;
    say!("removed {rows} rows from the ledger; usage that edges have not sent yet is still counted");
    at.output.print(&Erased { tenant, rows }, String::new)
}

fn hour(text: &str) -> Result<Hour, String> {
    match terminal::duration::parse(text) {
        Ok(time) => Ok(Hour::containing(moment::ago(time))),
        Err(_) => moment::parse_hour(text)
            .map(Hour)
            .map_err(|why| format!("{why}; a time ago, such as 7d, works too")),
    }
}

fn dimension() -> impl TypedValueParser<Value = Dimension> {
    let named = |name: String| Dimension::ALL.into_iter().find(|by| by.as_str() == name).ok_or("unknown");
    PossibleValuesParser::new(Dimension::ALL.map(Dimension::as_str)).try_map(named)
}

/// Fewer rows take only a moment.
const PROGRESS_FROM: u64 = 100_000;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::parse;
    use types::roll_up::Sums;

    #[test]
    fn the_table_has_the_columns_of_by_and_a_total() {
        let sums = Sums {
            requests: 10,
            prompt_tokens: 1000,
            cached_tokens: 9,
            completion_tokens: 7,
            ..Sums::default()
        };
        let by = parse::<Usage>("--by region,model").unwrap().show.by;
        let group = by.iter().copied().zip(["eu-west", "large"].map(str::to_owned)).collect();
        let (totals, rows) = (
            sums.into(),
            vec![operator::usage::Row { version_name: None, key_name: None, group, amounts: sums.into() }],
        );
        let report = Report {
            totals,
            by: rows,
            from: String::new(),
            to: String::new(),
            revision: 1,
            reservations: vec![],
            notes: vec![],
        };
        assert_eq!(
            render(&report, &by),
            "REGION   MODEL  REQUESTS  PROMPT  CACHED  COMPLETION  COST\n\
             eu-west  large        10    1000       9           7     0\n\
             total                 10    1000       9           7     0\n"
        );
    }

    #[test]
    fn erasing_needs_a_name_and_takes_no_filters() {
        assert!(matches!(
            parse::<Usage>("erase --tenant acme --yes").unwrap().command,
            Some(Command::Erase { .. })
        ));
        for wrong in [
            "erase",
            "erase --tenant acme --by model",
            "--model m erase --tenant acme",
            "--by color",
            "--from yesterday",
        ] {
            assert_eq!(parse::<Usage>(wrong).unwrap_err().exit_code(), 2, "{wrong}");
        }
    }
}
