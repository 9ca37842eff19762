//! [`StateList`]: lists the replicated states (`rivven-state`) of a cluster. For each state, it holds the metadata on
//! which all replicas must agree.
//!
//! Each state has its own Raft group. The list is stored outside those groups, so that an operator can change it even
//! while a state's group has stopped.

use std::collections::{BTreeMap, BTreeSet};

use rivven_types::{InstanceId, NodeId};
use serde::{Deserialize, Serialize};

/// Number of transport slots for the Raft groups of replicated states. The slot number of a message tells which group
/// it belongs to.
const SLOTS: u16 = 224;

/// Maximum number of skipped commands that are remembered for a replicated state. Beyond this limit, the oldest are
/// forgotten.
///
/// If a lagging replica reaches such a command after it was forgotten, the replica does not skip the command, and fails
/// on it. The replica then recovers by copying the state from another node.
const MAX_SKIPPED: usize = 1_024;

/// Entry of one replicated state in the cluster's list of states.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateRecord {
    /// Id of the state. The state's data stores the same id, so that data of another state or cluster can be
    /// recognised. A restore from a backup keeps the id.
    pub id: u64,
    /// Number of the state's current Raft group. Each new group gets a higher number.
    pub generation: u64,
    /// Number that identifies the messages of the state's Raft group on the transport.
    pub slot: u16,
    /// Node that creates the state's current Raft group. After a restore from a backup, this is `None` until a node
    /// starts a new group.
    pub founder: Option<(NodeId, InstanceId)>,
    /// Whether a majority of the voters has joined the state's Raft group. Until then the group accepts no commands,
    /// and may be replaced by a new group.
    pub is_founded: bool,
    /// Whether any Raft group of this state has accepted commands. If so, a new group must start from the existing
    /// data.
    pub has_data: bool,
    /// Version of the state's format that every replica can read.
    pub version: u32,
    /// Lowest index that a new command may get.
    pub first_index: u64,
    /// Indexes of the commands that every replica must skip.
    pub skipped: BTreeSet<u64>,
    /// Command index that the state's Raft group is known to have reached. If the group's log ends before this index,
    /// the group's nodes must be running on outdated copies of their data.
    pub reached: u64,
}

/// Change of one state. Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StateChange {
    /// Starts a new Raft group for the state. Refused if a majority has already joined the state's current group.
    Claim {
        /// Generation number of the state's current Raft group, which the new group replaces. 0 if the state is new.
        after: u64,
        /// Node that creates the new group.
        founder: (NodeId, InstanceId),
        /// Version of the state's format in the program that runs on the node `founder`.
        version: u32,
    },
    /// Records that a majority has joined the Raft group with this generation number. The group may then accept
    /// commands.
    Found(u64),
    /// Raises the state's `version` to this value.
    Upgrade(u32),
    /// Skips the command with this index.
    Skip(u64),
    /// Forgets the state.
    Delete,
    /// Records how far the state's Raft group has got. The first field is the group's generation number. The second
    /// field is the command index that the group has reached.
    Reach(u64, u64),
}

impl StateChange {
    /// Level of the feature `rivven` that the cluster needs before the list of states can be changed.
    pub const LEVEL: u32 = 7;

    /// Maximum number of states in a cluster. A `Claim` for a further state is refused.
    pub const MAX_STATES: usize = 32;
}

/// States of a cluster by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateList {
    /// The states.
    pub records: BTreeMap<String, StateRecord>,
    /// Number of Raft groups that have been started, for all states together.
    generations: u64,
}

impl StateList {
    pub(crate) const fn is_unused(&self) -> bool {
        self.generations == 0
    }

