//! Findings about the replicas of states.

use rivven_cluster::{
    HealthState,
    monitoring::ProblemKind,
    services::{FindingCommand, FindingKind, Impairs},
};

/// All findings that this crate adds to those of the cluster.
pub const FINDINGS: &[FindingKind] = &[
    STATE_STOPPED,
    STATE_BEHIND,
    STATE_DIFFERS,
    STATE_IMAGE_FAILED,
    STATE_WORK_FAILED,
    STATE_REFILLED,
];

/// The finding `state-stopped`: its replica of a state has stopped.
pub const STATE_STOPPED: FindingKind = FindingKind {
    code: "state-stopped",
    state: HealthState::Degraded,
    title: "its replica of a state has stopped",
    cause: "The node's replica of a state has stopped. Possible causes: the program's code for the state has failed \
        or panicked, the program is too old for the state, or the state's files are old copies. The rest of the \
        node works.",
    remedy: "deploy a program that can apply the command, or skip the command as the message says",
    command: FindingCommand::Anywhere("rivven-node status --watch"),
    impairs: Impairs::Voting,
    explains: &[ProblemKind::StateUnavailable],
    ..FindingKind::DEFAULT
};

/// The finding `state-behind`: its replica of a state is behind.
pub const STATE_BEHIND: FindingKind = FindingKind {
    code: "state-behind",
    state: HealthState::Degraded,
    title: "its replica of a state is behind",
    cause: "The node's replica of a state starts, joins, is being refilled, or applies commands late.",
    remedy: "wait; the message names what the replica waits for",
    command: FindingCommand::Anywhere("rivven-node status --watch"),
    impairs: Impairs::Voting,
    ..FindingKind::DEFAULT
};

/// The finding `state-differs`: its replica of a state differs from others.
pub const STATE_DIFFERS: FindingKind = FindingKind {
    code: "state-differs",
    state: HealthState::Degraded,
    title: "its replica of a state differs from others",
    cause: "The node's replica of a state differs from other replicas. If a majority of the voters agrees, the \
        replica that differs is replaced by a copy from that majority.",
    remedy: "make `apply` and the state's image (its snapshot) depend only on the commands. If no majority agrees, move the data of the wrong replica away",
    command: FindingCommand::Anywhere("rivven-node status --watch"),
    ..FindingKind::DEFAULT
};

/// The finding `state-image-failed`: it cannot write an image of a state.
pub const STATE_IMAGE_FAILED: FindingKind = FindingKind {
    code: "state-image-failed",
    state: HealthState::Degraded,
    title: "it cannot write an image of a state",
    cause: "The node cannot write an image (a snapshot) of a state. Its replica keeps serving, but backups, refills \
        and comparisons of replicas need the image.",
    remedy: "repair the method or the disk that the message names. If the state is kept in memory, its log grows until then",
    command: FindingCommand::Anywhere("rivven-node status --watch"),
    follows_from: &[ProblemKind::OpenFilesExhausted],
    ..FindingKind::DEFAULT
};

/// The finding `state-work-failed`: a timer or an effect of a state fails.
pub const STATE_WORK_FAILED: FindingKind = FindingKind {
    code: "state-work-failed",
    state: HealthState::Degraded,
    title: "a timer or an effect of a state fails",
    cause: "A timer or an effect of a state fails again and again on the node that leads the state. Commands and \
        queries go on.",
    remedy: "mend the method, or the system that it calls; the node tries again",
    command: FindingCommand::Anywhere("rivven-node status --watch"),
    ..FindingKind::DEFAULT
};

/// The finding `state-refilled`: its replica of a state was refilled.
pub const STATE_REFILLED: FindingKind = FindingKind {
    code: "state-refilled",
    state: HealthState::Healthy,
    title: "its replica of a state was refilled",
    cause: "The node's replica of a state was replaced by a copy. The earlier replica was damaged, had failed, \
        differed from the others, or belonged to another state. Its data is kept in a directory that the message \
        names.",
    remedy: "make sure that the state lacks nothing of the earlier data. Then delete the directory with the earlier data",
    command: FindingCommand::Anywhere("rivven-node status --watch"),
    ..FindingKind::DEFAULT
};
