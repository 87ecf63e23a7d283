//! Reads numbers and times as publishers and spreadsheets write them.

use time::{Date, Month, OffsetDateTime, Time, UtcOffset};

/// A whole number, perhaps with separators between thousands, with zeros after the point, or with an exponent.
pub(super) fn count(text: &str) -> Option<u64> {
    if text.contains(['e', 'E']) {
        let number: f64 = text.replace(',', ".").parse().ok()?;
        return number.to_string().parse().ok();
    }
    let zeros = text.rsplit_once(MARKS).filter(|(_, zeros)| matches!(*zeros, "0" | "00"));
    ungrouped(zeros.map_or(text, |(whole, _)| whole))?.parse().ok()
}

/// The digits of a number without decimals.
fn ungrouped(text: &str) -> Option<String> {
    let groups: Vec<&str> = text.split(['.', ',', ' ', '\'', '\u{2019}', '\u{a0}', '\u{202f}']).collect();
    let is_grouped = groups.len() == 1
        || (1..=3).contains(&groups[0].len()) && groups[1..].iter().all(|group| group.len() == 3);
    Some(groups.concat())
        .filter(|digits| is_grouped && !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit()))
}

/// Reads a column of numbers with decimals.
pub(super) struct Decimals {
    /// The decimal mark, once a cell has shown it.
    pub(super) mark: Option<char>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum BadSeconds {
    #[error("is not a number of seconds")]
    Shape,
    #[error(
        "may have decimals or thousands; save the file without separators between thousands, with commas between cells"
    )]
    Ambiguous,
}

impl Decimals {
    pub(super) fn read(&mut self, text: &str) -> Result<f64, BadSeconds> {
        let whole = ungrouped(text);
        let Some((at, mark)) = text.char_indices().rfind(|(_, letter)| MARKS.contains(letter)) else {
            return whole.as_deref().unwrap_or(text).parse().map_err(|_| BadSeconds::Shape);
        };
        let (before, decimals) = (&text[..at], &text[at + 1..]);
        let has_other_mark = before.contains(|letter: char| !letter.is_ascii_digit() && letter != mark);
        let is_thousands = match whole {
            None => false,
            Some(_) if before.contains(mark) => true,
            Some(_) if has_other_mark || before.starts_with('0') => false,
            Some(_) => self.mark.ok_or(BadSeconds::Ambiguous)? != mark,
        };
        let plain = match whole.filter(|_| is_thousands) {
            Some(digits) => digits,
            None => {
                self.mark = Some(mark);
                format!("{}.{decimals}", ungrouped(before).ok_or(BadSeconds::Shape)?)
            }
        };
        plain.parse().map_err(|_| BadSeconds::Shape)
    }
}

/// `2023-11-16 18:15:46.6805900`, possibly with `T` for the space and an offset at the end; in microseconds since the
/// Unix epoch.
pub(super) fn moment(text: &str) -> Option<i128> {
    let (date, rest) = text.split_once([' ', 'T'])?;
    let (clock, offset) = match rest.find(['+', '-', 'Z']) {
        Some(at) => (&rest[..at], offset(&rest[at..])?),
        None => (rest, UtcOffset::UTC),
    };
    let mut date = date.splitn(3, '-');
    let (year, month, day) = (date.next()?, date.next()?, date.next()?);
    let month = Month::try_from(month.parse::<u8>().ok()?).ok()?;
    let date = Date::from_calendar_date(year.parse().ok()?, month, day.parse().ok()?).ok()?;
    let (clock, fraction) = clock.split_once(MARKS).unwrap_or((clock, "0"));
    let mut clock = clock.splitn(3, ':');
    let (hour, minute, second) = (clock.next()?, clock.next()?, clock.next()?);
    if fraction.is_empty() || fraction.len() > 9 || !fraction.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let nanos: u32 = format!("{fraction:0<9}").parse().ok()?;
    let clock =
        Time::from_hms_nano(hour.parse().ok()?, minute.parse().ok()?, second.parse().ok()?, nanos).ok()?;
    Some(OffsetDateTime::new_in_offset(date, clock, offset).unix_timestamp_nanos() / 1000)
}

fn offset(text: &str) -> Option<UtcOffset> {
    if text == "Z" {
        return Some(UtcOffset::UTC);
    }
    let (sign, rest) = text.split_at(1);
    let sign = match sign {
        "+" => 1,
        "-" => -1,
        _ => return None,
    };
    // `parse` would accept another sign.
    let number = |text: &str| {
        if text.bytes().all(|byte| byte.is_ascii_digit()) { text.parse::<i8>().ok() } else { None }
    };
    // Python writes +0100, and PostgreSQL +01.
    let (hours, minutes) = rest.split_once(':').or_else(|| rest.split_at_checked(2))?;
    let minutes = if rest.len() == 2 { "00" } else { minutes };
    UtcOffset::from_hms(sign * number(hours)?, sign * number(minutes)?, 0).ok()
}

const MARKS: [char; 2] = ['.', ','];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exponents_and_short_offsets_keep_their_value() {
        assert_eq!(
            ["2.162E+03", "2,162e3", "2.5e0", "-1e3"].map(count),
            [Some(2162), Some(2162), None, None]
        );
        for offset in ["+01:00", "+0100", "+01"] {
            assert_eq!(moment(&format!("1970-01-01 01:00:02{offset}")), Some(2_000_000), "{offset}");
        }
    }
}
