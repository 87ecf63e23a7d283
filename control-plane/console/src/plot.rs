//! Lays out values over time as lines with axes. Pure.
//!
//! Positions are percentages, and only the lines are stretched. So labels keep their size on any screen.

use crate::render::{duration, short};
use operator::moment;
use serde::Serialize;
use std::fmt::Write;
use types::UnixMs;

/// The time axis that several plots share.
#[derive(Debug, Serialize)]
pub(crate) struct Axis {
    from: UnixMs,
    until: UnixMs,
    ticks: Vec<(f64, String)>,
    /// Where each time without data begins and ends.
    gaps: Vec<[f64; 2]>,
}

#[derive(Debug, Serialize)]
pub(crate) struct Plot {
    title: String,
    /// From the top.
    ticks: Vec<(f64, String)>,
    lines: Vec<Line>,
}

#[derive(Debug, Serialize)]
pub(crate) struct Line {
    name: String,
    class: &'static str,
    #[serde(skip)]
    values: Vec<Option<f64>>,
    /// In a square of 1,000.
    path: String,
    /// The highest value, for those who cannot see the line.
    peak: Option<String>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Unit {
    Count,
    Ms,
    Money,
}

impl Axis {
    pub(crate) fn new(from_ms: u64, step_ms: u64, has_data: impl ExactSizeIterator<Item = bool>) -> Self {
        let points = has_data.len().max(1);
        let (span_ms, percent) =
            (step_ms * points as u64, |at: usize| rounded(100.0 * at as f64 / points as f64));
        let mut axis = Self {
            from: UnixMs(from_ms),
            until: UnixMs(from_ms + span_ms),
            ticks: Vec::new(),
            gaps: Vec::new(),
        };
        // The newest point is not missing, only not there yet.
        for (at, _) in has_data.take(points - 1).enumerate().filter(|(_, has_data)| !has_data) {
            match axis.gaps.last_mut().filter(|gap| gap[1] == percent(at)) {
                Some(gap) => gap[1] = percent(at + 1),
                None => axis.gaps.push([percent(at), percent(at + 1)]),
            }
        }
        let fitting =
            TICK_MINUTES.into_iter().map(|minutes| minutes * 60_000).find(|it| span_ms / it < TICKS_MAX);
        let every = fitting.unwrap_or(span_ms);
        let tick = |at: u64| {
            let (day, time) = (moment::day((at / DAY_MS) as u32), moment::time_of_day(UnixMs(at)));
            (
                axis.x(UnixMs(at)),
                if at.is_multiple_of(DAY_MS) { day[5..].to_owned() } else { time[..5].to_owned() },
            )
        };
        axis.ticks =
            (from_ms.next_multiple_of(every)..axis.until.0).step_by(every as usize).map(tick).collect();
        axis
    }

    pub(crate) fn x(&self, at: UnixMs) -> f64 {
        let share = at.0.saturating_sub(self.from.0) as f64 / (self.until.0 - self.from.0) as f64;
        rounded(100.0 * share.min(1.0))
    }
}

impl Plot {
    pub(crate) fn new(title: &str, unit: Unit, mut lines: Vec<Line>) -> Self {
        let peak = |line: &Line| line.values.iter().flatten().copied().reduce(f64::max);
        let highest = lines.iter().filter_map(peak).fold(0.0, f64::max);
        // Three or four round steps reach the highest value.
        let least = if highest > 0.0 { highest / 4.0 } else { 1.0 };
        let power = 10_f64.powf(least.log10().floor());
        let step =
            [1.0, 2.0, 5.0].into_iter().map(|it| it * power).find(|it| *it >= least).unwrap_or(10.0 * power);
        let steps = (highest / step).ceil().max(1.0);
        let tick =
            |at: u8| (rounded(100.0 - 100.0 * f64::from(at) / steps), unit.shown(f64::from(at) * step));
        for line in &mut lines {
            (line.path, line.peak) =
                (path(&line.values, steps * step), peak(line).map(|peak| unit.shown(peak)));
        }
        Self { title: title.to_owned(), ticks: (0..=steps as u8).rev().map(tick).collect(), lines }
    }
}

impl Line {
    /// `class` gives it a colour and a pattern. It is broken where a value is `None`.
    pub(crate) fn new(
        name: &str,
        class: &'static str,
        values: impl IntoIterator<Item = Option<f64>>,
    ) -> Self {
        Self {
            name: name.to_owned(),
            class,
            values: values.into_iter().collect(),
            path: String::new(),
            peak: None,
        }
    }

