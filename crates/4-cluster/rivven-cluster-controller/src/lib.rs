//! Chooses the leaders and replicas of partitions, and has a cluster node carry out its share.
//!
//! Part of `rivven-cluster`, which re-exports the items at the top level. The modules serve the other crates of that
//! family, which require exactly this version, and may change in any release.
#![cfg_attr(doctest, doc = include_str!("../README.md"))]

pub mod controller;
pub mod data_plane;
pub mod drain;
pub mod duty;
mod partitions;
pub mod registration;
mod shard_status;
mod shards;
pub mod shutdown;
pub mod singleton;
mod usage;

pub use data_plane::Extent;
pub use drain::{DrainBlocker, DrainStatus};
pub use duty::{
    Duties, Duty, Failure, FailureCause, Fence, Follow, LEADER_LEASE, Lead, Release, Replica, ReportError,
};
pub use partitions::{
    AssignmentUpdate, AssignmentWatch, PartitionManager,
    rebalance::{RebalanceAction, TopicChange},
};
pub use shards::{Shard, ShardOwner, Shards};
pub use shutdown::ShutdownReport;
pub use singleton::{Singleton, SingletonRun};
