//! Points in time: the clock, and how they are typed and printed.

use schemars::JsonSchema;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use time::OffsetDateTime;
use types::UnixMs;

/// Hours since 1970, written as a day or an hour in UTC: `2026-11-20` or `2026-11-20T15`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Deserialize, JsonSchema)]
#[serde(try_from = "String")]
#[schemars(extend("pattern" = "^[0-9]{4}-[0-9]{2}-[0-9]{2}(T[0-9]{2})?$"))]
pub struct Hour(pub u32);

impl Hour {
    pub fn now() -> Self {
        Self::containing(now())
    }

    pub fn containing(at: UnixMs) -> Self {
        Self(u32::try_from(at.0 / 3_600_000).unwrap_or(u32::MAX))
    }
}

impl TryFrom<String> for Hour {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        parse_hour(&text).map(Self)
    }
}

pub fn now() -> UnixMs {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    UnixMs(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

pub fn from_now(wait: Duration) -> UnixMs {
    UnixMs(now().0.saturating_add(u64::try_from(wait.as_millis()).unwrap_or(u64::MAX)))
}

pub fn ago(time: Duration) -> UnixMs {
    UnixMs(now().0.saturating_sub(time.as_millis().try_into().unwrap_or(u64::MAX)))
}

/// `2026-11-20 15:04 UTC`.
pub fn shown(at: UnixMs) -> String {
    let seconds = i64::try_from(at.0 / 1000).unwrap_or(i64::MAX);
    match OffsetDateTime::from_unix_timestamp(seconds) {
        Ok(at) => identity::refusal::utc(at),
        // After the year 9999.
        Err(_) => "never".to_owned(),
    }
}

/// `18:02:11`, in UTC.
pub fn time_of_day(at: UnixMs) -> String {
    let seconds = at.0 / 1000;
    format!("{:02}:{:02}:{:02}", seconds / 3600 % 24, seconds / 60 % 60, seconds % 60)
}

/// `2026-11-20 18:02:11`, in UTC.
pub fn exact(at: UnixMs) -> String {
    format!("{} {}", day(u32::try_from(at.0 / 86_400_000).unwrap_or(u32::MAX)), time_of_day(at))
}

/// `2026-11-20`, from days since 1970.
pub fn day(days: u32) -> String {
    match OffsetDateTime::UNIX_EPOCH.checked_add(time::Duration::days(days.into())) {
        Some(at) => format!("{}-{:02}-{:02}", at.year(), u8::from(at.month()), at.day()),
        None => "never".to_owned(),
    }
}

/// `2026-11-20T15`, from hours since 1970, in UTC.
pub fn hour(hours: u32) -> String {
    // A period that begins in the last month of 9999 ends after the last hour that can be written.
    const LAST: u32 = 2_932_897 * HOURS_A_DAY - 1;
    let hours = hours.min(LAST);
    format!("{}T{:02}", day(hours / HOURS_A_DAY), hours % HOURS_A_DAY)
}

/// Parses the output of [`day`] or [`hour`] into hours since 1970; a day means its first hour.
pub fn parse_hour(text: &str) -> Result<u32, String> {
    let bad = || format!("{text:?} must be a day, such as 2026-11-20, or an hour, such as 2026-11-20T15");
    let (date, hour) = text.split_once('T').unwrap_or((text, "00"));
    let number = |text: &str, digits: usize| {
        let is_number = text.len() == digits && text.bytes().all(|byte| byte.is_ascii_digit());
        is_number.then(|| text.parse::<u16>().ok()).flatten()
    };
    let parts: Vec<&str> = date.split('-').collect();
    let [year, month, day] = parts[..] else { return Err(bad()) };
    let (Some(year), Some(month), Some(day), Some(hour)) =
        (number(year, 4), number(month, 2), number(day, 2), number(hour, 2))
    else {
        return Err(bad());
    };
    let [month, day, hour] = [month, day, hour].map(|part| u8::try_from(part).unwrap_or(u8::MAX));
    let none = || format!("{text} does not exist");
    let month = time::Month::try_from(month).map_err(|_| none())?;
    let date = time::Date::from_calendar_date(year.into(), month, day).map_err(|_| none())?;
    let days = (date - OffsetDateTime::UNIX_EPOCH.date()).whole_days();
    let days = u32::try_from(days).map_err(|_| format!("{text} is before 1970"))?;
    match u32::from(hour) {
        hour @ 0..HOURS_A_DAY => Ok(days * HOURS_A_DAY + hour),
        _ => Err(none()),
    }
}

/// The hours of the month (UTC) that contains this hour.
pub fn month_of(hours: u32) -> std::ops::Range<u32> {
    let Some(at) = OffsetDateTime::UNIX_EPOCH.checked_add(time::Duration::hours(hours.into())) else {
        return hours..hours;
    };
    let first = hours / HOURS_A_DAY + 1 - u32::from(at.day());
    let days = u32::from(at.month().length(at.year()));
    first * HOURS_A_DAY..(first + days) * HOURS_A_DAY
}

pub const HOURS_A_DAY: u32 = 24;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moment_is_shown_to_the_minute() {
        assert_eq!(shown(UnixMs(1_800_000_000_000)), "2027-01-15 08:00 UTC");
        assert_eq!(shown(UnixMs(u64::MAX)), "never");
    }

    #[test]
    fn days_and_hours_are_read_as_they_are_written() {
        for hours in [0, 1, 23, 24, 495_000, 495_001, 494_592] {
            assert_eq!(parse_hour(&hour(hours)), Ok(hours));
            assert_eq!(parse_hour(&day(hours / 24)), Ok(hours / 24 * 24));
        }
        for bad in ["", "2026", "2026-1-1", "26-01-01", "2026-11-20T", "2026-11-20T1", "2026-11-20 15", "x"] {
            assert!(parse_hour(bad).unwrap_err().contains("2026-11-20T15"), "{bad}");
        }
        for none in ["2026-02-29", "2026-13-01", "2026-00-01", "2026-11-20T24", "2026-11-31"] {
            assert_eq!(parse_hour(none).unwrap_err(), format!("{none} does not exist"));
        }
        assert!(parse_hour("1969-12-31").unwrap_err().contains("before 1970"));
    }

    #[test]
    fn a_month_begins_on_its_first_day() {
        let month = |text: &str| {
            let month = month_of(parse_hour(text).unwrap());
            (hour(month.start), hour(month.end))
        };
        let months = |from: &str, to: &str| (from.to_owned(), to.to_owned());
        assert_eq!(month("2026-11-01"), months("2026-11-01T00", "2026-12-01T00"));
        assert_eq!(month("2026-12-31T23"), months("2026-12-01T00", "2027-01-01T00"));
        assert_eq!(month("2028-02-29"), months("2028-02-01T00", "2028-03-01T00"));
    }
}