    /// For errors, whose lines would otherwise lie on the axis and on each other.
    pub(crate) fn only_above_zero(mut self) -> Self {
        let is_up = |at: usize| self.values.get(at).is_some_and(|value| value.is_some_and(|it| it > 0.0));
        let is_near = |at: usize| is_up(at.saturating_sub(1)) || is_up(at) || is_up(at + 1);
        self.values =
            self.values.iter().enumerate().map(|(at, value)| value.filter(|_| is_near(at))).collect();
        self
    }
}

impl Unit {
    fn shown(self, value: f64) -> String {
        match self {
            _ if value == 0.0 => "0".to_owned(),
            Self::Ms => duration(value),
            Self::Count | Self::Money if value < 0.1 => {
                let digits = (1.0 - value.log10().floor()) as usize;
                format!("{value:.digits$}").trim_end_matches('0').to_owned()
            }
            Self::Money if value < 100.0 => format!("{value:.2}"),
            Self::Count | Self::Money => short(value),
        }
    }
}

fn path(values: &[Option<f64>], top: f64) -> String {
    let mut path = String::new();
    for (at, value) in values.iter().enumerate() {
        let Some(value) = value else { continue };
        let (x, y) = (1e3 * (at as f64 + 0.5) / values.len() as f64, 1e3 - 1e3 * value / top);
        // A point on its own is a line without length, which its round ends make visible.
        let _ = match at.checked_sub(1).and_then(|before| values[before]) {
            Some(_) => write!(path, "L{x:.0} {y:.0}"),
            None => write!(path, "M{x:.0} {y:.0}h0"),
        };
    }
    path
}

fn rounded(percent: f64) -> f64 {
    (percent * 100.0).round() / 100.0
}

const DAY_MS: u64 = 86_400_000;
const TICK_MINUTES: [u64; 13] = [1, 2, 5, 10, 15, 30, 60, 120, 360, 1_440, 2_880, 10_080, 20_160];
/// As many as fit on a phone.
const TICKS_MAX: u64 = 6;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_breaks_the_line_and_is_not_drawn_as_zero() {
        let values =
            [Some(30.0), Some(0.0), None, None, Some(12.0), None, Some(40.0), Some(3.0), Some(3.0), None];
        let axis = Axis::new(DAY_MS - 120_000, 60_000, values.iter().map(Option::is_some));
        assert_eq!(axis.gaps, [[20.0, 40.0], [50.0, 60.0]]);
        assert_eq!(axis.ticks[..3], [(0.0, "23:58".into()), (20.0, "01-02".into()), (40.0, "00:02".into())]);
        let Plot { lines, ticks, .. } = Plot::new("", Unit::Ms, vec![Line::new("", "", values)]);
        assert_eq!(lines[0].path, "M50 250h0L150 1000M450 700h0M650 0h0L750 925L850 925");
        assert_eq!(
            Vec::from_iter(ticks.iter().map(|it| it.1.as_str())),
            ["40 ms", "30 ms", "20 ms", "10 ms", "0"]
        );
    }

    #[test]
    fn the_scale_fits_any_size() {
        let labels = |unit, value| {
            let plot = Plot::new("", unit, vec![Line::new("", "", [Some(value)])]);
            Vec::from_iter(plot.ticks.into_iter().map(|(_, label)| label)).join(" ")
        };
        assert_eq!(labels(Unit::Count, 0.0), "1 0");
        assert_eq!(labels(Unit::Count, 1.3), "1.5 1 0.5 0");
        assert_eq!(labels(Unit::Count, 2.1e6), "3.0M 2.0M 1.0M 0");
        assert_eq!(labels(Unit::Money, 0.0007), "0.0008 0.0006 0.0004 0.0002 0");
    }
}
