//! A tenant's usage and cost over time. They come from the ledger, so they add up to what it is billed.

use crate::Console;
use crate::pages::past::Period;
use crate::plot::{Axis, Line, Plot, Unit};
use minijinja::value::Serde;
use minijinja::{Value, context};
use operator::moment::{self, HOURS_A_DAY};
use operator::usage::{Amounts, Row};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;
use types::roll_up::Dimension;
use types::{Money, TenantName};

/// Whole hours or days since 1970, one for each point.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Steps {
    pub(crate) hours: Range<u32>,
    pub(crate) each: Dimension,
}

type Measure = fn(&Amounts) -> f64;

/// What the tenant's page plots.
pub(super) async fn plots(
    console: &Console,
    read_timeout: Duration,
    tenant: &TenantName,
    period: Period,
) -> Value {
    let period = period.at_least_a_day();
    let read = |by| console.cluster_cache.usage_over_time(read_timeout, tenant, period, by);
    let (by_key, by_model) = tokio::join!(read(Dimension::Key), read(Dimension::Model));
    let steps = Steps::new(period);
    let measures: [(&str, Unit, Measure); 3] = [
        ("Requests", Unit::Count, |it| it.requests as f64),
        ("Tokens", Unit::Count, |it| it.prompt_tokens as f64 + it.completion_tokens as f64),
        ("Cost", Unit::Money, |it| it.cost.0 as f64 / Money::UNIT.0 as f64),
    ];
    let mut plots = Vec::new();
    for (what, unit, measure) in measures {
        for (by, seen) in [(Dimension::Key, &by_key), (Dimension::Model, &by_model)] {
            let title = format!("{what} in each {}, by {by}", steps.each);
            plots.extend(seen.value().map(|it| Plot::new(&title, unit, steps.lines(&it.by, measure))));
        }
    }
    context! {
        period => period.links(),
        doubt => Serde(by_key.staleness.as_ref().or(by_model.staleness.as_ref())),
        axis => Serde(steps.axis()),
        plots => Serde(plots),
    }
}

impl Steps {
    pub(crate) fn new(period: Period) -> Self {
        let (from, until) = period.bounds();
        let [from, until] = [from, until].map(|at| (at.0 / HOUR_MS) as u32);
        match until - from {
            ..=HOURLY_MAX => Self { hours: from..until + 1, each: Dimension::Hour },
            _ => {
                let hours = from - from % HOURS_A_DAY..(until + 1).next_multiple_of(HOURS_A_DAY);
                Self { hours, each: Dimension::Day }
            }
        }
    }

    fn hours_each(&self) -> u32 {
        if self.each == Dimension::Day { HOURS_A_DAY } else { 1 }
    }

    fn count(&self) -> usize {
        self.hours.len() / self.hours_each() as usize
    }

    fn axis(&self) -> Axis {
        let [from_ms, step_ms] = [self.hours.start, self.hours_each()].map(|it| u64::from(it) * HOUR_MS);
        Axis::new(from_ms, step_ms, std::iter::repeat_n(true, self.count()))
    }

    /// A line for each of the largest groups, and one for all others. Rows are by time, and then by group.
    fn lines(&self, rows: &[Row], measure: Measure) -> Vec<Line> {
        let mut groups = BTreeMap::<&str, (&str, Vec<f64>)>::new();
        for row in rows {
            let [(_, time), (_, id)] = &row.group[..] else { continue };
            let hours = moment::parse_hour(time).ok().filter(|hour| self.hours.contains(hour));
            let Some(at) = hours.map(|hour| (hour - self.hours.start) / self.hours_each()) else { continue };
            let name = row.key_name.as_deref().unwrap_or(id);
            groups.entry(id).or_insert_with(|| (name, vec![0.0; self.count()])).1[at as usize] +=
                measure(&row.amounts);
        }
        let mut groups = Vec::from_iter(groups.into_values());
        groups.sort_by(|(_, one), (_, other)| other.iter().sum::<f64>().total_cmp(&one.iter().sum()));
        let others = groups.split_off(groups.len().min(CLASSES.len()));
        let sums = (0..self.count()).map(|at| Some(others.iter().map(|(_, values)| values[at]).sum()));
        let rest = (!others.is_empty()).then(|| Line::new(&format!("{} more", others.len()), "calm", sums));
        let line = |((name, values), class): ((&str, Vec<f64>), _)| {
            Line::new(name, class, values.into_iter().map(Some))
        };
        groups.into_iter().zip(CLASSES).map(line).chain(rest).collect()
    }
}

const HOUR_MS: u64 = 3_600_000;
const HOURLY_MAX: u32 = 7 * HOURS_A_DAY;
const CLASSES: [&str; 3] = ["first", "second", "third"];

#[cfg(test)]
mod tests {
    use super::*;
    use types::roll_up::Sums;

    #[test]
    fn the_largest_keys_get_lines_and_the_others_share_one() {
        let first = moment::parse_hour("2026-11-01").unwrap();
        let steps = Steps { hours: first..first + 48, each: Dimension::Day };
        let row = |(day, key, requests): (&str, &str, u64)| Row {
            group: vec![(Dimension::Day, format!("2026-11-0{day}")), (Dimension::Key, key.to_owned())],
            version_name: None,
            key_name: ["a", "b"].contains(&key).then(|| "Bot".to_owned()),
            amounts: Sums { requests, ..Sums::default() }.into(),
        };
        let rows = [
            ("1", "a", 40),
            ("1", "d", 4),
            ("2", "b", 30),
            ("2", "c", 20),
            ("2", "d", 6),
            ("2", "e", 2),
            ("3", "e", 99),
        ];
        let plot = Plot::new("", Unit::Count, steps.lines(&rows.map(row), |it| it.requests as f64));
        let shown = serde_json::to_value(plot).unwrap();
        let lines =
            shown["lines"].as_array().unwrap().iter().map(|it| format!("{} {}", it["name"], it["path"]));
        assert_eq!(
            Vec::from_iter(lines),
            [
                r#""Bot" "M250 0h0L750 1000""#,
                r#""Bot" "M250 1000h0L750 250""#,
                r#""c" "M250 1000h0L750 500""#,
                r#""2 more" "M250 900h0L750 800""#,
            ]
        );
    }
}
