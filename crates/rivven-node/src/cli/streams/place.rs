//! [`Place`]: a position in a partition as users write it on the command line.

use std::time::Duration;

use rivven_admin::internal::{checked_ms, date_ms};
use rivven_cluster::monitoring::unix_ms;
use rivven_consumer::StartAt;
use rivven_log::{LogError, PartitionLog};

use crate::cli::args::duration;

/// Number of partitions to which a command sends requests at the same time.
pub(super) const AT_ONCE: usize = 64;

/// Point in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    At(StartAt),
    Offset(u64),
    /// Number of records before the end of the partition.
    Last(u64),
}

impl Place {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let ago =
            |age: Duration| unix_ms().saturating_sub(u64::try_from(age.as_millis()).unwrap_or(u64::MAX));
        let number_after = |sign| text.strip_prefix(sign)?.parse().ok();
        let time_ms = number_after("@")
            .map(|number| checked_ms("@", number).map_err(|error| error.to_string()))
            .transpose()?;
        let time_ms = time_ms.or_else(|| date_ms(text.strip_prefix('@').unwrap_or(text)));
        let place = match text {
            "earliest" | "beginning" | "start" => Some(Self::At(StartAt::Earliest)),
            "latest" | "end" => Some(Self::At(StartAt::Latest)),
            _ => (number_after("").map(Self::Offset))
                .or_else(|| number_after("-").map(Self::Last))
                .or_else(|| time_ms.map(|time_ms| Self::At(StartAt::TimeMs(time_ms))))
                .or_else(|| duration(text).ok().map(|age| Self::At(StartAt::TimeMs(ago(age))))),
        };
        place.ok_or_else(|| {
            format!(
                "`{text}` is no place in a partition; write earliest, latest, an offset, -N for the last N records, an \
                 age such as 15m, a date such as 2026-12-24T18:00+01:00, or @MS for milliseconds since 1970"
            )
        })
    }

    pub(super) async fn offset_in(self, log: &PartitionLog) -> Result<u64, LogError> {
        match self {
            Self::At(start) => Box::pin(start.offset_in(log)).await,
            Self::Offset(offset) => Ok(offset),
            Self::Last(count) => log
                .offsets()
                .await
                .map(|all| all.end.saturating_sub(count).max(all.start)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn a_place_is_a_word_an_offset_or_a_time() {
        let places = ["beginning", "end", "7", "-7", "@7"].map(|text| Place::parse(text).unwrap());
        let [earliest, latest, time] =
            [StartAt::Earliest, StartAt::Latest, StartAt::TimeMs(7)].map(Place::At);
        assert_eq!(places, [earliest, latest, Place::Offset(7), Place::Last(7), time]);
        assert_matches!(Place::parse("1h"), Ok(Place::At(StartAt::TimeMs(ms))) if ms <= unix_ms() - 3_600_000);
        for wrong in ["", "-", "@", "first", "1.5h", "-1h", "2026-13-01", "@1767225600"] {
            assert!(Place::parse(wrong).is_err(), "{wrong}");
        }
    }
}
