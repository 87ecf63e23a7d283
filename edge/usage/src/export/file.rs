//! Names of Parquet files. They contain what a reader needs to select files. The same rows get the same name, but after
//! a crash the same rows can be in files with different names. Readers must count each (`log`, `sequence`) once.

use std::fmt;
use std::str::FromStr;
use time::{Date, Duration, OffsetDateTime};
use types::roll_up::{EdgeId, LogId};

/// `v1/<YYYY-MM-DD>/<HH>/<region>-<edge>-<log id>-<first>-<last>.parquet`, after the prefix of the destination.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct FileName {
    /// Hours since 1970.
    pub hour: u32,
    /// `<region>-<edge>`, for information.
    pub edge: String,
    pub log: LogId,
    /// First and last sequence. Sequences between them that belong to other hours are in other files.
    pub first: u64,
    pub last: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("not the name of a file with raw usage records")]
pub struct BadFileName;

impl FileName {
    pub fn new(hour: u32, edge: &EdgeId, log: LogId, first: u64, last: u64) -> Self {
        Self { hour, edge: format!("{}-{}", edge.region, edge.name), log, first, last }
    }

    /// The directory for an hour.
    pub fn directory(hour: u32) -> String {
        let at = OffsetDateTime::UNIX_EPOCH.checked_add(Duration::hours(hour.into()));
        // After the year 9999.
        let date = at.map_or(Date::MAX, OffsetDateTime::date);
        let (year, month, day) = (date.year(), u8::from(date.month()), date.day());
        format!("{VERSION}/{year:04}-{month:02}-{day:02}/{:02}", hour % HOURS_A_DAY)
    }
}

impl fmt::Display for FileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { hour, edge, log, first, last } = self;
        write!(f, "{}/{edge}-{log}-{first}-{last}.parquet", Self::directory(*hour))
    }
}

impl FromStr for FileName {
    type Err = BadFileName;

    fn from_str(text: &str) -> Result<Self, BadFileName> {
        let parsed = || {
            let mut parts = text.split('/');
            let (VERSION, date, hour, name, None) =
                (parts.next()?, parts.next()?, parts.next()?, parts.next()?, parts.next())
            else {
                return None;
            };
            let mut date = date.split('-');
            let (year, month, day) =
                (date.next()?.parse().ok()?, date.next()?.parse::<u8>().ok()?, date.next()?.parse().ok()?);
            let date = Date::from_calendar_date(year, month.try_into().ok()?, day).ok()?;
            let days = u32::try_from((date - OffsetDateTime::UNIX_EPOCH.date()).whole_days()).ok()?;
            let hour = hour.parse::<u32>().ok().filter(|hour| *hour < HOURS_A_DAY)?;
            // The names of regions and edges can contain hyphens.
            let mut parts = name.strip_suffix(".parquet")?.rsplitn(4, '-');
            let (last, first) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
            let log = parts.next()?.parse().ok()?;
            let edge = parts.next()?.to_owned();
            Some(Self { hour: days.checked_mul(HOURS_A_DAY)?.checked_add(hour)?, edge, log, first, last })
        };
        // Rejects other spellings of the same name.
        parsed().filter(|name| name.to_string() == text).ok_or(BadFileName)
    }
}

/// Version of the format. Readers ignore files with another one.
const VERSION: &str = "v1";
const HOURS_A_DAY: u32 = 24;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_names_round_trip() {
        let edge: EdgeId = "us-east/e-1".parse().unwrap();
        let name = FileName::new(498_681, &edge, LogId([0xab; 16]), 7, 120);
        let text = "v1/2026-11-21/09/us-east-e-1-abababababababababababababababab-7-120.parquet";
        assert_eq!(name.to_string(), text);
        assert_eq!(text.parse(), Ok(name));
        for bad in
            ["", "v2/", &text.replace("v1", "v2"), &text.replace("/09", "/24"), &text.replace("-7-", "-07-")]
        {
            assert_eq!(bad.parse::<FileName>(), Err(BadFileName), "{bad}");
        }
        assert!(FileName::directory(u32::MAX).starts_with("v1/9999-12-31/"));
    }
}
