//! Makes the points of a plot from frames.

use crate::frame::{Counts, Coverage, Packed};
use crate::histogram::Histogram;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use types::{ModelName, Money, RegionName, UnixMs};

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Query {
    pub from: UnixMs,
    pub until: UnixMs,
    /// About the most points that the series should have.
    pub points: u16,
    pub model: Option<ModelName>,
    pub region: Option<RegionName>,
    pub by: Option<Split>,
}

/// What a series is split by.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Split {
    Model,
    Region,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BadQuery {
    #[error("the period must end after it begins, and be at most {DAYS_MAX} days long")]
    Period,
    #[error("points must be from 1 to {POINTS_MAX}")]
    Points,
    #[error(
        "the series would have more than {VALUES_MAX} points in all; ask for fewer, or for one model or region"
    )]
    TooLarge,
}

/// Requests and load over time.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Series {
    /// When the first point begins.
    pub from_unix_ms: u64,
    pub step_seconds: u64,
    /// For each point, the seconds for which there are data. Divide counts by it to get rates. It is 0 in a gap.
    pub seconds: Vec<f64>,
    /// The same as a sum over all edges.
    pub edge_seconds: Vec<f64>,
    /// One, or one for each model or region with requests or replicas.
    pub groups: Vec<Group>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "SeriesGroup")]
pub struct Group {
    /// Its model or region. It is empty for a series that is not split, and for requests without a known model.
    pub name: String,
    /// The whole period as one point.
    pub total: Point,
    /// Null in a gap.
    pub points: Vec<Option<Point>>,
}

/// The requests that have ended in one step. Those without a valid key do not count.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Point {
    pub requests: u64,
    /// By the fault of capacity, an engine or an edge.
    pub failed: u64,
    /// As invalid, by an edge or a server, or given up by their client before a first token.
    pub rejected: u64,
    /// Rejected by a limit of their tenant.
    pub limited: u64,
    pub prompt_tokens: u64,
    pub output_tokens: u64,
    /// What tenants were billed.
    pub cost: Money,
    /// The mean number of requests that waited at edges and engines.
    pub queued: f64,
    /// The mean number of replicas and servers that served.
    pub replicas: f64,
    /// The time to the first token of streams; null without any.
    pub first_token_ms: Option<Percentiles>,
    /// The mean time for each further token of a stream; null without any.
    pub per_token_ms: Option<Percentiles>,
}

/// Each is exact to 15 %, or to 32 % if the durations differ more than fivefold.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Percentiles {
    pub p50: f64,
    pub p90: f64,
    pub p99: f64,
}

/// A series while frames are added to it.
pub struct Sum<'a> {
    query: &'a Query,
    from_ms: u64,
    step_ms: u64,
    coverage: Vec<Coverage>,
    /// The position of each group in `counts`.
    groups: BTreeMap<String, usize>,
    counts: Vec<Vec<Counts>>,
}

impl Query {
    /// A round step in seconds that gives at most the points that were asked for.
    pub fn step(&self) -> Result<u64, BadQuery> {
        let span_ms = self.until.0.saturating_sub(self.from.0);
        if !(1..=DAYS_MAX * DAY * 1_000).contains(&span_ms) {
            return Err(BadQuery::Period);
        }
        if !(1..=POINTS_MAX).contains(&self.points) {
            return Err(BadQuery::Points);
        }
        let least = span_ms.div_ceil(1_000 * u64::from(self.points));
        Ok(STEPS.into_iter().find(|step| *step >= least).unwrap_or_else(|| least.next_multiple_of(DAY)))
    }
}

impl<'a> Sum<'a> {
    /// The step is at least [`Query::step`]. Points begin at its multiples, so that they stay as time passes.
    pub fn new(query: &'a Query, step_seconds: u64) -> Self {
        let step_ms = step_seconds * 1_000;
        let from_ms = query.from.0 - query.from.0 % step_ms;
        let points = (query.until.0 - from_ms).div_ceil(step_ms) as usize;
        let mut sum = Self {
            query,
            from_ms,
            step_ms,
            coverage: vec![Coverage::default(); points],
            groups: BTreeMap::new(),
            counts: Vec::new(),
        };
        // A model without requests has zeros, not nothing.
        if query.by.is_none() {
            sum.groups.insert(String::new(), 0);
            sum.counts.push(vec![Counts::default(); points]);
        }
        sum
    }

    /// The starts of the frames that it needs.
    pub fn period(&self) -> std::ops::Range<UnixMs> {
        UnixMs(self.from_ms)..UnixMs(self.from_ms.saturating_add(self.step_ms * self.coverage.len() as u64))
    }

    pub fn add(&mut self, start: UnixMs, frame: &Packed) -> Result<(), BadQuery> {
        if !self.period().contains(&start) {
            return Ok(());
        }
        let (point, Query { model, region, by, .. }) =
            (((start.0 - self.from_ms) / self.step_ms) as usize, self.query);
        self.coverage[point].add(frame.coverage());
        let wanted = [model.as_ref().map(ModelName::as_str), region.as_ref().map(RegionName::as_str)];
        for (names, row) in frame.rows() {
            let names = names.map(|at| frame.names[at].as_str());
            if wanted.iter().zip(names).all(|(wanted, name)| wanted.is_none_or(|wanted| wanted == name)) {
                let group = match by {
                    None => 0,
                    Some(Split::Model) => self.group(names[0])?,
                    Some(Split::Region) => self.group(names[1])?,
                };
                self.counts[group][point].add(row);
            }
        }
        Ok(())
    }

