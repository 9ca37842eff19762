//! Partition map: state, placement and reconciliation.
//!
#![doc = include_str!("../README.md")]

mod cell;
mod command;
mod error;
mod ids;
mod limits;
mod map;
mod node;
mod nodes;
mod place;
mod plan;
mod policy;
mod rebalance;
mod reconcile;
mod state;
#[cfg(test)]
mod testing;
mod topic;

pub use cell::MovePhase;
pub use cell::condition::ReplicaCommand;
pub use command::{
    Applied, InSyncReport, PartitionChange, PartitionCommand, PartitionResponse, PlannedMove,
    RebalanceCommand, Step, UncleanElection,
};
pub use error::{PartitionError, Rule};
pub use ids::position::Position;
pub use ids::{LeaderEpoch, PartitionEpoch, TopicId};
pub use limits::*;
pub use map::history::{Changes, Compacted};
pub use map::partition::Partition;
pub use map::usage::{NodeUsage, ReplicaLoad, StorageLimits, Usage};
pub use map::{PartitionMap, TopicRef};
pub use node::level2::LeaderLease;
pub use node::{Node, NodeAddrs, NodeStatus, Registration, Start};
pub use place::{TopicSpec, grow, place, with_room};
pub use plan::{
    Imbalance, Plan, PlanOptions, PlanSummary, plan, plan_move,
    progress::{NodeProgress, progress},
    sizes::{PlanSizes, PlannedNode},
};
pub use policy::{Liveness, Policy};
pub use rebalance::{Rebalance, RebalanceStatus};
pub use reconcile::{Reconciler, reconcile, shards::server::ShardServer};
pub use rivven_settings::{Effective, InSyncRule, Key, Quotas, Scope, SettingError, Settings, ZoneRule};
pub use state::{ApplyAt, PartitionState};
pub use topic::Topic;
pub use topic::name::TopicName;

/// Parts for the other crates of this workspace. They may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::map::leader_history::LeaderChanges;
    pub use crate::plan::progress::awaited_nodes;
    pub use crate::reconcile::shards::server::work_weight;
}
