//! The past: plots of what clients got, with what was wrong and what was changed. Other pages show parts of it.

use super::events;
use crate::Console;
use crate::cluster_cache::Selection;
use crate::login::Visitor;
use crate::plot::{Axis, Line, Plot, Unit};
use axum::extract::{Query, State};
use axum::response::Response;
use minijinja::value::Serde;
use minijinja::{Value, context};
use operator::EntityKind;
use operator::history::{Group, Percentiles, Point, Series, Split};
use operator::moment;
use operator::scope::Scope;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;
use types::{Money, UnixMs};

/// The time that a visitor has chosen.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub(crate) struct Period {
    /// Absent: an hour, or less while the cluster is younger.
    range: Option<Range>,
    /// In seconds since 1970. Absent: now.
    until: Option<u32>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Range {
    #[serde(rename = "15m")]
    Quarter = 900,
    #[serde(rename = "1h")]
    Hour = 3_600,
    #[serde(rename = "6h")]
    SixHours = 21_600,
    #[serde(rename = "1d")]
    Day = 86_400,
    #[serde(rename = "7d")]
    Week = 604_800,
    #[serde(rename = "30d")]
    Month = 2_592_000,
}

#[derive(Clone, Copy)]
pub(crate) enum Chart {
    Requests,
    FirstToken,
    PerToken,
    Tokens,
    Load,
    Cost,
}

#[derive(Deserialize)]
pub(crate) struct Chosen {
    #[serde(default)]
    model: String,
    #[serde(default)]
    region: String,
}

pub(crate) async fn show(
    State(console): State<Arc<Console>>,
    visitor: Visitor,
    Query(period): Query<Period>,
    Query(Chosen { model, region }): Query<Chosen>,
) -> Response {
    let of = Selection { model: model.parse().ok(), region: region.parse().ok() };
    if of.model.is_some() == model.is_empty() || of.region.is_some() == region.is_empty() {
        return console.missing(&visitor, "that is not the name of a model or a region".to_owned());
    }
    let (cluster_cache, read_timeout) = (&console.cluster_cache, visitor.timeout_for_plots());
    let (past, by_model, by_region) = tokio::join!(
        console.past(read_timeout, period, &of, &Chart::ALL),
        cluster_cache.series(read_timeout, period, &of, Some(Split::Model)),
        cluster_cache.series(read_timeout, period, &of, Some(Split::Region)),
    );
    let [by_model, by_region] = [by_model, by_region].map(|series| series.value().map(all_totals));
    console.page("history.html", &visitor, &[], context! { past, by_model, by_region, model, region })
}

impl Console {
    /// What the macros of `plots.html` show.
    pub(crate) async fn past(
        &self,
        read_timeout: Duration,
        period: Period,
        of: &Selection,
        charts: &[Chart],
    ) -> Value {
        let cluster_cache = &self.cluster_cache;
        let (seen, events, status) = tokio::join!(
            cluster_cache.series(read_timeout, period, of, None),
            cluster_cache.events(read_timeout, period),
            cluster_cache.status(read_timeout),
        );
        let shared = context! { period => period.links(), doubt => Serde(&seen.staleness) };
        let Some((series, Group { points, .. })) = seen.value().and_then(|it| Some((it, it.groups.first()?)))
        else {
            return context! { plots => (), ..shared };
        };
        let unborn =
            if period.range.is_none() { points.iter().take_while(|it| it.is_none()).count() } else { 0 };
        let skipped = unborn.min(points.len() * 11 / 12);
        // A few seconds of the newest point would only be noise.
        let is_known = |(point, seconds): (&Option<Point>, &f64)| {
            point.filter(|_| *seconds >= 3.0).map(|it| (it, *seconds))
        };
        let points = Vec::from_iter(points.iter().zip(&series.seconds).skip(skipped).map(is_known));
        let step_ms = series.step_seconds * 1_000;
        let axis = Axis::new(
            series.from_unix_ms + skipped as u64 * step_ms,
            step_ms,
            points.iter().map(Option::is_some),
        );
        let graph = status.value().map(|status| status.graph.clone()).unwrap_or_default();
        let model = of.model.iter().map(|model| EntityKind::Model.named(model));
        let entities = model.chain(of.region.iter().map(|region| EntityKind::Region.named(region)));
        let scopes = Vec::from_iter(entities.map(|entity| Scope::new(entity, &graph)));
        context! {
            plots => Serde(Vec::from_iter(charts.iter().map(|chart| chart.plot(&points)))),
            happened => events::list(&events, &scopes, Some(&axis)),
            axis => Serde(axis),
            ..shared
        }
    }

    /// The events of a page that has no plots for them.
    pub(crate) async fn happened(&self, read_timeout: Duration, period: Period, scope: Scope) -> Value {
        events::list(&self.cluster_cache.events(read_timeout, period.at_least_a_day()).await, &[scope], None)
    }
}

