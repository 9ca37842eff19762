//! [`Step`]: decides what a restored node does next with one topic. Pure.
//!
//! After a restore no partition has a leader, so no client can use a topic. The node closes the topic before it elects
//! leaders, and opens it once all records are stored. So a topic that is open and has leaders needs nothing more.
//! This makes each step safe to repeat after a crash.

use std::collections::{BTreeMap, BTreeSet};

use rivven_cluster::{NodeId, TopicId};

use super::order::{OrderedSource, OrderedTopic};
use crate::restore::RestoreTarget;

/// State of a topic in the cluster.
#[derive(Clone, Debug)]
pub(super) struct TopicView {
    pub(super) id: TopicId,
    /// Value of the setting that closes the topic.
    pub(super) mark: Option<String>,
    pub(super) partitions: Vec<PartitionView>,
}

#[derive(Clone, Debug)]
pub(super) struct PartitionView {
    /// The preferred leader comes first.
    pub(super) replicas: Vec<NodeId>,
    /// End offset of each replica that has answered.
    pub(super) ends: BTreeMap<NodeId, u64>,
    pub(super) leader: Leader,
    /// Epoch of the leader, or of the next one if there is none.
    pub(super) epoch: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Leader {
    Absent,
    /// The leader does not answer. It may be the one of the lost cluster, which the controller is about to depose.
    Silent,
    Running,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// The topic serves clients, or was deleted.
    Done,
    /// These nodes have not answered. Without any, a leader is about to change.
    Wait(BTreeSet<NodeId>),
    Blocked(Blocker),
    Create,
    Fill {
        /// Leader to elect, by partition.
        elections: BTreeMap<u32, NodeId>,
        /// Partitions with saved epochs, if an earlier attempt has closed the topic.
        continued: Option<u32>,
    },
}

/// Reason why a topic is not loaded without an operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Blocker {
    Refused(String),
    /// A disk has survived, and may have newer records than the backup.
    Remains(NodeId),
    InUse,
    OtherRestore,
    MorePartitions,
    NoReplica(u32),
}

/// Without `waits_for_all`, one running replica of each partition suffices.
pub(super) fn next(ordered: &OrderedTopic, view: Option<&TopicView>, waits_for_all: bool) -> Step {
    let Some(TopicView { mark, partitions, .. }) = view else {
        return if ordered.is_new { Step::Create } else { Step::Done };
    };
    let is_led = |partition: &PartitionView| partition.leader == Leader::Running;
    if mark.is_none() && ordered.is_new {
        return Step::Blocked(Blocker::InUse);
    }
    if mark.is_none() && partitions.iter().all(is_led) {
        return Step::Done;
    }
    let (source, saved_partitions) = match &ordered.records {
        OrderedSource::Saved { source, partitions } => (source, *partitions),
        OrderedSource::Refused { cause } => return Step::Blocked(Blocker::Refused(cause.clone())),
    };
    let unled = || {
        (0_u32..)
            .zip(partitions)
            .filter(|(_, partition)| !is_led(partition))
    };
    let absent = BTreeSet::from_iter(unled().flat_map(|(_, partition)| partition.absent()));
    let has_silent = partitions
        .iter()
        .any(|partition| partition.leader == Leader::Silent);
    if has_silent || waits_for_all && !absent.is_empty() {
        return Step::Wait(absent);
    }
    let continued = mark
        .as_ref()
        .and_then(|mark| RestoreTarget::continued(mark, source));
    if continued.is_none() && partitions.iter().any(is_led) {
        return Step::Blocked(mark.as_ref().map_or(Blocker::InUse, |_| Blocker::OtherRestore));
    }
    let mut elections = BTreeMap::new();
    for (number, partition) in unled() {
        let holder = partition.ends.iter().find(|(_, end)| **end > 0);
        match (holder, continued) {
            (Some((node, _)), None) => return Step::Blocked(Blocker::Remains(*node)),
            // These records are from the earlier attempt, and the controller elects a replica that has them.
            (Some(_), Some(_)) => return Step::Wait(absent),
            (None, _) => {}
        }
        let mut running = partition
            .replicas
            .iter()
            .filter(|node| partition.ends.contains_key(node));
        let Some(node) = running.next() else {
            return Step::Blocked(Blocker::NoReplica(number));
        };
        elections.insert(number, *node);
    }
    if partitions.len() > saved_partitions {
        return Step::Blocked(Blocker::MorePartitions);
    }
    Step::Fill { elections, continued }
}

