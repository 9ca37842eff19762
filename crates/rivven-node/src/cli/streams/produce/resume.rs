//! [`Resume`]: describes which records of an input are already stored, as a token that fits on a command line. Does no
//! I/O.
//!
//! Partitions succeed and fail independently, so some records after the first failed record may be stored.

use std::{collections::BTreeSet, fmt, str::FromStr};

use data_encoding::BASE64URL_NOPAD;
use serde::{Deserialize, Serialize};

/// Point in an input: the number of records before it, and their checksum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Point {
    pub(super) records: u64,
    pub(super) checksum: u32,
}

impl Point {
    /// Returns the point at the beginning of an input.
    ///
    /// The checksum includes `topic`, so a resume token is valid only for its own topic. In another topic, the token
    /// would skip records that were never stored there.
    pub(super) fn first(topic: &str) -> Self {
        Self {
            records: 0,
            checksum: crc32c::crc32c(topic.as_bytes()),
        }
    }

    pub(super) fn after(self, text: &[u8]) -> Self {
        Self {
            records: self.records + 1,
            checksum: crc32c::crc32c_append(self.checksum, text),
        }
    }
}

/// Describes which records of an input are already stored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Resume {
    /// Position in the input up to which all records are stored. The record at this position is the first one that is
    /// not stored.
    pub(super) gap: Point,
    /// Indexes of the records that are stored although an earlier record of the input is not. All of them lie after
    /// `gap`.
    pub(super) later: BTreeSet<u64>,
}

impl Resume {
    pub(super) fn is_stored(&self, index: u64) -> bool {
        index < self.gap.records || self.later.contains(&index)
    }

    /// Whether the current input differs from the input of the failed run. `point` is the position reached in the
    /// current input.
    ///
    /// The resume token has only one checksum of the earlier input, taken at `self.gap`, just before the first record
    /// that was not stored. So a difference can be detected only at that position. At any other position, returns
    /// `false`.
    pub(super) fn contradicts(&self, point: Point) -> bool {
        point.records == self.gap.records && point != self.gap
    }

    /// Notes that all records before the input position `gap` are now stored.
    pub(super) fn advance(&mut self, gap: Point) {
        if gap.records > self.gap.records {
            self.later = self.later.split_off(&gap.records);
            self.gap = gap;
        }
    }
}

/// Formats the resume token. The *gap* is the first record of the input that is not stored.
///
/// The token consists of the number of records before the gap, a dot, and three fields in base64:
///
/// - The checksum of the records before the gap.
/// - One bit for each record from the gap on. The bit is set if the record is stored.
/// - A checksum of the first two fields. Without it, a truncated token would be accepted, and records would be stored
///   twice.
impl fmt::Display for Resume {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = self.gap.checksum.to_le_bytes().to_vec();
        let end = self.later.last().map_or(0, |last| last + 1);
        for first in (self.gap.records..end).step_by(8) {
            bytes.push(
                self.later
                    .range(first..first + 8)
                    .map(|index| 1_u8 << (index - first))
                    .sum(),
            );
        }
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        write!(f, "{}.{}", self.gap.records, BASE64URL_NOPAD.encode(&bytes))
    }
}

impl FromStr for Resume {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        parse(text).ok_or("it is no whole token; copy it from the error of the run that has failed")
    }
}

fn parse(text: &str) -> Option<Resume> {
    let (records, encoded) = text.split_once('.')?;
    let records: u64 = records.parse().ok().filter(|records| *records < u64::MAX / 2)?;
    let bytes = BASE64URL_NOPAD.decode(encoded.as_bytes()).ok()?;
    let (body, own_checksum) = bytes.split_last_chunk::<4>()?;
    let (checksum, bitmap) = body.split_first_chunk::<4>()?;
    let bits = bitmap
        .iter()
        .flat_map(|byte| (0..8).map(move |bit| (byte >> bit) & 1 == 1));
    (crc32c::crc32c(body).to_le_bytes() == *own_checksum).then(|| Resume {
        gap: Point {
            records,
            checksum: u32::from_le_bytes(*checksum),
        },
        later: (records..)
            .zip(bits)
            .filter_map(|(index, is_set)| is_set.then_some(index))
            .collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_keeps_the_later_records_of_an_earlier_run_and_is_refused_if_cut() {
        let mut resume = Resume {
            gap: Point::default(),
            later: [1, 3, 9, 10, 70].into(),
        };
        resume.advance(Point::default().after(b"a").after(b"b"));
        let token = resume.to_string();
        let parsed: Resume = token.parse().unwrap();
        assert_eq!(
            Vec::from_iter((0..99).filter(|index| parsed.is_stored(*index))),
            [0, 1, 3, 9, 10, 70]
        );
        assert!(parsed.contradicts(Point::default().after(b"a").after(b"c")));
        assert!((0..token.len()).all(|cut| token[..cut].parse::<Resume>().is_err()));
    }
}
