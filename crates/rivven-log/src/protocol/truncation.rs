//! Finds the offset at which a truncated log diverges from the records that a reader has read (KIP-320).
//!
//! The search needs only ordinary reads, so it works with leaders of every release.

use std::ops::Range;

use rivven_cluster::{LeaderEpoch, Position};

use super::is_planted;

/// Checks whether the log was truncated below the position `reader`. Returns the position from which the reader must
/// continue, or `None` if the log still has the last record that the reader has read.
///
/// `offsets` is the part of the log's offset range that lies below `reader`. `epoch_at` returns the leader epoch of the
/// record at an offset, or `None` if that record is unreadable.
///
/// An unreadable record alone never counts as a truncation. If the log was truncated, an unreadable record can make the
/// returned position earlier than necessary, but never later. The reader may then read some records twice, but it skips
/// none.
pub(crate) async fn find<E, F: Future<Output = Result<Option<LeaderEpoch>, E>>>(
    reader: Position,
    offsets: Range<u64>,
    epoch_at: impl Fn(u64) -> F,
) -> Result<Option<Position>, E> {
    if offsets.end == reader.offset {
        let last = match offsets.clone().next_back() {
            Some(offset) => epoch_at(offset).await?,
            None => None,
        };
        if last.is_none_or(|epoch| epoch == reader.epoch) || is_planted("no-reader-check") {
            return Ok(None);
        }
    }
    // Epochs never decrease along the log. So use a binary search for the first record whose epoch is later than the
    // reader's.
    let mut shared = Position::new(Position::EMPTY.epoch, offsets.start);
    let mut end = offsets.end;
    while shared.offset < end {
        let middle = shared.offset.midpoint(end);
        match epoch_at(middle).await? {
            Some(epoch) if epoch <= reader.epoch => shared = Position::new(epoch, middle + 1),
            Some(_) | None => end = middle,
        }
    }
    Ok(Some(shared))
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use futures_util::FutureExt as _;

    use super::*;

    /// `log` has a character for each offset: its epoch, `?` if it is unreadable, or `-` if it has expired.
    #[track_caller]
    fn check(log: &str, (epoch, offset): (u64, u64), expected: Option<(u64, u64)>) {
        let offsets = log.matches('-').count() as u64..offset.min(log.len() as u64);
        let epoch_at = |offset| {
            let record = log.chars().nth(usize::try_from(offset).unwrap()).unwrap();
            ready(Ok::<_, ()>(
                record.to_digit(10).map(|epoch| LeaderEpoch(epoch.into())),
            ))
        };
        let found = find(Position::new(LeaderEpoch(epoch), offset), offsets, epoch_at);
        let found = found.now_or_never().unwrap().unwrap();
        assert_eq!(found.map(|at| (at.epoch.0, at.offset)), expected);
    }

    #[test]
    fn a_new_leader_alone_is_no_truncation() {
        check("11122", (1, 3), None);
        check("11?22", (1, 3), None);
        check("---22", (1, 3), None);
    }

    #[test]
    fn a_reader_continues_at_the_first_record_of_a_later_leader() {
        check("11", (1, 5), Some((1, 2)));
        check("1133", (1, 5), Some((1, 2)));
        check("1133333", (1, 5), Some((1, 2)));
        check("1133444", (2, 5), Some((1, 2)));
        check("3333333", (2, 5), Some((0, 0)));
        check("--33333", (2, 5), Some((0, 2)));
        check("", (2, 5), Some((0, 0)));
    }

    #[test]
    fn older_records_in_place_of_the_read_ones_are_a_truncation() {
        check("1111113", (2, 5), Some((1, 5)));
    }

    #[test]
    fn an_unreadable_record_makes_a_reader_repeat_rather_than_skip() {
        check("111?1333", (1, 7), Some((1, 3)));
    }
}
