//! Checks that every run makes without further code.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

use rivven_cluster::{
    Check, Cluster, Lead, TopicId,
    duties::Start,
    topics::{Partition, PartitionMap, TopicName},
};
use rivven_types::NodeId;

use crate::{Trace, machine::Machine};

/// Topic and partition.
type Key = (TopicId, u32);

/// Observations of a run, and the properties that they must have.
#[derive(Debug)]
pub(crate) struct Oracle {
    trace: Trace,
    seen: Mutex<Seen>,
}

#[derive(Debug, Default)]
struct Seen {
    /// Generation of the assignments last seen on each node.
    generations: BTreeMap<NodeId, u64>,
    /// Leader of each epoch of a partition, on whichever node it was seen.
    leaders: BTreeMap<(Key, u64), Start>,
    /// Highest epoch of each partition's record that any node has known.
    records: BTreeMap<Key, u64>,
    /// Highest epoch under which a process was confirmed as leader.
    fences: BTreeMap<Key, u64>,
    /// Starts of nodes whose failure was reported.
    failed: BTreeMap<NodeId, u64>,
    /// Reason last recorded why the cluster has not settled.
    reason: String,
}

impl Oracle {
    pub(crate) fn new(trace: Trace) -> Self {
        Self {
            trace,
            seen: Mutex::default(),
        }
    }

    fn seen(&self) -> MutexGuard<'_, Seen> {
        // The observations remain usable after a panic.
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Forgets the observations of an earlier cluster.
    pub(crate) fn clear(&self) {
        *self.seen() = Seen::default();
    }

    /// Checks the state of a running node. It `may_stop` if it can meet the files of another history.
    pub(crate) fn look(&self, machine: &Machine, may_stop: bool) {
        let Some(cluster) = machine.cluster().filter(|_| machine.runs()) else {
            return;
        };
        if !may_stop {
            self.look_for_failure(machine, &cluster);
        }
        let map = cluster.partitions().assignments();
        let known = self.seen().generations.insert(machine.id(), map.generation());
        if known != Some(map.generation()) {
            self.look_at_leaders(machine.id(), &map);
        }
    }

    /// A node stops by itself only if its disk has failed. Its program may stop it at any time.
    fn look_for_failure(&self, machine: &Machine, cluster: &Cluster) {
        if machine.log().is_off() {
            return;
        }
        // A shutdown or a kill aborts the node's tasks, and then stops Raft. A failed task has a check of its own.
        let is_ended = cluster.tasks().is_aborted();
        let is_expected = |check: &Check| check.ok || (is_ended && check.name == "raft_running");
        let failures = cluster.liveness().into_iter().filter(|check| !is_expected(check));
        for failure in failures {
            let boot = cluster.status().boot_epoch;
            if self.seen().failed.insert(machine.id(), boot) != Some(boot) {
                let detail = failure.detail;
                self.trace
                    .violation(format!("node {} stopped by itself: {detail}", machine.id()));
            }
        }
    }

    /// All nodes know the same leader of an epoch.
    fn look_at_leaders(&self, node: NodeId, map: &PartitionMap) {
        self.trace
            .event(format_args!("node {node} has generation {}", map.generation()));
        for topic in map.topics() {
            for (number, partition) in (0..).zip(topic.partitions()) {
                let key = (topic.id, number);
                let epoch = partition.leader_epoch().0;
                self.record_in_sync(&topic.name, key, partition);
                let Some(leader) = partition.leader_start() else {
                    continue;
                };
                let known = *self.seen().leaders.entry((key, epoch)).or_insert_with(|| {
                    let name = &topic.name;
                    self.trace.event(format_args!(
                        "{name}/{number} is led by node {} from epoch {epoch} on",
                        leader.node
                    ));
                    leader
                });
                if known != leader {
                    self.trace.violation(format!(
                        "partition {key:?} has two leaders in epoch {epoch}: {known:?} and {leader:?}"
                    ));
                }
            }
        }
    }

    /// Records the in-sync replicas of a partition when they may have changed.
    fn record_in_sync(&self, topic: &TopicName, key: Key, partition: Partition<'_>) {
        let epoch = partition.partition_epoch().0;
        if self.seen().records.get(&key) >= Some(&epoch) {
            return;
        }
        self.seen().records.insert(key, epoch);
        let number = key.1;
        let in_sync = partition.in_sync().collect::<Vec<_>>();
        self.trace
            .event(format_args!("{topic}/{number} is in sync on {in_sync:?}"));
    }

    /// At most one process is confirmed as the leader of a partition at any time, and its epoch is the highest.
    pub(crate) fn compare_leaders(&self, machines: &[Machine]) {
        let mut leading: BTreeMap<Key, (Start, u64)> = BTreeMap::new();
        let leads = machines.iter().flat_map(Machine::leads);
        for lead in leads.filter(|lead: &Lead| lead.check().is_ok()) {
            let replica = lead.replica();
            let key = (replica.topic_id, replica.partition);
            let me = lead.me();
            let epoch = lead.epoch().0;
            if let Some((other, of)) = leading.insert(key, (me, epoch))
                && other != me
            {
                self.trace.violation(format!(
                    "two processes lead {replica} at the same time: {other:?} in epoch {of}, {me:?} in epoch {epoch}"
                ));
            }
            let highest = self.seen().fences.insert(key, epoch).unwrap_or_default();
            if highest > epoch {
                self.seen().fences.insert(key, highest);
                self.trace.violation(format!(
                    "{me:?} leads {replica} in epoch {epoch}, after a leader of epoch {highest}"
                ));
            }
        }
    }

    /// Reason why the cluster has not settled; `None` if all nodes are ready and agree, and every partition has a
    /// leader.
    pub(crate) fn unsettled(&self, machines: &[Machine]) -> Option<String> {
        let mut generations = BTreeMap::new();
        for machine in machines {
            let id = machine.id();
            let Some(cluster) = machine.cluster() else {
                return Some(format!("node {id} has not started"));
            };
            if let Some(failed) = cluster.readiness().into_iter().find(|check| !check.ok) {
                return Some(format!(
                    "node {id} is not ready: {}: {}",
                    failed.name, failed.detail
                ));
            }
            if cluster.leaderless_partitions() > 0 {
                return Some(format!("node {id} knows partitions without a leader"));
            }
            generations.insert(id, cluster.partitions().assignments().generation());
        }
        let mut values = generations.values();
        let first = values.next();
        let agreed = values.all(|generation| Some(generation) == first);
        (!agreed).then(|| format!("the nodes have different assignments: {generations:?}"))
    }

    /// Records why the cluster has not settled, once for each reason.
    pub(crate) fn waits_for(&self, reason: String) {
        let mut seen = self.seen();
        if seen.reason != reason {
            self.trace.event(format_args!("not settled: {reason}"));
            seen.reason = reason;
        }
    }
}
