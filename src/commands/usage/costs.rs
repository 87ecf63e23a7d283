//! `rhumb usage costs`: what models cost their operator, beside what tenants pay.

use super::During;
use crate::commands::ClusterOptions;
use clap::Args;
use operator::moment::Hour;
use operator::usage::costs::{CostDimension, CostQuery, CostReport, Costs, report};
use terminal::table::aligned;
use terminal::{say, stdout};
use types::{ModelName, RegionName, TenantName};

#[derive(Debug, Args)]
pub(super) struct ShowCosts {
    /// Only this tenant's share
    #[arg(long, value_name = "NAME")]
    tenant: Option<TenantName>,
    /// Only this model, with its adapters
    #[arg(long, value_name = "NAME")]
    model: Option<ModelName>,
    /// Only this region
    #[arg(long, value_name = "NAME")]
    region: Option<RegionName>,
    #[command(flatten)]
    during: During,
    /// Group by these, separated by commas: model, region, kind, tenant, day
    #[arg(long, value_name = "WHAT", value_delimiter = ',', default_value = "model")]
    by: Vec<CostDimension>,
    /// Print CSV, for a spreadsheet
    #[arg(long, conflicts_with = "json")]
    csv: bool,
    #[command(flatten)]
    at: ClusterOptions,
}

impl ShowCosts {
    pub(super) async fn run(self) -> anyhow::Result<()> {
        let Self { tenant, model, region, during: During { from, to }, by, csv, at } = self;
        operator::usage::period(from, to, Hour::now())?;
        let query = CostQuery { tenant, model, region, from, to, by };
        let report = report(&at.connect().await?, &query).await?;
        if at.output.json {
            stdout::print_json(&report)?;
            return Ok(());
        }
        stdout::print(&if csv { report.to_csv(&query.by) } else { render(&report, &query.by) })?;
        say!("{} to {} (UTC)", report.from, report.to);
        report.notes.iter().for_each(|note| say!("note: {note}"));
        Ok(())
    }
}

fn render(report: &CostReport, by: &[CostDimension]) -> String {
    let head = by.iter().map(|by| by.as_str().to_uppercase()).chain(HEAD.map(str::to_owned)).collect();
    let rows = report
        .by
        .iter()
        .map(|row| row.group.iter().map(|(_, value)| value.clone()).chain(cells(&row.costs)).collect());
    let label = (0..by.len()).map(|at| if at == 0 { "total" } else { "" }.to_owned());
    let totals = label.chain(cells(&report.totals)).collect();
    aligned(&Vec::<Vec<String>>::from_iter([head].into_iter().chain(rows).chain([totals])), by.len())
}

/// Decimals are rounded to cents, and small ones to four places.
fn cells(costs: &Costs) -> [String; 12] {
    costs.cells().map(|cell| {
        match cell.as_ref().filter(|it| it.contains('.')).and_then(|it| it.parse::<f64>().ok()) {
            Some(number) => format!("{number:.*}", if number.abs() < 1.0 { 4 } else { 2 }),
            None => cell.unwrap_or_else(|| "unknown".to_owned()),
        }
    })
}

const HEAD: [&str; 12] = [
    "TOKENS",
    "HOURS",
    "SERVING",
    "IDLE",
    "HEADROOM",
    "STARTING",
    "UNREPORTED",
    "SPENT",
    "PER MILLION",
    "REVENUE",
    "MARGIN",
    "JOULES",
];
