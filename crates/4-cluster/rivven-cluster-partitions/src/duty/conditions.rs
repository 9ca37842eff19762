//! [`Conditions`]: the leaderships and replicas that this process has given up, and the commands that tell the cluster.
//!
//! Giving up takes effect here at once. The recorder then proposes commands until the map agrees, so no caller retries.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use rivven_partition::{LeaderEpoch, MAX_CHANGES_PER_COMMAND, PartitionMap, ReplicaCommand, Start};

use super::{FailureCause, replica::PartitionKey};

/// Maximum length of the reason of a failure, in characters; the rest is cut off.
const MAX_REASON_CHARS: usize = 256;

/// Flags that the duties of one partition share. A check of the leadership reads them without a lock.
#[derive(Debug, Default)]
pub(super) struct Flags {
    /// Highest epoch that this process released.
    pub(super) released_epoch: AtomicU64,
    /// Epoch of the leadership that the program has opened last, and the generation that granted it.
    pub(super) opened: Mutex<Option<(LeaderEpoch, u64)>>,
    /// Never reset: the duties after a repair get new flags.
    failed: AtomicBool,
}

impl Flags {
    pub(super) fn has_failed(&self) -> bool {
        self.failed.load(Ordering::Acquire)
    }
}

/// Failure of one replica.
#[derive(Clone, Debug)]
pub(crate) struct Failed {
    pub(crate) cause: FailureCause,
    pub(crate) reason: String,
    /// Number of the latest report. A repair that began before it does not count.
    pub(crate) serial: u64,
    /// Whether the data needs no repair, because the leader has only stepped aside.
    pub(crate) is_intact: bool,
    /// Whether the replica still has all data that it had, so that it can stay eligible.
    keeps_data: bool,
    repaired: bool,
    /// Whether the map has shown the failure since it was last proposed. Until then a proposal may be under way.
    recorded: bool,
}

/// Conditions of the replicas of one process. Pure: map and time are arguments.
#[derive(Debug, Default)]
pub(crate) struct Conditions {
    flags: BTreeMap<PartitionKey, Arc<Flags>>,
    failed: BTreeMap<PartitionKey, Failed>,
    /// Failures that the driver of the data plane has not seen yet.
    unseen: BTreeSet<PartitionKey>,
    /// Resigned leaderships whose epoch has not ended.
    resigned: BTreeMap<PartitionKey, LeaderEpoch>,
    serial: u64,
}

impl Conditions {
    pub(crate) fn fail(&mut self, key: PartitionKey, cause: FailureCause, reason: &str) {
        self.serial += 1;
        let printable = reason
            .chars()
            .map(|char| if char.is_control() { ' ' } else { char });
        let mut failed = Failed {
            cause,
            reason: printable.take(MAX_REASON_CHARS).collect(),
            serial: self.serial,
            is_intact: false,
            keeps_data: matches!(cause, FailureCause::Hang | FailureCause::Suspended)
                && self.failed.get(&key).is_none_or(|known| known.keeps_data),
            repaired: false,
            recorded: false,
        };
        // A panic or hang that follows does not hide what the program has reported.
        let reported = |known: &Failed| known.cause == FailureCause::Reported && !known.repaired;
        if let Some(known) = self.failed.remove(&key).filter(reported) {
            (failed.cause, failed.reason) = (known.cause, known.reason);
        }
        self.failed.insert(key, failed);
        self.unseen.insert(key);
        if let Some(flags) = self.flags.get(&key) {
            flags.failed.store(true, Ordering::Release);
        }
    }

    /// Fails an intact replica for a moment, so that an eligible one takes over.
    pub(crate) fn step_aside(&mut self, key: PartitionKey, reason: &str) {
        if !self.failed.contains_key(&key) {
            self.fail(key, FailureCause::Suspended, reason);
            self.failed
                .entry(key)
                .and_modify(|failed| failed.is_intact = true);
        }
    }

    /// Notes that the failure with number `serial` could not be repaired with the data kept.
    pub(crate) fn give_up_data(&mut self, key: PartitionKey, serial: u64) {
        if let Some(failed) = self.failed.get_mut(&key).filter(|failed| failed.serial == serial) {
            failed.keeps_data = false;
        }
    }

    /// Notes that the failure with number `serial` is repaired. It ends once the map agrees.
    pub(crate) fn repair(&mut self, key: PartitionKey, serial: u64) {
        if let Some(failed) = self.failed.get_mut(&key) {
            failed.repaired = failed.serial == serial;
        }
    }

