//! Topics and the duties of a cluster node, and the host of a program's data plane.
//!
//! Part of `rivven-cluster`, which re-exports what programs need. The other items serve the crates of that family,
//! which require exactly this version, and may change in any release.

pub mod data_plane;
pub mod duty;
mod partitions;
pub mod registration;
mod size_cache;

pub use data_plane::Extent;
pub use duty::{
    Duties, Duty, Failure, FailureCause, Fence, Follow, LEADER_LEASE, Lead, Release, Replica, ReportError,
};
pub use partitions::{
    AssignmentUpdate, AssignmentWatch, PartitionManager,
    rebalance::{RebalanceAction, TopicChange},
};
