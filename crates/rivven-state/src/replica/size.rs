//! [`Size`]: the last measurement of the size of a replica.

use std::time::Duration;

use tokio::time::Instant;

/// Shortest pause between two measurements.
const INTERVAL: Duration = Duration::from_millis(200);

/// The pause between two measurements is also at least this many times the duration of the last measurement.
const REST_FACTOR: u32 = 10;

/// Last measured size of a replica's serialized data.
///
/// A measurement reads the whole state, so commands never wait for a measurement. A command uses the last result, and
/// starts a new measurement in the background if one is due.
#[derive(Default)]
pub(super) struct Size {
    pub(super) bytes: u64,
    /// Index of the last command that the measured data included.
    index: Option<u64>,
    /// Start time of the measurement in progress, if any.
    began: Option<Instant>,
    next_at: Option<Instant>,
}

impl Size {
    /// Returns `true` if a measurement of the data at `index` is due. The caller must then measure the data, and call
    /// [`Self::end`].
    pub(super) fn begin(&mut self, index: u64, now: Instant) -> bool {
        let has_rested = self.began.is_none() && self.next_at.is_none_or(|at| at <= now);
        let is_due = has_rested && self.index != Some(index);
        if is_due {
            self.began = Some(now);
        }
        is_due
    }

    /// Records the size of the data at `index`; `None` if it could not be measured.
    pub(super) fn end(&mut self, index: u64, bytes: Option<u64>, now: Instant) {
        let took = now - self.began.take().unwrap_or(now);
        self.next_at = Some(now + INTERVAL.max(took * REST_FACTOR));
        if let Some(bytes) = bytes {
            self.bytes = bytes;
            self.index = Some(index);
        }
    }
}
