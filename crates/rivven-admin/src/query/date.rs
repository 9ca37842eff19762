//! Parses the dates and timestamps that users enter.

use std::str::FromStr;

use time::{Date, Month, Time, UtcOffset};

/// Parses an RFC 3339 date into milliseconds since 1970. The text may end after the day or after the minute. A time
/// without a zone is UTC.
#[must_use]
pub fn date_ms(text: &str) -> Option<u64> {
    let (date, rest) = text.split_once(['T', 't', ' ']).unwrap_or((text, "00:00"));
    let [year, month, day] = Vec::from_iter(date.split('-'))[..] else {
        return None;
    };
    let month = Month::try_from(digits::<u8>(month, 2)?).ok()?;
    let date = Date::from_calendar_date(digits(year, 4)?, month, digits(day, 2)?).ok()?;
    let (time, zone) = rest.split_at(rest.find(['Z', 'z', '+', '-']).unwrap_or(rest.len()));
    let moment = date
        .with_time(time_of_day(time.trim_end())?)
        .assume_offset(offset(zone)?);
    u64::try_from(moment.unix_timestamp_nanos() / 1_000_000).ok()
}

/// Checks that the timestamp `number` is in milliseconds. A timestamp in seconds would be misread as a time in 1970. A
/// timestamp in a finer unit would be misread as later than all records.
///
/// `prefix` is the text that the user has typed before the number, such as `time_ms=`. It is used only in the error
/// message.
///
/// # Errors
/// The timestamp seems to be in another unit. The message suggests the value in milliseconds.
pub fn checked_ms(prefix: &str, number: u64) -> Result<u64, String> {
    // A timestamp in milliseconds has 12 to 14 digits if it lies between the years 1973 and 5138.
    let (unit, time_ms) = match number.checked_ilog10().map_or(1, |log| log + 1) {
        9..=11 => ("seconds", number * 1_000),
        15..=17 => ("microseconds", number / 1_000),
        18.. => ("nanoseconds", number / 1_000_000),
        _ => return Ok(number),
    };
    Err(format!(
        "{prefix}{number} seems to be in {unit}; write milliseconds, as in {prefix}{time_ms}, or a date"
    ))
}

fn time_of_day(text: &str) -> Option<Time> {
    let (hour, minute, second) = match Vec::from_iter(text.split(':'))[..] {
        [hour, minute] => (hour, minute, "00"),
        [hour, minute, second] => (hour, minute, second),
        _ => return None,
    };
    let (second, fraction) = second.split_once(['.', ',']).unwrap_or((second, ""));
    let nanos = digits(&format!("{fraction:0<9}"), 9)?;
    Time::from_hms_nano(digits(hour, 2)?, digits(minute, 2)?, digits(second, 2)?, nanos).ok()
}

fn offset(zone: &str) -> Option<UtcOffset> {
    let (sign, rest) = match zone.split_at_checked(1) {
        None | Some(("Z" | "z", "")) => return Some(UtcOffset::UTC),
        Some(("+", rest)) => (1, rest),
        Some(("-", rest)) => (-1, rest),
        Some(_) => return None,
    };
    let (hours, minutes) = rest.split_once(':').or_else(|| rest.split_at_checked(2))?;
    UtcOffset::from_hms(
        sign * digits::<i8>(hours, 2)?,
        sign * digits::<i8>(minutes, 2)?,
        0,
    )
    .ok()
}

/// Parses a number that has exactly `count` digits.
fn digits<T: FromStr>(text: &str, count: usize) -> Option<T> {
    let is_plain = text.len() == count && text.bytes().all(|byte| byte.is_ascii_digit());
    text.parse().ok().filter(|_| is_plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_date_is_utc_unless_it_has_a_zone() {
        for text in [
            "2026-01-01",
            "2026-01-01 00:00",
            "2026-01-01T00:00:00.000999Z",
            "2026-01-01T05:30+05:30",
            "2025-12-31 20:30:00 -0330",
        ] {
            assert_eq!(date_ms(text), Some(1_767_225_600_000), "{text}");
        }
        assert_eq!(date_ms("1970-01-01T00:00:01.5"), Some(1_500));
        for wrong in [
            "2026-02-29",
            "26-01-01",
            "01-02-2026",
            "1969-12-31",
            "2026-01-01T24:00",
            "2026-01-01 10:00 CET",
            "2026-01-01T10:00+é",
        ] {
            assert_eq!(date_ms(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn a_number_in_another_unit_is_refused_with_its_milliseconds() {
        for factor in [1, 1_000_000, 1_000_000_000] {
            assert!(
                checked_ms("@", 1_767_225_600 * factor)
                    .unwrap_err()
                    .contains("@1767225600000,")
            );
        }
        assert_eq!(
            [0, 1_767_225_600_000].map(|number| checked_ms("@", number)),
            [Ok(0), Ok(1_767_225_600_000)]
        );
    }
}
