//! [`Failure`]: a replica that this node cannot serve.

use super::Replica;

/// Failed replica of this node, for `DataPlane::repair`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Failure {
    /// Replica that has failed.
    pub replica: Replica,
    /// Kind of the failure.
    pub cause: FailureCause,
    /// Description of the failure, as `status` shows it.
    pub reason: String,
    /// Whether the partition may depend on this data: no other replica is in sync, too few are and this one has all
    /// acknowledged data, or the failure is not recorded yet. Do not discard the data then: once repaired, this replica
    /// may lead with whatever it has.
    pub is_last_copy: bool,
}

/// Kind of a [`Failure`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FailureCause {
    /// The program called `WeakCluster::fail_replica`.
    Reported,
    /// A method of the data plane panicked.
    Panic,
    /// A method of the data plane was cancelled after `DataPlane::duty_timeout`.
    Hang,
    /// The program called `WeakCluster::suspend_replica`.
    Suspended,
}
