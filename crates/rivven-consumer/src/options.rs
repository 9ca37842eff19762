//! [`ConsumerOptions`].

use std::time::Duration;

use rivven_cluster::Position;
use rivven_log::{LogError, PartitionLog};
use rivven_types::codes;

/// Settings of a [`Consumer`](crate::Consumer). The members of a group may use different settings.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ConsumerOptions {
    /// Where to start in a partition for which the group has no offset. Default: [`StartAt::Earliest`]. A partition
    /// that was created after the group began is always read from its beginning.
    pub start: StartAt,
    /// Policy for the case that the log no longer contains the offset to read. Default: [`OutOfRange::Fail`].
    pub out_of_range: OutOfRange,
    /// Interval of the commits, which bounds the work that is repeated after a crash. Default: 1 s; at least 10 ms.
    pub commit_interval: Duration,
    /// If the program does not call [`Consumer::next`](crate::Consumer::next) for this long, its partitions move to
    /// other members. The partitions also move if the oldest record of one partition stays unacknowledged for this
    /// long. Default: five minutes. Range: 0.5 s to one hour.
    pub progress_timeout: Duration,
    /// Stable member name. If a named consumer restarts before its session times out, it keeps its partitions. Default:
    /// none.
    pub name: Option<String>,
    /// Limits how far a [`BatchConsumer`](crate::BatchConsumer) delivers ahead in one partition. The limit counts all
    /// delivered records from the oldest one that the program still has, and the failed records beyond 256. At the
    /// limit, delivery pauses until that count has fallen to half.
    ///
    /// Default: 10,000. Choose a value above the number of records that you buffer.
    pub max_unacknowledged: usize,
}

impl Default for ConsumerOptions {
    fn default() -> Self {
        Self {
            start: StartAt::Earliest,
            out_of_range: OutOfRange::Fail,
            commit_interval: Duration::from_secs(1),
            progress_timeout: Duration::from_mins(5),
            name: None,
            max_unacknowledged: 10_000,
        }
    }
}

/// First record to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StartAt {
    /// The oldest record that retention has kept.
    Earliest,
    /// The next record that is appended.
    Latest,
    /// The first record that was appended at this time or later, in milliseconds since 1970.
    TimeMs(u64),
}

impl StartAt {
    /// Offset in `log` of the first record to read.
    ///
    /// # Errors
    /// The log cannot be read.
    pub async fn offset_in(self, log: &PartitionLog) -> Result<u64, LogError> {
        match self {
            Self::Earliest => match log.offsets().await {
                // `offsets` has failed because a leader with too few in-sync replicas does not know the end of the log.
                // Only the start is needed here. Such a leader still serves reads, and the answer to a read at offset 0
                // shows where the log starts.
                Err(error) if error.code() == codes::TOO_FEW_IN_SYNC => {
                    match log.read(0, 0, Duration::ZERO).await {
                        Err(LogError::OffsetOutOfRange { available, .. }) => Ok(available.start),
                        fetched => Ok(fetched?.start),
                    }
                }
                offsets => Ok(offsets?.start),
            },
            Self::Latest => Ok(log.offsets().await?.end),
            Self::TimeMs(time_ms) => log.offset_at_time(time_ms).await,
        }
    }
}

/// What a consumer does if it cannot continue at its position. This happens if records were deleted before the consumer
/// read them, or if a truncation has removed records that the consumer had already read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum OutOfRange {
    /// Returns the error, and reads no further in that partition until its offset is reset.
    Fail,
    /// Logs a warning and continues. If unread records were deleted, the consumer continues with the oldest remaining
    /// record. If the log was truncated, the consumer continues with the first record that a later leader has written.
    Earliest,
    /// Logs a warning and continues. If unread records were deleted, the consumer skips to the end of the log. If the
    /// log was truncated, the consumer continues with the first record that a later leader has written.
    Latest,
}

impl OutOfRange {
    /// Position at which to continue reading after `error`. `None` if this policy does not skip such an error.
    pub(crate) const fn position_after(self, error: &LogError) -> Option<Position> {
        let offset = match (self, error) {
            (Self::Fail, _) => return None,
            (_, LogError::Truncated { resume_at, .. }) => return Some(*resume_at),
            (Self::Earliest, LogError::OffsetOutOfRange { available, .. }) => available.start,
            (Self::Latest, LogError::OffsetOutOfRange { available, .. }) => available.end,
            _ => return None,
        };
        Some(Position::new(Position::EMPTY.epoch, offset))
    }
}
