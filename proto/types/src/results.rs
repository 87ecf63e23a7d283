//! How clients' requests go at a replica: how many fail, and how their times grow with its load.
//!
//! Each running request adds a like amount to a step of an engine, so a straight line fits those times.

use crate::attainment::Attainment;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The requests of the last one to two [`WINDOW`]s at one replica.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplicaResults {
    pub completed: u32,
    /// By the replica's fault.
    pub failed: u32,
    /// Internal errors since the last completed request, whoever is at fault.
    pub errors_in_a_row: u32,
    /// It has completed one in the last ten seconds.
    pub is_completing: bool,
    pub first_token: TimeSamples,
    pub each_token: TimeSamples,
    /// Only if its deployment has targets.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub attainment: Option<Box<Attainment>>,
}

/// Times in seconds, each with the number of running requests, as the sums that a line is fitted from.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct TimeSamples([f64; 6]);

/// Neither a duration nor JSON can give NaN.
impl Eq for TimeSamples {}

/// How a time grows with the requests that a replica runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TimeCurve {
    /// For a request that has the replica to itself.
    pub alone_us: u64,
    /// What each further request adds.
    pub per_request_us: u64,
}

/// The speed of a version on one kind of node. A curve is null until it was measured under several loads.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Speed {
    /// The GPUs of a replica, such as `2 x NVIDIA L4`; or `cpu`, or `unknown` for pods.
    pub node_kind: String,
    /// For the prompts that clients stream.
    pub first_token: Option<TimeCurve>,
    pub each_token: Option<TimeCurve>,
}

impl ReplicaResults {
    pub fn add(
        &mut self,
        Self { completed, failed, errors_in_a_row, is_completing, first_token, each_token, attainment }: &Self,
    ) {
        self.completed = self.completed.saturating_add(*completed);
        self.failed = self.failed.saturating_add(*failed);
        self.errors_in_a_row = self.errors_in_a_row.saturating_add(*errors_in_a_row);
        self.is_completing |= is_completing;
        self.first_token.merge(first_token, 1.0);
        self.each_token.merge(each_token, 1.0);
        if let Some(more) = attainment {
            self.attainment.get_or_insert_with(|| Attainment::new(more.targets).into()).merge(more, 1.0);
        }
    }
}

impl TimeSamples {
    pub fn add(&mut self, running: f64, time: Duration) {
        let time = time.as_secs_f64();
        self.merge(&Self([1.0, running, time, running * running, running * time, time * time]), 1.0);
    }

    /// A negative `weight` takes the samples out.
    pub fn merge(&mut self, other: &Self, weight: f64) {
        for (sum, more) in self.0.iter_mut().zip(other.0) {
            *sum += weight * more;
        }
    }

    pub fn count(&self) -> f64 {
        self.0[0]
    }

    pub fn mean_running(&self) -> f64 {
        self.0[1] / self.count()
    }

    pub fn mean_seconds(&self) -> f64 {
        self.0[2] / self.count()
    }

    /// How many times their mean a time may be at this load. Less load demands no more speed.
    pub fn factor_at(&self, running: f64) -> f64 {
        1.0 + self.steepest_growth() * (running - self.mean_running()).max(0.0)
    }

    /// The most seconds that one more request plausibly adds.
    pub fn steepest_slope(&self) -> f64 {
        self.steepest_growth() * self.mean_seconds()
    }

    /// The fewest seconds that one more plausibly adds; `None` unless it is clear that it adds any.
    pub fn least_slope(&self) -> Option<f64> {
        let (slope, error) = self.slope()?;
        (slope > 2.0 * STANDARD_ERRORS * error).then_some(slope - STANDARD_ERRORS * error)
    }

    /// As a share of the mean time. It takes the steepest line that the samples leave plausible, since it is used beyond
    /// them. The steepest of all is that of an engine which gains nothing from a batch.
    fn steepest_growth(&self) -> f64 {
        let steepest = 1.0 / self.mean_running();
        let growth = self
            .slope()
            .map_or(steepest, |(slope, error)| (slope + STANDARD_ERRORS * error) / self.mean_seconds());
        growth.min(steepest).max(0.0)
    }

    /// The likeliest line; `None` if the samples are too few, or all of one load.
    pub fn curve(&self) -> Option<TimeCurve> {
        if self.count() < CURVE_SAMPLES_MIN {
            return None;
        }
        let slope = self.slope()?.0.min(self.mean_seconds() / self.mean_running()).max(0.0);
        let alone = self.mean_seconds() - slope * (self.mean_running() - 1.0);
        Some(TimeCurve {
            alone_us: (alone * 1e6).round() as u64,
            per_request_us: (slope * 1e6).round() as u64,
        })
    }

    /// The seconds that one more request adds, and the standard error of that.
    fn slope(&self) -> Option<(f64, f64)> {
        let [count, x, y, xx, xy, yy] = self.0;
        let spread = xx - x * x / count;
        if count < 3.0 || spread < 0.5 || y <= 0.0 {
            return None;
        }
        let slope = (xy - x * y / count) / spread;
        let residual = (yy - y * y / count - slope * slope * spread).max(0.0);
        Some((slope, (residual / (count - 2.0) / spread).sqrt()))
    }
}

impl TimeCurve {
    pub fn micros_at(self, running: f64) -> f64 {
        self.alone_us as f64 + self.per_request_us as f64 * (running - 1.0)
    }
}

pub const WINDOW: Duration = Duration::from_secs(30);
const STANDARD_ERRORS: f64 = 2.0;
const CURVE_SAMPLES_MIN: f64 = 20.0;

#[cfg(test)]
mod tests {
    use super::*;

    fn samples(loads: &[u32]) -> TimeSamples {
        let mut all = TimeSamples::default();
        for running in loads.repeat(20) {
            all.add(running.into(), Duration::from_millis(18) + Duration::from_millis(2) * running);
        }
        all
    }

    #[test]
    fn a_curve_needs_several_loads() {
        assert_eq!(samples(&[2, 10]).curve(), Some(TimeCurve { alone_us: 20_000, per_request_us: 2_000 }));
        assert_eq!(samples(&[6]).curve(), None);
        let percent = |loads, running| (100.0 * samples(loads).factor_at(running)).round() as u32;
        assert_eq!([percent(&[2, 10], 21.0), percent(&[6], 21.0), percent(&[2, 10], 1.0)], [200, 350, 100]);
    }
}
