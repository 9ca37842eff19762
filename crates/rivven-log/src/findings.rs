//! Findings about the record store.

use rivven_cluster::{
    HealthState,
    services::{FindingCommand, FindingKind},
};

/// All findings that this crate adds to those of the cluster.
pub const FINDINGS: &[FindingKind] = &[
    DATA_SET_ASIDE,
    RETENTION_IGNORED,
    RECORDS_LOADING,
    RECORDS_NOT_LOADED,
];

/// The finding `data-set-aside`: it has set aside data that its leader lacks.
pub const DATA_SET_ASIDE: FindingKind = FindingKind {
    code: "data-set-aside",
    state: HealthState::Degraded,
    title: "it has set aside data that its leader lacks",
    cause: "The data plane has kept data that a leader lacked, and that may have been acknowledged.",
    remedy: "append that data again or drop it, with the commands that the message names",
    command: FindingCommand::OnNode("rivven-node status --node"),
    ..FindingKind::DEFAULT
};

/// The finding `retention-ignored`: a limit of retention is ignored.
pub const RETENTION_IGNORED: FindingKind = FindingKind {
    code: "retention-ignored",
    state: HealthState::Healthy,
    title: "a limit of retention is ignored",
    cause: "`x-retention-ms` or `x-retention-bytes` is no whole number, so it deletes nothing.",
    remedy: "set `retention-time` or `retention-size` instead",
    command: FindingCommand::Anywhere("rivven-node topic list"),
    is_mutual: true,
    ..FindingKind::DEFAULT
};

/// The finding `records-loading`: it loads the records of a backup.
pub const RECORDS_LOADING: FindingKind = FindingKind {
    code: "records-loading",
    state: HealthState::Degraded,
    title: "it loads the records of a backup",
    cause: "The node was restored, and loads each topic once the nodes of its replicas have joined. A topic serves no \
        client until it is loaded.",
    remedy: "start the other nodes, and wait",
    command: FindingCommand::Anywhere("rivven-node status --watch"),
    ..FindingKind::DEFAULT
};

/// The finding `records-not-loaded`: it cannot load the records of a backup.
pub const RECORDS_NOT_LOADED: FindingKind = FindingKind {
    code: "records-not-loaded",
    state: HealthState::Degraded,
    title: "it cannot load the records of a backup",
    cause: "The node was restored, and the backup of a topic is missing or damaged, or a disk still has records of that \
        topic. The other topics are loaded.",
    remedy: "follow the message; the node tries again every minute",
    command: FindingCommand::OnNode("rivven-node status --node"),
    ..FindingKind::DEFAULT
};
