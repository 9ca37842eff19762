//! Definition of every metric in this crate.

use rivven_types::define_metrics;

define_metrics! {
    APPENDED_RECORDS = "rivven_stream_appended_records_total", Counter, &[],
        "Records that this node has appended as a leader.";
    APPENDED_BYTES = "rivven_stream_appended_bytes_total", Counter, &[],
        "Bytes that this node has appended as a leader.";
    CATCH_UP_BYTES = "rivven_stream_catch_up_bytes_total", Counter, &[],
        "Bytes that this node has read from its disk for followers that are behind.";
    SCRUBBED_BYTES = "rivven_stream_scrubbed_bytes_total", Counter, &[],
        "Bytes that this node has read only to find damage.";
    MENDED_RECORDS = "rivven_stream_mended_records_total", Counter, &[],
        "Damaged records that this node has replaced by those of another replica.";
    STORED_BYTES = "rivven_stream_stored_bytes", Gauge, &["topic"],
        "Size of the replicas on this node.";
    DISK_FREE_BYTES = "rivven_stream_disk_free_bytes", Gauge, &[], "Free space of the disk of this node's records.";
    DISK_SIZE_BYTES = "rivven_stream_disk_size_bytes", Gauge, &[], "Size of the disk of this node's records.";
    LAG_RECORDS = "rivven_stream_lag_records", Gauge, &["topic"],
        "Records that the slowest running follower lacks, summed over the partitions that this node leads.";
}
