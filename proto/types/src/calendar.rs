//! Months in UTC, computed with whole numbers. Years begin in March here, so that the leap day is the last one.

use crate::time::UnixMs;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// Months since the year 0, written like `2026-11`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Month(pub u32);

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a month must be written like 2026-11")]
pub struct BadMonth;

impl Month {
    /// The month in UTC.
    pub fn at(time: UnixMs) -> Self {
        Self::containing(time.0 / 86_400_000)
    }

    /// The month of a day, which is counted since 1970.
    pub fn containing(day: u64) -> Self {
        let day = day.min(DAYS_MAX) + DAYS_TO_1970;
        let era = day / DAYS_OF_400_YEARS;
        let in_era = day % DAYS_OF_400_YEARS;
        let year = (in_era - in_era / 1_460 + in_era / 36_524 - in_era / 146_096) / 365;
        let in_year = in_era - (365 * year + year / 4 - year / 100);
        let from_march = (5 * in_year + 2) / 153;
        let from_january = (from_march + 2) % 12;
        let year = era * 400 + year + u64::from(from_january < 2);
        Self(u32::try_from(year * 12 + from_january).unwrap_or(u32::MAX))
    }

    /// Days from 1970 to the first day of the month; 0 for earlier months.
    pub fn first_day(self) -> u64 {
        let (year, from_january) = (u64::from(self.0 / 12), u64::from(self.0 % 12));
        let from_march = (from_january + 10) % 12;
        let Some(year) = year.checked_sub(u64::from(from_january < 2)) else { return 0 };
        let in_era = year % 400;
        let in_year = (153 * from_march + 2) / 5;
        let day = year / 400 * DAYS_OF_400_YEARS + in_era * 365 + in_era / 4 - in_era / 100 + in_year;
        day.saturating_sub(DAYS_TO_1970)
    }

    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl fmt::Display for Month {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:04}-{:02}", self.0 / 12, self.0 % 12 + 1)
    }
}

impl FromStr for Month {
    type Err = BadMonth;

    fn from_str(text: &str) -> Result<Self, BadMonth> {
        let (year, month) = text.split_once('-').ok_or(BadMonth)?;
        let is_digits = year.bytes().chain(month.bytes()).all(|byte| byte.is_ascii_digit());
        match (year.parse::<u32>(), month.parse::<u32>()) {
            (Ok(number), Ok(month @ 1..=12)) if is_digits && year.len() == 4 => {
                Ok(Self(number * 12 + month - 1))
            }
            _ => Err(BadMonth),
        }
    }
}

crate::text::text_form!(Month);

const DAYS_OF_400_YEARS: u64 = 146_097;
/// From 1 March of the year 0.
const DAYS_TO_1970: u64 = 719_468;
/// Days after the year 100,000 are treated as this one: such a clock is wrong.
const DAYS_MAX: u64 = 36_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_month_is_read_as_it_is_written() {
        for (text, month) in [("1970-01", 12 * 1970), ("2026-12", 12 * 2026 + 11)] {
            assert_eq!(text.parse(), Ok(Month(month)));
            assert_eq!(Month(month).to_string(), text);
        }
        for bad in ["", "2026", "26-11", "2026-00", "2026-13", "2026-11-01", "+026-11"] {
            assert_eq!(bad.parse::<Month>(), Err(BadMonth), "{bad}");
        }
    }

    #[test]
    fn each_day_is_in_its_month() {
        assert_eq!((Month::containing(0), Month(12 * 1970).first_day()), (Month(12 * 1970), 0));
        // 29 February and 1 March 2024.
        assert_eq!([19_782, 19_783].map(Month::containing), [Month(12 * 2024 + 1), Month(12 * 2024 + 2)]);
        for day in (0..200_000).chain([u64::MAX]) {
            let month = Month::containing(day);
            assert!((month.first_day()..month.next().first_day()).contains(&day.min(DAYS_MAX)), "{day}");
        }
        assert_eq!(Month(0).first_day(), 0);
        assert!(Month(u32::MAX).next().first_day() > DAYS_MAX);
    }
}
