//! [`Progress`]: counters of a backup, a verification or a restore, which another task can read to display progress.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use rivven_log::Batch;

/// Progress of a backup, a verification or a restore. Clones share their counters.
#[derive(Clone, Debug, Default)]
pub struct Progress(Arc<Counters>);

#[derive(Debug, Default)]
struct Counters {
    records: AtomicU64,
    lost_records: AtomicU64,
    bytes: AtomicU64,
    expected_records: AtomicU64,
}

impl Progress {
    /// Number of records processed so far.
    #[must_use]
    pub fn records(&self) -> u64 {
        self.0.records.load(Ordering::Relaxed)
    }

    /// Number of processed records that are only placeholders. A placeholder stands for records that the cluster had
    /// already lost, so the backup has their offsets but not their data.
    #[must_use]
    pub fn lost_records(&self) -> u64 {
        self.0.lost_records.load(Ordering::Relaxed)
    }

    /// Total size of the batches processed so far, in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.0.bytes.load(Ordering::Relaxed)
    }

    /// Estimated total number of records.
    #[must_use]
    pub fn expected_records(&self) -> u64 {
        self.0
            .expected_records
            .load(Ordering::Relaxed)
            .max(self.records())
    }

    pub(crate) fn expect(&self, records: u64) {
        self.0.expected_records.fetch_add(records, Ordering::Relaxed);
    }

    pub(crate) fn add(&self, batches: &[Batch]) {
        for batch in batches {
            let count = batch.end() - batch.offset();
            self.0.records.fetch_add(count, Ordering::Relaxed);
            if batch.is_placeholder() {
                self.0.lost_records.fetch_add(count, Ordering::Relaxed);
            }
            self.0
                .bytes
                .fetch_add(batch.bytes().len() as u64, Ordering::Relaxed);
        }
    }
}
