//! Definition of every metric in this crate.

use rivven_types::define_metrics;

define_metrics! {
    WRITE_SECONDS = "rivven_raft_write_seconds", Histogram, &[],
        "Time from the proposal of a write to its answer, on the Raft leader.";
    WRITE_QUEUE_SECONDS = "rivven_raft_write_queue_seconds", Histogram, &[],
        "Time until the entry is passed to the log; long if the core is busy.";
    WRITE_COMMIT_SECONDS = "rivven_raft_write_commit_seconds", Histogram, &[],
        "Time from then until a quorum is known to have the entry.";
    WRITE_APPLY_SECONDS = "rivven_raft_write_apply_seconds", Histogram, &[],
        "Time from then until the entry is applied and answered.";
    REPLICATE_SECONDS = "rivven_raft_replicate_seconds", Histogram, &["peer"],
        "Duration of a request with entries to a follower, its fsync included.";
    FOLLOWER_LAG_ENTRIES = "rivven_raft_follower_lag_entries", Gauge, &["peer"],
        "Entries that a follower lacks, updated once per second; 0 on other nodes than the leader.";
    MEMBERS_VOTERS = "rivven_raft_members_voters", Gauge, &[],
        "Voters, as applied by this node.";
    MEMBERS_LEARNERS = "rivven_raft_members_learners", Gauge, &[],
        "Nodes that replicate the log without a vote.";
    MEMBERS_CHANGES = "rivven_raft_members_changes_total", Counter, &["change"],
        "Changes of the membership that this node applied.";
    MEMBERS_REFUSED = "rivven_raft_members_refused_total", Counter, &["reason"],
        "Membership requests that this node refused as the leader, by code.";
}
