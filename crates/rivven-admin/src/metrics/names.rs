//! Definitions of all metrics of `GET /metrics`.

use rivven_cluster::{monitoring, raft, transport};
use rivven_types::{Metric, define_metrics};

define_metrics! {
    BUILD_INFO = "rivven_build_info", Gauge, &["version"],
        "Always 1; the label is the release that this node runs.";
    CLUSTER_INFO = "rivven_cluster_info", Gauge, &["cluster_id"],
        "Always 1; the label is the id of this node's cluster.";
    NODE_READY = "rivven_node_ready", Gauge, &[],
        "Whether all readiness checks pass.";
    NODE_PROBLEMS = "rivven_node_problems", Gauge, &[],
        "Problems that an operator must solve.";
    NODE_PROBLEM = "rivven_node_problem", Gauge, &["code"],
        "1 for each code of the problems that an operator must solve.";
    QUORUM_VOTERS = "rivven_quorum_voters", Gauge, &[],
        "Voters of the Raft group.";
    QUORUM_VOTERS_LIVE = "rivven_quorum_voters_live", Gauge, &[],
        "Voters that this node can reach, itself included.";
    QUORUM_FAILURES_TOLERATED = "rivven_quorum_failures_tolerated", Gauge, &[],
        "Live voters that may fail before the cluster loses its quorum.";
    RAFT_NO_QUORUM = "rivven_raft_no_quorum", Gauge, &[],
        "Whether no quorum can be reached, so that nothing can be written.";
    RAFT_TERM = "rivven_raft_term", Gauge, &[],
        "Raft term.";
    RAFT_IS_LEADER = "rivven_raft_is_leader", Gauge, &[],
        "Whether this node is the Raft leader, which is the controller.";
    RAFT_COMMIT_INDEX = "rivven_raft_commit_index", Gauge, &[],
        "Highest log index known to be committed.";
    RAFT_APPLIED_INDEX = "rivven_raft_applied_index", Gauge, &[],
        "Highest log index applied here; if its distance to the commit index grows, the node falls behind.";
    RAFT_REPLICAS_DIFFER = "rivven_raft_replicas_differ", Gauge, &[],
        "Whether the state of this replica differs from that of others.";
    MEMBERS_ALIVE = "rivven_members_alive", Gauge, &[],
        "Members that gossip considers alive.";
    PARTITIONS = "rivven_partitions", Gauge, &[],
        "Partitions of all topics.";
    PARTITIONS_LEADERLESS = "rivven_partitions_leaderless", Gauge, &[],
        "Partitions without a leader, or with a dead leader that cannot be replaced at the moment.";
    PARTITIONS_UNDER_REPLICATED = "rivven_partitions_under_replicated", Gauge, &[],
        "Partitions with fewer in-sync replicas than replicas.";
    CERTIFICATE_EXPIRY = "rivven_certificate_expiry_timestamp_seconds", Gauge, &[],
        "Unix time at which the certificate of this node expires.";
    BACKUP_LAST_SUCCESS = "rivven_backup_last_success_timestamp_seconds", Gauge, &[],
        "Unix time of the last good scheduled backup; 0 if there is none. Missing on nodes without `backup.dir`.";
    BACKUP_TAKEN = "rivven_backup_taken_timestamp_seconds", Gauge, &["kind"],
        "Unix time of the newest complete backup of `keys` or `records`, or of their `copy`, by any node or job; 0 if there is none.";
    BACKUP_DUE = "rivven_backup_due_timestamp_seconds", Gauge, &["kind"],
        "Unix time from which a backup of that kind is overdue; 0 if none was ever made or promised.";
    BACKUP_NEEDED = "rivven_backup_needed_bytes", Gauge, &[],
        "Room that the coming backups need on the backup volume with the least room.";
    BACKUP_FREE = "rivven_backup_free_bytes", Gauge, &[],
        "Room that backups have on that volume.";
    MEMORY_BUDGET = "rivven_memory_budget_bytes", Gauge, &[],
        "Memory that the requests and answers of clients may take. Missing if the limit of the node is unknown.";
    MEMORY_BUDGET_USED = "rivven_memory_budget_used_bytes", Gauge, &[],
        "Part of that memory that is taken.";
    STATE_USED = "rivven_state_used", Gauge, &["resource"],
        "Sessions, leases, keys and bytes of the replicated state.";
    STATE_LIMIT = "rivven_state_limit", Gauge, &["resource"],
        "Use of the replicated state from which on clients can add nothing.";
    OWN_STATE_SERVING = "rivven_own_state_serving", Gauge, &["state"],
        "1 if this node's replica of a state of `rivven-state` is complete and current.";
    OWN_STATE_INDEX = "rivven_own_state_index", Gauge, &["state"],
        "Index of the last command that the replica has applied.";
    OWN_STATE_WAITING = "rivven_own_state_waiting_commands", Gauge, &["state"],
        "Committed commands that wait for the program's `apply`.";
    AUDIT_LOST = "rivven_audit_lost_total", Counter, &[],
        "Entries of the audit log that could not be written.";
    AUDIT_OMITTED = "rivven_audit_omitted_total", Counter, &[],
        "Refused actions that the audit log counts in a later entry, because their sender was refused often.";
    DISK_FREE = "rivven_disk_free_bytes", Gauge, &[],
        "Free space of the file system with the data directory.";
    DISK_SIZE = "rivven_disk_size_bytes", Gauge, &[],
        "Size of the file system with the data directory.";
    LOG_SIZE = "rivven_log_size_bytes", Gauge, &[],
        "Size of the Raft log on disk, with its journal.";
    SNAPSHOTS_SIZE = "rivven_snapshots_size_bytes", Gauge, &[],
        "Size of the snapshots on disk.";
    HTTP_REFUSED = "rivven_http_connections_refused_total", Counter, &["reason"],
        "HTTP connections that this node closed or refused to accept, by reason.";
    REFUSED = "rivven_metrics_refused_total", Counter, &[],
        "Series that were not created because of the limits of 20,000 series, and 5,000 topics or groups.";
}

/// Definition of each metric that `GET /metrics` of a node without services reports.
pub fn reported_metrics() -> impl Iterator<Item = &'static Metric> {
    METRICS.iter().chain(libraries())
}

fn libraries() -> impl Iterator<Item = &'static Metric> {
    [
        transport::METRICS,
        raft::monitoring::METRICS,
        raft::monitoring::LOG_METRICS,
        monitoring::SHARD_METRICS,
        monitoring::SINGLETON_METRICS,
    ]
    .into_iter()
    .flatten()
}

/// Definition of the library metric `name`.
pub(super) fn of_library(name: &str) -> Option<&'static Metric> {
    libraries().find(|metric| metric.name == name)
}
