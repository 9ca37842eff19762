//! Levels of simulation that a machine can support.

/// Capabilities of this machine and user, in ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::cluster_test) enum Capability {
    /// Nodes run as processes on loopback.
    Loopback,
    /// Nodes run on simulated hosts with their own networks and names.
    Hosts,
    /// The disks of simulated hosts can also lose power and fail.
    Disks,
}
