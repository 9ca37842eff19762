//! [`MemoryLimits`]: the memory of the voters, and the refusal of keys that one of them could not hold.
//!
//! The limits are replicated, and the need is computed from replicated counts, so all replicas refuse the same commands.
//! A change of that computation needs a feature level.

use std::collections::{BTreeMap, BTreeSet};

use rivven_kv::{KeyRange, KvCommand, KvResponse, KvStore, KvUse, Refusal};
use rivven_partition::PartitionMap;
use rivven_raft_client::MAX_COMMAND_BYTES;
use rivven_types::{NodeId, codes};
use serde::{Deserialize, Serialize};

/// Memory of a key beyond the bytes that it counts for in quotas: the rounding of allocations, and half-empty nodes of
/// the tree.
const KEY_BYTES: u64 = 96;

/// Memory of a lease.
const LEASE_BYTES: u64 = 256;

/// Memory of a topic without its partitions.
const TOPIC_BYTES: u64 = 640;

/// Memory of a partition.
const PARTITION_BYTES: u64 = 128;

/// More than one command can add.
const MAX_GROWTH_BYTES: u64 = 2 * MAX_COMMAND_BYTES as u64;

/// Prefix of the keys of locks, elections and singletons.
const COORDINATION_KEYS: &str = "rivven/";

/// Memory that a node may use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemoryLimit {
    /// Limit of the process in bytes.
    pub bytes: u64,
    /// Origin of the limit, for messages, such as `cgroup`.
    pub source: String,
    /// Largest state that the node can hold, in bytes as `Published::memory_needed` counts them.
    pub capacity: u64,
}

/// Change of the memory limits. Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemoryCommand {
    /// Records the limit of a voter.
    Record {
        /// The voter.
        node: NodeId,
        /// Its limit.
        limit: MemoryLimit,
    },
    /// Removes the limit of a node that no longer votes, or knows none.
    Remove {
        /// The node.
        node: NodeId,
    },
}

impl MemoryCommand {
    /// Level of the feature `rivven` that commands about memory limits need.
    pub const LEVEL: u32 = 6;
}

/// Memory limits of the voters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemoryLimits(BTreeMap<NodeId, MemoryLimit>);

impl MemoryLimits {
    pub(crate) fn apply(&mut self, command: MemoryCommand) {
        match command {
            MemoryCommand::Record { node, limit } => self.0.insert(node, limit),
            MemoryCommand::Remove { node } => self.0.remove(&node),
        };
    }

    /// Changes that `node`, whose limit is `own`, must propose. Each voter records its own limit, and the leader removes
    /// those of nodes that no longer vote.
    pub fn changes(
        &self,
        node: NodeId,
        own: Option<&MemoryLimit>,
        voters: &BTreeSet<NodeId>,
        leader: Option<NodeId>,
    ) -> Vec<MemoryCommand> {
        let is_outdated = voters.contains(&node) && self.0.get(&node) != own;
        let own = is_outdated.then(|| match own.cloned() {
            Some(limit) => MemoryCommand::Record { node, limit },
            None => MemoryCommand::Remove { node },
        });
        let is_gone = |other: &NodeId| leader == Some(node) && !voters.contains(other);
        let gone = self.0.keys().copied().filter(is_gone);
        gone.map(|node| MemoryCommand::Remove { node })
            .chain(own)
            .collect()
    }

    /// Voter that can hold the least; of several, the one with the lowest id.
    pub fn smallest(&self) -> Option<(NodeId, &MemoryLimit)> {
        let limits = self.0.iter().map(|(node, limit)| (*node, limit));
        limits.min_by_key(|(_, limit)| limit.capacity)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Runs `command` through `execute`, and undoes it if it adds more than a voter can hold.
    pub(crate) fn execute(
        &self,
        (kv, map): (&mut KvStore, &PartitionMap),
        client: Option<&str>,
        command: KvCommand,
        execute: impl FnOnce(&mut KvStore, KvCommand) -> KvResponse,
    ) -> KvResponse {
        let before = needed(&kv.stored(), map);
        let is_near = |limit: &MemoryLimit| before.saturating_add(MAX_GROWTH_BYTES) > limit.capacity;
        let near = self.smallest().filter(|(_, limit)| is_near(limit));
        let Some((node, limit)) = near.filter(|_| client.is_some() || !is_coordination(&command)) else {
            return execute(kv, command);
        };
        // The exact growth is known only afterwards. A clone costs little, but makes the next change copy its path.
        let unchanged = kv.clone();
        let response = execute(kv, command);
        if needed(&kv.stored(), map) <= before.max(limit.capacity) {
            return response;
        }
        *kv = unchanged;
        let message = format!(
            "{}; delete keys, or ask an operator to give node {node} more memory",
            limit.describe(node)
        );
        KvResponse::Refused(Refusal::new(codes::MEMORY_FULL, message))
    }
}

impl MemoryLimit {
    /// Sentence that names the node, its limit and its capacity.
    pub fn describe(&self, node: NodeId) -> String {
        format!(
            "node {node} has {} MiB of memory ({}), which holds a state of at most {} MiB and its copy from a snapshot",
            self.bytes >> 20,
            self.source,
            self.capacity >> 20
        )
    }
}

/// Estimate of the memory for one copy of the state, in bytes.
pub(crate) fn needed(kv: &KvUse, map: &PartitionMap) -> u64 {
    let counts = [
        (kv.keys, KEY_BYTES),
        (kv.leases, LEASE_BYTES),
        (map.topic_count() as u64, TOPIC_BYTES),
        (map.partition_count() as u64, PARTITION_BYTES),
    ];
    let bytes = counts.map(|(count, each)| count.saturating_mul(each));
    bytes.into_iter().fold(kv.bytes, u64::saturating_add)
}

/// Whether a command changes only leases, locks, elections and singletons. Those of members continue in a full cluster.
fn is_coordination(command: &KvCommand) -> bool {
    let own = KeyRange::prefix(COORDINATION_KEYS);
    let uses = command.key_uses().unwrap_or_default();
    uses.iter()
        .all(|used| !used.is_write || used.keys.is_within(&own))
}
