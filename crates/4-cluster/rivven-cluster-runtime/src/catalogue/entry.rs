//! [`Entry`]: the parts of one entry of the catalogue.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::action::ActionKind;

/// State of a cluster. There will be no further states.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HealthState {
    /// Everything works, and nothing needs an operator.
    #[default]
    Healthy,
    /// Everything is served, but something needs an operator, such as a node that is down.
    Degraded,
    /// Something is not served: there is no quorum, nothing is committed, or a partition accepts no writes.
    Unhealthy,
}

impl fmt::Display for HealthState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Healthy => "HEALTHY",
            Self::Degraded => "DEGRADED",
            Self::Unhealthy => "UNHEALTHY",
        })
    }
}

/// Data of a problem, where `K` is [`ProblemKind`](crate::ProblemKind).
#[derive(Clone, Copy, Debug)]
pub struct Entry<K: 'static> {
    pub(super) code: &'static str,
    pub(super) state: HealthState,
    pub(super) title: &'static str,
    pub(super) cause: &'static str,
    pub(super) remedy: &'static str,
    pub command: Command,
    /// Steps of the remedy, in their order.
    pub(super) actions: &'static [ActionKind],
    /// Further steps, which may give up data.
    pub(super) last_resorts: &'static [ActionKind],
    pub impairs: Impairs,
    /// Problems of the same node that this one causes, besides the [`SYMPTOMS`](super::SYMPTOMS).
    pub(super) explains: &'static [K],
}

/// Command that resolves a problem, or shows more of it. `{node}`, `{data_dir}`, `{audit_dir}`, `{backup_dir}` and
/// `{ca_key}` stand for the id and the paths of the node concerned.
#[derive(Clone, Copy, Debug)]
pub enum Command {
    /// Command that works on any machine.
    Anywhere(&'static str),
    /// Runs on the machine of the node concerned.
    OnNode(&'static str),
    /// Runs on the machine with the key of the certificate authority.
    OnAuthority(&'static str),
}

/// Service that a node with a problem cannot be relied on for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Impairs {
    Nothing,
    /// The node cannot stand in for one that fails, as a voter or as a replica.
    Voting,
    /// The partitions that the node leads accept no writes.
    Leading,
    Both,
}

impl Impairs {
    pub const fn voting(self) -> bool {
        matches!(self, Self::Voting | Self::Both)
    }

    pub const fn leading(self) -> bool {
        matches!(self, Self::Leading | Self::Both)
    }
}
