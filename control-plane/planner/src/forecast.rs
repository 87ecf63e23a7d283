//! Predicts the demand of one residency class from the shape of yesterday's curve. The level is always today's.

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
    /// The integral and the length of the minute that is not over yet.
    current: (f64, Duration),
    /// The means of the last minutes, the latest last.
    minutes: VecDeque<f32>,
    /// For each minute of the last day, the median of the minutes around it, so that a surge is not expected again. It
    /// ends [`SMOOTHING_MINUTES`] ago.
    curve: VecDeque<f32>,
}

impl Mean {
    pub(crate) fn add(&mut self, value: f64, elapsed: Duration, window: Duration) {
        let kept = (-elapsed.as_secs_f64() / window.as_secs_f64()).exp();
        self.sum = self.sum * kept + value * (1.0 - kept);
        self.weight = self.weight * kept + (1.0 - kept);
    }

    /// One that has seen zeros for a long time.
    pub(crate) fn settled_at_zero() -> Self {
        Self { sum: 0.0, weight: 1.0 }
    }

    pub(crate) fn get(self) -> f64 {
        if self.weight > 0.0 { self.sum / self.weight } else { 0.0 }
    }
}

impl Forecast {
    pub(crate) fn add(&mut self, demand: f64, elapsed: Duration) {
        self.current = (self.current.0 + demand * elapsed.as_secs_f64(), self.current.1 + elapsed);
        while let Some(rest) = self.current.1.checked_sub(MINUTE) {
            let mean = self.current.0 / self.current.1.as_secs_f64();
            self.current = (mean * rest.as_secs_f64(), rest);
            push(&mut self.minutes, mean as f32, 2 * SMOOTHING_MINUTES + 1);
            let mut around = Vec::from(self.minutes.clone());
            let median = *around.select_nth_unstable_by(self.minutes.len() / 2, f32::total_cmp).1;
            push(&mut self.curve, median, CURVE_MINUTES);
        }
    }

    /// The most by which demand grew yesterday within `horizon` of this time, as a factor. It is never below 1: a replica
    /// drains when demand has fallen, not when it is expected to.
    pub(crate) fn growth(&self, horizon: Duration) -> f64 {
        let then = self.curve.front().filter(|then| self.curve.len() == CURVE_MINUTES && **then > 0.0);
        let Some(&then) = then else { return 1.0 };
        let minutes = horizon.as_secs().div_ceil(60).min(HORIZON_MINUTES_MAX) as usize;
        let most = self.curve.iter().take(minutes + 1).copied().fold(then, f32::max);
        f64::from(most / then).min(GROWTH_MAX)
    }
}

fn push(values: &mut VecDeque<f32>, value: f32, most: usize) {
    if values.len() == most {
        values.pop_front();
    }
    values.push_back(value);
}

const MINUTE: Duration = Duration::from_secs(60);
/// To each side.
const SMOOTHING_MINUTES: usize = 15;
const CURVE_MINUTES: usize = 24 * 60 - SMOOTHING_MINUTES;
const HORIZON_MINUTES_MAX: u64 = 120;
/// A ratio to a quiet minute can be anything.
const GROWTH_MAX: f64 = 2.0;

#[cfg(test)]
mod tests {
    use super::*;

    /// After these minutes, in rounds that do not divide a minute.
    fn after(minutes: u64, demand_in_minute: impl Fn(u64) -> f64) -> Forecast {
        let mut forecast = Forecast::default();
        for second in (0..minutes * 60).step_by(7) {
            forecast.add(demand_in_minute(second / 60), Duration::from_secs(7));
        }
        forecast
    }

    #[test]
    fn yesterdays_rise_is_expected_one_horizon_ahead_at_any_level() {
        let demand = |minute| match minute {
            ..600 => 100.0,
            600..1440 => 150.0,
            _ => 10.0,
        };
        let growth = |minutes| after(minutes, demand).growth(10 * MINUTE);
        assert_eq!(
            [595, 1440 + 587, 1440 + 592, 1440 + 598, 1440 + 603].map(growth),
            [1.0, 1.0, 1.5, 1.5, 1.0]
        );
    }

    #[test]
    fn a_surge_a_fall_and_a_start_from_nothing_predict_little() {
        for (before, later, minutes, expected) in [
            (100.0, 250.0, 10, 1.0),
            (100.0, 20.0, 300, 1.0),
            (0.0, 50.0, 300, 1.0),
            (0.1, 50.0, 300, GROWTH_MAX),
        ] {
            let demand = |minute| if (600..600 + minutes).contains(&minute) { later } else { before };
            assert_eq!(after(1440 + 595, demand).growth(10 * MINUTE), expected, "{before} to {later}");
        }
    }

    #[test]
    fn a_young_mean_is_its_samples_unless_it_has_seen_zeros() {
        let means = [Mean::default(), Mean::settled_at_zero()].map(|mut mean| {
            mean.add(100.0, MINUTE / 100, MINUTE);
            mean.get().round()
        });
        assert_eq!(means, [100.0, 1.0]);
    }
}