    fn group(&mut self, name: &str) -> Result<usize, BadQuery> {
        if let Some(known) = self.groups.get(name) {
            return Ok(*known);
        }
        if (self.counts.len() + 1) * self.coverage.len() > VALUES_MAX {
            return Err(BadQuery::TooLarge);
        }
        self.groups.insert(name.to_owned(), self.counts.len());
        self.counts.push(vec![Counts::default(); self.coverage.len()]);
        Ok(self.counts.len() - 1)
    }

    pub fn finish(self) -> Series {
        let samples = self.coverage.iter().map(|it| it.samples).fold(0, u64::saturating_add);
        let group = |(name, at): (String, usize)| {
            let mut total = Counts::default();
            self.counts[at].iter().for_each(|counts| total.add(counts.as_row()));
            let point =
                |(counts, seen): (_, &Coverage)| (seen.ms > 0).then(|| Point::new(counts, seen.samples));
            let points = self.counts[at].iter().zip(&self.coverage).map(point).collect();
            Group { name, total: Point::new(&total, samples), points }
        };
        Series {
            from_unix_ms: self.from_ms,
            step_seconds: self.step_ms / 1_000,
            seconds: self.coverage.iter().map(|it| it.ms as f64 / 1e3).collect(),
            edge_seconds: self.coverage.iter().map(|it| it.edge_ms as f64 / 1e3).collect(),
            groups: self.groups.into_iter().map(group).collect(),
        }
    }
}

impl Series {
    /// Combines what voters have answered to one query. Each may have been down or cut off at another time.
    pub fn merge(mut all: Vec<Self>) -> Option<Self> {
        let seen = |series: &Self| series.edge_seconds.iter().sum::<f64>();
        all.sort_by(|one, other| seen(one).total_cmp(&seen(other)));
        let mut best = all.pop()?;
        all.iter().for_each(|other| best.fill(other));
        Some(best)
    }

    /// Whether a point is missing, other than the newest.
    pub fn has_gap(&self) -> bool {
        self.seconds.iter().rev().skip(1).any(|seconds| *seconds == 0.0)
    }

    /// Takes the points of which the other has seen more. Means and percentiles of the totals stay as they are.
    fn fill(&mut self, other: &Self) {
        let shape = |it: &Self| (it.from_unix_ms, it.step_seconds, it.seconds.len(), it.edge_seconds.len());
        if shape(self) != shape(other) {
            return;
        }
        for Group { name, .. } in &other.groups {
            if let Err(at) = self.groups.binary_search_by(|it| it.name.cmp(name)) {
                let points =
                    self.seconds.iter().map(|seconds| (*seconds > 0.0).then(Point::default)).collect();
                self.groups.insert(at, Group { name: name.clone(), total: Point::default(), points });
            }
        }
        for (at, (seconds, edge_seconds)) in self.seconds.iter_mut().zip(&mut self.edge_seconds).enumerate() {
            // Voters hear the same slice at slightly different times.
            if other.edge_seconds[at] <= *edge_seconds * 1.25 {
                continue;
            }
            (*seconds, *edge_seconds) = (other.seconds[at], other.edge_seconds[at]);
            for Group { name, total, points } in &mut self.groups {
                let better = other.groups.binary_search_by(|it| it.name.cmp(name)).ok();
                let better = better.and_then(|it| *other.groups[it].points.get(at)?).unwrap_or_default();
                if let Some(point) = points.get_mut(at) {
                    total.exchange(point.replace(better).unwrap_or_default(), better);
                }
            }
        }
    }
}

impl Point {
    fn new(counts: &Counts, samples: u64) -> Self {
        let Counts { requests, failed, rejected, limited, prompt_tokens, output_tokens, .. } = *counts;
        let mean = |sum: u64| rounded(sum as f64 / samples.max(1) as f64);
        Self {
            requests,
            failed,
            rejected,
            limited,
            prompt_tokens,
            output_tokens,
            cost: Money(counts.cost_nanos),
            queued: mean(counts.queued),
            replicas: mean(counts.replicas),
            first_token_ms: Percentiles::new(&counts.first_token),
            per_token_ms: Percentiles::new(&counts.per_token),
        }
    }

    /// For whatever reason.
    pub fn errors(&self) -> u64 {
        self.failed.saturating_add(self.rejected).saturating_add(self.limited)
    }

    fn exchange(&mut self, mut old: Self, mut new: Self) {
        for ((sum, old), new) in self.counts().into_iter().zip(old.counts()).zip(new.counts()) {
            *sum = sum.saturating_sub(*old).saturating_add(*new);
        }
    }

    fn counts(&mut self) -> [&mut u64; 7] {
        let Self { requests, failed, rejected, limited, prompt_tokens, output_tokens, cost, .. } = self;
        [requests, failed, rejected, limited, prompt_tokens, output_tokens, &mut cost.0]
    }
}

impl Percentiles {
    fn new(histogram: &Histogram) -> Option<Self> {
        let at = |share| histogram.quantile_ms(share).map(rounded);
        Some(Self { p50: at(0.5)?, p90: at(0.9)?, p99: at(0.99)? })
    }
}

fn rounded(number: f64) -> f64 {
    (number * 100.0).round() / 100.0
}

const DAY: u64 = 86_400;
const STEPS: [u64; 14] = [10, 20, 30, 60, 120, 300, 600, 1_200, 1_800, 3_600, 7_200, 10_800, 21_600, 43_200];
const DAYS_MAX: u64 = 62;
/// A day at the finest step.
const POINTS_MAX: u16 = 8_640;
/// About 15 MB of JSON.
const VALUES_MAX: usize = 50_000;
