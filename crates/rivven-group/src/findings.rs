//! Findings about consumer groups.

use rivven_cluster::{
    HealthState,
    services::{FindingCommand, FindingKind},
};

/// All findings that this crate adds to those of the cluster.
pub const FINDINGS: &[FindingKind] = &[GROUP_STALLED, ITEMS_FAILING];

/// The finding `group-stalled`: a consumer group makes no progress.
pub const GROUP_STALLED: FindingKind = FindingKind {
    code: "group-stalled",
    state: HealthState::Healthy,
    title: "a consumer group makes no progress",
    cause: "A worker does not take the partitions that are assigned to it. Or a group has members and records wait in \
        a partition, but the group has committed none of these records for five minutes.",
    remedy: "restart the worker that hangs",
    command: FindingCommand::Anywhere("rivven-node group list"),
    ..FindingKind::DEFAULT
};

/// The finding `items-failing`: some records keep failing.
pub const ITEMS_FAILING: FindingKind = FindingKind {
    code: "items-failing",
    state: HealthState::Degraded,
    title: "some records keep failing",
    cause: "The consumers of a group have failed three times or more to process some records. They repeat each after \
        a growing pause.",
    remedy: "correct the consumer or the system that it calls, or let it move such records to a topic of dead letters",
    command: FindingCommand::Anywhere("rivven-node group list"),
    ..FindingKind::DEFAULT
};
