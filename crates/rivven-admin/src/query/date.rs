//! Parses the dates and timestamps that users enter.

use jiff::{civil::Time, fmt::temporal::Pieces, tz::Offset};
use rivven_types::{Explanation, codes};

/// Parses an ISO 8601 date into milliseconds since 1970. The text may end after the day or after the minute. A time
/// without an offset is UTC.
#[must_use]
pub fn date_ms(text: &str) -> Option<u64> {
    // Git and `date` print a space before the offset.
    let text = text.replace(" +", "+").replace(" -", "-");
    let pieces = Pieces::parse(&text).ok()?;
    // The name of a zone is not looked up, so it cannot stand for an offset.
    let default = pieces.time_zone_annotation().is_none().then_some(Offset::UTC);
    let offset = pieces.to_numeric_offset().or(default)?;
    let time = pieces.date().to_datetime(pieces.time().unwrap_or(Time::MIN));
    u64::try_from(offset.to_timestamp(time).ok()?.as_millisecond()).ok()
}

/// Checks that the timestamp `number` is in milliseconds. A timestamp in seconds would be misread as a time in 1970. A
/// timestamp in a finer unit would be misread as later than all records.
///
/// `prefix` is the text that the user has typed before the number, such as `time_ms=`. It is used only in the error
/// message.
///
/// # Errors
/// The timestamp seems to be in another unit. The remedy gives the value in milliseconds.
pub fn checked_ms(prefix: &str, number: u64) -> Result<u64, Explanation> {
    // A timestamp in milliseconds has 12 to 14 digits if it lies between the years 1973 and 5138.
    let (unit, time_ms) = match number.checked_ilog10().map_or(1, |log| log + 1) {
        9..=11 => ("seconds", number * 1_000),
        15..=17 => ("microseconds", number / 1_000),
        18.. => ("nanoseconds", number / 1_000_000),
        _ => return Ok(number),
    };
    let cause = format!("{prefix}{number} seems to be in {unit}");
    let remedy = format!("write milliseconds, as in {prefix}{time_ms}, or a date");
    Err(Explanation::new(codes::BAD_PARAMETER, cause).with_remedy(remedy))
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
            "2026-01-01T10:00[Europe/Berlin]",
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
                    .remedy
                    .unwrap()
                    .contains("@1767225600000,")
            );
        }
        assert_eq!(
            [0, 1_767_225_600_000].map(|number| checked_ms("@", number)),
            [Ok(0), Ok(1_767_225_600_000)]
        );
    }
}
