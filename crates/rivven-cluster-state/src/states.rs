//! [`StateList`]: the states of `rivven-state` that a cluster has, and what all their replicas must agree on.
//!
//! It is kept outside the groups of these states, so that an operator can change it while one of them has stopped.

use std::collections::{BTreeMap, BTreeSet};

use rivven_types::{InstanceId, NodeId};
use serde::{Deserialize, Serialize};

/// Number of slots for the Raft groups of states on a transport.
const SLOTS: u16 = 224;

/// Maximum number of skipped commands that a state remembers; the oldest are dropped. A replica that still needs one of
/// these fails at it, and is refilled.
const MAX_SKIPPED: usize = 1_024;

/// One state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateRecord {
    /// Id in the data of the state, which tells it from that of another state or cluster. A restore keeps it.
    pub id: u64,
    /// Number of the Raft group; higher for each new one.
    pub generation: u64,
    /// Slot of that group on the transport.
    pub slot: u16,
    /// Node that begins the group; `None` after a restore.
    pub founder: Option<(NodeId, InstanceId)>,
    /// Whether a majority of the voters has joined the group. Until then it takes no commands, and may be replaced.
    pub is_founded: bool,
    /// Whether any group has taken commands, so that a new one must begin with their effects.
    pub has_data: bool,
    /// Version that every replica can read.
    pub version: u32,
    /// Lowest index of further commands.
    pub first_index: u64,
    /// Indexes of the commands that no replica applies.
    pub skipped: BTreeSet<u64>,
    /// Index that the group has reached at least. A group that ends before it runs on old copies.
    pub reached: u64,
}

/// Change of one state. Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StateChange {
    /// Begins a group, unless one is founded.
    Claim {
        /// Generation that it replaces; 0 for a new state.
        after: u64,
        /// Node that begins it.
        founder: (NodeId, InstanceId),
        /// Version of that node.
        version: u32,
    },
    /// Lets the group of this generation take commands.
    Found(u64),
    /// Raises the version.
    Upgrade(u32),
    /// Skips the command with this index.
    Skip(u64),
    /// Forgets the state.
    Delete,
    /// Records that the group of a generation has reached an index.
    Reach(u64, u64),
}

impl StateChange {
    /// Level of the feature `rivven` that changes of the list need.
    pub const LEVEL: u32 = 7;

    /// Maximum number of states of a cluster. A claim beyond it is refused.
    pub const MAX_STATES: usize = 32;
}

/// States of a cluster by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateList {
    /// The states.
    pub records: BTreeMap<String, StateRecord>,
    /// Number of groups that were begun.
    generations: u64,
}

impl StateList {
    pub(crate) const fn is_unused(&self) -> bool {
        self.generations == 0
    }

    /// Returns `false` if the change does not fit the state as it is.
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
        // Slots are used in turn, so late messages of a replaced group reach no other.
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

    /// Lets the indexes of commands continue above all that the abandoned history may have used.
    pub(crate) fn refounded(&mut self, continue_at: impl Fn(u64) -> u64) {
        for record in self.records.values_mut() {
            (record.first_index, record.reached) = (continue_at(record.first_index.max(record.reached)), 0);
        }
    }

    /// Gives up all groups, whose logs a backup does not have.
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