    /// Applies `change` to the state `name`. Returns `false` if the change is not valid for the state's current record.
    pub(crate) fn apply(&mut self, name: &str, change: StateChange) -> bool {
        match (change, self.records.get_mut(name)) {
            (
                StateChange::Claim {
                    after,
                    founder,
                    version,
                },
                _,
            ) => return self.claim(name, after, founder, version),
            (_, None) => return false,
            (StateChange::Found(generation), Some(record)) => {
                if record.generation != generation || record.founder.is_none() {
                    return false;
                }
                (record.is_founded, record.has_data) = (true, true);
            }
            (StateChange::Upgrade(version), Some(record)) => record.version = record.version.max(version),
            (StateChange::Skip(index), Some(record)) => {
                record.skipped.insert(index);
                if record.skipped.len() > MAX_SKIPPED {
                    record.skipped.pop_first();
                }
            }
            (StateChange::Reach(generation, index), Some(record)) => {
                if record.generation != generation || index < record.first_index {
                    return false;
                }
                record.reached = record.reached.max(index);
            }
            (StateChange::Delete, Some(_)) => drop(self.records.remove(name)),
        }
        true
    }

    fn claim(&mut self, name: &str, after: u64, founder: (NodeId, InstanceId), version: u32) -> bool {
        let mut record = self.records.get(name).cloned().unwrap_or_default();
        let is_full = after == 0 && self.records.len() >= StateChange::MAX_STATES;
        if record.generation != after
            || record.is_founded
            || is_full
            || (record.has_data && version < record.version)
        {
            return false;
        }
        // Assign the slots round-robin, so that a freed slot is not reused soon. Otherwise delayed messages for a
        // replaced Raft group could reach the next group in the same slot.
        let slot = loop {
            self.generations += 1;
            let slot = u16::try_from(self.generations % u64::from(SLOTS)).unwrap_or_default();
            if self.records.values().all(|other| other.slot != slot) {
                break slot;
            }
        };
        if after == 0 {
            let random = founder.1.to_bytes().first_chunk().copied().unwrap_or_default();
            record.id = u64::from_le_bytes(random) ^ self.generations;
        }
        (record.generation, record.slot) = (self.generations, slot);
        (record.founder, record.version) = (Some(founder), version);
        self.records.insert(name.to_owned(), record);
        true
    }

    /// Called after the cluster was recovered from the disk of one node, or restored from a backup. Makes the command
    /// indexes of each replicated state jump ahead, by raising `first_index`. No earlier index is then used again.
    pub(crate) fn refounded(&mut self, continue_at: impl Fn(u64) -> u64) {
        for record in self.records.values_mut() {
            (record.first_index, record.reached) = (continue_at(record.first_index.max(record.reached)), 0);
        }
    }

    /// Called after a restore from a backup. A backup does not contain the logs of the states' Raft groups, so each
    /// group is marked as having to be created again.
    pub(crate) fn restored(&mut self) {
        for record in self.records.values_mut() {
            (record.founder, record.is_founded) = (None, false);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(after: u64, version: u32) -> StateChange {
        let founder = (1, InstanceId::from_bytes([7; 16]));
        StateChange::Claim {
            after,
            founder,
            version,
        }
    }

    #[test]
    fn a_group_can_be_replaced_until_it_is_founded_and_after_a_restore() {
        let mut list = StateList::default();
        for (change, is_done) in [
            (StateChange::Skip(1), false),
            (claim(0, 3), true),
            (claim(0, 1), false),
            (claim(1, 2), true),
            (StateChange::Found(1), false),
            (StateChange::Found(2), true),
            (claim(2, 2), false),
        ] {
            assert_eq!(list.apply("bank", change.clone()), is_done, "{change:?}");
        }
        let before = list.records["bank"].clone();
        list.restored();
        assert!(!list.apply("bank", StateChange::Found(2)));
        assert!(!list.apply("bank", claim(2, 1)), "version 1 cannot read the data");
        assert!(list.apply("bank", claim(2, 2)));
        let after = &list.records["bank"];
        assert_eq!((after.id, after.generation, after.has_data), (before.id, 3, true));
    }

    #[test]
    fn states_have_different_slots_up_to_their_limit() {
        let mut list = StateList::default();
        for number in 0..=StateChange::MAX_STATES {
            assert_eq!(
                list.apply(&number.to_string(), claim(0, 1)),
                number < StateChange::MAX_STATES
            );
        }
        for _ in 0..2 * SLOTS {
            assert!(list.apply("0", claim(list.records["0"].generation, 1)));
            let slots: BTreeSet<_> = list.records.values().map(|record| record.slot).collect();
            assert_eq!(slots.len(), StateChange::MAX_STATES);
        }
    }
}
