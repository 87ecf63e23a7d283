//! Places in a plot. They are percentages, so that plots stretch with the page while their labels keep their size.

use scenario::Report;

/// The time axis that all plots of a drill share.
#[derive(Debug, Clone, Copy)]
pub struct Axis {
    seconds: u64,
}

impl Axis {
    pub fn for_report(report: &Report) -> Self {
        let ends = report.faults.iter().map(|it| it.ended_ms.div_ceil(1_000));
        Self { seconds: ends.fold(report.seconds.len() as u64, Ord::max).max(1) }
    }

    pub fn x(self, seconds: f64) -> f64 {
        percent(seconds, self.seconds as f64)
    }

    pub fn column_seconds(self) -> u64 {
        self.step(COLUMNS_MAX)
    }

    /// Their places and labels.
    pub fn ticks(self) -> Vec<(f64, String)> {
        let step = self.step(TICKS_MAX);
        let (unit, name) = if step < 60 { (1, "s") } else { (60, "min") };
        let times = (0..=self.seconds / step).map(|tick| tick * step);
        times.map(|at| (self.x(at as f64), format!("{} {name}", at / unit))).collect()
    }

    /// The shortest round time that divides the axis into at most this number of parts.
    fn step(self, parts: u64) -> u64 {
        let least = self.seconds.div_ceil(parts);
        let round = [1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1_800];
        round.into_iter().find(|step| *step >= least).unwrap_or(least.next_multiple_of(3_600))
    }
}

/// The top of a scale for values up to `most`: a round number whose half is whole.
pub fn top(most: f64) -> u64 {
    let round = (0..18).flat_map(|power| [2, 4, 6, 8, 10].map(|digit| digit * 10_u64.pow(power)));
    round.into_iter().find(|top| *top as f64 >= most).unwrap_or(u64::MAX)
}

pub fn percent(part: f64, whole: f64) -> f64 {
    (part / whole * 100_000.0).round() / 1_000.0
}

/// A column is then at least three pixels wide.
const COLUMNS_MAX: u64 = 240;
const TICKS_MAX: u64 = 8;