impl Visitor {
    /// A page whose plots are its content waits for them once.
    pub(super) fn timeout_for_plots(&self) -> Duration {
        if self.is_refresh { super::READ_TIMEOUT } else { READ_TIMEOUT }
    }
}

impl Period {
    pub(crate) fn bounds(self) -> (UnixMs, UnixMs) {
        let until = self.until.map_or(moment::now().0, |seconds| u64::from(seconds.max(1)) * 1_000);
        (UnixMs(until.saturating_sub(self.seconds() * 1_000)), UnixMs(until))
    }

    /// For what the ledger has, which counts in hours.
    pub(super) fn at_least_a_day(self) -> Self {
        Self { range: self.range.max(Some(Range::Day)), ..self }
    }

    fn seconds(self) -> u64 {
        self.range.unwrap_or(Range::Hour) as u64
    }

    pub(super) fn links(self) -> Value {
        let (until, half) = (self.bounds().1.0 / 1_000, self.seconds() / 2);
        context! {
            range => Serde(self.range.unwrap_or(Range::Hour)),
            until => self.until,
            earlier => until.saturating_sub(half),
            later => Some(until + half).filter(|later| *later < moment::now().0 / 1_000),
        }
    }
}

impl Chart {
    pub(super) const ALL: [Self; 6] =
        [Self::Requests, Self::FirstToken, Self::PerToken, Self::Tokens, Self::Load, Self::Cost];

    /// Each point comes with its seconds.
    fn plot(self, points: &[Option<(Point, f64)>]) -> Plot {
        let line = |name: &str, class, value: &dyn Fn(&Point, f64) -> Option<f64>| {
            Line::new(
                name,
                class,
                points.iter().map(|it| it.as_ref().and_then(|(point, seconds)| value(point, *seconds))),
            )
        };
        let rate = |name, class, count: fn(&Point) -> u64| {
            line(name, class, &|it, seconds| Some(count(it) as f64 / seconds))
        };
        let percentiles = |of: fn(&Point) -> Option<Percentiles>| {
            vec![
                line("p50", "first", &|it, _| Some(of(it)?.p50)),
                line("p90", "second", &|it, _| Some(of(it)?.p90)),
                line("p99", "third", &|it, _| Some(of(it)?.p99)),
            ]
        };
        let (title, unit, lines) = match self {
            Self::Requests => {
                let errors = [
                    rate("failed", "bad", |it| it.failed),
                    rate("rejected", "warn", |it| it.rejected),
                    rate("over a limit", "third", |it| it.limited),
                ];
                let served = rate("served", "first", |it| it.requests.saturating_sub(it.errors()));
                (
                    "Requests a second",
                    Unit::Count,
                    [served].into_iter().chain(errors.map(Line::only_above_zero)).collect(),
                )
            }
            Self::FirstToken => ("Time to the first token", Unit::Ms, percentiles(|it| it.first_token_ms)),
            Self::PerToken => ("Time for each further token", Unit::Ms, percentiles(|it| it.per_token_ms)),
            Self::Tokens => {
                let lines = vec![
                    rate("output", "first", |it| it.output_tokens),
                    rate("prompt", "second", |it| it.prompt_tokens),
                ];
                ("Tokens a second", Unit::Count, lines)
            }
            Self::Load => {
                let lines = vec![
                    line("replicas", "first", &|it, _| Some(it.replicas)),
                    line("queued", "warn", &|it, _| Some(it.queued)),
                ];
                ("Replicas and queued requests", Unit::Count, lines)
            }
            Self::Cost => {
                let hourly = |it: &Point, seconds: f64| {
                    Some(it.cost.0 as f64 / Money::UNIT.0 as f64 * 3_600.0 / seconds)
                };
                ("Billed an hour", Unit::Money, vec![line("cost", "first", &hourly)])
            }
        };
        Plot::new(title, unit, lines)
    }
}

/// The figures of one group in the whole period. A group without requests has zeros.
pub(super) fn totals(series: &Series, name: &str) -> Value {
    let total =
        series.groups.iter().find(|group| group.name == name).map(|group| group.total).unwrap_or_default();
    let percent = (total.requests > 0).then(|| 100.0 * total.errors() as f64 / total.requests as f64);
    context! { name, error_percent => percent, ..Value::from(Serde(total)) }
}

/// The busiest first.
pub(super) fn all_totals(series: &Series) -> Vec<Value> {
    let mut groups = Vec::from_iter(&series.groups);
    groups.sort_by_key(|group| std::cmp::Reverse(group.total.requests));
    groups.into_iter().take(super::ROWS_MAX).map(|group| totals(series, &group.name)).collect()
}

pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(3);
