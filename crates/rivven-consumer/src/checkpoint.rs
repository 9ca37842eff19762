//! [`Checkpoint`]: the progress in one partition, as a committed offset stores it. See `docs/formats/groups.md`.

use std::time::Duration;

use rivven_cluster::{LeaderEpoch, Position};
use rivven_group::Offset;
use tokio::time::Instant;

/// Maximum number of failed records that fit into the metadata of an offset.
pub(crate) const MAX_STORED: usize = 256;

/// Beginning of metadata that lists failed records.
const MAGIC: &[u8] = b"RVF1";

/// Committed progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Checkpoint {
    /// Position before which all records are acknowledged.
    pub(crate) position: Position,
    /// Records from `position` up to `resume` that are not acknowledged, in ascending order.
    pub(crate) failed: Vec<StoredFailure>,
    /// Position of the next new record.
    pub(crate) resume: Position,
    /// Whether the program goes on after a failed record.
    pub(crate) are_passed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StoredFailure {
    pub(crate) offset: u64,
    pub(crate) failures: u32,
    /// Time of the first delivery, which is stored as an age.
    pub(crate) since: Instant,
}

impl Checkpoint {
    pub(crate) const fn at(position: Position) -> Self {
        Self {
            position,
            failed: Vec::new(),
            resume: position,
            are_passed: false,
        }
    }

    pub(crate) fn to_offset(&self, now: Instant) -> Offset {
        let mut offset = Offset::from(self.position);
        if self.failed.is_empty() {
            return offset;
        }
        let mut bytes = MAGIC.to_vec();
        bytes.push(self.are_passed.into());
        for number in [self.position.offset, self.resume.epoch.0, self.resume.offset] {
            bytes.extend(number.to_be_bytes());
        }
        for failed in &self.failed {
            let age_s = now.saturating_duration_since(failed.since).as_secs();
            bytes.extend(failed.offset.to_be_bytes());
            bytes.extend(u16::try_from(failed.failures).unwrap_or(u16::MAX).to_be_bytes());
            bytes.extend(u32::try_from(age_s).unwrap_or(u32::MAX).to_be_bytes());
        }
        offset.metadata = bytes.into();
        offset
    }

    /// Ignores metadata of another form, and a list that was stored with another position.
    pub(crate) fn from_offset(offset: Offset, now: Instant) -> Self {
        let metadata = offset.metadata.clone();
        let position = Position::from(offset);
        Self::decode(&metadata, position, now).unwrap_or_else(|| Self::at(position))
    }

    fn decode(metadata: &[u8], position: Position, now: Instant) -> Option<Self> {
        let mut rest = metadata.strip_prefix(MAGIC)?;
        let [are_passed] = take(&mut rest)?;
        let stored_at = u64::from_be_bytes(take(&mut rest)?);
        let epoch = LeaderEpoch(u64::from_be_bytes(take(&mut rest)?));
        let resume = Position::new(epoch, u64::from_be_bytes(take(&mut rest)?));
        let mut failed = Vec::new();
        let mut lowest = position.offset;
        while !rest.is_empty() {
            let offset = u64::from_be_bytes(take(&mut rest)?);
            let failures = u16::from_be_bytes(take(&mut rest)?).into();
            let age = Duration::from_secs(u32::from_be_bytes(take(&mut rest)?).into());
            if !(lowest..resume.offset).contains(&offset) {
                return None;
            }
            lowest = offset + 1;
            let since = now.checked_sub(age).unwrap_or(now);
            failed.push(StoredFailure {
                offset,
                failures,
                since,
            });
        }
        (stored_at == position.offset && !failed.is_empty()).then_some(Self {
            position,
            failed,
            resume,
            are_passed: are_passed != 0,
        })
    }
}

/// Converts a committed offset for a restored partition that ends at `end`: no position in it lies beyond that end, or has
/// an epoch. Failed records that are restored stay failed.
#[must_use]
pub fn restored_offset(offset: &Offset, end: u64) -> Offset {
    let now = Instant::now();
    let restored = |offset: u64| Position::new(Position::EMPTY.epoch, offset.min(end));
    let metadata = match Checkpoint::decode(&offset.metadata, offset.clone().into(), now) {
        Some(mut checkpoint) => {
            checkpoint.resume = restored(checkpoint.resume.offset);
            checkpoint.failed.retain(|failed| failed.offset < end);
            checkpoint.to_offset(now).metadata
        }
        None => offset.metadata.clone(),
    };
    Offset::new(offset.position.min(end), metadata)
}

fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    let (first, others) = rest.split_first_chunk()?;
    *rest = others;
    Some(*first)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Restores the progress of a group that has read 100 records, of which 5 and 70 have failed. Returns the committed
    /// offset, the failed records and the next new record.
    fn restored(end: u64) -> (u64, Vec<u64>, u64) {
        let now = Instant::now();
        let failed = [5, 70].map(|offset| StoredFailure {
            offset,
            failures: 2,
            since: now,
        });
        let saved = Checkpoint {
            position: Position::new(LeaderEpoch(4), 5),
            failed: failed.into(),
            resume: Position::new(LeaderEpoch(4), 100),
            are_passed: true,
        };
        let found = Checkpoint::from_offset(restored_offset(&saved.to_offset(now), end), now);
        assert_eq!(
            [found.position.epoch, found.resume.epoch],
            [Position::EMPTY.epoch; 2]
        );
        let failed = found.failed.iter().map(|failed| failed.offset);
        (found.position.offset, failed.collect(), found.resume.offset)
    }

    #[test]
    fn a_restore_leaves_no_position_beyond_the_end_and_no_epoch() {
        assert_eq!(restored(120), (5, vec![5, 70], 100));
        assert_eq!(restored(50), (5, vec![5], 50));
        assert_eq!(restored(5), (5, vec![], 5));
        assert_eq!(restored(3), (3, vec![], 3));
    }

    #[test]
    fn a_restore_keeps_the_metadata_of_a_program() {
        let restored = restored_offset(&Offset::new(9, "own"), 7);
        assert_eq!(restored, Offset::new(7, "own"));
    }
}