    pub(super) fn resign(&mut self, key: PartitionKey, epoch: LeaderEpoch) {
        let resigned = self.resigned.entry(key).or_insert(epoch);
        *resigned = epoch.max(*resigned);
    }

    /// Replicas that have failed since the last call.
    pub(crate) fn take_unseen(&mut self) -> BTreeSet<PartitionKey> {
        std::mem::take(&mut self.unseen)
    }

    /// Flags for a new duty.
    pub(super) fn flags(&mut self, key: PartitionKey) -> Arc<Flags> {
        let new = || {
            Arc::new(Flags {
                released_epoch: AtomicU64::new(0),
                opened: Mutex::default(),
                failed: AtomicBool::new(self.failed.contains_key(&key)),
            })
        };
        Arc::clone(self.flags.entry(key).or_insert_with(new))
    }

    pub(super) fn forget_flags(&mut self, key: PartitionKey) {
        self.flags.remove(&key);
    }

    /// Ends the failures and resignations that are over, and returns the commands for the others. Also returns whether
    /// a failure has ended.
    pub(super) fn reconcile(
        &mut self,
        map: &PartitionMap,
        start: Start,
        at_ms: u64,
    ) -> (Vec<ReplicaCommand>, bool) {
        let mut fail = Vec::new();
        let mut suspend = Vec::new();
        let mut repaired = Vec::new();
        let mut over = Vec::new();
        for (&(topic, number), failed) in &mut self.failed {
            let partition = map.partition_of(topic, number);
            let held = partition.filter(|partition| partition.replicas().any(|node| node == start.node));
            let Some(partition) = held else {
                over.push((topic, number));
                continue;
            };
            let named = (topic, number, partition.leader_epoch());
            if !failed.keeps_data && partition.suspended().any(|node| node == start.node) {
                fail.push(named);
            } else if partition.failed().any(|node| node == start.node) {
                failed.recorded = true;
                repaired.extend(failed.repaired.then_some(named));
            } else if failed.repaired && failed.recorded {
                over.push((topic, number));
            } else {
                failed.recorded = false;
                // Both the command and the majorities begin with the same feature level.
                match failed.keeps_data && map.requires_majorities() {
                    true => suspend.push(named),
                    false => fail.push(named),
                }
            }
        }
        over.iter().for_each(|key| self.end_failure(*key));
        self.resigned.retain(|(topic, number), epoch| {
            let partition = map.partition_of(*topic, *number);
            partition.is_some_and(|partition| partition.leader_epoch() == *epoch && !partition.is_released())
        });
        let resigned = self.resigned.iter();
        let resigned: Vec<_> = resigned.map(|(key, epoch)| (key.0, key.1, *epoch)).collect();
        let commands = batches(&fail)
            .map(|replicas| ReplicaCommand::Fail {
                start,
                at_ms,
                replicas,
            })
            .chain(batches(&suspend).map(|replicas| ReplicaCommand::Suspend {
                start,
                at_ms,
                replicas,
            }))
            .chain(batches(&resigned).map(|replicas| ReplicaCommand::Resign { start, replicas }))
            .chain(batches(&repaired).map(|replicas| ReplicaCommand::Repaired { start, replicas }));
        (commands.collect(), !over.is_empty())
    }

    fn end_failure(&mut self, key: PartitionKey) {
        self.failed.remove(&key);
        self.unseen.remove(&key);
        if let Some(flags) = self.flags.get_mut(&key) {
            *flags = Arc::new(Flags {
                released_epoch: flags.released_epoch.load(Ordering::Acquire).into(),
                opened: Mutex::default(),
                failed: AtomicBool::new(false),
            });
        }
    }

    pub(crate) const fn failed(&self) -> &BTreeMap<PartitionKey, Failed> {
        &self.failed
    }

    /// Whether the map has nothing to learn.
    pub(super) fn is_idle(&self) -> bool {
        self.failed.is_empty() && self.resigned.is_empty()
    }
}

/// Splits a list into those of single commands.
pub(crate) fn batches<T: Clone>(list: &[T]) -> impl Iterator<Item = Vec<T>> {
    list.chunks(MAX_CHANGES_PER_COMMAND).map(<[T]>::to_vec)
}

#[cfg(test)]
mod tests;
