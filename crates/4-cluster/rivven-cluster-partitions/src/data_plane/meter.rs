//! [`Meter`]: keeps the latest sizes of this node's replicas, and measures the *fill rate*, at which data is copied to
//! replicas that are not in sync. No I/O happens here.

use std::{collections::VecDeque, time::Duration};

use rivven_cluster_controller::usage::wire::{Detail, MAX_PAGE_REPLICAS, Page, Question, Row};
use rivven_partition::StorageLimits;
use tokio::time::Instant;

/// Time window over which the rate of copying data to this node is measured.
const WINDOW: Duration = Duration::from_secs(20);
/// Minimum time between two samples of the number of bytes copied to this node.
const MARK_INTERVAL: Duration = Duration::from_secs(1);

/// Cache lifetime of the replica sizes, per replica: a node with N replicas reuses the sizes for N times this duration.
/// Reading all sizes takes longer with more replicas, so scaling the lifetime limits that work to a small share of one
/// thread.
const REUSE_PER_REPLICA: Duration = Duration::from_micros(20);

/// Size and sync state of one replica, as last read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reading {
    pub(crate) row: Row,
    pub(crate) is_in_sync: bool,
    /// Whether all replicas of this partition are in sync, and no replica is being moved.
    pub(crate) is_settled: bool,
}

/// Total number of bytes that had been copied to this node at one moment. The copy rate is computed from two such
/// samples.
#[derive(Clone, Copy, Debug)]
struct Mark {
    at: Instant,
    filled: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Meter {
    /// Last reading of each replica, in ascending order of keys.
    readings: Vec<Reading>,
    bytes: u64,
    last: Option<Mark>,
    /// Samples of the copied bytes within the last `WINDOW`, oldest first.
    marks: VecDeque<Mark>,
}

impl Meter {
    /// Records the readings of all replicas, which must be in ascending order of keys.
    pub(crate) fn record(&mut self, at: Instant, readings: Vec<Reading>) {
        let mut filled = self.last.map_or(0, |last| last.filled);
        let mut earlier = self.readings.iter().peekable();
        for Reading { row, is_in_sync, .. } in &readings {
            while earlier.next_if(|before| before.row.key < row.key).is_some() {}
            let growth = match earlier.next_if(|before| before.row.key == row.key) {
                Some(before) if before.is_in_sync && *is_in_sync => 0,
                Some(before) => row.bytes.saturating_sub(before.row.bytes),
                None => row.bytes,
            };
            filled = filled.saturating_add(growth);
        }
        // Drop the samples while nothing is being copied. Otherwise the idle time before a copy would lower the rate
        // that is measured for the copy.
        let is_idle =
            self.last.is_some_and(|last| last.filled == filled) && readings.iter().all(|of| of.is_in_sync);
        self.marks.retain(|mark| !is_idle && at - mark.at <= WINDOW);
        if self.marks.back().is_none_or(|mark| at - mark.at >= MARK_INTERVAL) {
            self.marks.push_back(Mark { at, filled });
        }
        self.last = Some(Mark { at, filled });
        self.bytes = readings
            .iter()
            .fold(0, |sum, of| sum.saturating_add(of.row.bytes));
        self.readings = readings;
    }

    pub(crate) fn is_recent(&self, now: Instant) -> bool {
        let count = u32::try_from(self.readings.len()).unwrap_or(u32::MAX);
        self.last
            .is_some_and(|last| now - last.at < REUSE_PER_REPLICA * count)
    }

    /// Returns the page of replica sizes that another node has requested with `question`. Returns `None` if the data
    /// plane reports neither replica sizes nor storage limits.
    pub(crate) fn page(&self, question: Question, limits: StorageLimits) -> Option<Page> {
        let first = match question.detail {
            Detail::Nothing => self.readings.len(),
            Detail::Unsettled | Detail::All => self
                .readings
                .partition_point(|of| Some(of.row.key) <= question.after),
        };
        let listed = self
            .readings
            .iter()
            .skip(first)
            .filter(|of| question.detail == Detail::All || !of.is_settled);
        (!self.readings.is_empty() || limits != StorageLimits::default()).then(|| Page {
            bytes: self.bytes,
            fill_bytes_per_second: self.rate().unwrap_or(0),
            capacity_bytes: limits.capacity_bytes,
            copy_bytes_per_second: limits.copy_bytes_per_second,
            replicas: listed.take(MAX_PAGE_REPLICAS).map(|of| of.row).collect(),
        })
    }

    fn rate(&self) -> Option<u64> {
        let last = self.last?;
        let first = self
            .marks
            .front()
            .filter(|first| last.at - first.at >= MARK_INTERVAL)?;
        (u128::from(last.filled - first.filled) * 1_000 / (last.at - first.at).as_millis())
            .try_into()
            .ok()
    }
}

#[cfg(test)]
mod tests {
    use rivven_partition::TopicId;

    use super::*;

    fn reading(partition: u32, bytes: u64, is_in_sync: bool) -> Reading {
        let row = Row {
            key: (TopicId(1), partition),
            bytes,
            bytes_per_second: 0,
        };
        Reading {
            row,
            is_in_sync,
            is_settled: is_in_sync,
        }
    }

    #[test]
    fn the_rate_counts_only_copies_and_ends_when_they_stall() {
        let mut meter = Meter::default();
        let began = Instant::now();
        let mut rate_at = |seconds: u64, copied: Option<u64>| {
            let mut readings = vec![reading(0, 9_000 + seconds * 777, true)];
            readings.extend(copied.map(|bytes| reading(1, bytes, false)));
            meter.record(began + Duration::from_secs(seconds), readings);
            meter.rate()
        };
        assert_eq!([rate_at(0, None), rate_at(5, None)], [None; 2]);
        assert_eq!([rate_at(10, Some(500)), rate_at(15, Some(1_000))], [Some(100); 2]);
        assert_eq!(rate_at(35, Some(1_000)), Some(0));
    }

    #[test]
    fn pages_continue_after_their_last_replica() {
        let mut meter = Meter::default();
        let page =
            |meter: &Meter, detail, after| meter.page(Question { detail, after }, StorageLimits::default());
        assert!(page(&meter, Detail::All, None).is_none());
        meter.record(
            Instant::now(),
            (0..5_000)
                .map(|number| reading(number, 2, number != 4_500))
                .collect(),
        );
        let first = page(&meter, Detail::All, None).unwrap();
        let second = page(&meter, Detail::All, first.replicas.last().map(|row| row.key)).unwrap();
        assert_eq!(
            (first.bytes, first.replicas.len(), second.replicas.len()),
            (10_000, 4_096, 904)
        );
        assert_eq!(page(&meter, Detail::Unsettled, None).unwrap().replicas.len(), 1);
    }
}
