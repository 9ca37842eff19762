//! Metrics of a log, reported through the `metrics` facade.

use std::time::Duration;

use metrics::{Counter, Gauge, Histogram, counter, gauge, histogram};
use rivven_types::define_metrics;

define_metrics! {
    QUEUE_DEPTH = "rivven_raft_log_queue_depth", Gauge, &[],
        "Operations that wait for the writer thread of the log.";
    BATCH_ENTRIES = "rivven_raft_log_batch_entries", Histogram, &[],
        "Entries in a batch, which has one fsync.";
    BATCH_BYTES = "rivven_raft_log_batch_bytes", Histogram, &[],
        "Size of the entries in a batch.";
    COMMIT_SECONDS = "rivven_raft_log_commit_seconds", Histogram, &[],
        "Time until a batch is durable, with the wait for earlier batches to move from the journal to the log file.";
    SYNC_SECONDS = "rivven_raft_log_sync_seconds", Histogram, &[],
        "Time that the disk takes to write and sync a batch; it must stay far below the election timeout.";
    WRITTEN_BYTES = "rivven_raft_log_written_bytes_total", Counter, &[],
        "Encoded bytes written and synced.";
    TAIL_ENTRIES = "rivven_raft_log_tail_entries_total", Counter, &[],
        "Entries read from memory.";
    FILE_ENTRIES = "rivven_raft_log_file_entries_total", Counter, &[],
        "Entries read from the log file.";
    FAILURES = "rivven_raft_log_failures_total", Counter, &["code"],
        "Logs that have stopped after an error, by its code.";
}

/// Metric handles, created when the log is opened: install a recorder before that.
pub(super) struct LogMetrics {
    queue_depth: Gauge,
    batch_entries: Histogram,
    batch_bytes: Histogram,
    commit_seconds: Histogram,
    sync_seconds: Histogram,
    written_bytes: Counter,
    tail_entries: Counter,
    file_entries: Counter,
}

impl LogMetrics {
    pub(super) fn new() -> Self {
        Self {
            queue_depth: gauge!(QUEUE_DEPTH),
            batch_entries: histogram!(BATCH_ENTRIES),
            batch_bytes: histogram!(BATCH_BYTES),
            commit_seconds: histogram!(COMMIT_SECONDS),
            sync_seconds: histogram!(SYNC_SECONDS),
            written_bytes: counter!(WRITTEN_BYTES),
            tail_entries: counter!(TAIL_ENTRIES),
            file_entries: counter!(FILE_ENTRIES),
        }
    }

    /// Records that an operation has been queued.
    pub(super) fn queued(&self) {
        self.queue_depth.increment(1.0);
    }

    /// Records that the writer has taken an operation from the queue.
    pub(super) fn dequeued(&self) {
        self.queue_depth.decrement(1.0);
    }

    /// Records a durable batch.
    pub(super) fn committed(&self, entries: usize, bytes: usize, took: Duration) {
        self.batch_entries.record(count(entries));
        self.batch_bytes.record(count(bytes));
        self.commit_seconds.record(took.as_secs_f64());
        self.written_bytes.increment(bytes as u64);
    }

    /// Records that the disk has written and synced a batch.
    pub(super) fn synced(&self, took: Duration) {
        self.sync_seconds.record(took.as_secs_f64());
    }

    /// Records entries that were read from memory (`tail`) and from the file.
    pub(super) fn read(&self, tail: usize, file: usize) {
        self.tail_entries.increment(tail as u64);
        self.file_entries.increment(file as u64);
    }

    /// Records that the log has stopped. Creates the handle on demand, because this is rare.
    pub(super) fn failed(code: &'static str) {
        counter!(FAILURES, "code" => code).increment(1);
    }
}

/// Converts a number for a histogram; saturates at 2^32 - 1.
fn count(number: usize) -> f64 {
    u32::try_from(number).map_or(f64::from(u32::MAX), f64::from)
}
