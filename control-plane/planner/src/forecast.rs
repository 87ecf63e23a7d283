//! Predicts the arrivals of one residency class: the recent mean, bent as yesterday's curve was at this time, and raised
//! by as much as such predictions have usually been too low.

use std::collections::VecDeque;
use std::time::Duration;

/// An exponentially weighted mean, which is not biased towards zero while it is young.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Mean {
    sum: f64,
    weight: f64,
}

#[derive(Debug, Default)]
pub(crate) struct Forecast {
    /// The mean of each past minute, the latest last.
    minutes: VecDeque<f32>,
    /// The requests and the time of the minute that is not over yet.
    current: (f64, Duration),
    /// The predictions of the last minutes, the latest last.
    predicted: VecDeque<f32>,
    /// Of each past minute, its mean over what was predicted for it.
    errors: VecDeque<f32>,
    margin: f64,
}

impl Mean {
    pub(crate) fn add(&mut self, value: f64, elapsed: Duration, window: Duration) {
        let kept = (-elapsed.as_secs_f64() / window.as_secs_f64()).exp();
        self.sum = self.sum * kept + value * (1.0 - kept);
        self.weight = self.weight * kept + (1.0 - kept);
    }

    /// One that has seen zeros for a long time.
    pub(crate) fn of_zeros() -> Self {
        Self { sum: 0.0, weight: 1.0 }
    }

    pub(crate) fn get(self) -> f64 {
        if self.weight > 0.0 { self.sum / self.weight } else { 0.0 }
    }
}

impl Forecast {
    /// `recent` is the mean rate of the last minutes, and `horizon` how far ahead it has to be predicted.
    pub(crate) fn add(&mut self, rate: f64, elapsed: Duration, recent: f64, horizon: Duration) {
        self.current = (self.current.0 + rate * elapsed.as_secs_f64(), self.current.1 + elapsed);
        while let Some(rest) = self.current.1.checked_sub(MINUTE) {
            let mean = self.current.0 / self.current.1.as_secs_f64();
            self.current = (mean * rest.as_secs_f64(), rest);
            push(&mut self.minutes, mean as f32, DAY_MINUTES + 2 * SMOOTHING_MINUTES);
            let made = self.predicted.len().checked_sub(minutes(horizon).max(1));
            if let Some(predicted) = made.map(|at| self.predicted[at]).filter(|predicted| *predicted > 0.0) {
                push(&mut self.errors, mean as f32 / predicted, DAY_MINUTES);
                self.margin = usual_error(&self.errors);
            }
            let predicted = recent * self.trend(horizon);
            push(&mut self.predicted, predicted as f32, HORIZON_MINUTES_MAX);
        }
    }

    /// The rate to be ready for after `horizon`.
    pub(crate) fn predict(&self, recent: f64, horizon: Duration) -> f64 {
        recent * self.trend(horizon) * self.margin.max(1.0)
    }

    /// By what factor the rate changed yesterday, from this time until `horizon` later.
    fn trend(&self, horizon: Duration) -> f64 {
        let Some(now) = self.minutes.len().checked_sub(DAY_MINUTES + SMOOTHING_MINUTES) else { return 1.0 };
        // A median, so that yesterday's surge is not expected again.
        let around = |first: usize| quantile(self.minutes.range(first..first + 2 * SMOOTHING_MINUTES), 0.5);
        let (then, later) = (around(now), around(now + minutes(horizon)));
        if then > 0.0 { (later / then).clamp(0.5, 2.0) } else { 1.0 }
    }
}

fn usual_error(errors: &VecDeque<f32>) -> f64 {
    if errors.len() < ERRORS_MIN { 1.0 } else { quantile(errors.iter(), ERROR_QUANTILE).min(MARGIN_MAX) }
}

fn quantile<'a>(values: impl Iterator<Item = &'a f32>, part: f64) -> f64 {
    let mut values: Vec<f32> = values.copied().collect();
    let at = ((values.len() - 1) as f64 * part) as usize;
    f64::from(*values.select_nth_unstable_by(at, f32::total_cmp).1)
}

fn minutes(horizon: Duration) -> usize {
    (horizon.as_secs().div_ceil(60) as usize).min(HORIZON_MINUTES_MAX)
}

fn push(values: &mut VecDeque<f32>, value: f32, most: usize) {
    if values.len() == most {
        values.pop_front();
    }
    values.push_back(value);
}

const MINUTE: Duration = Duration::from_secs(60);
const DAY_MINUTES: usize = 24 * 60;
/// To each side.
const SMOOTHING_MINUTES: usize = 15;
const HORIZON_MINUTES_MAX: usize = 120;
/// Fewer would make a margin of the first ramp.
const ERRORS_MIN: usize = 60;
const ERROR_QUANTILE: f64 = 0.8;
const MARGIN_MAX: f64 = 1.6;
