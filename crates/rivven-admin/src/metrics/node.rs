//! Metrics that are computed for each scrape, from the state of the node.

use std::collections::BTreeSet;

use rivven_cluster::{
    Cluster,
    lifecycle::{BackupKind, BackupOutlook},
    monitoring::{Measurements, ProblemKind, Role, StateCondition, StateStatus},
    raft::storage::DiskUsage,
};

use super::{
    names::{
        AUDIT_LOST, AUDIT_OMITTED, BACKUP_DUE, BACKUP_FREE, BACKUP_LAST_SUCCESS, BACKUP_NEEDED, BACKUP_TAKEN,
        BUILD_INFO, CERTIFICATE_EXPIRY, CLUSTER_INFO, DISK_FREE, DISK_SIZE, LOG_SIZE, MEMBERS_ALIVE,
        MEMORY_BUDGET, MEMORY_BUDGET_USED, NODE_PROBLEM, NODE_PROBLEMS, NODE_READY, OWN_STATE_INDEX,
        OWN_STATE_SERVING, OWN_STATE_WAITING, PARTITIONS, PARTITIONS_LEADERLESS, PARTITIONS_UNDER_REPLICATED,
        QUORUM_FAILURES_TOLERATED, QUORUM_VOTERS, QUORUM_VOTERS_LIVE, RAFT_APPLIED_INDEX, RAFT_COMMIT_INDEX,
        RAFT_IS_LEADER, RAFT_NO_QUORUM, RAFT_REPLICAS_DIFFER, RAFT_TERM, SNAPSHOTS_SIZE, STATE_LIMIT,
        STATE_USED,
    },
    text::{Sample, samples_text},
};

/// State of the node in the Prometheus text format.
pub(crate) fn render(cluster: &Cluster) -> String {
    samples_text(&samples(cluster))
}

/// State of the node.
pub(super) fn samples(cluster: &Cluster) -> Vec<Sample> {
    let measured = cluster.measure();
    let mut samples = state(cluster, &measured);
    samples.extend(measured.disk.into_iter().flat_map(disk));
    let router = cluster.router();
    let admission = router.admission();
    if admission.memory_limit() < usize::MAX {
        samples.push((MEMORY_BUDGET, None, admission.memory_limit() as u64));
    }
    samples.push((MEMORY_BUDGET_USED, None, admission.memory_used() as u64));
    samples
}

fn state(cluster: &Cluster, measured: &Measurements) -> Vec<Sample> {
    let status = cluster.status();
    let codes: BTreeSet<_> = status
        .problems
        .iter()
        .map(|problem| problem.code.as_str())
        .collect();
    let has = |kind: ProblemKind| u64::from(codes.contains(kind.code()));
    let members = cluster.members().list();
    let alive = members.iter().filter(|member| member.state == "alive").count();
    let ready = cluster.readiness().iter().all(|check| check.ok);
    let plain = [
        (NODE_READY, u64::from(ready)),
        (NODE_PROBLEMS, status.problems.len() as u64),
        (QUORUM_VOTERS, measured.voters as u64),
        (QUORUM_VOTERS_LIVE, measured.live_voters as u64),
        (QUORUM_FAILURES_TOLERATED, measured.failures_tolerated as u64),
        (RAFT_NO_QUORUM, has(ProblemKind::NoQuorum)),
        (RAFT_TERM, status.term),
        (RAFT_IS_LEADER, u64::from(status.role == Role::Leader)),
        (RAFT_COMMIT_INDEX, status.commit_index),
        (RAFT_APPLIED_INDEX, status.applied_index),
        (RAFT_REPLICAS_DIFFER, has(ProblemKind::ReplicasDiffer)),
        (MEMBERS_ALIVE, alive as u64),
        (PARTITIONS, measured.partitions.all),
        (PARTITIONS_LEADERLESS, measured.partitions.leaderless),
        (PARTITIONS_UNDER_REPLICATED, measured.partitions.under_replicated),
        (CERTIFICATE_EXPIRY, measured.certificate_expiry.as_secs()),
        (AUDIT_LOST, cluster.audit().lost()),
        (AUDIT_OMITTED, cluster.audit().omitted()),
    ];
    let version = Some(("version", rivven_types::VERSION.into()));
    let cluster_id = Some(("cluster_id", status.cluster_id.clone().into()));
    let mut samples = vec![(BUILD_INFO, version, 1), (CLUSTER_INFO, cluster_id, 1)];
    samples.extend(plain.map(|(name, value)| (name, None, value)));
    samples.extend(status.backup.as_ref().map(|backup| {
        let last_s = backup.last.as_ref().map_or(0, |last| last.taken_s);
        (BACKUP_LAST_SUCCESS, None, last_s)
    }));
    samples.extend(backups(&status.backups));
    for (metric, resources) in [
        (STATE_USED, measured.state.used),
        (STATE_LIMIT, measured.state.limit),
    ] {
        let named = resources.named().into_iter();
        samples.extend(named.map(|(name, value)| (metric, Some(("resource", name.into())), value)));
    }
    samples.extend(
        codes
            .iter()
            .map(|code| (NODE_PROBLEM, Some(("code", (*code).to_owned().into())), 1)),
    );
    samples.extend(status.states.iter().flat_map(own_state));
    samples
}

fn backups(outlook: &BackupOutlook) -> Vec<Sample> {
    let tightest = outlook.tightest(rivven_cluster::monitoring::unix_ms() / 1_000);
    let (needed, free) = tightest.map_or((0, 0), |(_, needed, free)| (needed, free));
    let mut samples = vec![(BACKUP_NEEDED, None, needed), (BACKUP_FREE, None, free)];
    let of_kinds = |metric, time_s: &dyn Fn(BackupKind) -> Option<u64>| {
        let sample = |kind: &BackupKind| {
            (
                metric,
                Some(("kind", kind.as_str().into())),
                time_s(*kind).unwrap_or(0),
            )
        };
        Vec::from_iter(BackupKind::ALL.iter().map(sample))
    };
    samples.extend(of_kinds(BACKUP_TAKEN, &|kind| outlook.newest(kind)?.taken_s));
    samples.extend(of_kinds(BACKUP_DUE, &|kind| {
        Some(outlook.first_due(kind)?.due_s())
    }));
    samples
}

fn own_state(state: &StateStatus) -> [Sample; 3] {
    [
        (
            OWN_STATE_SERVING,
            u64::from(state.condition == StateCondition::Serving),
        ),
        (OWN_STATE_INDEX, state.index),
        (OWN_STATE_WAITING, state.waiting),
    ]
    .map(|(name, value)| (name, Some(("state", state.name.clone().into())), value))
}

fn disk(usage: DiskUsage) -> [Sample; 4] {
    [
        (DISK_FREE, usage.free),
        (DISK_SIZE, usage.size),
        (LOG_SIZE, usage.log),
        (SNAPSHOTS_SIZE, usage.snapshots),
    ]
    .map(|(name, value)| (name, None, value))
}
