//! `rhumb history`: what clients got in a period, what was wrong, and what was changed.

use crate::commands::ClusterOptions;
use crate::commands::status::render::{cell, paragraphs, section};
use clap::Args;
use operator::history::{self, Events, Group, Percentiles, Query, Series, Split};
use operator::{Entity, EntityKind, moment};
use serde::Serialize;
use std::time::Duration;
use terminal::table::printable;
use terminal::{duration, say};
use types::{ModelName, RegionName, TenantName, UnixMs};

#[derive(Debug, Args)]
pub struct History {
    /// How far to look back, at most 62d
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = duration::parse_some)]
    since: Duration,
    /// Count only this model, by region
    #[arg(long, value_name = "NAME")]
    model: Option<ModelName>,
    /// Count only requests that went to this region
    #[arg(long, value_name = "REGION")]
    region: Option<RegionName>,
    /// List only the findings and changes that concern this tenant
    #[arg(long, value_name = "NAME", conflicts_with_all = ["about", "model", "region"])]
    tenant: Option<TenantName>,
    /// The same for a guard, issuer, tool, key, model, node or store, such as guard/standard
    #[arg(long, value_name = "KIND/NAME", conflicts_with_all = ["model", "region"])]
    about: Option<Entity>,
    #[command(flatten)]
    at: ClusterOptions,
}

/// What `--json` prints.
#[derive(Serialize)]
struct Past {
    series: Series,
    #[serde(flatten)]
    events: Events,
}

impl History {
    pub async fn run(self) -> anyhow::Result<()> {
        let Self { since, model, region, tenant, about, at } = self;
        let about = about.or(tenant.map(|name| EntityKind::Tenant.named(name)));
        let (cluster, until) = (at.connect().await?, moment::now());
        let from = UnixMs(until.0.saturating_sub(since.as_millis().try_into().unwrap_or(u64::MAX)));
        let (by, heading) = if model.is_some() { (Split::Region, "REGION") } else { (Split::Model, "MODEL") };
        let query = Query { from, until, points: 60, model, region, by: Some(by) };
        let (mut series, events) = tokio::try_join!(
            history::series(&cluster, &query),
            history::events(&cluster, from, until, about.clone())
        )?;
        // The figures are those of all requests.
        if about.is_some() {
            series.groups.clear();
        }
        if !events.has_all_marks {
            say!(
                "note: changes and drills may be missing; `rhumb access audit list` has all, while there is a leader"
            );
        }
        let past = Past { series, events };
        at.output.print(&past, || past.text(heading))
    }
}

impl Past {
    fn text(&self, heading: &str) -> String {
        let Self { series, events: Events { findings, marks, .. } } = self;
        let ms = |of: Option<Percentiles>| cell(of.map(|it| format!("{:.0}/{:.0}", it.p50, it.p99)), " ms");
        let rows = series.groups.iter().map(|Group { name, total, .. }| {
            let [requests, failed, rejected, limited, tokens] =
                [total.requests, total.failed, total.rejected, total.limited, total.output_tokens]
                    .map(|it| it.to_string());
            let name = cell(Some(name).filter(|name| !name.is_empty()), "");
            [
                name,
                requests,
                failed,
                rejected,
                limited,
                ms(total.first_token_ms),
                ms(total.per_token_ms),
                tokens,
            ]
        });
        let findings = findings.iter().map(|it| {
            let until = if it.has_ended { moment::exact(it.until_unix_ms) } else { "now".to_owned() };
            (it.since(), until, if it.finding.is_fault { "fault" } else { "warning" }, &it.finding.problem)
        });
        let mut events = Vec::from_iter(
            marks
                .iter()
                .rev()
                .map(|it| (it.unix_ms, "-".to_owned(), it.kind.as_str(), &it.text))
                .chain(findings),
        );
        events.sort_by_key(|(at, ..)| *at);
        let events = events
            .into_iter()
            .map(|(at, until, kind, text)| [moment::exact(at), until, kind.to_owned(), printable(text)]);
        let (known, all) =
            (series.seconds.iter().sum::<f64>(), series.seconds.len() as u64 * series.step_seconds);
        let percent = (100.0 * known / all.max(1) as f64).min(100.0);
        paragraphs([
            section(
                [
                    heading,
                    "REQUESTS",
                    "FAILED",
                    "REJECTED",
                    "LIMITED",
                    "FIRST TOKEN P50/P99",
                    "PER TOKEN",
                    "OUTPUT TOKENS",
                ],
                rows,
            ),
            section(["FROM (UTC)", "UNTIL", "KIND", "WHAT"], events),
            Some(format!("Voters have data for {percent:.0} % of this period.\n")),
        ])
    }
}
