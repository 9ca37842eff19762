//! [`ShardServer`]: what a process tells the controller about its part in a set of shards.

use std::collections::BTreeSet;

use rivven_settings::InSyncRule;
use serde::{Deserialize, Serialize};

use crate::{NORMAL_WEIGHT, Node, PartitionMap, Start};

/// Process that serves a set of shards. Stored as JSON. Release 0.1.5 writes and reads only the fields of `start`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardServer {
    /// The process.
    #[serde(flatten)]
    pub start: Start,
    /// Whether the process has yet to show that it can gain a shard. It then gets only its `trial`, unless no other
    /// server is better.
    #[serde(default)]
    pub is_unproven: bool,
    /// Shard that the process asks for, to find out whether it can gain it.
    #[serde(default)]
    pub trial: Option<u32>,
    /// Shards that the process has failed to gain, including those that have left it since.
    #[serde(default)]
    pub failed: BTreeSet<u32>,
    /// Duration of its slowest successful gain, in whole seconds.
    #[serde(default)]
    pub slowest_gain_s: u64,
    /// Whether the node stores no data of partitions.
    #[serde(default)]
    pub is_dataless: bool,
}

impl ShardServer {
    /// Server that works.
    #[must_use]
    pub const fn new(start: Start) -> Self {
        Self {
            start,
            is_unproven: false,
            trial: None,
            failed: BTreeSet::new(),
            slowest_gain_s: 0,
            is_dataless: false,
        }
    }

    /// Whether the process has failed to gain shards, and has never gained one.
    #[must_use]
    pub fn is_broken(&self) -> bool {
        self.is_unproven && !self.failed.is_empty()
    }
}

/// Weight of `node` for shards and singletons.
///
/// In a cluster that stores data, a node without a data plane must have the weight 0. That keeps replicas away from it,
/// and says nothing about its other work.
#[must_use]
pub fn work_weight(map: &PartitionMap, node: &Node, is_dataless: bool) -> u16 {
    let needs_zero = is_dataless && map.effective().in_sync() == InSyncRule::Reported;
    match node.weight() {
        0 if needs_zero => NORMAL_WEIGHT,
        weight => weight,
    }
}
