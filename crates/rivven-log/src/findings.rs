//! Findings about the record store.

use rivven_cluster::{
    HealthState,
    services::{FindingCommand, FindingKind},
};

/// All findings that this crate adds to those of the cluster.
pub const FINDINGS: &[FindingKind] = &[DATA_SET_ASIDE, RETENTION_IGNORED];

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
