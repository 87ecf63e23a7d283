//! How long usage is kept by hour, by day and by month.
//!
//! After 35 days, the hours of a day are summed up as one day. After 400 days, usage is deleted. If the ledger is full,
//! it gives up the oldest detail first: it sums up hours as days, up to today, then days as months, and at last deletes
//! the oldest months. The current month always stays, because budgets need it.
//!
//! What four million rows hold, by the number of series that are used on a day, in 8 of its hours:
//!
//! | Series | By hour | By day | By month |
//! |---|---|---|---|
//! | 5,000 | 35 days | 400 days | |
//! | 8,000 | a few days | 400 days | |
//! | 250,000 | | today | a year |
//! | 1,000,000 | | today | this month and the last |
//! | 1,700,000 | | today | this month |
//! | more | the rest is counted only by tenant and month, with model and region `unknown` | | |

use types::Month;

/// All fields are days since 1970, and none ever goes back.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Detail {
    /// Earlier days are kept as days.
    pub hourly_from: u32,
    /// Earlier days are kept as months.
    pub daily_from: u32,
    /// Earlier days are deleted.
    pub kept_from: u32,
}

/// The period that a row sums up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Grain {
    Day,
    Hour,
    Month,
}

impl Detail {
    /// The row in which the usage of an hour is counted.
    pub fn row_for(&self, hour: u32) -> (Grain, u32) {
        let day = hour / HOURS_A_DAY;
        if day < self.daily_from {
            Self::month_of(hour)
        } else if day < self.hourly_from {
            (Grain::Day, day)
        } else {
            (Grain::Hour, hour)
        }
    }

    /// The row for an hour if the ledger is full: one for the whole month.
    pub fn month_of(hour: u32) -> (Grain, u32) {
        (Grain::Month, month_begins(hour / HOURS_A_DAY))
    }

    /// Older rows of a grain must be summed up or deleted. The result has the unit of the rows, hours or days.
    pub fn unchanged_from(&self, grain: Grain) -> u32 {
        match grain {
            Grain::Hour => self.hourly_from.saturating_mul(HOURS_A_DAY),
            Grain::Day => self.daily_from.max(self.kept_from),
            Grain::Month => month_begins(self.kept_from),
        }
    }

    /// Gives up the detail of days that are old enough.
    #[must_use]
    pub fn aged(self, today: u32) -> Self {
        Self {
            hourly_from: self.hourly_from.max(today.saturating_sub(HOURLY_DAYS)),
            kept_from: self.kept_from.max(today.saturating_sub(KEPT_DAYS)),
            ..self
        }
    }

    /// The next step to fewer rows. Changes nothing if there is nothing left to give up.
    #[must_use]
    pub fn reduced(self, today: u32) -> Self {
        let Self { hourly_from, daily_from, kept_from } = self;
        let next_month = |day| month_after(day).min(today);
        if hourly_from <= today {
            Self { hourly_from: hourly_from + 1, ..self }
        } else if daily_from < today {
            Self { daily_from: next_month(daily_from.max(kept_from)), ..self }
        } else if kept_from < month_begins(today) {
            Self { kept_from: next_month(kept_from), ..self }
        } else {
            self
        }
    }
}

fn month_begins(day: u32) -> u32 {
    narrow(Month::containing(day.into()).first_day())
}

fn month_after(day: u32) -> u32 {
    narrow(Month::containing(day.into()).next().first_day())
}

pub(crate) fn narrow(day: u64) -> u32 {
    u32::try_from(day).unwrap_or(u32::MAX)
}

pub const HOURS_A_DAY: u32 = 24;
/// Reports about the last month show hours.
pub const HOURLY_DAYS: u32 = 35;
/// A year, plus a month in which to look at it.
pub const KEPT_DAYS: u32 = 400;
