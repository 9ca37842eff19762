//! Partition map: state, placement and reconciliation.
//!
#![doc = include_str!("../README.md")]

mod apportion;
mod cell;
mod command;
mod condition;
mod error;
mod history;
mod ids;
mod level2;
mod limits;
mod map;
mod marks;
mod node;
mod nodes;
mod partition;
mod place;
mod plan;
mod policy;
mod position;
mod rebalance;
mod reconcile;
mod settings;
mod state;
#[cfg(test)]
mod testing;
mod topic;
mod topic_name;

pub use cell::MovePhase;
pub use command::{
    Applied, InSyncReport, PartitionChange, PartitionCommand, PartitionResponse, PlannedMove,
    RebalanceCommand, Step, UncleanElection,
};
pub use condition::ReplicaCommand;
pub use error::{PartitionError, Rule};
pub use history::{Changes, Compacted};
pub use ids::{LeaderEpoch, PartitionEpoch, TopicId};
pub use level2::LeaderLease;
pub use limits::*;
pub use map::{PartitionMap, TopicRef};
pub use node::{Node, NodeAddrs, NodeStatus, Registration, Start};
pub use partition::Partition;
pub use place::{TopicSpec, grow, grow_with, place, place_with};
pub use plan::{Imbalance, Plan, PlanOptions, PlanSummary, plan};
pub use policy::{InSyncRule, Liveness, Policy};
pub use position::Position;
pub use rebalance::{Rebalance, RebalanceStatus};
pub use reconcile::{Reconciler, reconcile};
pub use settings::quotas::Quotas;
pub use settings::{
    Effective, KEYS, Key, LEVEL_2_KEYS, LEVEL_4_KEYS, Scope, SettingError, Settings, ZoneRule,
};
pub use state::PartitionState;
pub use topic::Topic;
pub use topic_name::TopicName;

/// Former name of [`PlanOptions`].
#[deprecated(note = "renamed to `PlanOptions`")]
pub type Goal = PlanOptions;

/// Former name of [`Imbalance`].
#[deprecated(note = "renamed to `Imbalance`")]
pub type Spread = Imbalance;