impl PartitionView {
    fn absent(&self) -> impl Iterator<Item = NodeId> {
        self.replicas
            .iter()
            .copied()
            .filter(|node| !self.ends.contains_key(node))
    }
}

#[cfg(test)]
mod tests {
    use super::{
        Leader::{Absent, Running, Silent},
        *,
    };

    /// Partition with replicas on the nodes 2 and 1: its leader, and the ends of the nodes that answer.
    type Given<'a> = (Leader, &'a [(NodeId, u64)]);

    const EMPTY: &[(NodeId, u64)] = &[(1, 0), (2, 0)];
    const STORED: &[(NodeId, u64)] = &[(1, 7), (2, 7)];
    const OWN: Option<&str> = Some("5/6/7:2");
    const OTHER: Option<&str> = Some("5/6/70:2");

    fn ordered(is_new: bool) -> OrderedTopic {
        OrderedTopic {
            name: "orders".to_owned(),
            is_new,
            replicas: 2,
            records: OrderedSource::Saved {
                source: "5/6/7".to_owned(),
                partitions: 2,
            },
        }
    }

    fn view(mark: Option<&str>, given: &[Given<'_>]) -> TopicView {
        let partitions = given.iter().map(|(leader, ends)| PartitionView {
            replicas: vec![2, 1],
            ends: ends.iter().copied().collect(),
            leader: *leader,
            epoch: 1,
        });
        TopicView {
            id: TopicId(5),
            mark: mark.map(str::to_owned),
            partitions: partitions.collect(),
        }
    }

    #[track_caller]
    fn check(mark: Option<&str>, given: &[Given<'_>], expected: &Step) {
        assert_eq!(&next(&ordered(false), Some(&view(mark, given)), true), expected);
    }

    fn fill(elections: &[(u32, NodeId)], continued: Option<u32>) -> Step {
        let elections = elections.iter().copied().collect();
        Step::Fill { elections, continued }
    }

    #[test]
    fn a_load_continues_from_wherever_a_crash_has_left_it_and_never_repeats() {
        check(None, &[(Absent, EMPTY); 2], &fill(&[(0, 2), (1, 2)], None));
        check(OWN, &[(Absent, EMPTY); 2], &fill(&[(0, 2), (1, 2)], Some(2)));
        check(
            OWN,
            &[(Running, EMPTY), (Absent, EMPTY)],
            &fill(&[(1, 2)], Some(2)),
        );
        check(OWN, &[(Absent, STORED), (Running, EMPTY)], &Step::Wait([].into()));
        check(OWN, &[(Running, STORED); 2], &fill(&[], Some(2)));
        check(None, &[(Running, STORED); 2], &Step::Done);
    }

    #[test]
    fn a_leader_of_the_lost_cluster_does_not_make_a_topic_look_loaded() {
        check(None, &[(Silent, EMPTY); 2], &Step::Wait([].into()));
    }

    #[test]
    fn absent_replicas_are_awaited_for_a_while() {
        let half = view(None, &[(Absent, &[(1, 0)])]);
        assert_eq!(next(&ordered(false), Some(&half), true), Step::Wait([2].into()));
        assert_eq!(next(&ordered(false), Some(&half), false), fill(&[(0, 1)], None));
        let none = view(None, &[(Absent, &[])]);
        let blocked = Step::Blocked(Blocker::NoReplica(0));
        assert_eq!(next(&ordered(false), Some(&none), false), blocked);
    }

    #[test]
    fn nothing_is_loaded_over_other_records() {
        let blocked = Step::Blocked;
        check(
            None,
            &[(Absent, &[(1, 3), (2, 0)])],
            &blocked(Blocker::Remains(1)),
        );
        check(
            None,
            &[(Running, EMPTY), (Absent, EMPTY)],
            &blocked(Blocker::InUse),
        );
        check(OTHER, &[(Running, EMPTY); 2], &blocked(Blocker::OtherRestore));
        check(None, &[(Absent, EMPTY); 3], &blocked(Blocker::MorePartitions));
        // The backup of keys was made during an earlier restore.
        check(OTHER, &[(Absent, EMPTY)], &fill(&[(0, 2)], None));
    }

    #[test]
    fn only_a_topic_that_the_keys_lack_is_created() {
        assert_eq!(next(&ordered(false), None, true), Step::Done);
        assert_eq!(next(&ordered(true), None, true), Step::Create);
        let taken = view(None, &[(Running, EMPTY)]);
        assert_eq!(
            next(&ordered(true), Some(&taken), true),
            Step::Blocked(Blocker::InUse)
        );
    }
}
