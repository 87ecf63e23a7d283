//! Reads the value of `--schedule`, such as `mon-fri 08:00-18:00 Europe/Berlin=8`.

use anyhow::{Context, bail};
use types::intent::{ScheduledMin, Weekday};

pub(super) fn parse(text: &str) -> anyhow::Result<ScheduledMin> {
    let (when, min) = text.rsplit_once('=').context(FORM)?;
    let (days, hours, time_zone) = match when.split_whitespace().collect::<Vec<_>>()[..] {
        [days, hours, time_zone] => (weekdays(days)?, hours, time_zone),
        [hours, time_zone] => (Vec::new(), hours, time_zone),
        _ => bail!(FORM),
    };
    let (from, to) = hours.split_once('-').filter(|_| hours.contains(':')).context(FORM)?;
    Ok(ScheduledMin {
        min: min.trim().parse().ok().context(FORM)?,
        days,
        from: from.parse()?,
        to: to.parse()?,
        time_zone: time_zone.to_owned(),
    })
}

/// A range may wrap around the week, as `sun-thu` does.
fn weekdays(text: &str) -> anyhow::Result<Vec<Weekday>> {
    let mut days = Vec::new();
    for range in text.to_lowercase().split(',') {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let first: Weekday = first.parse()?;
        let last: Weekday = last.parse()?;
        let from_first = Weekday::ALL.into_iter().cycle().skip_while(|day| *day != first);
        days.extend(from_first.take_while(|day| *day != last).chain([last]));
    }
    days.sort_unstable();
    days.dedup();
    Ok(days)
}

const FORM: &str = "must be like \"mon-fri 08:00-18:00 Europe/Berlin=8\"; the days may be left out";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn days_are_lists_of_ranges_and_the_time_zone_is_required() {
        let read = |text| parse(text).map(|it| format!("{it}={}", it.min)).ok();
        assert_eq!(read("Sat-Mon,wed,sun 22:00-06:00 UTC=3").unwrap(), "mon,wed,sat,sun 22:00-06:00 UTC=3");
        assert_eq!(read("08:00-24:00 Etc/GMT-2 = 1").unwrap(), "08:00-24:00 Etc/GMT-2=1");
        for bad in ["mon-fri 08:00-18:00=8", "08:00-18:00 UTC", "mo 08:00-18:00 UTC=1", "08:00-18:00 UTC=-1"]
        {
            assert_eq!(read(bad), None, "{bad}");
        }
    }
}
